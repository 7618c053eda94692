//! The worker's side of `source.rs` and `cancel.rs`.

use crate::clients::blocked::cancel;
use crate::clients::job::Work;
use crate::eventual_requests::migration::lift_late_seal;
use crate::membership::members::LOOK_MS;
use crate::migration::Migrator;
use crate::migration::cancel::Fence;
use crate::migration::source::{
    AGAIN, Blocker, DROP_KEYS_MAX, Draft, LockDrain, NOTICE_MS, OPENED, OutgoingMigration, Pace,
    ParkedRequest, READY, REPEAT_MS, REST_MS, ROUNDS_MAX, TAKEN,
};
use crate::migration::target::{redirect_to_shard, serve_parked};
use crate::worker::WorkerState;
use crate::worker::forwarding::on_client_request;
use crate::worker::handlers::migrator;
use quorate_base::ids::NodeId;
use quorate_base::mutation::{Mutation, NodeGuard, active};
use quorate_base::rare::RarePath;
use quorate_base::{Index, ShardId};
use quorate_cluster::undo::{CancelStage, UndoChange};
use quorate_cluster::{Change, Feature, SpaceKind};
use quorate_data::Error;
use quorate_data::db::migration::{Limits, first_unmergeable};
use quorate_data::keyspace::slot_ownership::{KeyOwnership, Role, Share};
use quorate_data::place::Migration;
use quorate_node_replica::handlers::{eventual_view, maintainer, replicator};
use quorate_node_replica::maintenance::read_ahead::Reader;
use quorate_node_replica::repair::on_failed_use;
use quorate_node_replica::replication::snapshot::transfer::abandon_table;
use quorate_protocol::event::Effect;
use quorate_protocol::ids::{WorkerId, home};
use quorate_protocol::message::{Message, Requested};
use quorate_protocol::peer::delivery::{Delivery, Piece};
use quorate_protocol::peer::message::Body;
use quorate_protocol::request::{InternalRequest, Origin};
use quorate_protocol::shard_event::ShardEventKind;
use quorate_resp::Proto;

fn fail_migration(worker: &mut WorkerState, shard: ShardId, error: &Error) {
    match error {
        Error::Store(error) => _ = on_failed_use(worker, shard, error),
        error => abandon_table(worker, shard, &error.to_string()),
    }
}

/// Sends a request on this node's own behalf.
pub(crate) fn send_internal_request(
    worker: &mut WorkerState,
    shard: ShardId,
    internal: InternalRequest,
    body: Body,
) {
    let origin = Origin::InternalRequest { worker: worker.cx.id, internal };
    request_from_shard(worker, shard, origin, Proto::Resp2, body);
}

/// Passes a request to its shard's home worker.
pub(crate) fn request_from_shard(
    worker: &mut WorkerState,
    shard: ShardId,
    origin: Origin,
    proto: Proto,
    body: Body,
) {
    let worker_id: WorkerId = home(shard, worker.cx.config.workers);
    if worker_id == worker.cx.id {
        on_client_request(worker, shard, origin, proto, body);
    } else {
        let requested = Requested { shard, origin, proto, body };
        worker.cx.turn.send(worker_id, Message::Request(Box::new(requested)));
    }
}

/// Submits a change to the meta group, if there is one, and ignores the reply.
pub(crate) fn submit_change(worker: &mut WorkerState, change: Change) {
    if let Some(meta) = worker.replicas.shards.db.map().meta() {
        send_internal_request(
            worker,
            meta,
            InternalRequest::Nothing,
            Body::Change(Box::new(change)),
        );
    }
}

