//! Joins the layers of a worker. Each submodule implements the host trait of one layer with those above it.

pub mod control;
pub mod executor;
pub mod replica;
pub mod router;
pub mod session;

use crate::admin::Admin;
use quorate_node_context::context::Context;
use quorate_node_context::stack::{Layers, Stack};
use quorate_node_control::control::Control;
use quorate_node_executor::executor::Executor;
use quorate_node_replica::replicas::Replicas;
use quorate_node_router::router::Router;
use quorate_node_session::sessions::Sessions;

/// The state of all layers. Code in this crate can reach all of it.
pub type WorkerState = Stack<AllLayers>;

pub struct AllLayers;

impl Layers for AllLayers {
    type Replicas = Replicas;
    type Executor = Executor;
    type Router = Router;
    type Control = Control;
    type Sessions = Sessions;
    type Admin = Admin;
}

/// Puts empty upper layers on a worker's shards.
pub fn assemble(cx: Context, replicas: Replicas) -> WorkerState {
    WorkerState {
        replicas,
        executor: Executor::default(),
        router: Router::default(),
        control: Control::new(&cx),
        sessions: Sessions::new(&cx),
        admin: Admin::default(),
        cx,
    }
}
