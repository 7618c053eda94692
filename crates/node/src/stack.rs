//! The state of a worker, layer by layer.

use crate::context::Context;

/// Names the state of each layer.
///
/// The host trait of a layer fixes that layer's type and those below it. The types above remain opaque to it,
/// so it reaches them only through the host's functions.
pub(crate) trait Layers: Sized {
    type Replicas;
    type Executor;
    type Router;
    type Control;
    type Sessions;
    type Admin;
}

/// The state of a worker, from the lowest layer to the highest.
pub(crate) struct Stack<L: Layers> {
    pub(crate) cx: Context,
    pub(crate) replicas: L::Replicas,
    pub(crate) executor: L::Executor,
    pub(crate) router: L::Router,
    pub(crate) control: L::Control,
    pub(crate) sessions: L::Sessions,
    pub(crate) admin: L::Admin,
}
