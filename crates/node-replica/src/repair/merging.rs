//! The attempts of an eventual replica to repair its table from a peer (`data/src/eventual/repair.rs`).
//!
//! ```text
//!  damaged replica                                       peer
//!                          ── REQUEST places, vector ──▶ reads its table and its log
//!  stops serving,          ◀─ SUPPLY ───────────────────┤
//!  merges, flushes, restarts
//! ```
//!
//! The excerpts of several peers add up until they cover every place that the log needs. A collection that
//! a peer cannot send whole is repaired by ranges, each in a flush of its own (`data/src/eventual/element_repair.rs`).
//!
//! Once the damage has lasted, the replica does without what no source has. It drops the unreadable batches
//! of its backlog (`eventual/stranded.rs`), and the histories that depend on them or whose keys are unreadable.

use crate::eventual::EventualShard;
use crate::handlers::{maintainer, proposer};
use crate::host::{HasReplicas, ReplicaHost};
use crate::repair::attempts::{advance, enter, fail, post, repair};
use crate::repair::{reopen, report_damage, suspend};
use crate::replication::replica::{Phase, Replica};
use crate::replication::snapshot::transfer::abandon_table;
use crate::shards::Shards;
use crate::shards::repair::Step;
use quorate_base::ids::NodeId;
use quorate_base::rare::RarePath;
use quorate_base::{Index, Millis, ShardId};
use quorate_cluster::SpaceKind;
use quorate_cluster::replica_sets::EventualState;
use quorate_data::Keyspace;
use quorate_data::eventual::{
    Arrival, Backlog, Elements, Excerpt, ReplicaId, Request, Supply, places_in, state_in,
    wanted_elements,
};
use quorate_data::keyspace::effects::ReplayError;
use quorate_data::keyspace::flush::EVENTUAL_KEY;
use quorate_data::table::{KeyRanges, Patch};
use quorate_log::Entry;
use quorate_node_context::stack::Stack;
use quorate_protocol::event::{Effect, PatchRead, ReadAhead, ReadTask};
use quorate_protocol::peer::eventual::Batch;
use quorate_protocol::peer::repair::Repairing;

/// How long a replica that its peers cannot repair retries its own disk, before it gives anything up.
const LASTING_MS: Millis = 10_000;

/// The excerpts that one flush installs.
/// At the bound: the attempt fails, and the replica is replaced once a peer is intact.
const EXCERPTS_BYTES_MAX: usize = 128 << 20;

/// Asks a peer for the unreadable places that no excerpt has yet, first those that the log needs.
pub(crate) fn request(worker: &mut Stack<impl HasReplicas>, shard: ShardId, peer: NodeId) {
    let (local, keyspace) =
        (&worker.replicas.shards.logs[shard], worker.replicas.shards.db.shard(shard));
    let (Some(name), Some(repair)) = (local.log.copy(), local.damage.repair()) else { return };
    let log = local.entries_after(keyspace.durable().applied);
    let seen = keyspace.seen_with(log.iter().map(|entry| &entry.payload[..]));
    let needed = places_in(keyspace.skipped()).without(&repair.supplied());
    let others = places_in(repair.unreadable()).without(&repair.supplied()).without(&needed);
    let mut places = Vec::from_iter(needed.iter().chain(others.iter()));
    let unsupplied = repair.unreadable().without(&repair.supplied());
    let mut elements = wanted_elements(&*keyspace.table_snapshot(), &unsupplied);
    if is_unmergeable(&mut worker.replicas.shards, shard) {
        (places, elements) = Default::default();
    }
    enter(worker, shard, Step::Requesting(peer));
    let request = Request { replica: name.id, seen, places, elements };
    post(worker, shard, peer, Repairing::Request(request));
}

/// Without its version vector a table cannot be merged, so only the peer's health matters.
fn is_unmergeable(shards: &mut Shards, shard: ShardId) -> bool {
    repair(shards, shard).unreadable().contains(EVENTUAL_KEY)
        && shards.db.shard(shard).table_snapshot().get(EVENTUAL_KEY).is_err()
}

