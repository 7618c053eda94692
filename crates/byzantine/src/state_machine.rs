//! Executes decided blocks deterministically.
//!
//! All data is in memory. The table changes only at checkpoints, which every replica takes at the
//! same index, so honest replicas have equal tables. A checkpoint stores or forgets whatever a
//! restart would lose.
//!
//! ```text
//! table key     value (besides the records of `quorate_data::keyspace::flush`)
//! 0x9e          the versions of the latest deletions │ (cursor │ element) …
//! 0x9f version  a charter and the signatures of its successor (`history.rs`)
//! 0xa0 member   the answer to its last batch
//! 0xa1          time │ leader │ state hash 32 │ charter │ (member │ approved fingerprint) …
//! ```

mod executor;
mod legacy_scan;
pub(crate) mod rules;

use crate::bug::{self, Bug};
use crate::charter::{Charter, MemberId};
use crate::crypto::{Digest, Domain, Hasher};
use crate::history::History;
use crate::origin::{self, OriginError};
use crate::request::Request;
use crate::table_digest::TableDigest;
use crate::wire::{Answer, Batch, Block, Heartbeat, array, member};
use executor::{Executor, Usage};
use legacy_scan::ScanTracker;
use quorate_base::codec::{Reader, put_bytes, put_varint};
use quorate_base::{Index, Millis, Prng};
use quorate_data::Keyspace;
use quorate_data::table::{Flush, Table, TableError, TableOp};
use quorate_data::value::entry::Entry;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The version of the execution rules: commands, limits, replies, effects and table records. All
/// replicas must compute these identically, so any change needs a new version that a charter selects.
pub const RULES: u64 = 2;

const EXECUTOR_KEY: &[u8] = &[0x9e];
pub(crate) const ANSWER_PREFIX: u8 = 0xa0;

/// The last key of a table, whose presence shows that the table is complete.
pub(crate) const HEAD_KEY: &[u8] = &[0xa1];

/// A checkpoint is due after this many blocks, or bytes of batches and effects.
const CHECKPOINT_BLOCKS: Index = 1024;
const CHECKPOINT_BYTES: usize = 4 << 20;

/// This much cost counts as one of those bytes, so that a replay takes about two seconds at most.
const COST_PER_BYTE: u64 = 512;

/// Replies to one batch of a byzantine gateway.
/// At the bound: the gateway sends the remaining requests in its next batch.
const REPLIES_BYTES_MAX: usize = 1 << 20;

/// The cost of one such batch.
/// At the bound: the gateway sends the remaining requests in its next batch.
pub(crate) const BATCH_COST_MAX: u64 = 1 << 25;

/// Data that the requests of one such batch may process under `rules = 1`.
/// At the bound: the gateway sends the remaining requests in its next batch.
const BATCH_WORK_BYTES_MAX: u64 = 16 << 20;

/// Expired keys that a block removes, plus one per request.
const EXPIRED_MAX: usize = 1024;

/// Leadership rotates after this many timeouts, so that a leader which is just fast enough to stay
/// slows the space only for its share of the time.
const TERM_TIMEOUTS: u64 = 10;

/// Returns the charter that a table has recorded, if that is readable.
pub fn stored_charter(table: &dyn Table) -> Option<Charter> {
    let head = table.get(HEAD_KEY).ok().flatten().unwrap_or_default();
    Head::decode(&head).map(|head| head.charter)
}

/// A table's last record.
struct Head {
    time: Millis,
    leader: MemberId,
    state_hash: Digest,
    charter: Charter,
    approvals: BTreeMap<MemberId, Digest>,
}

impl Head {
    fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = Reader::new(bytes);
        let (time, leader, state_hash) =
            (reader.varint()?, member(&mut reader)?, array(&mut reader)?);
        let (charter, mut approvals) = (Charter::decode(reader.bytes()?)?, BTreeMap::new());
        while !reader.is_empty() {
            approvals.insert(member(&mut reader)?, array(&mut reader)?);
        }
        Some(Self { time, leader, state_hash, charter, approvals })
    }
}

/// How a state compares with the hash in the next decided block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Confirmed,
    /// The hashes differ, possibly only in the reply to a `SCAN`. The state has taken the block's.
    Adopted,
    Diverged,
}

/// What a checkpoint writes. The resulting table is the same.
#[derive(Clone, Copy)]
pub(crate) enum Extent {
    Changes,
    /// Replaces a table that is damaged or has no digest.
    Everything,
}

