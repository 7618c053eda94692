//! The queue in which a shard's leader orders the requests that it coordinates, and groups them into
//! batches. `coordinator.rs` executes the batches.
//!
//! A running batch *claims* the keys and connections of its members. A request that needs none of
//! those starts in the turn in which it arrives. The others wait, and share the next batch.

#[cfg(test)]
mod tests;

use crate::coordinator::batch::{Access, Batch, Class, Cohort, Member, Stage};
use quorate_base::Millis;
use quorate_base::ids::NodeId;
use quorate_data::requests::RequestId;
use quorate_protocol::request::{ReplyTo, Sender};
use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::hash::{BuildHasherDefault, Hasher};

/// Requests in one batch.
/// At the bound: the rest go into another batch.
const MEMBERS_MAX: usize = 1_024;

/// Bytes of the requests in one batch, unless it has only one.
/// At the bound: the rest go into another batch.
pub const BATCH_BYTES_MAX: usize = 1 << 20;

/// The initial size of a batch that executes on a read set. It adapts to the time that scripts take.
const READ_SET_MEMBERS_FIRST: usize = 8;

/// The rounds for which a batch's scripts may delay others.
/// At the bound: its members run alone, beside other batches.
pub(crate) const SHARED_ROUNDS_MAX: u32 = 32;

/// The interval at which deadlines and stalled batches are checked.
const CHECK_MS: Millis = 250;

type ByHash = BuildHasherDefault<PassHasher>;

/// The coordinating state of one replica.
#[derive(Debug, Default)]
pub struct Coordinator {
    /// Requests that could not start, oldest first.
    waiting: VecDeque<Member>,
    /// The keys and connections of those, which later requests must leave to them.
    reserved: HashSet<u64, ByHash>,
    arrived: Vec<Member>,
    /// Something has changed for the waiting requests.
    is_stale: bool,
    running: BTreeMap<u64, Batch>,
    claims: HashSet<u64, ByHash>,
    /// For each connection, its undecided requests, and when one was last decided.
    senders: HashMap<u64, (u32, Millis), ByHash>,
    /// The keys of the requests that were decided since the waiting ones were last examined.
    advanced: HashSet<u64, ByHash>,
    /// The highest ticket from each gateway.
    tickets: BTreeMap<Option<NodeId>, u64>,
    arrivals: u64,
    /// Together they make a batch's id unique across leaders and restarts.
    session: u64,
    last_number: u64,
    /// How often the size of a batch on a read set has been doubled, or halved.
    doublings: i32,
    wake_at: Option<Millis>,
}

/// What [`Coordinator::form_batches`] takes from the queue.
#[derive(Debug, Default)]
pub(crate) struct Formed {
    /// The classes and members of new batches.
    pub(crate) batches: Vec<(Class, Vec<Member>)>,
    /// Requests that were cancelled or have waited too long.
    pub(crate) ended: Vec<Member>,
}

/// The batches that one pass over the queue is filling.
#[derive(Default)]
struct Forming {
    batches: Vec<(Class, Vec<Member>, usize)>,
    owners: HashMap<u64, usize, ByHash>,
}

/// Returns a hash that no key has.
pub(crate) fn hash_of((node, client): Sender) -> u64 {
    let node = node.map_or(0, |node| node.wrapping_add(1));
    (client.0 ^ node.rotate_left(40)).wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1 << 63
}

impl Coordinator {
    /// Whether a request of this connection is undecided, so that its later ones must follow it here.
    #[inline]
    pub(crate) fn has_sender(&self, sender: Sender) -> bool {
        !self.senders.is_empty() && self.senders.contains_key(&hash_of(sender))
    }

    /// Whether this request, or a later one of its gateway, may have arrived before.
    #[inline]
    pub(crate) fn may_have(&self, reply_to: ReplyTo) -> bool {
        self.tickets.get(&reply_to.peer()).is_some_and(|last| reply_to.ticket() <= *last)
    }

    pub(crate) fn is_running(&self, id: RequestId) -> bool {
        id.session == self.session && self.running.contains_key(&id.number)
    }

    pub fn is_idle(&self) -> bool {
        self.running.is_empty() && self.waiting.is_empty() && self.arrived.is_empty()
    }

    pub fn is_due(&self) -> bool {
        self.is_stale || !self.arrived.is_empty()
    }

    pub fn deadline(&self) -> Option<Millis> {
        self.wake_at
    }

    pub(crate) fn wake_at(&mut self, at: Millis) {
        self.wake_at = Some(self.wake_at.map_or(at, |earlier| earlier.min(at)));
    }

    /// Returns whether the timer has expired, and restarts it while there is work.
    pub(crate) fn tick(&mut self, now: Millis) -> bool {
        if self.wake_at.take_if(|at| *at <= now).is_none() {
            return false;
        }
        self.is_stale = true;
        if self.is_idle() {
            self.tickets.clear();
        } else {
            self.wake_at(now + CHECK_MS);
        }
        true
    }