/// Has the answer to a damaged peer read.
pub(crate) fn on_request(
    worker: &mut Stack<impl HasReplicas>,
    (shard, peer): (ShardId, NodeId),
    attempt: u64,
    request: Request,
) {
    let has_table = match worker.replicas.shards.kind(shard) {
        SpaceKind::Eventual => !worker.replicas.shards[shard].log.is_lost(),
        SpaceKind::Strong => false,
    };
    if !has_table || !crate::repair::keeps_table(&worker.replicas.shards, shard) {
        let refusal = Repairing::Supply(Box::default());
        return crate::repair::source::answer(&mut worker.cx, (shard, peer), attempt, refusal);
    }
    let table = worker.replicas.shards.db.shard(shard).table_snapshot();
    let entries = worker.replicas.shards[shard].entries_after(table.mark().applied);
    let log = entries.into_iter().map(|entry| entry.payload).collect();
    let (read, seed) =
        (PatchRead { shard, peer: Some(peer), attempt }, worker.cx.config.map.seed());
    let is_damaged = worker.replicas.shards[shard].damage.is_known();
    let task = ReadTask::Supply { read, table, log, seed, request, is_damaged };
    worker.cx.turn.effects.push(Effect::ReadAhead(ReadAhead { ticket: 0, task }));
}

/// Sends the answer that was read.
pub(crate) fn on_read(worker: &mut Stack<impl HasReplicas>, read: PatchRead, mut supply: Supply) {
    let PatchRead { shard, peer: Some(peer), attempt } = read else { return };
    supply.is_intact &=
        worker.replicas.shards.is_open(shard) && !worker.replicas.shards[shard].damage.is_known();
    crate::repair::source::answer(
        &mut worker.cx,
        (shard, peer),
        attempt,
        Repairing::Supply(Box::new(supply)),
    );
}

/// Handles a peer's answer. The replica goes on serving unless that can repair something.
pub(crate) fn on_supply(
    worker: &mut Stack<impl ReplicaHost>,
    shard: ShardId,
    from: NodeId,
    supply: Box<Supply>,
) {
    if !matches!(*repair(&mut worker.replicas.shards, shard).step(), Step::Requesting(peer) if peer == from)
    {
        return;
    }
    let unreadable = repair(&mut worker.replicas.shards, shard).unreadable();
    let needs_no_place = !unreadable.without(&places_in(unreadable)).is_empty();
    // A replica that cannot replay may need nothing but its own log.
    let has_elements =
        |it: &Elements| !it.ranges.is_empty() || !worker.replicas.shards.is_serving(shard);
    let helps = match &supply.excerpt {
        Some(_) if supply.elements.as_ref().is_some_and(has_elements) => true,
        Some(excerpt) => needs_no_place || !excerpt.places.is_empty(),
        None => !supply.lacking.is_empty() || has_gaps_to_hand_on(worker, shard),
    };
    if !helps || is_unmergeable(&mut worker.replicas.shards, shard) {
        return give_up(worker, shard, supply.is_intact);
    }
    enter(worker, shard, Step::Merging(from, supply));
    advance(worker, shard);
}

/// Whether a retired replica's backlog stays unreadable. Its former peers supply nothing, but it can
/// rebuild the batches from its keys once it has dropped them.
fn has_gaps_to_hand_on(worker: &mut Stack<impl HasReplicas>, shard: ShardId) -> bool {
    worker.replicas.shards.listed(shard).is_some_and(|it| it.state == EventualState::Retired)
        && Backlog::is_in(repair(&mut worker.replicas.shards, shard).unreadable())
        && has_lasted(worker, shard)
}

