//! The target's side of a migration (`migration/source.rs`), and the check that a shard owns a
//! request's keys.

use crate::handlers::migrator;
use crate::host::ExecutorHost;
use crate::leader::{finish, hold_answer, hold_behind_all};
use crate::locks::admission::wait_for_seal;
use crate::migration::Migrator;
use crate::migration::source::{AGAIN, CLEARING, OPENED, ParkedRequest, READY, TAKEN};
use crate::shard_list::ShardList;
use quorate_base::ids::NodeId;
use quorate_base::mutation::{Mutation, NodeGuard, active};
use quorate_base::rare::RarePath;
use quorate_base::{Millis, ShardId};
use quorate_cluster::SpaceKind;
use quorate_data::Spec;
use quorate_data::command::KeyPositions;
use quorate_data::keyspace::slot_ownership::{KeyOwnership, Role, Share};
use quorate_node_context::call::Done;
use quorate_node_context::stack::Stack;
use quorate_protocol::peer::answer::ShardAnswer;
use quorate_protocol::peer::delivery::{Delivery, OTHER_ATTEMPT, Piece};
use quorate_protocol::peer::message::{Body, Hold, Refusal};
use quorate_protocol::request::PendingRequest;
use quorate_resp::{Proto, Reply};

/// Keys of earlier attempts that the target deletes at a time.
/// At the bound: the rest waits until clients are served.
const DROP_KEYS_MAX: usize = 500;

/// The owner of a request's keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyOwner {
    Ours,
    /// All keys are sealed, so no shard serves them for now.
    Sealed,
    /// Some keys are sealed.
    PartlySealed,
    /// The keys are migrating to this shard, but are not open yet.
    Early,
    Theirs(ShardId),
    /// The keys belong to different shards.
    Mixed,
}

// --- key ownership -----------------------------------------------------------------------

/// Returns true if this shard serves the request's keys, or if it has none. Otherwise parks,
/// redirects or rejects the request.
pub fn serve_or_redirect(
    worker: &mut Stack<impl ExecutorHost>,
    request: PendingRequest,
    proto: Proto,
    body: &Body,
) -> Result<bool, Refusal> {
    let shard = request.shard;
    let Some(map) = worker.cx.topology.cluster_map() else { return Ok(true) };
    let ownership =
        worker.replicas.shards.db.get(shard).expect("log and data stay together").ownership();
    if map.last_migration == 0 && ownership.is_plain() && ownership.floor == 0 {
        return Ok(true);
    }
    if map.version < ownership.floor && NodeGuard::MapFloor.is_on() {
        worker.cx.turn.mark(RarePath::MapTooOld);
        return Err(Refusal::NotLeader);
    }
    migrator(worker).seal_after_recovery(shard);
    let ownership =
        worker.replicas.shards.db.get(shard).expect("log and data stay together").ownership();
    if let Body::Part { map, .. } = body {
        if *map >= ownership.floor && ownership.is_settled() {
            return Ok(true);
        }
        give_back(worker, request, ShardAnswer::Restart.encode());
        return Ok(false);
    }
    let whose = match body {
        Body::Fetch { hold: Hold::Shard, .. } if !ownership.is_settled() => KeyOwner::Mixed,
        _ => migrator(worker).whose(shard, body),
    };
    if (whose != KeyOwner::Ours || migrator(worker).delays_seal(shard, body))
        && matches!(
            body,
            Body::Look { .. }
                | Body::Prepare { .. }
                | Body::Decide { .. }
                | Body::Fetch { .. }
                | Body::Release { .. }
        )
    {
        // It cannot wait or follow its keys, because other shards already have their parts.
        worker.replicas.shards.touch(&mut worker.cx.turn, shard);
        finish(
            worker,
            request,
            Done { reply: ShardAnswer::Moved.encode(), changed: false, observed: 0 },
        );
        return Ok(false);
    }
    match whose {
        KeyOwner::Ours => return Ok(true),
        KeyOwner::Sealed | KeyOwner::PartlySealed if request.sequence.is_some() => {
            worker.cx.turn.mark(RarePath::RequestParked);
            wait_for_seal(worker, request, proto, body.clone());
        }
        KeyOwner::Sealed | KeyOwner::PartlySealed => {
            worker.cx.turn.mark(RarePath::RequestParked);
            let has_other_keys = whose == KeyOwner::PartlySealed;
            let parked = ParkedRequest { request, proto, body: body.clone(), has_other_keys };
            worker.executor.shards[shard].moves.parked.push(parked);
        }
        KeyOwner::Early => return Err(Refusal::NotLeader),
        KeyOwner::Theirs(other) => redirect_to_shard(worker, request, other),
        KeyOwner::Mixed => give_back(worker, request, ShardAnswer::Moved.encode()),
    }
    Ok(false)
}

