//! One machine: its clock and disks, which outlive crashes, and the process that may run on it.

use crate::chance::{between, ppm};
use crate::clock::Clock;
use crate::journal::{self, FreeSpace, JournalProcess};
use crate::queue::{Micros, SECOND};
use crate::shape::Shape;
use crate::store::{self, SimTables, StoreProcess};
use crate::table::{Content, SimTable};
use quorate_base::ids::NodeId;
use quorate_base::{Prng, ShardId};
use quorate_cluster::status::RuntimeFacts;
use quorate_cluster::{Change, ClusterMap};
use quorate_data::keyspace::effects::ReplayError;
use quorate_data::table::{Checkpoint, TableError};
use quorate_drivers::membership::MembershipDriver;
use quorate_drivers::start::{Plan, Start, StartError};
use quorate_node::ReplyId;
use quorate_node::{ConnId, JobId, Message, ReadAheadResult, Worker, WorkerId};
use quorate_protocol::process_identity::Starts;
use quorate_storage::journal::memory::Fate;
use quorate_storage::journal::{Contents, Expected, Journal, MemoryDisk, Options, RootDetail};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

/// The longest that a timer sleeps before the clock is read again.
const TIMER_US_MAX: Micros = SECOND;

/// An event queued for a worker.
#[derive(Debug)]
pub(crate) enum Input {
    /// The connection, the client, and optionally the local address.
    Connected(ConnId, usize, Option<String>),
    Received(ConnId, Vec<u8>),
    Ended(ConnId),
    Disconnected(ConnId),
    /// The runtime's part of the node's status.
    Observed(JobId, Box<RuntimeFacts>),
    /// The runtime's reply to a client.
    Controlled {
        conn: ConnId,
        reply_id: ReplyId,
        reply: Vec<u8>,
    },
    ByzantineSpace(Box<quorate_protocol::byzantine::Space>),
    ByzantineReply(ConnId, ReplyId, Vec<u8>),
    Message(WorkerId, Box<Message>),
    Persisted(u64),
    Flushed(ShardId, Checkpoint),
    FlushWanted(ShardId),
    TableDamaged(ShardId, TableError),
    Wiped,
    JournalRead(quorate_node::JournalRead, Vec<quorate_log::Entry>),
    DiskFull(bool),
    DiskFree(u64),
    MemoryExcess(u64),
    ReserveUsed(bool),
    Throttled(bool),
    /// The peer and the session.
    PeerUp(NodeId, u64),
    PeerDown(NodeId),
    PeerDistance(NodeId, quorate_base::Millis),
    PeerClock(NodeId, quorate_protocol::peer_session::ClockReading),
    Peer(NodeId, Vec<u8>),
    Tick,
    Shutdown,
    /// A request to change the cluster map.
    Change(u64, Box<Change>),
    /// A removed node could not deliver all of its messages.
    MessagesLost,
    /// A cluster map from another node.
    Map(Box<ClusterMap>),
    /// A read-ahead has completed.
    ReadAheadResult(ReadAheadResult),
    /// A shard gets an empty table.
    TableOpened(ShardId, SimTable),
}

/// A worker and its inbox.
pub(crate) struct Slot {
    pub(crate) worker: Worker,
    pub(crate) inbox: VecDeque<Input>,
    /// If a turn is scheduled, the clock reading at the time of scheduling.
    pub(crate) turn: Option<quorate_node::Time>,
    /// When a tick is planned.
    pub(crate) tick_at: Option<Micros>,
    /// A tick waits in the inbox.
    pub(crate) ticks: bool,
    /// The links reported to the worker as up, with their sessions.
    pub(crate) sessions: BTreeMap<NodeId, u64>,
    /// When its last subscription reaches the other workers. Its output to clients waits for that:
    /// the server performs effects in order, and a worker empties its inbox before it reads a command.
    pub(crate) registered_at: Micros,
}