pub(crate) struct StateMachine {
    executor: Executor,
    charter: Arc<Charter>,
    fingerprint: Digest,
    index: Index,
    time: Millis,
    /// The first replica with at least this id proposes round 0 of the next index.
    leader: MemberId,
    state_hash: Digest,
    /// The `SCAN` commands of the last block.
    scans: ScanTracker,
    /// The number of each gateway's last batch, and the answer.
    answers: BTreeMap<MemberId, (u64, Vec<u8>)>,
    approvals: BTreeMap<MemberId, Digest>,
    history: History,
    /// Covers the last checkpoint. `None` before the first one under `rules = 2`.
    table_digest: Option<TableDigest>,
    /// Its root, which replaces the state hash until the next block.
    root: Option<Digest>,
    /// The cost of each batch in the last block.
    costs: Vec<(MemberId, u64)>,
    checkpoint: Index,
    bytes_since: usize,
}

impl StateMachine {
    /// Creates a space, and returns the flush of its first checkpoint. `export` is the file that the charter resumes, if any.
    pub(crate) fn genesis(
        charter: &Charter,
        table: Box<dyn Table>,
        export: &[u8],
    ) -> Result<(Self, Flush), OriginError> {
        let mut machine = Self::new(charter.clone(), table, 0);
        machine.state_hash = charter.fingerprint();
        machine.executor.keyspace().distrust_table();
        origin::load(charter, export, |key, value, expiry| {
            machine.executor.preload(key, value, expiry)
        })?;
        if charter.has_rules_2() {
            machine.executor.adopt_rules_2(&[], 0);
        }
        let flush = machine.checkpoint(Extent::Changes);
        Ok((machine, flush))
    }

    /// Loads a checkpoint. Returns `None` if the table is incomplete.
    pub(crate) fn open(table: Box<dyn Table>) -> Result<Option<Self>, TableError> {
        let Some(head) = table.get(HEAD_KEY)? else { return Ok(None) };
        let mut answers = BTreeMap::new();
        table.scan(&[ANSWER_PREFIX], Some(HEAD_KEY), &mut |key, value| {
            let last =
                value.and_then(|bytes| Some((Answer::decode(bytes)?.number, bytes.to_vec())));
            answers.extend(member(&mut Reader::new(&key[1..])).zip(last));
            true
        })?;
        let Head { time, leader, state_hash, charter, approvals } = Head::decode(&head)
            .ok_or_else(|| TableError::malformed("the table's head record is corrupt"))?;
        let index = table.mark().applied;
        let saved = table.get(EXECUTOR_KEY)?;
        let mut table_digest =
            charter.has_rules_2().then(|| TableDigest::read(&*table)).transpose()?;
        let mut machine = Self {
            time,
            leader,
            state_hash,
            answers,
            approvals,
            history: History::read(&*table)?,
            root: table_digest.as_mut().map(|it| it.root(index)),
            table_digest,
            ..Self::new(charter, table, index)
        };
        machine.executor.load()?;
        if machine.charter.has_rules_2() {
            machine.executor.adopt_rules_2(&saved.unwrap_or_default(), index);
        }
        Ok(Some(machine))
    }

    fn new(charter: Charter, table: Box<dyn Table>, index: Index) -> Self {
        let seed = u64::from_le_bytes(*charter.space.first_chunk().expect("it has 32 bytes"));
        Self {
            executor: Executor::new(
                Box::new(Keyspace::new(0, seed, table).without_summaries()),
                seed,
                index,
            ),
            fingerprint: charter.fingerprint(),
            charter: Arc::new(charter),
            index,
            time: 0,
            leader: 0,
            state_hash: Digest::default(),
            scans: ScanTracker::default(),
            answers: BTreeMap::new(),
            approvals: BTreeMap::new(),
            history: History::default(),
            table_digest: None,
            root: None,
            costs: Vec::new(),
            checkpoint: index,
            bytes_since: 0,
        }
    }

    pub(crate) fn charter(&self) -> &Arc<Charter> {
        &self.charter
    }

    /// The index of the next block.
    pub(crate) fn next(&self) -> Index {
        self.index + 1
    }

    pub(crate) fn time(&self) -> Millis {
        self.time
    }

    /// Returns the proposer of round 0: the last block's author, until its term ends.
    pub(crate) fn leader(&self) -> MemberId {
        self.charter.replicas_from(self.leader).next().expect("a charter has replicas")
    }

    pub(crate) fn state_hash(&self) -> Digest {
        self.root.unwrap_or(self.state_hash)
    }

    pub(crate) fn costs(&self) -> &[(MemberId, u64)] {
        &self.costs
    }

    pub(crate) fn has_state_hash_of(&self, block: &Block) -> bool {
        block.state_hash == self.state_hash() || bug::active(Bug::StateHashUnchecked)
    }