    pub(crate) fn push(&mut self, now: Millis, member: Member) {
        if let Some(sender) = member.sender {
            self.senders.entry(sender).or_default().0 += 1;
        }
        let last = self.tickets.entry(member.request.reply_to.peer()).or_default();
        *last = member.request.reply_to.ticket().max(*last);
        self.arrivals += 1;
        self.arrived.push(member);
        self.wake_at(now + CHECK_MS);
    }

    /// Puts the members of a failed batch before all others.
    pub(crate) fn requeue(&mut self, members: Vec<Member>) {
        members.into_iter().rev().for_each(|member| self.waiting.push_front(member));
        self.is_stale = true;
    }

    /// Records that a request leaves. `decided_at` is set if it has executed.
    pub(crate) fn dismiss(&mut self, member: &Member, decided_at: Option<Millis>) {
        if decided_at.is_some() && !self.waiting.is_empty() {
            self.advanced.extend(member.claimed_keys());
        }
        let Some(sender) = member.sender else { return };
        let (count, progress) = self.senders.get_mut(&sender).expect("it was counted");
        (*count, *progress) = (*count - 1, decided_at.unwrap_or(*progress));
        if *count == 0 {
            self.senders.remove(&sender);
        }
    }

    /// Removes the matching requests that have not started.
    pub(crate) fn take_queued(&mut self, which: impl Fn(&Member) -> bool) -> Vec<Member> {
        if !self.waiting.iter().chain(&self.arrived).any(&which) {
            return Vec::new();
        }
        let all = std::mem::take(&mut self.waiting).into_iter().chain(self.arrived.drain(..));
        let (taken, kept): (Vec<Member>, Vec<Member>) = all.partition(which);
        (self.waiting, self.is_stale) = (kept.into(), true);
        taken
    }

    /// Iterates over all undecided requests.
    pub(crate) fn members_mut(&mut self) -> impl Iterator<Item = &mut Member> {
        let running = self.running.values_mut().flat_map(|batch| &mut batch.members);
        running.chain(&mut self.waiting).chain(&mut self.arrived)
    }

    pub(crate) fn mark_stale(&mut self) {
        self.is_stale = true;
    }

    // --- batches -----------------------------------------------------------------------------

    /// Returns the id of a new batch. Later batches have higher numbers, even at another leader if the
    /// clocks roughly agree.
    pub(crate) fn next_id(&mut self, wall: Millis, random: impl FnOnce() -> u64) -> RequestId {
        if self.session == 0 {
            self.session = random().max(1);
        }
        self.last_number = (self.last_number + 1).max(wall << 12);
        self.id_of(self.last_number)
    }

    pub(crate) fn id_of(&self, number: u64) -> RequestId {
        RequestId { session: self.session, number }
    }

    /// Takes a batch out while it makes a step.
    pub(crate) fn take(&mut self, number: u64) -> Option<Batch> {
        self.running.remove(&number)
    }

    pub(crate) fn put(&mut self, batch: Batch) {
        self.running.insert(batch.id.request.number, batch);
    }

    pub(crate) fn take_batches(&mut self, which: impl Fn(&Batch) -> bool) -> Vec<Batch> {
        self.running.extract_if(.., |_, batch| which(batch)).map(|(_, batch)| batch).collect()
    }

    /// Claims the keys and connections of a new batch, and returns them.
    pub(crate) fn claim(&mut self, class: Class, members: &[Member]) -> Vec<u64> {
        let keys =
            members.iter().filter(|_| class.access > Access::Optimistic).flat_map(|it| &it.keys);
        let all = keys.copied().chain(members.iter().filter_map(|member| member.sender));
        all.filter(|hash| self.claims.insert(*hash)).collect()
    }

    /// Releases the claims of a batch that has ended.
    pub(crate) fn end(&mut self, batch: &Batch) {
        batch.claims.iter().for_each(|hash| _ = self.claims.remove(hash));
        self.is_stale = !self.waiting.is_empty() || self.is_stale;
    }

    /// Keeps a committed batch's claims until `until`, or until as many requests have arrived as it
    /// had. Its clients' next requests then share a batch with those that have waited for it.
    pub(crate) fn linger(&mut self, mut batch: Batch, until: Millis) {
        batch.stage = Stage::Lingering { until, arrivals: self.arrivals + batch.size as u64 };
        self.wake_at(until);
        self.put(batch);
    }

    /// Doubles or halves the size of batches on read sets.
    pub(crate) fn resize(&mut self, grows: bool) {
        let least = -(READ_SET_MEMBERS_FIRST.ilog2() as i32);
        self.doublings = (self.doublings + if grows { 1 } else { -1 }).clamp(least, 5);
    }

    fn members_max(&self, class: Class) -> usize {
        match class.cohort {
            Cohort::Alone => 1,
            _ if class.uses_read_set => {
                1 << (READ_SET_MEMBERS_FIRST.ilog2() as i32 + self.doublings)
            }
            _ => MEMBERS_MAX,
        }
    }