/// A running node.
pub(crate) struct Process {
    pub(crate) budget: Arc<quorate_base::budget::Budget>,
    pub(crate) slots: Vec<Slot>,
    pub(crate) journal: JournalProcess,
    pub(crate) store: StoreProcess,
    /// When the journal and the store are scheduled to run.
    pub(crate) journal_at: Option<Micros>,
    pub(crate) store_at: Option<Micros>,
    /// Clients by connection, with the worker that serves them.
    pub(crate) conns: BTreeMap<ConnId, (usize, WorkerId)>,
    pub(crate) next_worker: WorkerId,
    /// `None` in a static cluster. Callers are identified by machine index.
    pub(crate) membership: Option<MembershipDriver<usize>>,
    /// When the last message from one worker to another arrives.
    mail: BTreeMap<(WorkerId, WorkerId), Micros>,
}

impl Process {
    /// Returns the arrival time of a message between workers: `at`, or later to keep FIFO order.
    pub(crate) fn mail_arrival(&mut self, from: WorkerId, to: WorkerId, at: Micros) -> Micros {
        let last = self.mail.entry((from, to)).or_default();
        *last = at.max(*last);
        *last
    }
}

/// How a process ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    /// The process is killed; unsynced writes still reach the disk.
    Killed,
    /// The machine loses power.
    PowerLoss,
}

/// How slow the disks are.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct DiskFault {
    /// Operations take their mean time.
    pub(crate) is_steady: bool,
    pub(crate) stalled_until: Micros,
    pub(crate) slow_factor: u64,
    pub(crate) slow_until: Micros,
    /// When the last slowed operation ends, which may be long after the fault.
    pub(crate) busy_until: Micros,
}

/// The state of a node whose disks were rolled back, until it starts with its replicas lost.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Rollback {
    Unnoticed,
    Noticed,
}

/// A simulated machine.
pub(crate) struct Machine {
    pub(crate) index: usize,
    pub(crate) clock: Clock,
    pub(crate) prng: Prng,
    pub(crate) process: Option<Process>,
    /// The process's incarnation. Events for an earlier one are dropped.
    pub(crate) life: u32,
    pub(crate) paused_until: Micros,
    /// When the machine was suspended, if it was.
    pub(crate) asleep_since: Option<Micros>,
    pub(crate) slow_us: Micros,
    pub(crate) slow_until: Micros,
    pub(crate) disk_fault: DiskFault,
    pub(crate) free_space: FreeSpace,
    /// Durable state was corrupted and is not yet known to be repaired.
    pub(crate) damaged: bool,
    pub(crate) rollback: Option<Rollback>,
    /// The repaired tables whose damage the node may yet report, from a read that began earlier.
    pub(crate) late_reports: usize,
    /// Since when the node can serve the eventual space locally (`world/promptness.rs`).
    pub(crate) able_since: Option<Micros>,
    /// Until when it was entitled to hold its clients after a start (`world/promptness.rs`).
    pub(crate) held_until: Micros,
    /// The cluster map on disk; `None` in a static cluster and before joining.
    pub(crate) map: Option<ClusterMap>,
    /// It was removed from the cluster.
    pub(crate) removed: bool,
    /// Process identities, used to detect cloned nodes.
    pub(crate) starts: Starts,
    /// A start is planned.
    pub(crate) starting: bool,
    /// Table corruption is detected at startup, rather than on a read.
    notices_damage: bool,
    /// The seed for corrupting the journal before the next start.
    pub(crate) rot: Option<u64>,
    /// A lie: the node replaces the first word with the equally long second in all that it sends.
    pub(crate) rewrites: Option<[&'static str; 2]>,
    sync_us: Micros,
    disk: MemoryDisk,
    tables: Vec<Content>,
}

impl Machine {
    /// A machine with empty disks.
    pub(crate) fn new(index: usize, shape: &Shape, prng: Prng) -> Self {
        Self {
            index,
            clock: Clock::new(),
            prng,
            process: None,
            life: 0,
            paused_until: 0,
            asleep_since: None,
            slow_us: 0,
            slow_until: 0,
            disk_fault: DiskFault::default(),
            free_space: FreeSpace::default(),
            damaged: false,
            rollback: None,
            late_reports: 0,
            able_since: None,
            held_until: 0,
            map: None,
            removed: false,
            starts: Starts::default(),
            starting: false,
            notices_damage: true,
            rot: None,
            rewrites: None,
            sync_us: shape.knobs.sync_us,
            disk: MemoryDisk::default(),
            tables: vec![Content::default(); shape.shards as usize],
        }
    }

