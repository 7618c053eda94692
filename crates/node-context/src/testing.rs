//! What the tests of all layers share: a configuration, and a host that records its calls.

use crate::stack::Layers;
use quorate_cluster::config::{
    About, Config, Durability, LOAD_WINDOW_MS, Limits, Proof, RETAINED_BYTES_MAX, Space,
};
use quorate_data::place::{SpaceMap, SpaceShards};
use quorate_protocol::ids::WorkerId;
use std::marker::PhantomData;

/// Returns the configuration of a standalone node with one space.
pub fn config(workers: WorkerId, shards: u32, durability: Durability) -> Config {
    let space = SpaceShards::equal(0, "", 0, shards);
    Config {
        workers,
        map: SpaceMap::new(vec![space], 7),
        spaces: vec![Space { name: "default".into(), durability, ..Space::default() }],
        cluster: None,
        memory_bytes_max: 1 << 30,
        flush_bytes: 1 << 20,
        reads: Proof::default(),
        query_buffer_bytes_max: 1 << 30,
        idle_timeout_s: 0,
        unread_bytes_max: 1 << 30,
        budget: quorate_base::budget::Budget::unlimited(),
        script_watch: None,
        script_clock: None,
        worker_clock: None,
        trust_local: false,
        drives_transactions: false,
        load_window_ms: LOAD_WINDOW_MS,
        comparison_ms: None,
        piece_bytes: 4 << 10,
        long_bytes: 64 << 10,
        retained_bytes: RETAINED_BYTES_MAX,
        load_pairs: 30,
        limits: Limits::default(),
        backlog_bytes: quorate_cluster::config::BACKLOG_BYTES,
        signing_key: quorate_ledger::SigningKey::from_seed([1; 32]),
        about: About {
            clients_max: quorate_cluster::config::CLIENTS_MAX,
            version: "0.1.0".into(),
            pid: 1,
            port: 6379,
            run_id: "0123456789abcdef0123456789abcdef01234567".into(),
            origin: 1,
            os: "Test".into(),
            data_dir: "/data".into(),
            bind: "127.0.0.1".into(),
            unix_socket: String::new(),
            config_file: String::new(),
            client_address: "127.0.0.1:6379".into(),
            ..About::default()
        },
    }
}

/// A host that only records its calls, in the place of the admin layer. Each layer implements its host trait for
/// it with [`record_calls`](crate::record_calls). The parameters are the layers under test; the rest are `()`.
pub struct Recorder<Replicas, Executor = (), Router = (), Control = (), Sessions = ()>(
    PhantomData<(Replicas, Executor, Router, Control, Sessions)>,
);

impl<R, E, Ro, C, S> Layers for Recorder<R, E, Ro, C, S> {
    type Replicas = R;
    type Executor = E;
    type Router = Ro;
    type Control = C;
    type Sessions = S;
    type Admin = Calls;
}

/// What a [`Recorder`] has been told.
#[derive(Debug, Default)]
pub struct Calls {
    names: Vec<&'static str>,
    answers: Vec<Vec<u8>>,
}

impl Calls {
    pub fn note(&mut self, name: &'static str) {
        self.names.push(name);
    }

    pub fn note_answer(&mut self, reply: Vec<u8>) {
        self.answers.push(reply);
    }

    /// Returns the names of the host functions that were called since the last time.
    pub fn take(&mut self) -> Vec<&'static str> {
        std::mem::take(&mut self.names)
    }

    /// Returns the answers that a leader has sent since the last time.
    pub fn take_answers(&mut self) -> Vec<Vec<u8>> {
        std::mem::take(&mut self.answers)
    }
}

/// Implements host functions for a [`Recorder`]. An event records its name. Every function returns the given
/// value, or nothing.
#[macro_export]
macro_rules! record_calls {
    (
        questions { $($question:ident($($about:ty),*) -> $answer:ty = $value:expr;)* }
        events { $($event:ident($($part:ty),*) $(-> $result:ty = $returned:expr)?;)* }
    ) => {
        $(fn $question(_: &$crate::stack::Stack<Self>, $(_: $about),*) -> $answer {
            $value
        })*
        $(fn $event(worker: &mut $crate::stack::Stack<Self>, $(_: $part),*) $(-> $result)? {
            worker.admin.note(stringify!($event));
            $($returned)?
        })*
    };
}
