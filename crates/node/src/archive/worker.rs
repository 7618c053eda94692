//! Propagates backup markers and serves archivers' requests.

use crate::archive::{
    ARCHIVE, BUSY_TABLE_BYTES_MAX, LOG_BYTES_MAX, PEER_REPAIR_MS, TABLE_BYTES_MAX, number,
};
use crate::clients::acquire::start;
use crate::clients::conn::Conn;
use crate::clients::job::Work;
use crate::maintenance::Maintainer;
use crate::maintenance::read_ahead::Reader;
use crate::shards::damage::REMEDY;
use crate::shards::shard::log_kind;
use crate::worker::handlers::{eventual_view, maintainer, membership};
use crate::worker::leader::divide_turn;
use crate::worker::repair::{has_peer, refuse_unserved, report_damage};
use crate::worker::routing::ask_shard;
use crate::worker::{WorkerState, propose_changes};
use quorate_archive::{
    About, Checkpoint, Entry, History, LogAnswer, STORE_FAILED, SpaceAbout, TableAnswer,
    UnsharedAnswer,
};
use quorate_base::codec::Reader as Bytes;
use quorate_base::ids::NodeId;
use quorate_base::mutation::{Mutation, active};
use quorate_base::{Index, Millis, ShardId, Term};
use quorate_cluster::SpaceKind;
use quorate_data::eventual::VersionVector;
use quorate_data::table::{TableError, read_pairs};
use quorate_log::Committed;
use quorate_node_context::call::Done;
use quorate_protocol::ids::{WorkerId, home};
use quorate_protocol::marker::Marker;
use quorate_protocol::message::{Forwarded, Message};
use quorate_protocol::peer::Address;
use quorate_protocol::peer::message::{Body, PeerMessage};
use quorate_protocol::replies;
use quorate_protocol::request::{Args, Origin};
use quorate_resp::{Proto, Reply};

/// The backup markers seen so far. The runtime loads them at the start and stores their changes.
#[inline]
pub(crate) fn backup_history(worker: &mut WorkerState) -> &mut History {
    &mut worker.replicas.backup_history
}

/// Starts a marker at an archiver's request and returns its timestamp.
pub(crate) fn begin_marker(worker: &mut WorkerState, marker: Marker) -> Millis {
    let time = marker.time.max(worker.replicas.marker.time + 1);
    record_marker(worker, Marker { time, ..marker }, true);
    time
}

/// Records a received marker, before any later message from the same sender is handled.
pub(crate) fn on_backup_marker(worker: &mut WorkerState, marker: Marker) {
    record_marker(worker, marker, !active(Mutation::WithholdMarker));
}

fn record_marker(worker: &mut WorkerState, marker: Marker, passes_on: bool) {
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
    for worker_id in (0..worker.cx.config.workers).filter(|&other| other != this) {
        worker.cx.turn.send(worker_id, Message::Marker(worker.replicas.marker));
    }
    let linked: Vec<NodeId> = worker.cx.links.reachable().filter(|_| passes_on).collect();
    linked.into_iter().for_each(|node| send_marker(worker, node));
}

/// Sends a node the newest marker, ahead of anything that follows it.
pub(crate) fn send_marker(worker: &mut WorkerState, node: NodeId) {
    if worker.replicas.marker.time > 0 {
        let marker = PeerMessage::Marker(worker.replicas.marker);
        worker.cx.links.post(node, Address::Worker(0), &marker);
    }
}

/// Records the log position of each local shard that has not seen the newest marker.
pub(crate) fn note_marker(worker: &mut WorkerState) {
    if worker.replicas.marker.time > 0 {
        let time = worker.replicas.marker.time;
        worker.replicas.shards.iter_mut().for_each(|local| local.archived.hear(time, &*local.log));
    }
}