/// Merges the supply once the replica has stopped, and all its entries are durable.
pub(crate) fn merge_when_idle(worker: &mut Stack<impl ReplicaHost>, shard: ShardId) {
    if worker.replicas.shards.is_serving(shard) {
        proposer(worker).propose_one(shard);
        suspend(worker, shard, Phase::Incomplete);
    }
    let log = &worker.replicas.shards[shard].log;
    if log.commit() < log.last_index()
        || worker.replicas.shards.db.shard(shard).is_flushing()
        || !matches!(worker.replicas.shards.replica(shard).phase, Phase::Incomplete)
    {
        return;
    }
    let Step::Merging(peer, mut supply) = enter(worker, shard, Step::Pausing) else {
        unreachable!("the caller has seen the step")
    };
    let copies = &worker.replicas.shards.eventual(shard).expect("the shard is eventual").copies;
    let source = copies.at(peer).map(|it| it.name.id);
    let before = progress(&mut worker.replicas.shards, shard);
    let replayed = match replay(worker, shard, source, &supply.lacking) {
        Ok(replayed) => replayed,
        Err(error) => {
            match error.unreadable() {
                Some(error) => report_damage(worker, shard, error),
                None => return abandon_table(worker, shard, &error.to_string()),
            }
            reopen(&mut worker.replicas.shards, shard);
            return give_up(worker, shard, supply.is_intact);
        }
    };
    worker.replicas.shards.db.shard(shard).drop_unstable_places(&mut supply, source);
    let Supply { excerpt, elements, is_intact, .. } = *supply;
    let is_cut = excerpt.is_none();
    let last = worker.replicas.shards[shard].log.last_index() + replayed.batches.len() as Index;
    let is_lasting = has_lasted(worker, shard);
    let has_gaps = worker.replicas.shards.merged(shard).backlog().has_gaps();
    let has_polled_all = has_polled_all(worker, shard);
    let (patches, has_skipped) = merge_excerpts(
        &mut worker.replicas.shards,
        shard,
        excerpt,
        last,
        is_lasting && has_polled_all,
    );
    // The peer's keys lack the lost batches, so they must not replace keys that lack only their history.
    if (has_skipped || has_gaps_to_hand_on(worker, shard))
        && has_unreadable_state(&mut worker.replicas.shards, shard)
    {
        repair(&mut worker.replicas.shards, shard).drop_excerpts();
        let durable = reopen(&mut worker.replicas.shards, shard);
        if !flush_without_state(worker, shard, durable, &[]) {
            give_up(worker, shard, is_intact);
        }
        return;
    } else if has_skipped {
        worker.replicas.shards.db.shard(shard).forget_key_count();
        worker.cx.turn.report_write_loss(format!(
            "shard {shard} may have lost writes that no other replica had: some of its keys are \
             unreadable, and so are some of its unsent writes. All other writes are kept. Check the disk"
        ));
    }
    let may_get_more = is_cut
        || elements.as_ref().is_some_and(|it| !it.ranges.is_empty())
        || worker.replicas.shards.keepers(shard).len() > 2;
    if replayed.is_log_readable
        && !may_get_more
        && !is_replay_covered(&mut worker.replicas.shards, shard)
    {
        // With these batches in its log, the replica could no longer serve its readable keys.
        reopen(&mut worker.replicas.shards, shard);
        return give_up(worker, shard, is_intact);
    }
    log_batches(&mut worker.replicas.shards, shard, replayed.batches);
    let has_only_gaps =
        has_gaps && places_in(repair(&mut worker.replicas.shards, shard).unreadable()).is_empty();
    if is_lasting && has_polled_all {
        forgo_histories(&mut worker.replicas.shards, shard);
    }
    let may_be_empty = is_lasting && (!has_gaps || has_only_gaps);
    // The flush drops the unreadable batches, and a third replica that lacks them would be retired.
    let awaits_disk = has_gaps && !is_lasting && worker.replicas.shards.keepers(shard).len() > 2;
    let has_work = may_be_empty || !patches.is_empty();
    if has_work && !awaits_disk && flush(worker, shard, patches, has_skipped) {
        return;
    }
    let after = progress(&mut worker.replicas.shards, shard);
    if elements.is_some() && after.1 != before.1 {
        // The patch depends on the batches that were just logged.
        let rest = Supply { elements, is_intact, ..Supply::default() };
        enter(worker, shard, Step::Merging(peer, Box::new(rest)));
        return;
    } else if elements.is_some_and(|elements| flush_elements(worker, shard, &elements)) {
        return;
    } else if after.0 == before.0 && (after.1 == before.1 || !is_cut) {
        return give_up(worker, shard, is_intact && (has_polled_all || !has_gaps));
    }
    let now = worker.cx.turn.now.mono;
    repair(&mut worker.replicas.shards, shard).start_over(now);
    advance(worker, shard);
}

/// Installs the ranges of collections that `elements` repair, if there are any.
fn flush_elements(
    worker: &mut Stack<impl HasReplicas>,
    shard: ShardId,
    elements: &Elements,
) -> bool {
    let (local, keyspace) =
        (&worker.replicas.shards.logs[shard], worker.replicas.shards.db.shard(shard));
    let me = local.log.copy().expect("the shard is eventual").id;
    let unreadable = local.damage.repair().expect("the table is being repaired").unreadable();
    let entries = local.entries_after(keyspace.durable().applied);
    let log = entries.iter().map(|entry| &entry.payload[..]);
    let Some(patch) = keyspace.patch_elements(me, log, elements, unreadable) else { return false };
    let step = Step::Flushing(patch.mark.applied, patch.ranges.clone());
    keyspace.begin_flush_of(patch);
    enter(worker, shard, step);
    worker.cx.turn.mark(RarePath::ElementsRepaired);
    maintainer(worker).resume_flush(shard);
    true
}