    /// Whether a correct replica with the same data may have another state hash.
    pub(crate) fn may_adopt_hash(&self) -> bool {
        !self.charter.has_rules_2()
            && self.scans.may_differ_only_in_replies()
            && !bug::active(Bug::StaleTombstones)
    }

    /// Checks the state against the next block, which must be decided.
    pub(crate) fn reconcile(&mut self, block: &Block) -> Verdict {
        if self.has_state_hash_of(block) {
            Verdict::Confirmed
        } else if self.may_adopt_hash() {
            self.state_hash = block.state_hash;
            Verdict::Adopted
        } else {
            Verdict::Diverged
        }
    }

    pub(crate) fn last_number(&self, member: MemberId) -> u64 {
        self.answers.get(&member).map_or(0, |(number, _)| *number)
    }

    pub(crate) fn last_answer(&self, member: MemberId) -> Option<&[u8]> {
        self.answers.get(&member).map(|(_, answer)| &answer[..])
    }

    pub(crate) fn is_next(&self, batch: &Batch) -> bool {
        batch.number == self.last_number(batch.member) + 1
    }

    pub(crate) fn block_of(
        &self,
        author: MemberId,
        wall: Millis,
        batches: Vec<Arc<Batch>>,
    ) -> Block {
        Block::new((self.next(), author), wall.max(self.time), self.state_hash(), batches)
    }

    /// Executes the next block.
    pub(crate) fn execute(&mut self, block: &Block) {
        assert_eq!(block.index, self.next(), "blocks are executed in order");
        let term = |time: Millis| time / (TERM_TIMEOUTS * self.charter.timeout_ms);
        let is_over = self.index > 0 && term(block.time) != term(self.time);
        self.leader = block.author.wrapping_add(MemberId::from(is_over));
        (self.index, self.time) = (block.index, block.time);
        (self.scans, self.root, self.costs) = Default::default();
        let mut state_hash = Hasher::new(Domain::State);
        state_hash.add(&block.digest);
        let mut prng =
            Prng::new(u64::from_le_bytes(*block.digest.first_chunk().expect("32 bytes")));
        let (mut approved, mut requests) = (None, 0);
        self.executor.keyspace().begin_batch(block.index, block.time);
        for batch in &block.batches {
            let answer = Answer {
                number: batch.number,
                batch: batch.digest,
                index: block.index,
                time: block.time,
                charter_version: self.charter.version,
                replies: &self.execute_batch(batch, &mut prng, &mut approved),
            };
            let answer = answer.encode();
            state_hash.add(&answer);
            self.add_effects(&mut state_hash);
            self.answers.insert(batch.member, (batch.number, answer));
            requests += batch.requests().count();
        }
        self.executor.expire(EXPIRED_MAX + requests);
        self.add_effects(&mut state_hash);
        state_hash.add(&self.executor.bytes().to_le_bytes());
        let cost: u64 = self.costs.iter().map(|it| it.1).sum();
        self.bytes_since += block.bytes() + (cost / COST_PER_BYTE) as usize;
        self.state_hash = state_hash.finish();
        if let Some(next) = approved {
            if next.has_rules_2() && !self.charter.has_rules_2() {
                self.executor.adopt_rules_2(&[], self.index);
            }
            (self.fingerprint, self.charter) = (next.fingerprint(), Arc::new(next));
            self.approvals.clear();
        }
    }

    /// Executes requests until a limit is reached, and returns their replies.
    fn execute_batch(
        &mut self,
        batch: &Batch,
        prng: &mut Prng,
        approved: &mut Option<Charter>,
    ) -> Vec<u8> {
        let (mut replies, mut reply, mut work) = (Vec::new(), Vec::new(), 0);
        let charter = Arc::clone(&self.charter);
        let Some(gateway) = charter.members.get(&batch.member) else { return replies };
        let work_max = if charter.has_rules_2() { BATCH_COST_MAX } else { BATCH_WORK_BYTES_MAX };
        self.scans.begin_batch();
        // Verifying is costly, so a replica has one attempt per batch.
        let mut may_enact = gateway.is_replica();
        let mut requests = batch.requests().peekable();
        while let Some(request) = requests.next() {
            reply.clear();
            let usage = match Request::decode(request) {
                // Without a quorum's signatures it is malformed, as for release 0.2.0, so that no member can
                // make the releases diverge.
                Some((Request::Enact(next, signatures), _))
                    if approved.is_none()
                        && std::mem::take(&mut may_enact)
                        && self.history.extend(&charter, &next, &signatures) =>
                {
                    *approved = Some(next);
                    reply.extend_from_slice(b":0\r\n");
                    Usage::default()
                }
                Some((Request::Approve(next), _)) => {
                    let next = self.approve(batch.member, next, &mut reply);
                    *approved =
                        approved.take_if(|it| it.has_rules_2()).or(next).or(approved.take());
                    Usage { reply_bytes: reply.len(), ..Usage::default() }
                }
                request => self.executor.run((&charter, gateway), request, prng, &mut reply),
            };
            work += usage.work;
            self.scans.on_request(&usage, replies.len(), requests.peek().is_none());
            put_bytes(&mut replies, &reply);
            if replies.len() >= REPLIES_BYTES_MAX || work >= work_max {
                break;
            }
        }
        self.costs.extend(charter.has_rules_2().then_some((batch.member, work)));
        replies
    }