    /// Clones a stopped machine with its disks.
    pub(crate) fn clone_disks(&self) -> Self {
        assert!(self.process.is_none(), "only a stopped node can be cloned");
        Self {
            index: self.index,
            clock: self.clock.clone(),
            prng: self.prng.clone(),
            process: None,
            life: 0,
            paused_until: 0,
            asleep_since: None,
            slow_us: 0,
            slow_until: 0,
            disk_fault: DiskFault::default(),
            free_space: FreeSpace::default(),
            damaged: false,
            rollback: None,
            late_reports: 0,
            able_since: None,
            held_until: 0,
            map: self.map.clone(),
            removed: false,
            starts: self.starts.clone(),
            starting: false,
            notices_damage: true,
            rot: None,
            rewrites: None,
            sync_us: self.sync_us,
            disk: self.disk.clone(),
            tables: self.tables.iter().map(Content::copied).collect(),
        }
    }

    /// Gives a stopped machine the disks of an earlier clone.
    pub(crate) fn roll_back(&mut self, earlier: Self) {
        assert!(self.process.is_none(), "only a stopped node can be rolled back");
        (self.disk, self.tables, self.starts) = (earlier.disk, earlier.tables, earlier.starts);
        (self.damaged, self.rollback) = (true, Some(Rollback::Unnoticed));
    }

    /// Whether this node has met the current process of `other`.
    pub(crate) fn has_met(&self, other: &Self) -> bool {
        let met = self.starts.met().get(&other.id()).map(|process| process.start);
        met.is_some() && met == other.starts.own().last().copied()
    }

    /// Applies [`Self::rewrites`] to a message.
    pub(crate) fn rewrite(&self, bytes: &mut [u8]) {
        let Some([truth, lie]) = self.rewrites else { return };
        for at in 0..bytes.len() {
            if bytes[at..].starts_with(truth.as_bytes()) {
                bytes[at..][..truth.len()].copy_from_slice(lie.as_bytes());
            }
        }
    }

    /// The id of its node.
    pub(crate) fn id(&self) -> NodeId {
        self.index as NodeId + 1
    }

    /// Returns the new time of an event that fell due during a pause. Timers do not advance while
    /// the machine is suspended.
    pub(crate) fn resumes_at(&self, at: Micros, is_timer: bool) -> Micros {
        let slept = self.asleep_since.filter(|_| is_timer);
        let left = slept.map_or(0, |since| at.saturating_sub(since).min(TIMER_US_MAX));
        self.paused_until + left
    }

    /// Ends the process. A power loss may lose or tear unsynced writes.
    pub(crate) fn stop(&mut self, end: End) {
        let Some(process) = self.process.take() else { return };
        self.life += 1;
        self.late_reports = 0;
        self.able_since = None;
        self.tables = process.store.tables().iter().map(SimTable::durable).collect();
        let disk = process.journal.into_disk();
        let prng = &mut self.prng;
        let keep = prng.below(101) * 10_000;
        self.disk = disk.crash(|| match end {
            End::Killed => Fate::Kept,
            End::PowerLoss if ppm(prng, keep) => Fate::Kept,
            End::PowerLoss if ppm(prng, 900_000) => Fate::Lost,
            End::PowerLoss => Fate::Torn(prng.below(512) as usize),
        });
    }

    /// Corrupts one or more pairs of a table, to be detected at startup or on a read. Returns false
    /// if the table is empty.
    pub(crate) fn damage_table(&mut self, seed: u64) -> bool {
        let running = self.process.as_ref().map(|process| process.store.tables().len());
        let tables = running.unwrap_or(self.tables.len()) as u64;
        let at = (seed % tables) as usize;
        let spreads = (seed / tables) & 1 == 1;
        self.notices_damage = (seed / tables) & 2 == 2;
        match &self.process {
            Some(process) => process.store.tables()[at].damage(seed / tables / 4, spreads),
            None => self.tables[at].damage(seed / tables / 4, spreads),
        }
    }