    /// Takes the requests that can start now. A request may wait for `timeout_ms`, which restarts
    /// when an earlier one of its connection or of its keys is decided.
    pub(crate) fn form_batches(&mut self, now: Millis, timeout_ms: Millis) -> Formed {
        let arrived = self.arrivals;
        let has_lingered = |batch: &Batch| matches!(batch.stage, Stage::Lingering { until, arrivals } if until <= now || arrivals <= arrived);
        self.take_batches(has_lingered).iter().for_each(|batch| self.end(batch));
        let (mut candidates, mut advanced) = (VecDeque::new(), HashSet::default());
        if std::mem::take(&mut self.is_stale) {
            self.reserved.clear();
            candidates = std::mem::take(&mut self.waiting);
            advanced = std::mem::take(&mut self.advanced);
        }
        candidates.extend(self.arrived.drain(..));
        // Scripts that have used undeclared keys are likely to use those of any other script.
        let is_brief = |batch: &Batch| (1..=SHARED_ROUNDS_MAX).contains(&batch.rounds);
        let holds_scripts = self.running.values().any(is_brief);
        let (mut forming, mut ended) = (Forming::default(), Vec::new());
        for mut member in candidates {
            if !advanced.is_empty()
                && member.claimed_keys().chain(&member.sender).any(|it| advanced.contains(it))
            {
                // The requests behind it advance too.
                advanced.extend(member.claimed_keys().chain(&member.sender));
                member.since = now;
            }
            let progress = member.sender.and_then(|it| self.senders.get(&it)).map_or(0, |it| it.1);
            if member.request.cancelled.is_some() || now >= member.since.max(progress) + timeout_ms
            {
                ended.push(member);
                continue;
            }
            let is_held = now < member.retry_at
                || holds_scripts && member.is_script && member.class.cohort == Cohort::Any;
            match self.place(&forming, &member).filter(|_| !is_held) {
                Some(at) => forming.add(at, member),
                None => self.keep_waiting(now, &forming, member),
            }
        }
        let batches = forming.batches.into_iter().map(|(class, members, _)| (class, members));
        Formed { batches: batches.collect(), ended }
    }

    /// Returns the forming batch that a request joins, which may be a new one, or `None` if it waits.
    fn place(&self, forming: &Forming, member: &Member) -> Option<usize> {
        let is_taken = |hash: &u64| self.claims.contains(hash) || self.reserved.contains(hash);
        if member.sender.as_ref().is_some_and(is_taken) {
            return None;
        }
        let of_sender = member.sender.and_then(|sender| forming.owners.get(&sender).copied());
        if member.is_separate && of_sender.is_some() {
            return None;
        }
        let class = of_sender.map_or(member.class, |at| forming.batches[at].0);
        let mut shared = of_sender;
        for key in member.keys.iter().filter(|_| class.access > Access::Optimistic) {
            match forming.owners.get(key) {
                Some(at) if *shared.get_or_insert(*at) == *at => {}
                None if !is_taken(key) => {}
                _ => return None,
            }
        }
        let fits = |(class, members, bytes): &(Class, Vec<Member>, usize)| {
            members.len() < self.members_max(*class) && bytes + member.bytes <= BATCH_BYTES_MAX
        };
        let Some(at) = shared else {
            let open = forming.batches.iter().rposition(|batch| batch.0 == class && fits(batch));
            return Some(open.unwrap_or(forming.batches.len()));
        };
        let batch = &forming.batches[at];
        // Another connection's read would have all its keys locked through the logs.
        let is_alike = of_sender.is_some() || batch.0.access == member.class.access;
        (fits(batch) && is_alike && batch.0.includes(member.class)).then_some(at)
    }

    fn keep_waiting(&mut self, now: Millis, forming: &Forming, member: Member) {
        self.reserved.extend(member.claimed_keys().filter(|key| !forming.owners.contains_key(key)));
        self.reserved.extend(member.sender);
        if now < member.retry_at {
            self.wake_at(member.retry_at);
        }
        self.waiting.push_back(member);
    }

    /// Drops everything after a loss of leadership. Returns the batches that were running.
    pub(crate) fn clear(&mut self) -> Vec<Batch> {
        let fresh =
            Self { session: self.session, last_number: self.last_number, ..Self::default() };
        std::mem::replace(self, fresh).running.into_values().collect()
    }
}

impl Forming {
    fn add(&mut self, at: usize, member: Member) {
        if at == self.batches.len() {
            self.batches.push((member.class, Vec::new(), 0));
        }
        let (class, members, bytes) = &mut self.batches[at];
        let keys = member.keys.iter().filter(|_| class.access > Access::Optimistic);
        self.owners.extend(keys.chain(&member.sender).map(|hash| (*hash, at)));
        *bytes += member.bytes;
        members.push(member);
    }
}

/// For values that are keyed hashes already.
#[derive(Default)]
pub(crate) struct PassHasher(u64);

impl Hasher for PassHasher {
    fn write(&mut self, _: &[u8]) {
        unreachable!("only numbers are hashed");
    }

    fn write_u64(&mut self, hash: u64) {
        // The top bits of a place hash are its slot, which keys with one tag share.
        self.0 = hash ^ hash.rotate_left(32);
    }

    fn finish(&self) -> u64 {
        self.0
    }
}
