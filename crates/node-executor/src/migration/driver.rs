//! Drives the migrations of a shard at its leader, by the protocol of `source.rs` and `cancel.rs`.

use crate::executor::Executor;
use crate::handlers::migrator;
use crate::host::{ExecutorHost, HasExecutor};
use crate::jobs::Work;
use crate::jobs::blocked::cancel;
use crate::migration::cancel::Fence;
use crate::migration::source::lock_drain::LockDrain;
use crate::migration::source::pace::Pace;
use crate::migration::source::{
    AGAIN, CLEARING, DROP_KEYS_MAX, Draft, NOTICE_MS, OPENED, OutgoingMigration, ParkedRequest,
    READY, REPEAT_MS, REST_MS, ROUNDS_MAX, TAKEN,
};
use crate::migration::target::{KeyOwner, give_back, redirect_to_shard};
use quorate_base::mutation::{Mutation, NodeGuard, active};
use quorate_base::rare::RarePath;
use quorate_base::{Millis, ShardId};
use quorate_cluster::known::KnownMap;
use quorate_cluster::status::BlockedMoveStatus;
use quorate_cluster::undo::{CancelStage, UndoChange};
use quorate_cluster::{Change, SpaceKind};
use quorate_data::Error;
use quorate_data::db::migration::Limits;
use quorate_data::keyspace::slot_ownership::{KeyOwnership, Role, Share};
use quorate_data::place::Migration;
use quorate_node_context::stack::Stack;
use quorate_node_replica::eventual::handler::migration::SEAL_MS_MAX;
use quorate_node_replica::handlers::{eventual_view, maintainer, replicator};
use quorate_node_replica::maintenance::read_ahead::Reader;
use quorate_node_replica::repair::on_failed_use;
use quorate_node_replica::replication::snapshot::transfer::abandon_table;
use quorate_protocol::peer::answer::ShardAnswer;
use quorate_protocol::peer::delivery::{Delivery, Piece};
use quorate_protocol::peer::message::Body;
use quorate_protocol::request::{InternalRequest, Origin};
use quorate_protocol::shard_event::ShardEventKind;

/// The least time between two pieces that carry no keys.
const RETRY_MS: Millis = 250;

fn fail_migration(worker: &mut Stack<impl ExecutorHost>, shard: ShardId, error: &Error) {
    match error {
        Error::Store(error) => _ = on_failed_use(worker, shard, error),
        error => abandon_table(worker, shard, &error.to_string()),
    }
}

/// Returns a debug description of a shard's migrations, if this node leads it.
pub fn migrations(worker: &Stack<impl HasExecutor>, shard: ShardId) -> Option<String> {
    let local = worker
        .replicas
        .shards
        .get(shard)
        .filter(|local| local.replica.is_some() && worker.replicas.shards.is_primary(shard))?;
    let ownership = worker.replicas.shards.db.get(shard)?.ownership();
    let (members, followers) = (local.log.members(), local.log.followers());
    let outgoing = &worker.executor.shards[shard].moves.outgoing;
    Some(format!("{outgoing:?}, {ownership:?}, {members:?}, {followers:?}"))
}

