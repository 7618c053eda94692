//! What the tests of all layers share.

use quorate_cluster::config::{
    About, Config, Durability, LOAD_WINDOW_MS, Limits, Proof, RETAINED_BYTES_MAX, Space,
};
use quorate_data::place::{SpaceMap, SpaceShards};
use quorate_protocol::ids::WorkerId;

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
        reads: Proof::Lease,
        query_buffer_bytes_max: 1 << 30,
        idle_timeout_s: 0,
        unread_bytes_max: 1 << 30,
        unread_bytes_total: 4 << 30,
        script_watch: None,
        sign_of_life: None,
        worker_clock: None,
        trust_local: false,
        level: quorate_cluster::LEVEL,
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
            version: "0.1.0".into(),
            pid: 1,
            port: 6379,
            run_id: "0123456789abcdef0123456789abcdef01234567".into(),
            origin: 1,
            os: "Test".into(),
            data_dir: "/data".into(),
            unix_socket: String::new(),
            config_file: String::new(),
            client_address: "127.0.0.1:6379".into(),
        },
    }
}
