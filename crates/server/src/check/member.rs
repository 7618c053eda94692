//! Builds a new directory for a cluster member, with the same identity.
//!
//! A damaged replica that is its shard's only one is salvaged, and starts a new log. Every other replica
//! is copied as it is, with its votes, so that a damaged one cannot pass for complete: the node repairs
//! it from its peers.

use super::report::{Report, Salvaged};
use super::salvage::{self, Tables};
use super::{Failure, Source};
use crate::config::Config;
use crate::datadir::{DataDir, RESTORING, milliseconds_since_1970, read_identity, write_file};
use crate::inspect::inspect;
use crate::serve::node_config;
use crate::startup::{open_journal, peer_maps};
use crate::{damage, identity_files};
use quorate_base::text::shell_quote;
use quorate_base::{Index, ShardId, Term};
use quorate_client::os::random;
use quorate_client::terminal::warn;
use quorate_cluster::{ClusterMap, MetaShard, SpaceKind};
use quorate_data::table::Checkpoint;
use quorate_drivers::salvage::Continuation;
use quorate_drivers::start::{Plan, SoleReplica, Start, only_replica};
use quorate_storage::durable;
use quorate_storage::journal::{ROOT_DIRECTORY, RootDetail};
use quorate_storage::store::{Store, StoreOptions};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::path::Path;

/// How far a salvaged log starts at least beyond what is left of the old one, whose real end may be lost.
/// Archivers and learners then copy the shard again, instead of continuing what they have.
const SKIPPED: (Index, Term) = (1 << 32, 1 << 16);

/// Salvages the directory `old`, whose tables are in `store` unless they are `unopened`, and whose
/// damage is in `report`.
pub(super) fn salvage(
    (old, new): (&Path, &Path),
    store: &Store,
    (unopened, may_replace): (&BTreeSet<ShardId>, bool),
    report: &mut Report,
) -> Result<Salvaged, Failure> {
    let (identity, belongs) = read_identity(old)?.ok_or("the directory has no identity")?;
    let restoring = salvage::begin(old, new)?;
    let mut dir = restoring.data_dir(identity, belongs)?;
    copy_own_files(old, &dir)?;
    let config = Config::default();
    let config = node_config(&config, &config.memory(), &dir)?;
    let cluster = config.cluster.as_ref().expect("a member is in a cluster");
    let map = cluster.map.as_deref();
    let damaged = BTreeSet::from_iter(report.shards.iter().map(|found| found.shard));
    let plan_with = |peer_map: Option<&ClusterMap>| -> Result<Plan, Failure> {
        let mut start =
            Start::salvaging(&config, random()?, damaged.clone()).with_peer_map(peer_map);
        Ok(start.plan(&mut inspect(old)?.journal, store, unopened)?)
    };
    let mut plan = plan_with(None)?;
    let has_joiner = plan.sole.iter().any(|it| it.joiner.is_some());
    let answers = if has_joiner { peer_maps(&dir, None) } else { BTreeMap::new() };
    if let Some(newest) = answers.values().max_by_key(|map| map.version) {
        plan = plan_with(Some(newest))?;
    }
    if let Some(sole) = plan.sole.iter().find(|it| it.has_learners && !may_replace) {
        let shard = sole.shard;
        return Err(format!(
            "shard {shard} has a non-voting replica on another node, which a salvage would overwrite. \
             Start this node first: it repairs unreadable keys from that replica. If the shard stays \
             down, stop it and run `quorate recover`, or add --replace-replicas if the other replica \
             is incomplete"
        )
        .into());
    }
    // Nothing here can overwrite a joining replica: its older copy would replace the salvaged one.
    for (shard, joiner) in plan.sole.iter().filter_map(|it| Some((it.shard, it.joiner?))) {
        let name = shell_quote(map.and_then(|it| it.nodes.get(&joiner)).map_or("", |it| &it.name));
        let danger = format!(
            "shard {shard} has a joining replica on node {name}, whose older copy would replace the \
             salvaged writes"
        );
        if !may_replace || answers.contains_key(&joiner) {
            return Err(format!(
                "{danger}. While the other nodes run, remove it with `quorate node drain {name} --at \
                 OTHER_NODE`, try again after a few seconds, and then undrain that node. If they have no \
                 majority, stop node {name}, never start its directory again, and add --replace-replicas"
            )
            .into());
        }
        warn(Err(format!("{danger}. Let node {name} join again only with an empty directory")));
    }

    let (mut journal, _) = open_journal(&dir.journal(), dir.identity.journal)?;
    journal.prepare()?;
    plan.write(&mut journal)?;
    let new_store = Store::open(dir.store(), StoreOptions::default())?;
    let (mut tables, mut required) = (Tables::new(new_store, config.map.seed()), BTreeMap::new());
    for SoleReplica { shard, entries, defect, .. } in std::mem::take(&mut plan.sole) {
        let entries = Continuation::new(entries, store.table(shard).mark().applied);
        let is_eventual = map.is_some_and(|map| map.copies.contains_key(&shard));
        let kind = if is_eventual { SpaceKind::Eventual } else { config.kind_of(shard) };
        let loss = tables.add(Source { shard, store, entries }, kind)?;
        report.note_salvaged(shard, loss, defect.map(|defect| defect.to_string()));
        if let Some(map) = map.filter(|map| map.meta == shard) {
            restore_map(tables.store(), map)?;
        }
        let end = tables.store().table(shard).mark();
        // Two salvages of one directory must not pass for the same log.
        let skipped = [SKIPPED.0 + random()? % SKIPPED.0, SKIPPED.1 + random()? % SKIPPED.1];
        let mark =
            Checkpoint { applied: end.applied + skipped[0], term: end.term + skipped[1], ..end };
        tables.write(shard, mark, Vec::new())?;
        journal.append(&only_replica(map, shard, cluster.node, mark, random()?)?, false)?;
        required.insert(shard, mark.applied);
    }
    let stored = store.shards();
    for shard in plan.tables().filter(|shard| stored.contains(shard)) {
        let [from, to] = [old, &dir.path].map(|dir| dir.join("store").join(shard.to_string()));
        // A start repairs the files whose loss `check` does not report.
        copy(&from, &to, true)?;
        required.insert(shard, store.table(shard).mark().applied);
    }
    File::open(dir.store())?.sync_all()?;
    journal.require_tables(required)?;
    journal.mark()?;
    if !journal.keep_root(RootDetail::Summary)? {
        return Err(format!("the disk of {} is full", new.display()).into());
    }
    dir.identity.establish(&dir.path)?;
    restoring.complete()?;
    Ok(Salvaged { dir: new.to_owned(), keys: tables.keys(), omits_byzantine: false })
}