/// Returns a debug description of a shard's migrations, if this node leads it.
pub(crate) fn migrations(worker: &WorkerState, shard: ShardId) -> Option<String> {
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
pub(crate) fn tick_migrations(worker: &mut WorkerState, shard: ShardId) {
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
fn send_next_piece(worker: &mut WorkerState, shard: ShardId) {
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
        if now >= outgoing.requested_at + LOOK_MS {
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
    worker: &mut WorkerState,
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
    worker: &mut WorkerState,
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
        items.is_empty() && is_last && !sealed && (seals || now < outgoing.requested_at + LOOK_MS);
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
fn seal(worker: &mut WorkerState, shard: ShardId, attempt: u64) {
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

/// Parks the commands that are blocked on sealed keys, so that they follow the keys.
pub(crate) fn park_sealed_waiters(worker: &mut WorkerState, shard: ShardId) {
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

fn send_piece(worker: &mut WorkerState, shard: ShardId, piece: Piece) {
    let voters = migrator(worker).safety(shard);
    let time = worker.replicas.shards.db.shard(shard).now().max(worker.cx.turn.now.wall);
    let Some(outgoing) = &mut worker.executor.shards[shard].moves.outgoing else { return };
    outgoing.waits = true;
    let Migration { id, to, ref part, .. } = outgoing.migration;
    let (attempt, part) = (outgoing.attempt, part.clone());
    let delivery = Delivery { id, from: shard, part, attempt, time, voters, piece };
    send_internal_request(
        worker,
        to,
        InternalRequest::Deliver { from: shard, attempt },
        Body::Deliver(Box::new(delivery)),
    );
}

pub(crate) fn on_delivered(worker: &mut WorkerState, shard: ShardId, attempt: u64, reply: &[u8]) {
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
        Some((AGAIN, _)) if !begun => return migrator(worker).hurry(shard),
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
        let (feature, keeps_strings_whole) = match worker.cx.topology.kind(migration.to) {
            SpaceKind::Strong => (Feature::MigrationPieces, false),
            SpaceKind::Eventual => (Feature::EventualMigrationPieces, true),
        };
        let all_know = worker.cx.topology.cluster_map().is_some_and(|map| map.has(feature));
        let piece_bytes = if all_know { worker.cx.config.piece_bytes } else { usize::MAX };
        worker
            .replicas
            .shards
            .db
            .shard(shard)
            .interest()
            .begin_change_tracking(piece_bytes)
            .keeps_strings_whole = keeps_strings_whole;
        if worker.replicas.shards.db.shard(shard).ownership().share(migration.id).is_some() {
            worker.cx.turn.mark(RarePath::SealLifted);
            migrator(worker).change_ownership(shard, |ownership| ownership.remove(migration.id));
            serve_parked(worker, shard);
            worker.executor.shards[shard].waiting.wake();
        }
    }
    migrator(worker).hurry(shard);
}

/// Records that the target now serves the keys, and redirects the parked requests.
fn finish_outgoing(worker: &mut WorkerState, shard: ShardId, migration: &Migration, keys: u64) {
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
fn conclude_migrations(worker: &mut WorkerState, shard: ShardId) {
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
                    submit_change(worker, Change::MigrationComplete(share.id));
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

fn tidy(worker: &mut WorkerState, shard: ShardId, share: Share, over: bool) {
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
pub(crate) fn check_seal(worker: &mut WorkerState, shard: ShardId) {
    let outgoing = worker.executor.shards[shard].moves.outgoing.as_ref();
    let sealed = outgoing.filter(|outgoing| !outgoing.waits).and_then(|outgoing| outgoing.sealed);
    if sealed.is_some_and(|index| eventual_view(worker).is_agreed(shard, index)) {
        migrator(worker).hurry(shard);
    }
}

/// Advances the cancellations that wait for a shard which this node leads.
fn tick_cancellations(worker: &mut WorkerState, shard: ShardId) {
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
            submit_change(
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
    worker: &mut WorkerState,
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

impl Migrator<'_> {
    /// Clears the leader-only migration state.
    pub(crate) fn stop_migrating(&mut self, shard: ShardId) {
        let moves = &mut self.work[shard].moves;
        moves.parked.clear();
        moves.fences.clear();
        moves.blocker = None;
        self.end_attempt(shard);
    }

    /// Returns whether a piece has a key that its eventual target rejects. Remembers that key until
    /// an attempt gets past it.
    fn find_blocker(&mut self, migration: &Migration, items: &[u8], copied_until: u64) -> bool {
        let shard = migration.from;
        let Some((key, what)) = first_unmergeable(items) else {
            // A big value may follow the piece that has passed its place.
            let tracker = self.shards.db.shard(shard).interest().tracker();
            if !tracker.is_some_and(|tracker| tracker.is_unfinished()) {
                self.work[shard].moves.blocker.take_if(|it| it.place < copied_until);
            }
            return false;
        };
        let place = self.shards.db.map().place(key).hash;
        let blocker = &mut self.work[shard].moves.blocker;
        if blocker.as_ref().is_none_or(|it| (it.migration, it.place) != (migration.id, place)) {
            let (target, since) = (migration.to, self.turn.now.wall);
            *blocker = Some(Blocker { migration: migration.id, target, what, since, place });
            self.turn.effects.push(Effect::Notice(format!(
                "keys cannot migrate from shard {shard} to an eventual space: {}",
                what.describe(key)
            )));
        }
        true
    }

    /// Abandons the current attempt. Its seal, if any, stays in place.
    pub(crate) fn end_attempt(&mut self, shard: ShardId) {
        self.work[shard].moves.outgoing = None;
        self.shards.db.shard(shard).interest().end_change_tracking();
    }

    /// Returns the next migration to run. A sealed one comes first, because its keys are
    /// unavailable.
    fn next_migration(&self, shard: ShardId) -> Option<Migration> {
        let ownership = self.shards.db.get(shard)?.ownership();
        let sealed = ownership.shares.iter().find(|share| matches!(share.role, Role::Sealed(_)));
        if let Some(Share { id, other, part, .. }) = sealed {
            let (id, to, part) = (*id, *other, part.clone());
            return Some(Migration { id, from: shard, to, part, done: false });
        }
        let moving = self.shards.db.map().moving().iter();
        let own = moving.filter(|h| h.from == shard && !h.done && ownership.share(h.id).is_none());
        let cancelling = &self.topology.cluster_map()?.cancelling;
        own.filter(|it| !cancelling.contains_key(&it.id)).min_by_key(|it| it.id).cloned()
    }

    /// Seals the keys of the current migration if this leader was recovered by force. The target may be
    /// serving them already.
    pub(crate) fn seal_after_recovery(&mut self, shard: ShardId) {
        if !std::mem::replace(&mut self.work[shard].moves.has_led, true)
            && has_forced_members(&*self.shards[shard].log)
            && let Some(Migration { id, to: other, part, .. }) = self.next_migration(shard)
            && !self.shards.db.shard(shard).ownership().is_sealed()
        {
            let role = Role::Sealed(self.turn.prng.next_u64() | 1);
            self.note_share(shard, Share { id, other, part, role, keys: 0 });
        }
    }

    /// Returns the index of this turn's entry.
    fn log_index(&self, shard: ShardId) -> Index {
        let local = &self.shards[shard];
        local.log.next_index()
    }

    /// Records a migration's state in the shard's log.
    pub(crate) fn note_share(&mut self, shard: ShardId, share: Share) {
        self.change_ownership(shard, |ownership| ownership.put(share));
    }

    pub(crate) fn change_ownership(
        &mut self,
        shard: ShardId,
        change: impl FnOnce(&mut quorate_data::keyspace::slot_ownership::SlotOwnership),
    ) {
        self.shards.touch(self.turn, shard);
        let before = self.shards.batch_bytes(shard);
        let keyspace = self.shards.db.shard(shard);
        let mut ownership = keyspace.ownership().clone();
        change(&mut ownership);
        if ownership != *keyspace.ownership() {
            keyspace.set_ownership(ownership);
        }
        self.shards.trace(self.turn, shard, before);
        self.shards.mark_ready(shard);
    }

    /// Returns the tokens of the watched keys that `shard` has sealed, if their target can keep them.
    fn export_watches(&mut self, shard: ShardId) -> Vec<u8> {
        let Some(outgoing) = &self.work[shard].moves.outgoing else { return Vec::new() };
        let Migration { to, part, .. } = outgoing.migration.clone();
        if !self.topology.are_strong([shard, to].into_iter())
            || !self.topology.all_know(self.links, Feature::MigratingWatches)
        {
            return Vec::new();
        }
        self.shards.db.shard(shard).export_watches(Some(&part))
    }

    /// Returns the shard's effective replica count. Forgotten nodes do not count, and an even
    /// number of voters is rounded down, because the extra one tolerates no further failure.
    fn safety(&self, shard: ShardId) -> u64 {
        let map = self.topology.cluster_map();
        let is_known = |node: &&NodeId| map.is_none_or(|map| map.nodes.contains_key(*node));
        let voters = self.shards.keepers(shard).iter().filter(is_known).count() as u64;
        match self.shards.kind(shard) {
            SpaceKind::Strong => voters - u64::from(voters > 0 && voters.is_multiple_of(2)),
            SpaceKind::Eventual => voters,
        }
    }

    /// Removes the record of an incoming migration that map `version` shows as complete.
    fn forget_share(&mut self, shard: ShardId, id: u64, version: u64) {
        self.change_ownership(shard, |ownership| {
            ownership.floor = ownership.floor.max(version);
            ownership.remove(id);
        });
    }

    fn has_decisions(&self, shard: ShardId) -> bool {
        self.shards.db.get(shard).is_some_and(|keyspace| keyspace.decisions().next().is_some())
    }

    /// Schedules a check of the shard's migrations for the next turn.
    pub(crate) fn hurry(&mut self, shard: ShardId) {
        if let Some(dynamic) = self.dynamic.as_mut() {
            dynamic.hurried.insert(shard);
        }
    }
}

/// Whether a log's members were set by force. Only then does a term's first entry change them, so a
/// restart does not erase this.
fn has_forced_members(log: &dyn quorate_log::Log) -> bool {
    let index = log.members_index();
    let terms = index.checked_sub(1).and_then(|before| log.term_at(before)).zip(log.term_at(index));
    index > 1 && log.members().voters.len() == 1 && terms.is_some_and(|(before, at)| before != at)
}
