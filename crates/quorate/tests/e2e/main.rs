//! End-to-end tests: the built binary, real sockets and real files.
//!
//! They are one program because each test binary costs a link of the whole workspace. A test that
//! needs a tool, root or more than ten seconds is marked `#[ignore = "reason"]`; see "Tests" in
//! `CONTRIBUTING.md`.

mod admin;
mod advice;
mod backup;
mod backup_series;
mod big_collections;
mod byzantine;
mod check;
mod client_matrix;
mod clients;
mod cluster;
mod containers;
mod crash;
mod damage;
mod dashboard;
mod demo;
mod differential;
mod drill;
mod eventual;
mod following;
mod growth;
mod identity;
mod import;
mod json;
mod lab;
mod listening;
mod map_repair;
mod partial_partition;
mod procedures;
mod process;
mod protection;
mod recover_regions;
mod redis_habits;
mod redis_sync;
mod region_monitoring;
mod regions;
mod residency;
mod residency_ledger;
mod residency_wipe;
mod restore;
mod rotate_ca;
mod scripts;
mod settings;
mod shard_counts;
mod shell;
mod soak;
mod stale_reads;
mod stored_data;
mod support;
mod tls;
mod upgrade;
mod users;
mod verdict;