/// Advances a shard's outgoing migrations, if this node leads it.
pub fn tick_migrations(worker: &mut Stack<impl ExecutorHost>, shard: ShardId) {
    if !worker.replicas.shards.is_primary(shard) || worker.cx.stopping {
        return;
    }
    let map = worker.cx.topology.cluster_map().map_or(0, |map| map.version);
    let ownership = worker.replicas.shards.db.shard(shard).ownership();
    if map < ownership.floor {
        // A stale map may list migrations that have already finished.
        return;
    }
    if !ownership.is_plain() {
        conclude_migrations(worker, shard);
    }
    migrator(worker).seal_after_recovery(shard);
    tick_cancellations(worker, shard);
    let outgoing = worker.executor.shards[shard].moves.outgoing.as_ref();
    if let Some(id) = outgoing.filter(|g| g.sealed.is_none()).map(|g| g.migration.id)
        && worker.replicas.shards.db.map().moving().iter().all(|migration| migration.id != id)
        && worker.replicas.shards.db.shard(shard).ownership().share(id).is_none()
    {
        // The target was never founded and has been replaced.
        migrator(worker).end_attempt(shard);
    }
    if worker.executor.shards[shard].moves.outgoing.is_none() {
        let Some(migration) = migrator(worker).next_migration(shard) else { return };
        let is_sealed = worker.replicas.shards.db.shard(shard).ownership().is_sealed();
        let rests = worker.cx.turn.now.mono < worker.executor.shards[shard].moves.rests_until;
        if rests || !is_sealed && !eventual_view(worker).are_replicas_ready(&migration) {
            return;
        }
        let last = worker.cx.topology.cluster_map().map_or(0, |map| map.last_migration);
        let notice = &mut worker.executor.shards[shard].moves.notice;
        if migration.id > notice.0 {
            *notice = (last, worker.cx.turn.now.mono + NOTICE_MS);
        }
        worker.cx.turn.mark(RarePath::MigrationBegun);
        worker.cx.turn.report_shard_event(shard, ShardEventKind::MigrationBegun, None);
        let attempt = worker.cx.turn.prng.next_u64() | 1;
        let outgoing = OutgoingMigration {
            migration,
            attempt,
            begun: false,
            from: None,
            pace: Pace::new(worker.cx.config.piece_bytes),
            draft: None,
            least: usize::MAX,
            rounds: 0,
            waits: false,
            requested_at: 0,
            ready: false,
            drain: LockDrain::default(),
            sealed: None,
            sealed_at: 0,
        };
        worker.executor.shards[shard].moves.outgoing = Some(Box::new(outgoing));
    }
    send_next_piece(worker, shard);
}

/// Sends the next piece, unless one is in flight.
fn send_next_piece(worker: &mut Stack<impl ExecutorHost>, shard: ShardId) {
    let (now, throttled) = (worker.cx.turn.now.mono, worker.cx.disk.throttled);
    let Some(outgoing) = &worker.executor.shards[shard].moves.outgoing else { return };
    let (id, sealed, since) = (outgoing.migration.id, outgoing.sealed, outgoing.sealed_at);
    let is_pending = sealed.is_some_and(|index| !eventual_view(worker).is_agreed(shard, index));
    if is_pending && NodeGuard::SealCommitted.is_on() {
        return lift_late_seal(worker, shard, id, since);
    }
    let Some(outgoing) = &mut worker.executor.shards[shard].moves.outgoing else { return };
    if outgoing.waits {
        return;
    }
    if throttled && outgoing.sealed.is_none() {
        // Do not add to the flush backlog.
        return;
    }
    if !outgoing.begun {
        return send_piece(worker, shard, Piece::Begin);
    }
    if !outgoing.ready && outgoing.from == Some(outgoing.migration.part.places().start) {
        // Wait for the target's replicas: keys copied earlier would need a snapshot for each.
        if now >= outgoing.requested_at + RETRY_MS {
            outgoing.requested_at = now;
            send_piece(worker, shard, Piece::Keys(Vec::new()));
        }
        return;
    }
    if let Some(place) = outgoing.from.filter(|_| outgoing.sealed.is_none())
        && worker.replicas.shards.db.get(shard).is_some_and(|keyspace| !keyspace.resident())
        && maintainer(worker).read_until(shard, Reader::Migration, &place.to_be_bytes()).is_none()
    {
        return;
    }
    worker.replicas.shards.touch(&mut worker.cx.turn, shard);
    match gather_piece(worker, shard) {
        Ok(Some(piece)) => send_piece(worker, shard, piece),
        Ok(None) => {}
        Err(error) => {
            migrator(worker).stop_migrating(shard);
            fail_migration(worker, shard, &error);
        }
    }
}

