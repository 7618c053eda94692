//! The state of a worker, layer by layer.

use crate::context::Context;

/// Names the state of each layer.
///
/// The host trait of a layer fixes that layer's type and those below it. The types above remain opaque to it,
/// so it reaches them only through the host's functions.
pub trait Layers: Sized {
    type Replicas;
    type Executor;
    type Router;
    type Control;
    type Sessions;
    type Admin;
}

/// The state of a worker, from the lowest layer to the highest.
pub struct Stack<L: Layers> {
    pub cx: Context,
    pub replicas: L::Replicas,
    pub executor: L::Executor,
    pub router: L::Router,
    pub control: L::Control,
    pub sessions: L::Sessions,
    pub admin: L::Admin,
}