/// Whether the replica cannot start, and no other has data. Nothing can then be merged with it.
pub(crate) fn is_blocked_alone(shards: &Shards, node: NodeId, shard: ShardId) -> bool {
    let is_alone = |it: &EventualShard| {
        it.copies.all.iter().all(|it| it.node == node || it.state == EventualState::Joining)
            && it.copies.at(node).is_some_and(|it| it.state.writes())
    };
    let is_blocked = |it: &Replica| matches!(it.phase, Phase::Incomplete);
    shards.eventual(shard).is_some_and(is_alone)
        && shards[shard].replica.as_deref().is_some_and(is_blocked)
}

/// Deletes the unreadable CRDT state of such a replica. Returns false if there is none.
pub(crate) fn drop_state(worker: &mut Stack<impl HasReplicas>, shard: ShardId) -> bool {
    let durable = reopen(&mut worker.replicas.shards, shard);
    let entries = worker.replicas.shards[shard].entries_after(durable);
    flush_without_state(worker, shard, durable, &entries)
}

fn has_unreadable_state(shards: &mut Shards, shard: ShardId) -> bool {
    !state_in(repair(shards, shard).unreadable()).is_empty()
}

/// Deletes the unreadable CRDT state of a reopened keyspace, unless the merge of `entries` needs it.
fn flush_without_state(
    worker: &mut Stack<impl HasReplicas>,
    shard: ShardId,
    durable: Index,
    entries: &[Entry],
) -> bool {
    let unreadable = repair(&mut worker.replicas.shards, shard).unreadable().clone();
    let log = entries.iter().map(|entry| &entry.payload[..]);
    let Some(ranges) =
        worker.replicas.shards.db.shard(shard).begin_flush_without_state(&unreadable, log)
    else {
        return false;
    };
    enter(worker, shard, Step::Flushing(durable, ranges));
    maintainer(worker).resume_flush(shard);
    true
}

/// Returns what an attempt that flushes nothing may still have added to.
fn progress(shards: &mut Shards, shard: ShardId) -> ([KeyRanges; 2], u64) {
    let repair = repair(shards, shard);
    ([repair.unreadable().clone(), repair.supplied()], shards[shard].log.last_index())
}

/// The peer's batches that the keyspace has merged, and the log does not have yet.
struct Replayed {
    batches: Vec<Batch>,
    /// The log alone touches no unreadable key.
    is_log_readable: bool,
}

/// Replays the log and then the peer's batches, skipping what is unreadable.
fn replay(
    worker: &mut Stack<impl HasReplicas>,
    shard: ShardId,
    source: Option<ReplicaId>,
    lacking: &[Batch],
) -> Result<Replayed, ReplayError> {
    let durable = reopen(&mut worker.replicas.shards, shard);
    let (local, keyspace) =
        (&worker.replicas.shards.logs[shard], worker.replicas.shards.db.shard(shard));
    let me = local.log.copy().expect("the shard is eventual").id;
    keyspace.open_skipping(me).map_err(ReplayError::Table)?;
    for entry in local.entries_after(durable) {
        keyspace.replay_skipping(entry.index, &entry.payload)?;
    }
    // As in a stream, nothing is accepted from a replica that has left the roster.
    let is_member =
        |it: &Keyspace| it.eventual().zip(source).is_some_and(|(it, id)| it.roster().has(id));
    let (is_log_readable, mut batches) = (keyspace.skipped().is_empty(), Vec::new());
    for batch in lacking {
        if is_member(keyspace) && matches!(keyspace.arrival(batch), Ok(Arrival::Next)) {
            keyspace.replay_skipping(local.log.next_index() + batches.len() as Index, batch)?;
            batches.push(Batch::clone(batch));
        }
    }
    let causes = keyspace.causes_of_skipping().clone();
    keyspace.take_damage();
    let now = worker.cx.turn.now.mono;
    causes.iter().for_each(|range| repair(&mut worker.replicas.shards, shard).add(&range, now));
    Ok(Replayed { batches, is_log_readable })
}

fn log_batches(shards: &mut Shards, shard: ShardId, batches: Vec<Batch>) {
    let log = &mut shards[shard].log;
    for batch in batches {
        log.propose(batch.to_vec()).expect("a replica under repair is not lost");
    }
    shards.replica(shard).applied_index = shards[shard].log.last_index();
    shards.mark_ready(shard);
}