    /// Whether a table has corrupt keys with this first byte.
    pub(crate) fn has_damage_in(&self, section: u8) -> bool {
        match &self.process {
            Some(process) => {
                process.store.tables().iter().any(|it| it.durable().has_damage_in(section))
            }
            None => self.tables.iter().any(|it| it.has_damage_in(section)),
        }
    }

    /// Returns the journal of the stopped node.
    pub(crate) fn stopped_journal(&self) -> &MemoryDisk {
        &self.disk
    }

    /// Returns the log index of each table of the stopped node.
    pub(crate) fn stored_indexes(&self) -> impl Iterator<Item = quorate_base::Index> {
        self.tables.iter().map(|table| table.mark().applied)
    }

    /// Gives the stopped node a damaged journal.
    pub(crate) fn replace_journal(&mut self, disk: MemoryDisk) {
        (self.disk, self.damaged) = (disk, true);
    }

    /// Records damage that leaves the tables fit to be opened.
    pub(crate) fn note_damage_in_place(&mut self, is_damaged: bool) {
        (self.damaged, self.notices_damage) = (self.damaged || is_damaged, false);
    }

    /// Whether the running node has a damaged table, noticed or not.
    pub(crate) fn has_damaged_table(&self) -> bool {
        self.process.iter().flat_map(|process| process.store.tables()).any(SimTable::is_damaged)
    }

    /// Returns where `needle`, which must not be empty, occurs on the disks of the running or stopped
    /// node: in a journal segment or spare, or in a table's live or durable state.
    pub(crate) fn find_on_disk(&self, needle: &[u8]) -> Option<String> {
        let has =
            |bytes: &[u8]| bytes.windows(needle.len()).any(|it| it[0] == needle[0] && it == needle);
        let (disk, table) = match &self.process {
            Some(it) => {
                (it.journal.disk(), it.store.tables().iter().position(|it| it.any_bytes(has)))
            }
            None => (&self.disk, self.tables.iter().position(|it| it.any_bytes(has))),
        };
        table.map(|shard| format!("the table of shard {shard}")).or_else(|| {
            let (number, _) = disk.contents().find(|(_, bytes)| has(bytes))?;
            Some(format!("journal segment {number}"))
        })
    }

    /// Fills or frees the disks.
    pub(crate) fn set_free_space(&mut self, free_space: FreeSpace) {
        self.free_space = free_space;
        let is_full = self.is_full();
        if let Some(process) = &mut self.process {
            journal::set_free_space(process.journal.disk_mut(), free_space);
            process.store.set_full(is_full);
        }
    }

    pub(crate) fn is_full(&self) -> bool {
        self.free_space != FreeSpace::Everything
    }

    /// Makes the next disk operation fail.
    pub(crate) fn fail_disk(&mut self) {
        if let Some(process) = &mut self.process {
            let disk = process.journal.disk_mut();
            disk.fail_at = disk.operations + 1;
        }
    }

    /// Cancels a pending disk failure.
    pub(crate) fn heal_disk(&mut self) {
        if let Some(process) = &mut self.process {
            process.journal.disk_mut().fail_at = 0;
        }
    }

