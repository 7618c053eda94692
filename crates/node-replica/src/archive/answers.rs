//! Propagates backup markers and serves archivers' requests.

use crate::archive::from_journal::Step;
use crate::archive::{BUSY_TABLE_BYTES_MAX, LOG_BYTES_MAX, PEER_REPAIR_MS, TABLE_BYTES_MAX};
use crate::handlers::{eventual_view, maintainer};
use crate::host::{HasReplicas, ReplicaHost};
use crate::log_outputs::divide_turn;
use crate::maintenance::Maintainer;
use crate::maintenance::read_ahead::Reader;
use crate::repair::{has_peer, report_damage};
use crate::shards::shard::log_kind;
use crate::standalone::propose_changes;
use quorate_archive::{Checkpoint, Entry, History, LogAnswer, TableAnswer, UnsharedAnswer};
use quorate_base::codec::Reader as Bytes;
use quorate_base::ids::NodeId;
use quorate_base::mutation::{Mutation, active};
use quorate_base::{Index, Millis, ShardId, Term};
use quorate_cluster::SpaceKind;
use quorate_data::eventual::VersionVector;
use quorate_data::table::{TableError, read_pairs};
use quorate_log::Committed;
use quorate_node_context::stack::Stack;
use quorate_protocol::catch_up::{CatchUpRequest, JournalRead};
use quorate_protocol::event::Effect;
use quorate_protocol::marker::Marker;
use quorate_protocol::message::Message;
use quorate_protocol::peer::Address;
use quorate_protocol::peer::message::PeerMessage;

/// The backup markers seen so far. The runtime loads them at the start and stores their changes.
#[inline]
pub fn backup_history(worker: &mut Stack<impl HasReplicas>) -> &mut History {
    &mut worker.replicas.backup_history
}

/// Starts a marker at an archiver's request and returns its timestamp.
pub fn begin_marker(worker: &mut Stack<impl ReplicaHost>, marker: Marker) -> Millis {
    let time = marker.time.max(worker.replicas.marker.time + 1);
    record_marker(worker, Marker { time, ..marker }, true);
    time
}

/// Records a received marker, before any later message from the same sender is handled.
pub fn on_backup_marker(worker: &mut Stack<impl ReplicaHost>, marker: Marker) {
    record_marker(worker, marker, !active(Mutation::WithholdMarker));
}

fn record_marker(worker: &mut Stack<impl ReplicaHost>, marker: Marker, passes_on: bool) {
    if marker.time <= worker.replicas.marker.time {
        return;
    }
    // Everything executed so far precedes the marker.
    if worker.cx.topology.in_cluster() {
        divide_turn(worker);
    } else {
        propose_changes(worker);
        worker.cx.turn.number += 1;
    }
    worker.replicas.marker.learn(marker);
    worker.replicas.backup_history.add(marker.time);
    note_marker(worker);
    let this = worker.cx.id;
    if this == 0 {
        worker.replicas.hold.on_marker(worker.cx.turn.now.mono);
    }
    for worker_id in (0..worker.cx.config.workers).filter(|&other| other != this) {
        worker.cx.turn.send(worker_id, Message::Marker(worker.replicas.marker));
    }
    let linked: Vec<NodeId> = worker.cx.links.reachable().filter(|_| passes_on).collect();
    linked.into_iter().for_each(|node| send_marker(worker, node));
}

/// Sends a node the newest marker, ahead of anything that follows it.
pub fn send_marker(worker: &mut Stack<impl HasReplicas>, node: NodeId) {
    if worker.replicas.marker.time > 0 {
        let marker = PeerMessage::Marker(worker.replicas.marker);
        worker.cx.links.post(node, Address::Worker(0), &marker);
    }
}

/// Records the log position of each local shard that has not seen the newest marker.
pub fn note_marker(worker: &mut Stack<impl HasReplicas>) {
    if worker.replicas.marker.time > 0 {
        let time = worker.replicas.marker.time;
        worker.replicas.shards.iter_mut().for_each(|local| local.archived.hear(time, &*local.log));
    }
}

pub fn fail_archiver(
    worker: &mut Stack<impl ReplicaHost>,
    shard: ShardId,
    error: &TableError,
) -> String {
    report_damage(worker, shard, error);
    error.to_string()
}

pub fn log_answer(
    worker: &mut Stack<impl HasReplicas>,
    shard: ShardId,
    archiver: u64,
    after: Option<(Index, Term)>,
) -> LogAnswer {
    let (now, commit) = (worker.cx.turn.now.mono, worker.replicas.shards.commits[shard]);
    let local = &mut worker.replicas.shards[shard];
    // Each eventual replica has its own log, which an index alone does not identify.
    let is_of_any = match log_kind(&*local.log) {
        SpaceKind::Strong => false,
        SpaceKind::Eventual => after.is_some_and(|(_, term)| term == 0),
    };
    if is_of_any && !local.archived.is_followed_by(archiver) {
        return LogAnswer::Other;
    }
    let (after, after_term) = after.unwrap_or((commit, 0));
    let mut committed = local.log.committed_after(after, after_term, LOG_BYTES_MAX);
    if committed == Committed::Gone && after >= local.archived.purged_before {
        match local.archived.archiver(archiver, now).journal.step(
            &*local.log,
            (after, after_term),
            now,
        ) {
            Step::Done(found) => committed = found,
            Step::Read(after) => {
                let read = JournalRead { worker: worker.cx.id, shard, peer: None, after };
                worker.cx.turn.effects.push(Effect::CatchUp(CatchUpRequest::Read(read)));
                return LogAnswer::Later;
            }
            Step::Wait => return LogAnswer::Later,
        }
    }
    let entries = match committed {
        Committed::Here(entries) => entries,
        Committed::Gone => return LogAnswer::Gone,
        Committed::Other => return LogAnswer::Other,
    };
    let term = local.log.term();
    local.archived.archiver(archiver, now).after = after;
    local.log.keep_for_archive(local.archived.needed_after());
    let entry = |entry: quorate_log::Entry| {
        let quorate_log::Entry { term, index, payload } = entry;
        Entry { index, term, payload: payload.to_vec() }
    };
    let entries = entries.into_iter().map(entry).collect();
    let moments = local.archived.moments_in(term);
    let size = worker.replicas.shards.db.shard(shard).data_bytes();
    LogAnswer::Here { term, commit, size, moments, entries }
}

