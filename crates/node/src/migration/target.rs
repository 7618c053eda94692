//! The other side of a handover (`eventual/handler/migration.rs`), and whether a shard serves what it is asked for.

use crate::cluster::SpaceKind;
use crate::executor::Done;
use crate::gateway::REQUEST_MS;
use crate::migration::Migrator;
use crate::migration::source::{AGAIN, OPENED, ParkedRequest, READY, TAKEN};
use crate::protocol::ids::home;
use crate::protocol::peer::answer::{ANEW, ELSEWHERE, MOVED};
use crate::protocol::peer::delivery::{Delivery, Piece};
use crate::protocol::peer::message::{Body, Refusal};
use crate::protocol::request::{InternalRequest, Origin, PendingRequest};
use crate::replication::replica::Phase;
use crate::worker::Worker;
use crate::worker::dispatch::ShardList;
use quorate_base::codec::{Reader, put_varint};
use quorate_base::ids::NodeId;
use quorate_base::mutation::{Mutation, NodeGuard, active};
use quorate_base::rare::RarePath;
use quorate_base::{Millis, ShardId};
use quorate_data::Spec;
use quorate_data::command::KeyPositions;
use quorate_data::keyspace::slot_ownership::{Role, Share, Standing};
use quorate_resp::{Proto, Reply};

/// Keys of earlier attempts that are dropped in one go.
/// At the bound: clients first, then the rest.
const DROP_KEYS_MAX: usize = 500;

fn elsewhere(to: ShardId) -> Vec<u8> {
    let mut reply = vec![ELSEWHERE];
    put_varint(&mut reply, u64::from(to));
    reply
}

/// Whose keys a request is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Whose {
    Ours,
    /// Nobody serves them for a moment.
    Sealed,
    /// That holds for some of them.
    PartlySealed,
    /// Nobody should ask here yet.
    Early,
    Theirs(ShardId),
    /// Not all of one shard.
    Mixed,
}

impl Worker {
    // --- whose keys --------------------------------------------------------------------------

    /// Sees to a request for keys that this shard does not serve; true if it does, or if the
    /// request names no keys.
    pub(crate) fn is_ours(
        &mut self,
        asked: PendingRequest,
        proto: Proto,
        body: &Body,
    ) -> Result<bool, Refusal> {
        let shard = asked.shard;
        let Some(map) = self.topology.cluster_map() else { return Ok(true) };
        let ownership = self.shards.db.get(shard).expect("log and data stay together").ownership();
        if map.last_migration == 0 && ownership.is_plain() && ownership.floor == 0 {
            return Ok(true);
        }
        if map.version < ownership.floor && NodeGuard::MapFloor.is_on() {
            self.turn.mark(RarePath::MapTooOld);
            return Err(Refusal::NotLeader);
        }
        if let Body::Part { map, .. } = body {
            if *map >= ownership.floor && ownership.is_settled() {
                return Ok(true);
            }
            self.give_back(asked, vec![ANEW]);
            return Ok(false);
        }
        let whose = self.migrator().whose(shard, body);
        if whose != Whose::Ours
            && matches!(body, Body::Look { .. } | Body::Prepare { .. } | Body::Decide { .. })
        {
            // It was divided by an older map, and the others have their parts.
            self.shards.touch(&mut self.turn, shard);
            self.finish(asked, Done { reply: vec![MOVED], changed: false, observed: 0 });
            return Ok(false);
        }
        match whose {
            Whose::Ours => return Ok(true),
            Whose::Sealed | Whose::PartlySealed => {
                self.turn.mark(RarePath::RequestParked);
                let has_other_keys = whose == Whose::PartlySealed;
                let parked = ParkedRequest { asked, proto, body: body.clone(), has_other_keys };
                self.shards.replica(shard).moves.parked.push(parked);
            }
            Whose::Early => return Err(Refusal::NotLeader),
            Whose::Theirs(other) => self.send_on(asked, other),
            Whose::Mixed => self.give_back(asked, vec![MOVED]),
        }
        Ok(false)
    }