/// Copies all but the tables and the journal, and takes each identity file from an intact copy.
fn copy_own_files(old: &Path, new: &DataDir) -> Result<(), Failure> {
    let rebuilt = ["LOCK", "lost+found", "store", RESTORING, ROOT_DIRECTORY, damage::UNFINISHED];
    for entry in fs::read_dir(old)? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        let is_journal = name.split('.').next() == Some("journal");
        if !is_journal && !rebuilt.iter().chain(&identity_files::ALL).any(|it| *it == name) {
            copy(
                &old.join(&name),
                &new.path.join(&name),
                name == crate::byzantine::directory::ROOT,
            )?;
        }
    }
    for name in identity_files::ALL {
        match identity_files::read(old, name) {
            Ok(Some(bytes)) => write_file(&new.path.join(name), &bytes)?,
            // The node creates another ledger key.
            Err(error) if name != identity_files::LEDGER_KEY => return Err(error.into()),
            Ok(None) | Err(_) => {}
        }
    }
    Ok(())
}

/// Copies a file or directory durably. With `is_damaged`, a file ends where the disk fails to read it.
fn copy(from: &Path, to: &Path, is_damaged: bool) -> Result<(), Failure> {
    let failed = |error: io::Error| format!("cannot copy {}: {error}", from.display());
    if from.is_dir() {
        durable::create_dir_all(to).map_err(failed)?;
        for entry in fs::read_dir(from).map_err(failed)? {
            let name = entry.map_err(failed)?.file_name();
            copy(&from.join(&name), &to.join(&name), is_damaged)?;
        }
    } else if !from.is_file() {
        return Ok(());
    } else if let Err(error) = fs::copy(from, to) {
        let read = || File::open(from).and_then(|mut it| io::copy(&mut it, &mut io::sink()));
        if !is_damaged || read().is_ok() {
            return Err(failed(error).into());
        } else if !to.exists() {
            return Ok(());
        }
    }
    Ok(File::open(to).and_then(|it| it.sync_all()).map_err(failed)?)
}

/// Writes the node's own copy of the map to the meta shard, if that has lost it or has an older one.
fn restore_map(store: &Store, map: &ClusterMap) -> Result<(), Failure> {
    let mut meta = MetaShard::new(map.meta, map.seed, store.table(map.meta))?;
    // A map of version 0 is not in the meta shard yet.
    if meta.map().map_or(0, |stored| stored.version) < map.version {
        store.write(meta.replace(map, milliseconds_since_1970())?)?;
    }
    Ok(())
}
