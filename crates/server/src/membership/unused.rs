//! Lets a standalone node that has run, but holds nothing, join a cluster.

use crate::config::Config;
use crate::datadir::DataDir;
use crate::error::ServeError;
use crate::startup::Found;
use quorate_node::Worker;
use std::sync::Arc;

/// Gives the directory a new identity, or fails if it holds data.
pub(super) fn start_over(config: &Config, dir: &mut DataDir) -> Result<(), ServeError> {
    if !has_data(config, dir)? {
        tracing::info!("this standalone node has no data, so it joins as a new node");
        return dir.renew(config);
    }
    let reason = if config.join.is_some() {
        "it holds the data of a standalone node, and only a node without data can join. Choose \
         another directory with --data, or omit --join"
    } else {
        "it holds the data of a standalone node, and --members founds a cluster only of empty \
         nodes. To keep the data, start without --members, run `quorate cluster init`, and restart \
         with it"
    };
    Err(ServeError::Cluster { path: dir.path.clone(), reason: reason.into() })
}

/// Recovers the node to find out. A password counts as data unless the settings bring one.
fn has_data(config: &Config, dir: &DataDir) -> Result<bool, ServeError> {
    let memory = config.memory();
    let node =
        quorate_node::Config { workers: 1, ..crate::serve::node_config(config, &memory, dir)? };
    let caches = (memory.cache_bytes(), crate::open_files::TABLES_MIN);
    let mut found = Found::read(dir, &node, caches, None)?;
    let worker = Worker::new(0, Arc::new(node), found.replicas.starts.remove(0), 0)?;
    let loses_password = !worker.needs_no_password() && config.password.is_none();
    Ok(dir.identity.byzantine
        || worker.keys() > 0
        || worker.has_users_or_functions()
        || loses_password)
}