/// Builds a piece from changes to keys already sent, then from new keys. Seals when little is
/// left.
fn gather_piece(
    worker: &mut Stack<impl HasExecutor>,
    shard: ShardId,
) -> Result<Option<Piece>, quorate_data::Error> {
    let moves = &mut worker.executor.shards[shard].moves;
    let Some(mut outgoing) = moves.outgoing.take() else { return Ok(None) };
    let is_ready = outgoing.ready && worker.cx.turn.now.mono >= moves.notice.1;
    let tracker = worker.replicas.shards.db.shard(shard).interest().tracker();
    let has_big_values = tracker.as_ref().is_some_and(|tracker| tracker.is_copying());
    if tracker.is_none_or(|tracker| tracker.cleared) {
        // The shard was cleared, so the keys sent so far are stale. Restart.
        worker.replicas.shards.db.shard(shard).interest().end_change_tracking();
        migrator(worker).hurry(shard);
        return Ok(None);
    }
    let part = &outgoing.migration.part;
    // Big values can outgrow the migration after it has passed their places.
    let position = outgoing.from.or(has_big_values.then_some(part.places().end));
    let mut draft = outgoing.draft.take().unwrap_or_else(|| {
        Draft::new(outgoing.pace.next(worker.cx.turn.now.mono, position, &part.places()))
    });
    let limits = Limits {
        bytes: draft.factor * worker.cx.config.piece_bytes,
        loads: worker.cx.config.load_pairs,
    };
    let (from, items) = (&mut outgoing.from, &mut draft.items);
    let before = (*from, items.len());
    let is_last = worker.replicas.shards.db.migrate_piece(shard, part, from, limits, items)?;
    let has_advanced = before != (*from, items.len());
    draft.scans += usize::from(before.0 != *from);
    if worker.cx.topology.cluster_map().is_some_and(|map| map.discards(shard)) {
        // Written by replicas that had not heard of the drop.
        items.clear();
    }
    let keyspace = worker.replicas.shards.db.shard(shard);
    let is_reading = keyspace.has_wanted();
    let is_unfinished = keyspace.interest().tracker().is_some_and(|it| it.is_unfinished());
    let has_room = (from.is_some() || is_unfinished)
        && draft.scans < draft.factor
        && items.len() < limits.bytes;
    if is_reading {
        worker.replicas.maintenance.loading.expect(shard);
    }
    if !is_last && (is_reading && items.is_empty() || has_room && (has_advanced || is_reading)) {
        outgoing.draft = Some(draft);
        worker.executor.shards[shard].moves.outgoing = Some(outgoing);
        if !is_reading {
            migrator(worker).hurry(shard);
        }
        return Ok(None);
    }
    Ok(finish_piece(worker, shard, outgoing, draft.items, (is_last, is_ready)))
}

/// Seals the migration if that is due, and returns what to send with `items`.
fn finish_piece(
    worker: &mut Stack<impl HasExecutor>,
    shard: ShardId,
    mut outgoing: Box<OutgoingMigration>,
    items: Vec<u8>,
    (is_last, is_ready): (bool, bool),
) -> Option<Piece> {
    let tracker = worker.replicas.shards.db.shard(shard).interest().tracker()?;
    let is_copied = outgoing.from.is_none() && !tracker.is_copying();
    let left = tracker.left();
    if tracker.is_unfinished() {
        worker.cx.turn.mark(RarePath::MigrationInPieces);
    }
    if !is_ready {
        // Rounds do not count until sealing is possible.
        (outgoing.least, outgoing.rounds) = (usize::MAX, 0);
    } else if is_copied && left < outgoing.least {
        outgoing.least = left;
    } else if is_copied {
        outgoing.rounds += 1;
    }
    let enough = is_last || is_copied && outgoing.rounds > ROUNDS_MAX;
    let locked = worker.replicas.shards.db.shard(shard).is_locked_within(&outgoing.migration.part);
    // A transaction that is prepared here must be resolved here.
    let locked = locked && !active(Mutation::SealLocked);
    // The target will refuse such a piece, so a seal would only hold up clients.
    let is_blocked = match worker.cx.topology.kind(outgoing.migration.to) {
        SpaceKind::Strong => false,
        SpaceKind::Eventual => {
            let copied_until = outgoing.from.unwrap_or(u64::MAX);
            migrator(worker).find_blocker(&outgoing.migration, &items, copied_until)
        }
    };
    let is_due = enough
        && is_ready
        && !is_blocked
        && eventual_view(worker).are_replicas_ready(&outgoing.migration);
    if is_due && locked {
        outgoing.drain.on_locked(worker.cx.turn.now.mono, worker.cx.links.farthest_ms());
    }
    let (sealed, seals) = (outgoing.sealed.is_some(), is_due && !locked);
    let (attempt, now) = (outgoing.attempt, worker.cx.turn.now.mono);
    // Until it may seal, the source polls the target's readiness.
    let idle =
        items.is_empty() && is_last && !sealed && (seals || now < outgoing.requested_at + RETRY_MS);
    if !idle {
        outgoing.requested_at = now;
    }
    worker.executor.shards[shard].moves.outgoing = Some(outgoing);
    if seals && !sealed {
        seal(worker, shard, attempt);
    }
    let opens = sealed && (is_last || !NodeGuard::OpenWithLastChanges.is_on());
    match (opens, idle) {
        (true, _) => Some(Piece::Open { items, watches: migrator(worker).export_watches(shard) }),
        (_, true) => None,
        _ => Some(Piece::Keys(items)),
    }
}