    /// Serves the requests that have waited for sealed keys, or has them wait on.
    pub(crate) fn serve_parked(&mut self, shard: ShardId) {
        for parked in std::mem::take(&mut self.shards.replica(shard).moves.parked) {
            let ParkedRequest { asked, proto, body, has_other_keys } = parked;
            if has_other_keys && self.migrator().whose(shard, &body) == Whose::Ours {
                // Only its own node knows whether a command of its pipeline has overtaken it.
                self.give_back(asked, vec![MOVED]);
            } else if self.serve(asked, proto, body).is_err() {
                self.send_on(asked, shard);
            }
        }
    }

    /// Tells a gateway where to send a request.
    pub(crate) fn send_on(&mut self, asked: PendingRequest, to: ShardId) {
        self.turn.mark(RarePath::RequestSentOn);
        self.give_back(asked, elsewhere(to));
    }

    /// Gives a request back to its gateway. Under its name it will never be executed, should its
    /// keys ever return: a copy of it may still be on its way. Requests go back in the order in
    /// which they came, so that a client's read and write do not overtake each other on the way to
    /// the other shard.
    fn give_back(&mut self, asked: PendingRequest, reply: Vec<u8>) {
        let shard = asked.shard;
        let Some((id, _)) = asked.name else { return self.hold_behind_all(asked, reply) };
        self.shards.touch(&mut self.turn, shard);
        let before = self.shards.batch_bytes(shard);
        self.shards.db.shard(shard).void_request(id);
        self.shards.trace(&mut self.turn, shard, before);
        self.shards.mark_ready(shard);
        let slot = &self.shards[shard];
        let index = slot.log.next_index();
        self.hold_answer(asked, index, 0, reply);
    }

    // --- at the gateway ----------------------------------------------------------------------

    /// A request of this node is to go to another shard.
    pub(crate) fn resend(&mut self, shard: ShardId, ticket: u64, answer: &[u8]) {
        let to = Reader::new(&answer[1..]).varint().and_then(|to| ShardId::try_from(to).ok());
        let now = self.turn.now.mono;
        let Some(request) = self.shards.gateway(shard).take_back(now, ticket) else { return };
        if let Origin::InternalRequest { internal: InternalRequest::Awaited { .. }, .. } = request.0
        {
            // Where its keys are now, they are looked at first.
            return self.turn.replies.push((request.0, answer.to_vec()));
        }
        let known = to.filter(|to| (*to as usize) < self.shards.len());
        let Some(to) = known else {
            // The cluster map that names it is on its way here.
            let (until, to) = (self.turn.now.mono + REQUEST_MS, to.unwrap_or(ShardId::MAX));
            if let Some(dynamic) = &mut self.cluster.dynamic {
                dynamic.homeless.push((until, to, request));
            }
            return;
        };
        self.request_elsewhere(to, request);
    }

    /// From time to time, and when there is a new map: requests for shards that were not known.
    pub(crate) fn send_homeless(&mut self) {
        let (now, known) = (self.turn.now.mono, self.shards.len());
        let Some(dynamic) = self.cluster.dynamic.as_mut().filter(|d| !d.homeless.is_empty()) else {
            return;
        };
        for (until, to, request) in std::mem::take(&mut dynamic.homeless) {
            if (to as usize) < known {
                self.request_elsewhere(to, request);
            } else if until <= now {
                let reply = crate::protocol::replies::no_quorum(
                    "no cluster map in time that names its shard",
                );
                self.turn.replies.push((request.0, reply));
            } else if let Some(dynamic) = &mut self.cluster.dynamic {
                dynamic.homeless.push((until, to, request));
            }
        }
    }

    pub(crate) fn request_elsewhere(&mut self, to: ShardId, request: (Origin, Proto, Body)) {
        let (origin, proto, body) = request;
        self.driver().note_session_request(origin, to);
        let origin = origin.seen_from(self.id, home(to, self.config.workers));
        self.request(to, origin, proto, body);
    }