    fn add_effects(&mut self, state_hash: &mut Hasher) {
        let effects = self.executor.keyspace().take_batch();
        self.bytes_since += effects.len();
        state_hash.add(&effects);
    }

    /// Returns the charter once a quorum has approved it.
    fn approve(&mut self, by: MemberId, next: Charter, reply: &mut Vec<u8>) -> Option<Charter> {
        if self.charter.replica_key(by).is_none() || self.charter.check_successor(&next).is_err() {
            reply.extend_from_slice(b"-ERR only replicas approve, and only the next charter\r\n");
            return None;
        }
        let fingerprint = next.fingerprint();
        self.approvals.insert(by, fingerprint);
        let count = self.approvals.values().filter(|other| **other == fingerprint).count();
        let missing = self.charter.approvals_for(&next).saturating_sub(count);
        reply.extend_from_slice(format!(":{missing}\r\n").as_bytes());
        (missing == 0 || bug::active(Bug::OneApprovalSuffices)).then_some(next)
    }

    /// Whether [`Self::checkpoint`] must precede the next block.
    pub(crate) fn is_checkpoint_due(&self) -> bool {
        self.index - self.checkpoint >= self.charter.profile.choose(CHECKPOINT_BLOCKS, 16)
            || self.bytes_since >= CHECKPOINT_BYTES
            || self.lacks_digest()
    }

    fn lacks_digest(&self) -> bool {
        self.charter.has_rules_2() && self.table_digest.is_none()
    }

    pub(crate) fn checkpoint(&mut self, extent: Extent) -> Flush {
        (self.checkpoint, self.bytes_since) = (self.index, 0);
        let extent = if self.lacks_digest() { Extent::Everything } else { extent };
        let mut flush = self.executor.checkpoint(self.index, extent);
        if self.charter.has_rules_2() {
            flush.ops.push(TableOp::Put(EXECUTOR_KEY.to_vec(), self.executor.save()));
        }
        flush.ops.extend(self.history.records());
        for (member, (_, answer)) in &self.answers {
            let mut key = vec![ANSWER_PREFIX];
            put_varint(&mut key, u64::from(*member));
            flush.ops.push(TableOp::Put(key, answer.clone()));
        }
        flush.ops.push(self.head());
        if self.charter.has_rules_2() {
            let digest = self.table_digest.get_or_insert_default();
            digest.apply(&flush);
            self.root = Some(digest.root(self.index));
        }

        flush
    }

    /// Brings the flush of a checkpoint up to date with an adopted state hash.
    pub(crate) fn rewrite_head(&self, flush: &mut Flush) {
        *flush.ops.last_mut().expect("a checkpoint ends with its head") = self.head();
    }

    fn head(&self) -> TableOp {
        let mut head = Vec::new();
        put_varint(&mut head, self.time);
        put_varint(&mut head, u64::from(self.leader));
        head.extend_from_slice(&self.state_hash);
        put_bytes(&mut head, &self.charter.encode());
        for (member, fingerprint) in &self.approvals {
            put_varint(&mut head, u64::from(*member));
            head.extend_from_slice(fingerprint);
        }
        TableOp::Put(HEAD_KEY.to_vec(), head)
    }

    /// Returns the fingerprint of the next charter that each replica has approved.
    pub(crate) fn approvals(&self) -> &BTreeMap<MemberId, Digest> {
        &self.approvals
    }

    /// Returns the fields of a heartbeat that describe the state.
    pub(crate) fn heartbeat(&self) -> Heartbeat {
        Heartbeat {
            executed: self.index,
            time: self.time,
            charter_version: self.charter.version,
            fingerprint: self.fingerprint,
            leader: self.leader(),
            keys: self.executor.data().keys(),
            bytes: self.executor.bytes(),
            ..Heartbeat::default()
        }
    }

    pub(crate) fn history(&self) -> String {
        self.history.text(&self.charter)
    }

    pub(crate) fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.executor.data().entries()
    }

    pub(crate) fn corrupt(&mut self, key: &[u8], value: &[u8]) {
        self.executor.corrupt(key, value);
    }
}