    /// Starts the node from its disks, and appends recovery notes to `found`. `peer_map` is what the node
    /// would get from its peers if it asked. A refusal leaves the disks as they were.
    pub(crate) fn start(
        &mut self,
        now: Micros,
        shape: &Shape,
        peer_map: Option<&ClusterMap>,
        found: &mut Vec<String>,
    ) -> Result<(), StartFailure> {
        assert!(self.process.is_none(), "node {} is already running", self.id());
        self.clock.restart(now);
        let mut config = shape.config(self.id(), self.map.as_ref());
        config.about.earlier_starts = [self.life.saturating_sub(1), self.life].map(u64::from);
        let config = Arc::new(config);
        let is_rolled_back = self.rollback.take_if(|it| *it == Rollback::Noticed).is_some();
        let start = Start::new(&config, self.prng.next_u64()).rolled_back(is_rolled_back);
        let mut start = start.with_peer_map(peer_map);
        let (mut unreadable, mut dropped) = (BTreeSet::new(), Vec::new());
        let mut contents = std::mem::take(&mut self.tables);
        contents.resize_with(config.map.shards() as usize, Content::default);
        for (shard, content) in (0..).zip(&mut contents) {
            if content.is_damaged() && self.notices_damage {
                unreadable.insert(shard);
                found.push(format!("the table of shard {shard} is corrupt and was dropped"));
                dropped.push((shard as usize, std::mem::take(content)));
            }
        }
        let tables = SimTables::open(contents);
        let plan = |journal: &mut Contents| start.plan(journal, &tables, &unreadable);
        let (mut journal, plan) = self.open_journal(shape, plan, found).inspect_err(|_| {
            self.tables = tables.durable();
            dropped.into_iter().for_each(|(shard, content)| self.tables[shard] = content);
        })?;
        found.extend(plan.lost.iter().map(|(shard, why)| format!("shard {shard} is lost: {why}")));
        let replicas = start.open(plan, &mut journal, &tables)?;
        let mut slots = Vec::new();
        for (id, starts) in (0..shape.workers).zip(replicas.starts) {
            let worker = Worker::new(id, Arc::clone(&config), starts, self.prng.next_u64());
            let worker = worker.map_err(StartFailure::Replay)?;
            let worker = worker.started_intact(replicas.is_intact);
            for replica in worker.replicas().iter().filter(|replica| !replica.serving) {
                found.push(format!("the table of shard {} cannot be read", replica.shard));
            }
            slots.push(Slot {
                worker,
                inbox: VecDeque::new(),
                turn: None,
                tick_at: None,
                ticks: false,
                sessions: BTreeMap::new(),
                registered_at: 0,
            });
        }
        let knobs = &shape.knobs;
        let mut process = Process {
            budget: Arc::clone(&config.budget),
            slots,
            journal: JournalProcess::new(journal, replicas.durable, knobs, now),
            store: StoreProcess::new(tables, knobs.persist_bytes, now),
            journal_at: None,
            store_at: None,
            conns: BTreeMap::new(),
            next_worker: 0,
            membership: self.map.clone().map(|map| {
                let own = shape.member(self.index);
                MembershipDriver::new(self.id(), map, own, None)
            }),
            mail: BTreeMap::new(),
        };
        journal::set_free_space(process.journal.disk_mut(), self.free_space);
        process.store.set_full(self.is_full());
        self.process = Some(process);
        Ok(())
    }

