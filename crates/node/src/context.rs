//! What all layers of a worker share.

use crate::clients::databases::Databases;
use crate::clients::swap::Swapping;
use crate::disk::Disk;
use crate::links::Links;
use crate::maintenance::loading::LOAD_BYTES_MIN;
use crate::metrics::Metrics;
use crate::redis_sync::RedisSync;
use crate::script::functions::Functions;
use crate::topology::Topology;
use crate::turn::Turn;
use crate::worker::command::Commands;
use quorate_cluster::config::Config;
use quorate_data::settings::Settings;
use quorate_protocol::ids::WorkerId;
use quorate_protocol::message::Requested;
use std::collections::VecDeque;
use std::sync::Arc;

/// A worker's configuration, its view of the cluster, and the inputs and outputs of its turn.
pub(crate) struct Context {
    pub(crate) id: WorkerId,
    pub(crate) config: Arc<Config>,
    pub(crate) settings: Settings,
    pub(crate) commands: Arc<Commands>,
    pub(crate) turn: Turn,
    pub(crate) topology: Topology,
    pub(crate) links: Links,
    pub(crate) disk: Disk,
    pub(crate) metrics: Metrics,
    pub(crate) databases: Databases,
    pub(crate) swapping: Swapping,
    pub(crate) functions: Functions,
    pub(crate) redis_sync: RedisSync,
    /// Requests that the worker has made itself, until they are routed.
    pub(crate) internal_requests: VecDeque<Requested>,
    /// The node is shutting down.
    pub(crate) stopping: bool,
}

impl Context {
    pub(crate) fn new(id: WorkerId, config: Arc<Config>, commands: Commands, seed: u64) -> Self {
        Self {
            id,
            settings: Settings {
                idle_timeout_s: config.idle_timeout_s,
                load_bytes_max: config.memory_bytes_max.max(LOAD_BYTES_MIN),
                ..Settings::default()
            },
            commands: Arc::new(commands),
            turn: Turn::new(seed),
            topology: Topology::new(id, &config),
            links: Links::new(id, &config),
            disk: Disk::default(),
            metrics: Metrics::default(),
            databases: Databases::default(),
            swapping: Swapping::default(),
            functions: Functions::default(),
            redis_sync: RedisSync::default(),
            internal_requests: VecDeque::new(),
            stopping: false,
            config,
        }
    }
}