/// Adds an excerpt to the earlier ones, and returns the places of the usable ones as of log index `last`,
/// and whether any of them had to do without a lost batch.
fn merge_excerpts(
    shards: &mut Shards,
    shard: ShardId,
    excerpt: Option<Excerpt>,
    last: Index,
    skips_gaps: bool,
) -> (Vec<Patch>, bool) {
    let (local, keyspace) = (&mut shards.logs[shard], shards.db.shard(shard));
    let repair = local.damage.repair_mut().expect("the table is being repaired");
    let (mut patches, mut covered, mut bytes) = (Vec::new(), KeyRanges::default(), 0);
    let mut has_skipped = false;
    let mut merge = |excerpt: &Excerpt| {
        keyspace.merge_excerpt(excerpt, last, false).or_else(|| {
            let patch = skips_gaps.then(|| keyspace.merge_excerpt(excerpt, last, true))??;
            has_skipped |= !excerpt.places.is_empty();
            Some(patch)
        })
    };
    repair.keep_excerpts(excerpt, |excerpt| {
        bytes += excerpt.bytes();
        let is_new = excerpt.places.without(&covered) == excerpt.places;
        let is_usable = is_new && bytes <= EXCERPTS_BYTES_MAX;
        let patch = is_usable.then(|| merge(excerpt)).flatten();
        let Some(patch) = patch else { return false };
        covered.extend(excerpt.places.iter());
        patches.push(patch);
        true
    });
    (patches, has_skipped)
}

/// Whether the damage has lasted too long to be a passing error.
fn has_lasted(worker: &mut Stack<impl HasReplicas>, shard: ShardId) -> bool {
    worker.cx.turn.now.mono >= repair(&mut worker.replicas.shards, shard).since() + LASTING_MS
}

/// Whether every replica with data has had its turn to supply. One that is away may have the batches of a
/// gap, or writes whose merge needs a history.
fn has_polled_all(worker: &mut Stack<impl HasReplicas>, shard: ShardId) -> bool {
    let (links, now) = (&worker.cx.links, worker.cx.turn.now.mono);
    let are_all_linked = worker.replicas.shards.eventual_ref(shard).copies.all.iter().all(|it| {
        it.node == links.node || links.is_up(it.node) || it.state == EventualState::Joining
    });
    repair(&mut worker.replicas.shards, shard).note_links(are_all_linked, now) >= LASTING_MS / 2
}

fn forgo_histories(shards: &mut Shards, shard: ShardId) {
    let supplied = repair(shards, shard).supplied();
    let (local, keyspace) = (&shards.logs[shard], shards.db.shard(shard));
    let entries = local.entries_after(keyspace.durable().applied);
    keyspace.forgo_histories(&supplied, entries.iter().map(|entry| &entry.payload[..]));
}

/// Whether the kept excerpts have all places that the replay has skipped.
fn is_replay_covered(shards: &mut Shards, shard: ShardId) -> bool {
    let skipped = places_in(shards.db.shard(shard).skipped());
    skipped.without(&repair(shards, shard).supplied()).is_empty()
}

/// Installs the patches of the kept excerpts, if they cover what was skipped.
fn flush(
    worker: &mut Stack<impl HasReplicas>,
    shard: ShardId,
    mut patches: Vec<Patch>,
    lack_batches: bool,
) -> bool {
    if !is_replay_covered(&mut worker.replicas.shards, shard) {
        return false;
    }
    let (local, keyspace) =
        (&mut worker.replicas.shards.logs[shard], worker.replicas.shards.db.shard(shard));
    let applied = local.applied();
    let repair = local.damage.repair_mut().expect("the table is being repaired");
    repair.drop_excerpts();
    let kept =
        if lack_batches { keyspace.keep_readable_keys(&mut patches) } else { KeyRanges::default() };
    let Some(repaired) = keyspace.begin_merged_flush(applied, (patches, kept), repair.unreadable())
    else {
        return false;
    };
    enter(worker, shard, Step::Flushing(applied.0, repaired));
    worker.cx.turn.mark(RarePath::RangeMerged);
    maintainer(worker).resume_flush(shard);
    true
}

/// Ends an attempt that has achieved nothing. If even an intact peer cannot help, it replaces the replica.
pub(crate) fn give_up(worker: &mut Stack<impl ReplicaHost>, shard: ShardId, is_peer_intact: bool) {
    if is_peer_intact && has_lasted(worker, shard) && !is_handing_on(worker, shard) {
        abandon_table(worker, shard, "its table stays unreadable");
    } else {
        fail(worker, shard);
    }
}

/// Whether a retired replica still needs its table, to hand on the writes of its lost batches.
fn is_handing_on(worker: &mut Stack<impl HasReplicas>, shard: ShardId) -> bool {
    let now = worker.cx.turn.now.mono;
    worker.replicas.shards.listed(shard).is_some_and(|it| it.state == EventualState::Retired)
        && repair(&mut worker.replicas.shards, shard).hand_on_pause(now) < LASTING_MS / 2
}