    /// Plans the start, and opens the journal or, if it is corrupt, its successor.
    fn open_journal(
        &mut self,
        shape: &Shape,
        plan: impl FnOnce(&mut Contents) -> Result<Plan, StartError>,
        found: &mut Vec<String>,
    ) -> Result<(Journal<MemoryDisk>, Plan), StartError> {
        let options = Options {
            segment_bytes: shape.knobs.segment_bytes,
            prepared_max: journal::SEGMENTS_PREPARED,
            id: 0x51 + self.id(),
        };
        let mut disk = std::mem::take(&mut self.disk);
        // An operator would free space before starting a node.
        journal::set_free_space(&mut disk, FreeSpace::Everything);
        if let Some(seed) = self.rot.take()
            && !rot(&mut disk, &options, seed)
        {
            found.push("the journal had no data to corrupt".into());
        }
        let mut contents = Contents::read(&mut disk, Expected::AnyRoot)?;
        let plan = plan(&mut contents).inspect_err(|_| self.disk = disk.clone())?;
        let (mut journal, recovered) = if let Some(rot) = contents.damage() {
            found.push(format!("the journal was set aside: {rot}"));
            let mut successor = contents.successor(MemoryDisk::default(), options)?;
            plan.write(&mut successor)?;
            disk.replace_segments(successor.into_disk());
            Journal::open(disk, options)?
        } else {
            let (mut journal, recovered) = contents.open(disk, options)?;
            plan.write(&mut journal)?;
            (journal, recovered)
        };
        journal.keep_root(RootDetail::Summary)?;
        let cut_bytes = recovered.report.cut_bytes;
        if cut_bytes > 0 {
            found.push(format!("a torn tail of {cut_bytes} bytes was truncated"));
        }
        Ok((journal, plan))
    }
}

/// Why a node has not started.
pub(crate) enum StartFailure {
    Refused(StartError),
    Replay(ReplayError),
}

impl From<StartError> for StartFailure {
    fn from(error: StartError) -> Self {
        Self::Refused(error)
    }
}

/// Flips a bit in a segment, makes a block unreadable, truncates it or deletes it. Returns false if it
/// finds none suitable. A flip in the last frames is excluded, because it looks like a torn tail.
fn rot(disk: &mut MemoryDisk, options: &Options, seed: u64) -> bool {
    const TRIES: usize = 20;
    let mut prng = Prng::new(seed);
    let frames = |disk: &MemoryDisk| {
        Journal::open(disk.clone(), *options).map(|(_, found)| found.report.frames)
    };
    let Ok(all) = frames(disk) else { return false };
    let numbers = disk.numbers();
    for _ in 0..TRIES {
        let Some(nth) = prng.next_u64().checked_rem(numbers.len() as u64) else { return false };
        let mut damaged = disk.clone();
        let bytes = damaged.bytes_mut(numbers[nth as usize]).expect("it was just listed");
        let used = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
        if used == 0 {
            continue;
        }
        let bit = prng.below(used as u64 * 8);
        let way = prng.below(4);
        match way {
            0 => damaged.replace(numbers[nth as usize], None),
            1 => bytes.truncate((bit / 8) as usize),
            2 => bytes[(bit / 8) as usize] ^= 1 << (bit % 8),
            // Half of the bad blocks are at the end, where only the error tells them from a torn write.
            _ if bit.is_multiple_of(2) => damaged.break_block(numbers[nth as usize], used - 1),
            _ => damaged.break_block(numbers[nth as usize], (bit / 8) as usize),
        }
        // A bug that accepts a corrupt frame leaves the count unchanged, so that case is kept.
        let hides = way == 2 && frames(&damaged).is_ok_and(|left| left < all);
        if !hides {
            *disk = damaged;
            return true;
        }
    }
    false
}

impl DiskFault {
    /// Draws the duration of an operation.
    pub(crate) fn draw(&self, prng: &mut Prng, min: Micros, max: Micros) -> Micros {
        if self.is_steady { min.midpoint(max) } else { between(prng, min, max) }
    }

    pub(crate) fn stretch(&mut self, now: Micros, us: Micros) -> Micros {
        let factor = if now < self.slow_until { self.slow_factor } else { 1 };
        let stretched_us = us * factor + self.stalled_until.saturating_sub(now);
        if stretched_us > us {
            self.busy_until = self.busy_until.max(now + stretched_us);
        }
        stretched_us
    }
}

/// The current latency of a machine's disks.
pub(crate) struct Pace<'a> {
    pub(crate) now: Micros,
    pub(crate) prng: &'a mut Prng,
    pub(crate) fault: &'a mut DiskFault,
    pub(crate) sync_us: Micros,
}

impl Machine {
    pub(crate) fn process_and_pace(&mut self, now: Micros) -> Option<(&mut Process, Pace<'_>)> {
        let pace =
            Pace { now, prng: &mut self.prng, fault: &mut self.disk_fault, sync_us: self.sync_us };
        Some((self.process.as_mut()?, pace))
    }
}

impl Pace<'_> {
    fn varied(&mut self, us: Micros) -> Micros {
        let us = self.fault.draw(self.prng, us / 2 + 1, us * 3 / 2 + 1);
        self.fault.stretch(self.now, us)
    }
}

impl journal::Pace for Pace<'_> {
    fn journal_us(&mut self, bytes: usize, sync: bool) -> Micros {
        self.varied(5 + bytes as Micros / 500 + if sync { self.sync_us } else { 0 })
    }
}

impl store::Pace for Pace<'_> {
    fn write_us(&mut self, ops: usize) -> Micros {
        self.varied(20 + ops as Micros)
    }

    fn persist_us(&mut self, bytes: u64) -> Micros {
        self.varied(4 * self.sync_us + bytes / 200)
    }
}