/// Redirects a request to shard `to`.
pub(crate) fn redirect_to_shard(
    worker: &mut Stack<impl ExecutorHost>,
    request: PendingRequest,
    to: ShardId,
) {
    worker.cx.turn.mark(RarePath::RequestSentOn);
    give_back(worker, request, ShardAnswer::Elsewhere(to).encode());
}

/// Returns a request to its gateway and voids its request id, so that a duplicate in flight
/// cannot execute if the keys ever migrate back. Requests are returned in arrival order, so
/// that a client's reads and writes are not reordered on the way to the other shard.
pub fn give_back(worker: &mut Stack<impl ExecutorHost>, request: PendingRequest, reply: Vec<u8>) {
    let shard = request.shard;
    let Some((id, _)) = request.name else { return hold_behind_all(worker, request, reply) };
    worker.replicas.shards.touch(&mut worker.cx.turn, shard);
    let before = worker.replicas.shards.batch_bytes(shard);
    worker.replicas.shards.db.shard(shard).void_request(id);
    worker.replicas.shards.trace(&mut worker.cx.turn, shard, before);
    worker.replicas.shards.mark_ready(shard);
    let local = &worker.replicas.shards[shard];
    let index = local.log.next_index();
    hold_answer(worker, request, index, 0, reply);
}

