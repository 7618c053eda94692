//! What all layers of a worker share.

use crate::agreed_clock::AgreedClock;
use crate::command::Commands;
use crate::databases::Databases;
use crate::disk::Disk;
use crate::events::Events;
use crate::functions::Functions;
use crate::links::Links;
use crate::message_order::MessageOrder;
use crate::metrics::Metrics;
use crate::redis_sync::RedisSync;
use crate::swaps::Swapping;
use crate::topology::Topology;
use crate::turn::Turn;
use quorate_base::budget::Account;
use quorate_base::ids::NodeId;
use quorate_cluster::config::Config;
use quorate_data::settings::Settings;
use quorate_protocol::ids::WorkerId;
use quorate_protocol::message::Requested;
use std::collections::VecDeque;
use std::sync::Arc;

/// A worker's configuration, its view of the cluster, and the inputs and outputs of its turn.
pub struct Context {
    pub id: WorkerId,
    pub config: Arc<Config>,
    pub settings: Settings,
    pub commands: Arc<Commands>,
    pub turn: Turn,
    pub clock: AgreedClock,
    pub topology: Topology,
    pub links: Links,
    pub disk: Disk,
    pub metrics: Metrics,
    pub databases: Databases,
    pub swapping: Swapping,
    pub functions: Functions,
    pub redis_sync: RedisSync,
    pub events: Events,
    pub message_order: MessageOrder,
    /// Requests that the worker has made itself, until they are routed.
    pub internal_requests: VecDeque<Requested>,
    /// The meta group's leader, in a dynamic cluster.
    pub meta_leader: Option<NodeId>,
    /// It has been reported that this process has met a majority of the voters.
    pub has_met_majority: bool,
    /// The node is shutting down.
    pub stopping: bool,
}

impl Context {
    pub fn new(id: WorkerId, config: Arc<Config>, commands: Arc<Commands>, seed: u64) -> Self {
        let load_bytes_max = config.budget.read_bytes_max() as u64;
        Self {
            id,
            settings: Settings {
                idle_timeout_s: config.idle_timeout_s,
                preload_bytes_max: config.memory_bytes_max.max(LOAD_BYTES_MIN).min(load_bytes_max),
                load_bytes_max,
                paged_bytes: config.limits.paged_bytes..usize::MAX,
                expanded_bytes_max: config.budget.write_bytes_max(),
                memory: Account::new(Arc::clone(&config.budget)),
                ..Settings::default()
            },
            commands,
            turn: Turn::new(seed),
            clock: AgreedClock::default(),
            topology: Topology::new(id, &config),
            links: Links::new(id, &config),
            disk: Disk::default(),
            metrics: Metrics::default(),
            databases: Databases::default(),
            swapping: Swapping::default(),
            functions: Functions::default(),
            redis_sync: RedisSync::default(),
            events: Events::default(),
            message_order: MessageOrder::default(),
            internal_requests: VecDeque::new(),
            meta_leader: None,
            has_met_majority: false,
            stopping: false,
            config,
        }
    }
}

/// A value may be preloaded up to the smallest `memory` setting, which simulations go below.
pub(crate) const LOAD_BYTES_MIN: u64 = 16 << 20;