/// Stops serving the migrating keys.
fn seal(worker: &mut Stack<impl HasExecutor>, shard: ShardId, attempt: u64) {
    worker.cx.turn.mark(RarePath::MigrationSealed);
    let index = migrator(worker).log_index(shard);
    let Some(outgoing) = &mut worker.executor.shards[shard].moves.outgoing else { return };
    (outgoing.sealed, outgoing.sealed_at) = (Some(index), worker.cx.turn.now.mono);
    let (id, other) = (outgoing.migration.id, outgoing.migration.to);
    let part = outgoing.migration.part.clone();
    if let Some(tracker) = worker.replicas.shards.db.shard(shard).interest().tracker() {
        tracker.finish();
    }
    migrator(worker)
        .note_share(shard, Share { id, other, part, role: Role::Sealed(attempt), keys: 0 });
    park_sealed_waiters(worker, shard);
}

fn send_piece<H: ExecutorHost>(worker: &mut Stack<H>, shard: ShardId, piece: Piece) {
    let voters = migrator(worker).safety(shard);
    let time = worker.replicas.shards.db.shard(shard).now().max(worker.cx.turn.now.wall);
    let Some(outgoing) = &mut worker.executor.shards[shard].moves.outgoing else { return };
    outgoing.waits = true;
    let Migration { id, to, ref part, .. } = outgoing.migration;
    let (attempt, part) = (outgoing.attempt, part.clone());
    let delivery = Delivery { id, from: shard, part, attempt, time, voters, piece };
    H::send_internal_request(
        worker,
        to,
        InternalRequest::Deliver { from: shard, attempt },
        Body::Deliver(Box::new(delivery)),
    );
}