/// Routes an archiver's request to the shard's leader.
pub(crate) fn ask_for_archive(
    worker: &mut WorkerState,
    conn: &mut Conn,
    shard: ShardId,
    args: &[&[u8]],
) {
    let args = Args::new(&[&[ARCHIVE], args].concat());
    if worker.cx.topology.in_cluster() {
        return ask_shard(worker, conn, shard, Body::Command(args), false);
    }
    let worker_id = home(shard, worker.cx.config.workers);
    let reply_id = conn.output.reserve(args.memory_bytes());
    if worker_id == worker.cx.id {
        return start_archive(worker, Origin::Reply { conn: conn.id, reply_id }, shard, args);
    }
    if !conn.forwarded.contains(&worker_id) {
        conn.forwarded.push(worker_id);
    }
    let forwarded = Forwarded { conn: conn.id, reply_id, args, proto: conn.proto, user: None };
    worker.cx.turn.send(worker_id, Message::Forward(forwarded));
}

/// Handles an archiver's request forwarded by another worker of a standalone node.
pub(crate) fn on_archive_forward(
    worker: &mut WorkerState,
    worker_id: WorkerId,
    forwarded: Forwarded,
) {
    let Forwarded { conn, reply_id, args, .. } = forwarded;
    let shard = args.slices().get(2).and_then(|shard| number(shard));
    let shard = shard.expect("the client's worker has read it");
    start_archive(
        worker,
        Origin::Remote { worker: worker_id, conn, reply_id },
        shard as ShardId,
        args,
    );
}

/// Runs the request as a job, which waits if the shard is lent to another worker.
fn start_archive(worker: &mut WorkerState, origin: Origin, shard: ShardId, question: Args) {
    let job = worker.executor.jobs.new_job(origin, Proto::Resp2, Work::Archive(question), &[shard]);
    start(worker, job);
}

/// Replies to an archiver once the job holds the shard.
pub(crate) fn run_archive(
    worker: &mut WorkerState,
    origin: Origin,
    shard: ShardId,
    question: &Args,
) {
    let reply = match refuse_unserved(worker, &[shard]) {
        Some(refusal) => refusal,
        None => answer_archiver(worker, shard, question).reply,
    };
    worker.cx.turn.replies.push((origin, reply));
}

/// Executes an archiver's request at the shard's leader.
pub(crate) fn answer_archiver(worker: &mut WorkerState, shard: ShardId, args: &Args) -> Done {
    let args = args.slices();
    let numbers: Vec<u64> = args[2..].iter().map_while(|arg| number(arg)).collect();
    let (answer, observed) = match (args[1], &numbers[..]) {
        (b"about", _) => about_cluster(worker, shard),
        (b"log", &[_, archiver]) => (Ok(log_answer(worker, shard, archiver, None).encode()), 0),
        (b"log", &[_, archiver, after, term]) => {
            (Ok(log_answer(worker, shard, archiver, Some((after, term))).encode()), 0)
        }
        (b"table", _) if is_beyond_repair(worker, shard) => {
            let reply = replies::error(&format!(
                "{STORE_FAILED}a part of shard {shard} at {} is damaged, and no other replica \
                     has it. {REMEDY}",
                worker.cx.config.about.client_address
            ));
            return Done { reply, changed: false, observed: 0 };
        }
        (b"table", &[_, archiver, since, ..]) => {
            let from = args.get(5).copied().unwrap_or_default();
            let answer = table_answer(worker, shard, archiver, since, from);
            let answer = answer.map(|answer| answer.encode()).map_err(|error| {
                // A repair does not reach the snapshot.
                worker.replicas.shards[shard].archived.drop_copy_of(archiver);
                fail_archiver(worker, shard, &error)
            });
            let durable = worker.replicas.shards.db.shard(shard).durable().applied;
            if worker.cx.disk.is_full && from.is_empty() && durable < since {
                let at = &worker.cx.config.about.client_address;
                (Err(format!("the disk of {at} is too full to write a table; free space")), 0)
            } else {
                (answer, 0)
            }
        }
        (b"unshared", _) if args.len() == 4 => (unshared_answer(worker, shard, args[3]), 0),
        _ => (Err("the shard's leader does not support this archive request".into()), 0),
    };
    let mut reply = Vec::new();
    match answer {
        Ok(bytes) => Reply::new(&mut reply, Proto::Resp2).bulk(&bytes),
        Err(why) => reply = replies::error(&format!("ERR {why}")),
    }
    Done { reply, changed: false, observed }
}