/// Returns a piece of a table snapshot that covers at least index `since`.
pub fn table_answer(
    worker: &mut Stack<impl HasReplicas>,
    shard: ShardId,
    archiver: u64,
    since: Index,
    from: &[u8],
) -> Result<TableAnswer, TableError> {
    let (now, local) = (worker.cx.turn.now.mono, &worker.replicas.shards[shard]);
    let must_wait = match log_kind(&*local.log) {
        SpaceKind::Strong => false,
        SpaceKind::Eventual => !local.archived.is_followed_by(archiver),
    };
    if must_wait {
        // The archiver may have been following another replica's log.
        return Ok(TableAnswer::Later);
    }
    let commands = worker.replicas.shards.iter().map(|local| local.commands).sum();
    if from.is_empty() {
        if worker.replicas.shards.db.shard(shard).durable().applied < since {
            // No number of flushes would reach a later index.
            let since = since.min(worker.replicas.shards.commits[shard]);
            worker.replicas.shards[shard].archived.table_since = since;
            maintainer(worker).flush_if_due(shard);
            return Ok(TableAnswer::Later);
        }
        let table = worker.replicas.shards.db.shard(shard).table_snapshot();
        let archiver = worker.replicas.shards[shard].archived.archiver(archiver, now);
        if archiver.table.replace(table).is_none() {
            archiver.commands = commands;
        }
    }
    let Some(table) = maintainer(worker).table_for(shard, archiver) else {
        return Ok(TableAnswer::Gone);
    };
    let Some(until) = maintainer(worker).read_until(shard, Reader::Archive(archiver), from) else {
        return Ok(TableAnswer::Later);
    };
    let archiver = worker.replicas.shards[shard].archived.archiver(archiver, now);
    let is_busy = std::mem::replace(&mut archiver.commands, commands) != commands;
    let bytes_max = if is_busy { BUSY_TABLE_BYTES_MAX } else { TABLE_BYTES_MAX };
    let (pairs, next) = read_pairs(&*table, from, until.as_deref(), bytes_max)?;
    let mark = table.mark();
    let mark = Checkpoint { applied: mark.applied, term: mark.term, keys: mark.keys };
    if next.is_none() {
        archiver.table = None;
    }
    Ok(TableAnswer::Piece { mark, next, pairs, is_busy })
}

/// Returns the backlog batches that the archiver's version vector (`context`) does not cover.
pub fn unshared_answer(
    worker: &mut Stack<impl ReplicaHost>,
    shard: ShardId,
    context: &[u8],
) -> Result<Vec<u8>, String> {
    let has = VersionVector::decode(&mut Bytes::new(context)).ok_or("malformed version vector")?;
    let (log, commit) = (&worker.replicas.shards[shard].log, worker.replicas.shards.commits[shard]);
    let copy = log.copy().ok_or("the shard does not belong to an eventual space")?.id;
    if eventual_view(worker).has_unshared_gap(shard) {
        return Err(format!(
            "shard {shard} has lost the record of writes that other replicas lack"
        ));
    }
    let lacks = |dot, _| !has.has(dot);
    let stored = worker
        .replicas
        .shards
        .db
        .shard(shard)
        .eventual()
        .and_then(|it| it.backlog().first_stored(0, lacks));
    // The archiver asks again while there is more.
    let upto = maintainer(worker).backlog_until(shard, Reader::Unshared, stored).unwrap_or(0);
    let stretch = worker.replicas.shards.db.shard(shard).backlog_between(
        (0, upto.min(commit)),
        TABLE_BYTES_MAX,
        lacks,
    );
    let stretch = stretch.map_err(|error| fail_archiver(worker, shard, &error))?;
    let batches = stretch.batches.iter().map(|batch| batch.to_vec()).collect();
    Ok(UnsharedAnswer { copy, has_more: stretch.upto < commit, batches }.encode())
}

/// Releases the log entries retained for idle archivers.
pub(crate) fn forget_archivers(worker: &mut Stack<impl HasReplicas>, shard: ShardId) {
    let now = worker.cx.turn.now.mono;
    if let Some(local) = worker.replicas.shards.get_mut(shard)
        && local.archived.forget_silent(now)
    {
        local.log.keep_for_archive(local.archived.needed_after());
    }
}

/// Whether a copy of the shard's table would fail, and waiting will hardly change that.
pub fn is_beyond_repair(worker: &Stack<impl HasReplicas>, shard: ShardId) -> bool {
    let has_peer = worker.cx.topology.in_cluster() && has_peer(worker, shard);
    let then = worker.cx.turn.now.mono.saturating_sub(if has_peer { PEER_REPAIR_MS } else { 0 });
    worker.replicas.shards[shard].damage.is_lasting(then)
}

impl Maintainer<'_> {
    /// Returns the table snapshot that an archiver is copying.
    pub(crate) fn table_for(
        &self,
        shard: ShardId,
        archiver: u64,
    ) -> Option<Box<dyn quorate_data::table::Table>> {
        let mut archivers = self.shards.get(shard)?.archived.archivers.iter();
        Some(archivers.find(|one| one.id == archiver)?.table.as_ref()?.snapshot())
    }
}