pub fn on_delivered(
    worker: &mut Stack<impl ExecutorHost>,
    shard: ShardId,
    attempt: u64,
    reply: &[u8],
) {
    let answer = std::str::from_utf8(reply).ok().and_then(|reply| reply.strip_prefix(':'));
    let answer = answer.and_then(|number| number.trim_end().parse::<u64>().ok());
    // Nothing can be logged during a leadership transfer, and this node may remain the leader.
    let answer = answer.filter(|_| worker.replicas.shards.is_primary(shard));
    let Some(outgoing) = &mut worker.executor.shards[shard].moves.outgoing else { return };
    if outgoing.attempt != attempt && NodeGuard::AnswerOfAttempt.is_on() {
        return;
    }
    outgoing.waits = false;
    let (begun, migration) = (outgoing.begun, outgoing.migration.clone());
    match answer.map(|answer| (answer % 4, answer / 4)) {
        Some((AGAIN, _)) if !begun => {
            if answer == Some(CLEARING) {
                lift_earlier_seal(worker, shard, migration.id);
            }
            return migrator(worker).hurry(shard);
        }
        Some((OPENED, keys)) => return finish_outgoing(worker, shard, &migration, keys),
        Some((taken @ (TAKEN | READY), _)) => outgoing.ready = taken == READY,
        // Another attempt has begun, or the outcome of this piece is unknown.
        _ => {
            worker.cx.turn.mark(RarePath::MigrationAgain);
            match worker.cx.topology.kind(migration.to) {
                SpaceKind::Strong => {}
                SpaceKind::Eventual => {
                    worker.executor.shards[shard].moves.rests_until =
                        worker.cx.turn.now.mono + REST_MS;
                }
            }
            return migrator(worker).end_attempt(shard);
        }
    }
    if !begun {
        let Some(outgoing) = &mut worker.executor.shards[shard].moves.outgoing else {
            return;
        };
        outgoing.begun = true;
        outgoing.from = Some(migration.part.places().start);
        let keeps_strings_whole = worker.cx.topology.kind(migration.to) == SpaceKind::Eventual;
        let piece_bytes = worker.cx.config.piece_bytes;
        worker
            .replicas
            .shards
            .db
            .shard(shard)
            .interest()
            .begin_change_tracking(piece_bytes)
            .keeps_strings_whole = keeps_strings_whole;
        lift_earlier_seal(worker, shard, migration.id);
    }
    migrator(worker).hurry(shard);
}

/// Serves the keys again that an earlier attempt has sealed. The target must have recorded a later one.
fn lift_earlier_seal(worker: &mut Stack<impl ExecutorHost>, shard: ShardId, id: u64) {
    if worker.replicas.shards.db.shard(shard).ownership().share(id).is_some() {
        worker.cx.turn.mark(RarePath::SealLifted);
        migrator(worker).change_ownership(shard, |ownership| ownership.remove(id));
        serve_parked(worker, shard);
        worker.executor.shards[shard].waiting.wake();
    }
}

/// Records that the target now serves the keys, and redirects the parked requests.
fn finish_outgoing(
    worker: &mut Stack<impl ExecutorHost>,
    shard: ShardId,
    migration: &Migration,
    keys: u64,
) {
    worker.cx.turn.mark(RarePath::MigrationDone);
    worker.cx.turn.report_shard_event(shard, ShardEventKind::MigrationDone, None);
    let (id, other, part) = (migration.id, migration.to, migration.part.clone());
    migrator(worker).note_share(shard, Share { id, other, part, role: Role::Given, keys });
    let moves = &mut worker.executor.shards[shard].moves;
    moves.outgoing = None;
    let parked = std::mem::take(&mut moves.parked);
    worker.replicas.shards.db.shard(shard).interest().end_change_tracking();
    for ParkedRequest { request, .. } in parked {
        redirect_to_shard(worker, request, migration.to);
    }
    worker.executor.shards[shard].waiting.wake();
    migrator(worker).hurry(shard);
}

/// Reports finished migrations to the meta group. Once the map reflects them, deletes the
/// migrated keys incrementally.
fn conclude_migrations<H: ExecutorHost>(worker: &mut Stack<H>, shard: ShardId) {
    let Some(map) = worker.cx.topology.shared_map() else { return };
    for share in worker.replicas.shards.db.shard(shard).ownership().shares.clone() {
        let known = map.is_migration_complete(share.id);
        match share.role {
            // Shards that have prepared a transaction may still ask this one for the decision.
            Role::Given
                if !known
                    && (!map.stays(shard) || share.id > map.last_migration)
                    && migrator(worker).has_decisions(shard) => {}
            Role::Given if !known => {
                let (now, announced) =
                    (worker.cx.turn.now.mono, &mut worker.executor.shards[shard].moves.announced);
                if announced.0 != share.id || now >= announced.1 + REPEAT_MS {
                    *announced = (share.id, now);
                    H::submit_change(worker, Change::MigrationComplete(share.id));
                }
            }
            Role::Given => migrator(worker).change_ownership(shard, |ownership| {
                ownership.floor = ownership.floor.max(map.version);
                ownership.put(Share { role: Role::Left, ..share });
            }),
            Role::Opened if known => migrator(worker).forget_share(shard, share.id, map.version),
            // Forced recovery has lost the entry that opened these keys.
            Role::Incoming(_) if known && map.is_founded(shard) => {
                migrator(worker).forget_share(shard, share.id, map.version);
            }
            Role::Left => return tidy(worker, shard, share, !map.is_in_use(shard)),
            Role::Opened | Role::Incoming(_) | Role::Sealed(_) => {}
        }
    }
}