fn fail_archiver(worker: &mut WorkerState, shard: ShardId, error: &TableError) -> String {
    report_damage(worker, shard, error);
    error.to_string()
}

fn log_answer(
    worker: &mut WorkerState,
    shard: ShardId,
    archiver: u64,
    after: Option<(Index, Term)>,
) -> LogAnswer {
    let (now, commit) = (worker.cx.turn.now.mono, worker.replicas.shards.commits[shard as usize]);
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
    let entries = match local.log.committed_after(after, after_term, LOG_BYTES_MAX) {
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
fn table_answer(
    worker: &mut WorkerState,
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
            let since = since.min(worker.replicas.shards.commits[shard as usize]);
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
fn unshared_answer(
    worker: &mut WorkerState,
    shard: ShardId,
    context: &[u8],
) -> Result<Vec<u8>, String> {
    let has = VersionVector::decode(&mut Bytes::new(context)).ok_or("malformed version vector")?;
    let (log, commit) =
        (&worker.replicas.shards[shard].log, worker.replicas.shards.commits[shard as usize]);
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

/// Describes the cluster from the map at the meta group's leader.
fn about_cluster(worker: &mut WorkerState, meta: ShardId) -> (Result<Vec<u8>, String>, Index) {
    worker.replicas.shards.touch(&mut worker.cx.turn, meta);
    let map = membership(worker).read_map();
    let observed = worker.replicas.shards.db.shard(meta).observed();
    let about = map.map_err(String::from).and_then(|map| {
        let map = map.ok_or("the cluster has no map yet")?;
        Ok(About {
            cluster: map.id,
            name: map.name.clone(),
            seed: map.seed,
            version: map.version,
            meta: Some(map.meta),
            release: worker.cx.config.about.version.clone(),
            databases: false,
            spaces: Vec::new(),
            shards: map.shards_in_use().into_iter().collect(),
            map: map.encode(),
            byzantine: map.reserved.keys().cloned().collect(),
        })
    });
    (about.map(|about| about.encode()), observed)
}

/// Describes a standalone node or static cluster from its configuration.
pub(crate) fn about_without_map(worker: &WorkerState) -> About {
    let map = worker.replicas.shards.db.map();
    let spaces = map.spaces().iter().filter(|space| space.database() == 0);
    let spaces = spaces.map(|space| SpaceAbout {
        id: space.id,
        name: worker
            .cx
            .config
            .spaces
            .get(usize::from(space.id))
            .map_or_else(String::new, |s| s.name.clone()),
        prefix: space.prefix.to_vec(),
        first_shard: space.shards().min().unwrap_or(0),
        shards: space.shards().count() as u32,
        eventual: match worker.cx.config.spaces[usize::from(space.id)].kind {
            SpaceKind::Strong => false,
            SpaceKind::Eventual => true,
        },
    });
    About {
        cluster: worker.cx.config.about.origin,
        name: String::new(),
        seed: map.seed(),
        version: 0,
        meta: None,
        release: worker.cx.config.about.version.clone(),
        databases: !map.databases().is_empty(),
        spaces: spaces.collect(),
        shards: (0..map.shards()).collect(),
        map: Vec::new(),
        byzantine: worker.sessions.clients.byzantine.names(),
    }
}

/// Releases the log entries retained for idle archivers.
pub(crate) fn forget_archivers(worker: &mut WorkerState, shard: ShardId) {
    let now = worker.cx.turn.now.mono;
    if let Some(local) = worker.replicas.shards.get_mut(shard)
        && local.archived.forget_silent(now)
    {
        local.log.keep_for_archive(local.archived.needed_after());
    }
}

/// Whether a copy of the shard's table would fail, and waiting will hardly change that.
fn is_beyond_repair(worker: &WorkerState, shard: ShardId) -> bool {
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