    /// Ends the replica of a shard that is over, and later forgets the shard.
    pub(crate) fn end_if_over(&mut self, shard: ShardId) {
        /// Gateways may ask for so long what became of their requests.
        const LINGER_MS: Millis = 15 * 60 * 1_000;
        let Some(map) = self.topology.cluster_map() else { return };
        let (in_use, now) = (map.is_in_use(shard), self.turn.now.mono);
        let is_lost = !in_use && self.migrator().has_lost_its_members(shard);
        let replica = self.shards.replica(shard);
        if in_use || !matches!(replica.phase, Phase::Serving | Phase::Absent) {
            replica.over_since = None;
        } else if replica.is_here() && is_lost {
            // Nobody will ever lead it. What was not committed would keep the journal from being
            // trimmed.
            self.leave(shard);
        } else if now < *replica.over_since.get_or_insert(now) + LINGER_MS {
            // Somebody may still ask.
        } else if replica.is_here() {
            self.leave(shard);
        } else {
            self.membership().forget_shard(shard);
        }
    }
}

impl Migrator<'_> {
    // --- taking ------------------------------------------------------------------------------

    /// Another shard hands something over.
    pub(crate) fn take_delivery(&mut self, shard: ShardId, delivery: &Delivery) -> Done {
        self.raise_time(shard, delivery.time);
        self.shards.touch(self.turn, shard);
        let before = self.shards.batch_bytes(shard);
        let mut reply = Vec::new();
        let mut out = Reply::new(&mut reply, Proto::Resp2);
        match self.take_piece(shard, delivery) {
            Ok(Some(answer)) => out.int(answer as i64),
            Ok(None) => out.error(b"ERR this belongs to another attempt"),
            Err(error) => out.error(error.to_string().as_bytes()),
        }
        let keyspace = self.shards.db.shard(shard);
        let changed = keyspace.batch().len() != before;
        let observed = keyspace.observed();
        self.turn.changed_bytes += keyspace.batch().len() - before;
        Done { reply, changed, observed }
    }

    /// What has expired where keys come from has expired here.
    fn raise_time(&mut self, shard: ShardId, time: Millis) {
        if self.shards.db.shard(shard).now() >= time {
            return;
        }
        self.proposer().propose_one(shard);
        let slot = &mut self.shards[shard];
        slot.turn = 0;
        let index = slot.log.next_index();
        self.shards.db.shard(shard).begin_batch(index, time);
    }

    /// None if the piece is refused.
    fn take_piece(
        &mut self,
        shard: ShardId,
        delivery: &Delivery,
    ) -> Result<Option<u64>, quorate_data::Error> {
        let Delivery { id, from, part, attempt, piece, .. } = delivery;
        let map = self.topology.shared_map();
        let ownership = self.shards.db.shard(shard).ownership().clone();
        let share = ownership.share(*id).cloned();
        let is_over = map.as_ref().is_some_and(|map| map.is_handed_over(*id));
        match share.as_ref().map(|share| share.role) {
            Some(Role::Opened) => {
                return Ok(Some(OPENED + 4 * share.map_or(0, |share| share.keys)));
            }
            // It has concluded one. What was to go to a shard that another has replaced is over as
            // well.
            None if is_over && ownership.floor > 0 => return Ok(Some(OPENED)),
            _ => {}
        }
        let (items, opens) = match piece {
            Piece::Begin => return self.begin_taking(shard, delivery).map(Some),
            Piece::Keys(items) => (items, false),
            Piece::Open(items) => (items, true),
        };
        let is_current = |share: &Share| {
            share.role == Role::Incoming(*attempt) || !NodeGuard::PieceOfAttempt.is_on()
        };
        let Some(share) = share.filter(is_current) else {
            self.turn.mark(RarePath::AttemptRefused);
            return Ok(None);
        };
        if self.disk.is_full && !opens && !items.is_empty() {
            // Others need what room there is. What was copied goes when the next attempt begins.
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
        if opens {
            return Ok(Some(OPENED + 4 * keys));
        }
        Ok(Some(self.readiness(shard, delivery)))
    }

    /// Another attempt begins: what earlier ones left goes first, little by little.
    fn begin_taking(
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
            // What it gave away itself is not gone yet.
            self.hurry(shard);
            return Ok(AGAIN);
        }
        if is_new {
            let role = Role::Incoming(*attempt);
            let share = Share { id: *id, other: *from, part: part.clone(), role, keys: 0 };
            self.change_ownership(shard, |ownership| ownership.put(share));
            self.shards.replica(shard).moves.clearing = (*attempt, part.places().start);
        }
        let (of, at) = self.shards.replica(shard).moves.clearing;
        let at = if of == *attempt { at } else { part.places().start };
        if self.shards.db.shard(shard).keys_held() > 0 && NodeGuard::DropEarlierAttempt.is_on() {
            let (_, next) = self.shards.db.drop_some(shard, part, at, DROP_KEYS_MAX)?;
            if let Some(next) = next {
                self.shards.replica(shard).moves.clearing = (*attempt, next);
                return Ok(AGAIN);
            }
        }
        Ok(self.readiness(shard, delivery))
    }

    /// Whether keys are as safe here as where they come from, or as this shard's regions allow.
    fn readiness(&self, shard: ShardId, delivery: &Delivery) -> u64 {
        let map = self.topology.cluster_map();
        let asked =
            map.and_then(|map| map.space_of(shard)).map_or(1, |space| space.replicas.into());
        // Between the two kinds numbers differ: two copies are of use, and two voters are not.
        let is_mixed =
            [shard, delivery.from].into_iter().any(|end| match self.topology.kind(end) {
                SpaceKind::Strong => false,
                SpaceKind::Eventual => true,
            });
        let is_limited = map.is_some_and(|map| map.regions_limit_replicas(shard, delivery.from));
        let wanted =
            self.topology.voters_wanted(shard).filter(|_| is_mixed || is_limited).unwrap_or(asked);
        let founded = map.is_some_and(|map| map.is_founded(shard));
        let voters = self.shards.keepers(shard).len() as u64;
        let enough = voters >= delivery.voters.min(wanted as u64);
        if founded && enough { READY } else { TAKEN }
    }

    // --- whose keys --------------------------------------------------------------------------

    fn whose(&self, shard: ShardId, body: &Body) -> Whose {
        let ownership = self.shards.db.get(shard).expect("log and data stay together").ownership();
        let map = self.shards.db.map();
        let mut whose = None;
        self.commands.for_each_key(body, |key| {
            let place = map.place(key);
            let standing = if ownership.is_plain() {
                Standing::Usual
            } else {
                ownership.standing(&map.space_of(key).prefix, place.hash, key)
            };
            let one = match standing {
                Standing::Usual if place.shard == shard => Whose::Ours,
                Standing::Usual => Whose::Theirs(place.shard),
                Standing::Opened => Whose::Ours,
                Standing::Incoming => Whose::Early,
                Standing::Sealed if active(Mutation::ServeSealed) => Whose::Ours,
                Standing::Sealed => Whose::Sealed,
                Standing::Given(other) => Whose::Theirs(other),
            };
            whose = Some(match whose {
                None => one,
                Some(other) if other == one => one,
                // Those that wait may be of one shard later.
                Some(Whose::Sealed | Whose::PartlySealed) => Whose::PartlySealed,
                Some(_) if one == Whose::Sealed => Whose::PartlySealed,
                Some(_) => Whose::Mixed,
            });
        });
        whose.unwrap_or(Whose::Ours)
    }

    /// In a cluster a script has its one shard, whatever the map says of where its keys are:
    /// corrects the shards of a command of it.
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
                Standing::Usual => place.shard,
                Standing::Opened => shard,
                _ => ShardId::MAX,
            }
        };
        let keys = positions.iter().filter_map(|&at| args.get(at));
        shards.clear();
        shards.extend(keys.map(of));
        shards.sort_unstable();
        shards.dedup();
    }

    /// The answer that sends on a request which must not be executed under its name.
    pub(crate) fn elsewhere(&self, shard: ShardId, body: &Body) -> Vec<u8> {
        match self.whose(shard, body) {
            Whose::Theirs(other) => elsewhere(other),
            _ => elsewhere(shard),
        }
    }

    // --- at the gateway ----------------------------------------------------------------------

    /// Whether most nodes that have to agree on anything in a shard are no nodes of the cluster any
    /// more.
    fn has_lost_its_members(&self, shard: ShardId) -> bool {
        let (Some(map), Some(slot)) = (self.topology.cluster_map(), self.shards.get(shard)) else {
            return false;
        };
        let is_gone = |node: &&NodeId| !map.nodes.contains_key(*node);
        let members = slot.log.members();
        [&members.voters, &members.outgoing].iter().any(|nodes| {
            !nodes.is_empty() && nodes.iter().filter(is_gone).count() * 2 >= nodes.len()
        })
    }
}