fn tidy(worker: &mut Stack<impl ExecutorHost>, shard: ShardId, share: Share, over: bool) {
    let (id, at) = worker.executor.shards[shard].moves.tidying;
    let from = if id == share.id { at } else { share.part.places().start };
    worker.replicas.shards.touch(&mut worker.cx.turn, shard);
    let before = worker.replicas.shards.batch_bytes(shard);
    let dropped = if over {
        worker.replicas.shards.db.drop_all(shard);
        Ok((0, None))
    } else {
        worker.replicas.shards.db.drop_some(shard, &share.part, from, DROP_KEYS_MAX)
    };
    worker.replicas.shards.trace(&mut worker.cx.turn, shard, before);
    let (dropped, next) = match dropped {
        Ok(dropped) => dropped,
        Err(error) => return fail_migration(worker, shard, &error),
    };
    worker.executor.shards[shard].moves.tidying = (share.id, next.unwrap_or(0));
    match next {
        Some(_) => {
            let keys = share.keys.saturating_sub(dropped as u64);
            if dropped > 0 {
                migrator(worker).note_share(shard, Share { keys, ..share });
            }
        }
        None => migrator(worker).change_ownership(shard, |ownership| ownership.remove(share.id)),
    }
    migrator(worker).hurry(shard);
}

/// Checks whether a seal has been committed, after the shard's log has been drained.
pub fn check_seal(worker: &mut Stack<impl HasExecutor>, shard: ShardId) {
    let outgoing = worker.executor.shards[shard].moves.outgoing.as_ref();
    let sealed = outgoing.filter(|outgoing| !outgoing.waits).and_then(|outgoing| outgoing.sealed);
    if sealed.is_some_and(|index| eventual_view(worker).is_agreed(shard, index)) {
        migrator(worker).hurry(shard);
    }
}

/// Advances the cancellations that wait for a shard which this node leads.
fn tick_cancellations<H: ExecutorHost>(worker: &mut Stack<H>, shard: ShardId) {
    let Some(map) = worker.cx.topology.shared_map() else { return };
    if map.cancelling.is_empty() {
        return worker.executor.shards[shard].moves.fences.clear();
    }
    for migration in map.moving.iter().filter(|it| !it.done) {
        let (id, now) = (migration.id, worker.cx.turn.now.mono);
        let share = worker.replicas.shards.db.shard(shard).ownership().share(id).cloned();
        let stage = match map.cancelling.get(&id) {
            Some(stage @ CancelStage::StoppingSource)
                if migration.from == shard && share.is_none() =>
            {
                *stage
            }
            // A retired replica may have accepted pieces that the others have yet to merge.
            Some(stage @ CancelStage::ClearingTarget)
                if migration.to == shard && eventual_view(worker).is_at_rest(shard) =>
            {
                *stage
            }
            _ => continue,
        };
        let is_opened = share.as_ref().is_some_and(|share| share.role == Role::Opened);
        let Some(fence) = worker.executor.shards[shard].moves.fences.get(&id).copied() else {
            fence_migration(worker, shard, id, share.filter(|_| !is_opened), map.version);
            continue;
        };
        if now >= fence.confirms_at && eventual_view(worker).is_agreed(shard, fence.index) {
            let fence = Fence { confirms_at: now + REPEAT_MS, ..fence };
            worker.executor.shards[shard].moves.fences.insert(id, fence);
            H::submit_change(
                worker,
                if is_opened {
                    Change::MigrationComplete(id)
                } else {
                    Change::Undo(UndoChange::Confirm { migration: id, stage })
                },
            );
        }
    }
}