impl Migrator<'_> {
    // --- receiving pieces --------------------------------------------------------------------

    /// Applies a piece from the source shard.
    pub fn take_delivery(&mut self, shard: ShardId, delivery: &Delivery) -> Done {
        self.raise_time(shard, delivery.time);
        self.shards.touch(self.turn, shard);
        let before = self.shards.batch_bytes(shard);
        let mut reply = Vec::new();
        let mut out = Reply::new(&mut reply, Proto::Resp2);
        match self.take_piece(shard, delivery) {
            Ok(Some(answer)) => out.int(answer as i64),
            Ok(None) => out.raw(OTHER_ATTEMPT),
            Err(error) => out.error(error.to_string().as_bytes()),
        }
        let keyspace = self.shards.db.shard(shard);
        let changed = keyspace.batch().len() != before;
        let observed = keyspace.observed();
        self.turn.changed_bytes += keyspace.batch().len() - before;
        Done { reply, changed, observed }
    }

    /// Advances the shard's clock to the source's, so that expired keys stay expired.
    fn raise_time(&mut self, shard: ShardId, time: Millis) {
        if self.shards.db.shard(shard).now() >= time {
            return;
        }
        self.proposer().propose_one(shard);
        let local = &mut self.shards[shard];
        local.turn = 0;
        let index = local.log.next_index();
        self.shards.db.shard(shard).begin_batch(index, time);
    }

    /// Returns the reply code, or `None` if the piece is rejected.
    fn take_piece(
        &mut self,
        shard: ShardId,
        delivery: &Delivery,
    ) -> Result<Option<u64>, quorate_data::Error> {
        let Delivery { id, from, part, attempt, piece, .. } = delivery;
        let map = self.topology.shared_map();
        let ownership = self.shards.db.shard(shard).ownership().clone();
        let share = ownership.share(*id).cloned();
        let is_over = map.as_ref().is_some_and(|map| map.is_migration_complete(*id));
        match share.as_ref().map(|share| share.role) {
            Some(Role::Opened) => {
                return Ok(Some(OPENED + 4 * share.map_or(0, |share| share.keys)));
            }
            // The floor shows that this shard has concluded a migration. `is_over` alone also holds
            // for a migration whose target was replaced.
            None if is_over && ownership.floor > 0 => return Ok(Some(OPENED)),
            _ => {}
        }
        let (items, opens) = match piece {
            Piece::Begin => return self.begin_incoming(shard, delivery).map(Some),
            Piece::Keys(items) => (items, false),
            Piece::Open { items, .. } => (items, true),
        };
        let is_current = |share: &Share| {
            share.role == Role::Incoming(*attempt) || !NodeGuard::PieceOfAttempt.is_on()
        };
        let Some(share) = share.filter(is_current) else {
            self.turn.mark(RarePath::AttemptRefused);
            return Ok(None);
        };
        if self.disk.is_full && !opens && !items.is_empty() {
            // Leave the remaining space to others. The next attempt deletes the keys copied so far.
            return Ok(None);
        }
        let before = self.shards.db.shard(shard).keys_held();
        if self.shards.db.take_in(shard, items)?.is_none() {
            return Ok(None);
        }
        let keys = (share.keys + self.shards.db.shard(shard).keys_held()).saturating_sub(before);
        let role = if opens { Role::Opened } else { share.role };
        let share = Share { id: *id, other: *from, part: part.clone(), role, keys };
        self.change_ownership(shard, |ownership| ownership.put(share));
        if let Piece::Open { watches, .. } = piece {
            if !watches.is_empty() {
                self.shards.db.shard(shard).inherit_watches(watches);
            }
            return Ok(Some(OPENED + 4 * keys));
        }
        Ok(Some(self.readiness(shard, delivery)))
    }

    /// Starts an attempt, first deleting the keys of earlier attempts incrementally.
    fn begin_incoming(
        &mut self,
        shard: ShardId,
        delivery: &Delivery,
    ) -> Result<u64, quorate_data::Error> {
        let Delivery { id, from, part, attempt, .. } = delivery;
        let ownership = self.shards.db.shard(shard).ownership();
        let is_new = ownership.share(*id).is_none_or(|s| s.role != Role::Incoming(*attempt));
        let meets = |share: &Share| {
            let (a, b) = (share.part.places(), part.places());
            share.id != *id && a.start < b.end && b.start < a.end
        };
        let given = |share: &Share| matches!(share.role, Role::Given | Role::Left);
        if ownership.shares.iter().any(|share| given(share) && meets(share)) {
            // Keys that this shard migrated out of the same range are not deleted yet.
            self.hurry(shard);
            return Ok(AGAIN);
        }
        if is_new {
            let role = Role::Incoming(*attempt);
            let share = Share { id: *id, other: *from, part: part.clone(), role, keys: 0 };
            self.change_ownership(shard, |ownership| ownership.put(share));
        }
        let ownership = self.shards.db.shard(shard).ownership();
        let cursors = &mut self.work[shard].moves.clearing;
        cursors.retain(|id, (of, _)| {
            ownership.share(*id).is_some_and(|it| it.role == Role::Incoming(*of))
        });
        let at = cursors.get(id).filter(|_| !is_new).map_or(part.places().start, |(_, at)| *at);
        cursors.insert(*id, (*attempt, at));
        if self.shards.db.shard(shard).keys_held() > 0 && NodeGuard::DropEarlierAttempt.is_on() {
            let (_, next) = self.shards.db.drop_some(shard, part, at, DROP_KEYS_MAX)?;
            if let Some(next) = next {
                cursors.insert(*id, (*attempt, next));
                return Ok(CLEARING);
            }
        }
        Ok(self.readiness(shard, delivery))
    }

    /// Returns `READY` if the target is as well replicated as the source, or as its regions allow.
    /// Keys from another space also wait until writes get the majority that their new space asks for.
    fn readiness(&self, shard: ShardId, delivery: &Delivery) -> u64 {
        let map = self.topology.cluster_map();
        let request =
            map.and_then(|map| map.space_of(shard)).map_or(1, |space| space.replicas.into());
        // The kinds count differently: a second eventual replica helps, but a second voter does
        // not.
        let is_mixed =
            [shard, delivery.from].into_iter().any(|end| match self.topology.kind(end) {
                SpaceKind::Strong => false,
                SpaceKind::Eventual => true,
            });
        let is_limited = map.is_some_and(|map| map.regions_limit_replicas(shard, delivery.from));
        let wanted = self
            .topology
            .voters_wanted(shard)
            .filter(|_| is_mixed || is_limited)
            .unwrap_or(request);
        let founded = map.is_some_and(|map| map.is_founded(shard));
        let voters = self.shards.keepers(shard).len() as u64;
        let enough = voters >= delivery.voters.min(wanted as u64);
        let space_of = |shard| map.and_then(|map| map.settings_of(shard)).map(|it| it.id);
        let is_safe = match self.topology.kind(shard) {
            SpaceKind::Strong if space_of(shard) != space_of(delivery.from) => {
                self.topology.commits_safely(shard, voters as usize)
            }
            SpaceKind::Strong | SpaceKind::Eventual => true,
        };
        if founded && enough && is_safe { READY } else { TAKEN }
    }

    // --- key ownership -----------------------------------------------------------------------

    pub(crate) fn whose(&self, shard: ShardId, body: &Body) -> KeyOwner {
        let ownership = self.shards.db.get(shard).expect("log and data stay together").ownership();
        let map = self.shards.db.map();
        let mut whose = None;
        self.commands.for_each_key(body, |key| {
            let place = map.place(key);
            let standing = if ownership.is_plain() {
                KeyOwnership::Usual
            } else {
                ownership.standing(&map.space_of(key).prefix, place.hash, key)
            };
            let one = match standing {
                KeyOwnership::Usual if place.shard == shard => KeyOwner::Ours,
                KeyOwnership::Usual => KeyOwner::Theirs(place.shard),
                KeyOwnership::Opened => KeyOwner::Ours,
                KeyOwnership::Incoming => KeyOwner::Early,
                KeyOwnership::Sealed if active(Mutation::ServeSealed) => KeyOwner::Ours,
                KeyOwnership::Sealed => KeyOwner::Sealed,
                KeyOwnership::Given(other) => KeyOwner::Theirs(other),
            };
            whose = Some(match whose {
                None => one,
                Some(other) if other == one => one,
                // The keys may all be in one shard once the seal is gone.
                Some(KeyOwner::Sealed | KeyOwner::PartlySealed) => KeyOwner::PartlySealed,
                Some(_) if one == KeyOwner::Sealed => KeyOwner::PartlySealed,
                Some(_) => KeyOwner::Mixed,
            });
        });
        whose.unwrap_or(KeyOwner::Ours)
    }

    /// Whether this is a new transaction that would lock keys whose seal waits for other locks.
    fn delays_seal(&self, shard: ShardId, body: &Body) -> bool {
        let Body::Prepare { id, .. } = body else { return false };
        let Some(part) = self.work[shard].moves.draining(self.turn.now.mono) else {
            return false;
        };
        let (map, mut is_migrating) = (self.shards.db.map(), false);
        self.commands.for_each_key(body, |key| {
            is_migrating |= part.contains(map.place(key).hash, key);
        });
        is_migrating && self.shards.db.get(shard).is_some_and(|it| !it.is_prepared(*id))
    }

    /// Corrects the shards of a script's command by local ownership. In a cluster a script is
    /// confined to one shard, regardless of where the map places its keys.
    pub(crate) fn note_own_shard(&self, spec: &Spec, args: &[&[u8]], shards: &mut ShardList) {
        let Some(shard) = self.shards.db.only() else { return };
        let mut positions = KeyPositions::new();
        if !spec.key_positions(args, &mut positions) {
            return;
        }
        let ownership = self.shards.db.get(shard).expect("the script executes there").ownership();
        let of = |key: &&[u8]| {
            let map = self.shards.db.map();
            let place = map.place(key);
            match ownership.standing(&map.space_of(key).prefix, place.hash, key) {
                KeyOwnership::Usual => place.shard,
                KeyOwnership::Opened => shard,
                _ => ShardId::MAX,
            }
        };
        let keys = positions.iter().filter_map(|&at| args.get(at));
        shards.clear();
        shards.extend(keys.map(of));
        shards.sort_unstable();
        shards.dedup();
    }

    /// Returns the redirect for a request whose request id is void.
    pub fn elsewhere(&self, shard: ShardId, body: &Body) -> Vec<u8> {
        match self.whose(shard, body) {
            KeyOwner::Theirs(other) => ShardAnswer::Elsewhere(other).encode(),
            _ => ShardAnswer::Elsewhere(shard).encode(),
        }
    }

    // --- at the gateway ----------------------------------------------------------------------

    /// Whether so large a share of the shard's voters has left the cluster that no majority
    /// remains.
    pub fn has_lost_its_members(&self, shard: ShardId) -> bool {
        let (Some(map), Some(local)) = (self.topology.cluster_map(), self.shards.get(shard)) else {
            return false;
        };
        let is_gone = |node: &&NodeId| !map.nodes.contains_key(*node);
        let members = local.log.members();
        [&members.voters, &members.outgoing].iter().any(|nodes| {
            !nodes.is_empty() && nodes.iter().filter(is_gone).count() * 2 >= nodes.len()
        })
    }
}