/// `received` is the target's share. Its keys stay hidden until they are deleted, like those that
/// have migrated away.
fn fence_migration(
    worker: &mut Stack<impl HasExecutor>,
    shard: ShardId,
    id: u64,
    received: Option<Share>,
    version: u64,
) {
    worker.cx.turn.mark(RarePath::MigrationCancelled);
    if worker.executor.shards[shard].moves.is_sending(id) {
        migrator(worker).end_attempt(shard);
    }
    migrator(worker).change_ownership(shard, |ownership| {
        ownership.floor = ownership.floor.max(version);
        if let Some(share) = received {
            ownership.put(Share { role: Role::Left, ..share });
        }
    });
    replicator(worker).request_agreement(shard);
    let fence = Fence { index: worker.replicas.shards.latest_index(shard), confirms_at: 0 };
    worker.executor.shards[shard].moves.fences.insert(id, fence);
}

// --- source ------------------------------------------------------------------------------

/// Lifts a seal that a replica has not acknowledged in time.
pub(crate) fn lift_late_seal(
    worker: &mut Stack<impl ExecutorHost>,
    shard: ShardId,
    id: u64,
    since: Millis,
) {
    let is_late = match worker.replicas.shards.kind(shard) {
        SpaceKind::Strong => false,
        SpaceKind::Eventual => worker.cx.turn.now.mono >= since + SEAL_MS_MAX,
    };
    if is_late {
        migrator(worker).end_attempt(shard);
        migrator(worker).change_ownership(shard, |ownership| ownership.remove(id));
        serve_parked(worker, shard);
    }
}

/// Parks the commands that are blocked on sealed keys, so that they follow the keys.
pub fn park_sealed_waiters(worker: &mut Stack<impl HasExecutor>, shard: ShardId) {
    for id in worker.executor.jobs.jobs_of_requests(shard, |_| true) {
        let job = &worker.executor.jobs.by_id[&id];
        let (Origin::PendingRequest(request), Work::Command { args, .. }) = (job.origin, &job.work)
        else {
            continue;
        };
        let ownership =
            worker.replicas.shards.db.get(shard).expect("log and data stay together").ownership();
        let is_sealed = |key: &Vec<u8>| {
            let map = worker.replicas.shards.db.map();
            let space = &map.space_of(key).prefix;
            ownership.standing(space, map.place(key).hash, key) == KeyOwnership::Sealed
        };
        if job.keys.iter().any(is_sealed) {
            // Nothing follows a command that blocks.
            let (proto, body) = (job.proto, Body::Command(args.clone()));
            let parked = ParkedRequest { request, proto, body, has_other_keys: false };
            cancel(worker, id);
            worker.executor.shards[shard].moves.parked.push(parked);
        }
    }
}

/// Retries the requests that are parked on sealed keys.
pub fn serve_parked<H: ExecutorHost>(worker: &mut Stack<H>, shard: ShardId) {
    for parked in std::mem::take(&mut worker.executor.shards[shard].moves.parked) {
        let ParkedRequest { request, proto, body, has_other_keys } = parked;
        if has_other_keys && migrator(worker).whose(shard, &body) == KeyOwner::Ours {
            // Only its own node knows whether a command of its pipeline has overtaken it.
            give_back(worker, request, ShardAnswer::Moved.encode());
        } else if H::serve(worker, request, proto, body).is_err() {
            redirect_to_shard(worker, request, shard);
        }
    }
}

pub fn blocked_move(
    map: &KnownMap,
    executor: &Executor,
    shard: ShardId,
) -> Option<BlockedMoveStatus> {
    let blocker = executor.shards[shard].moves.blocker.as_ref()?;
    let is_wanted =
        map.is_migrating(blocker.migration) && !map.cancelling.contains_key(&blocker.migration);
    let space = map.space_of(blocker.target).filter(|_| is_wanted)?.id;
    Some(BlockedMoveStatus { space, key_is: blocker.what.name().into(), since_ms: blocker.since })
}
