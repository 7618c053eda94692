//! One machine: its clock and disks, which outlive crashes, and the process that may run on it.

use crate::chance::{between, ppm};
use crate::clock::Clock;
use crate::journal::{self, JournalProcess, Room};
use crate::queue::{Micros, SECOND};
use crate::shape::Shape;
use crate::store::{self, SimTables, StoreProcess};
use crate::table::{Content, SimTable};
use quorate_base::ids::NodeId;
use quorate_base::{Prng, ShardId};
use quorate_data::table::Checkpoint;
use quorate_drivers::membership::MembershipDriver;
use quorate_drivers::start::{Start, StartError};
use quorate_node::cluster::{Change, ClusterMap};
use quorate_node::process_identity::Starts;
use quorate_node::status::Outside;
use quorate_node::{Config, ConnId, JobId, Message, WasRead, Worker, WorkerId};
use quorate_storage::journal::memory::Fate;
use quorate_storage::journal::{Journal, JournalError, MemoryDisk, Options, Recovered};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// For so long timers run at most, before it is looked at the clock again.
const TIMER_US_MAX: Micros = SECOND;

/// What reaches a worker.
#[derive(Debug)]
pub(crate) enum Input {
    /// By this client; at this address, if it matters.
    Connected(ConnId, usize, Option<String>),
    Received(ConnId, Vec<u8>),
    Ended(ConnId),
    Disconnected(ConnId),
    /// What only the outside knows of the node.
    Observed(JobId, Box<Outside>),
    /// The outside answers a client.
    Controlled {
        conn: ConnId,
        slot: u64,
        reply: Vec<u8>,
    },
    Message(WorkerId, Box<Message>),
    Persisted(u64),
    Flushed(ShardId, Checkpoint),
    FlushWanted(ShardId),
    DiskFull(bool),
    DiskFree(u64),
    ReserveUsed(bool),
    Throttled(bool),
    /// In this session.
    PeerUp(NodeId, u64),
    PeerDown(NodeId),
    Peer(NodeId, Vec<u8>),
    Tick,
    Shutdown,
    /// The cluster map is to be changed.
    Change(u64, Box<Change>),
    /// Another node knows this cluster map.
    Map(Box<ClusterMap>),
    /// A stretch of a table was read ahead.
    WasRead(WasRead),
    /// A shard gets an empty table.
    TableOpened(ShardId, SimTable),
}

/// A worker and what waits for it.
pub(crate) struct Slot {
    pub(crate) worker: Worker,
    pub(crate) inbox: VecDeque<Input>,
    /// A turn is planned, and what the clock showed when it was.
    pub(crate) turn: Option<quorate_node::Time>,
    /// When a tick is planned.
    pub(crate) tick_at: Option<Micros>,
    /// A tick waits in the inbox.
    pub(crate) ticks: bool,
    /// The links that the worker was told are up, with their sessions.
    pub(crate) sessions: BTreeMap<NodeId, u64>,
}

/// A running node.
pub(crate) struct Process {
    pub(crate) slots: Vec<Slot>,
    pub(crate) journal: JournalProcess,
    pub(crate) store: StoreProcess,
    /// When they are planned to be run.
    pub(crate) journal_at: Option<Micros>,
    pub(crate) store_at: Option<Micros>,
    /// Clients by connection, with the worker that serves them.
    pub(crate) conns: BTreeMap<ConnId, (usize, WorkerId)>,
    pub(crate) next_worker: WorkerId,
    /// Where nodes come and go. Machines wait for its answers.
    pub(crate) membership: Option<MembershipDriver<usize>>,
    /// When the last message from one worker to another arrives.
    mail: BTreeMap<(WorkerId, WorkerId), Micros>,
}

impl Process {
    /// When a message between two workers arrives that is meant to at `at`: not before an earlier
    /// one.
    pub(crate) fn mail_arrival(&mut self, from: WorkerId, to: WorkerId, at: Micros) -> Micros {
        let last = self.mail.entry((from, to)).or_default();
        *last = at.max(*last);
        *last
    }
}

/// How a process ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    /// Killed: the machine goes on, and writes what it was given.
    Killed,
    /// The machine loses power.
    PowerLoss,
}

/// How slow the disks are.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct DiskFault {
    pub(crate) stalled_until: Micros,
    pub(crate) slow_factor: u64,
    pub(crate) slow_until: Micros,
    /// When the last slowed operation ends, which may be long after the fault.
    pub(crate) busy_until: Micros,
}

/// See the module.
pub(crate) struct Machine {
    pub(crate) index: usize,
    pub(crate) clock: Clock,
    pub(crate) prng: Prng,
    pub(crate) process: Option<Process>,
    /// Counts processes: what is meant for an earlier one is dropped.
    pub(crate) life: u32,
    pub(crate) paused_until: Micros,
    /// If the whole machine stands still, since when.
    pub(crate) asleep_since: Option<Micros>,
    pub(crate) slow_us: Micros,
    pub(crate) slow_until: Micros,
    pub(crate) disk_fault: DiskFault,
    pub(crate) room: Room,
    /// Its durable state was damaged, and it is not known that it has repaired itself.
    pub(crate) damaged: bool,
    /// Since when it can answer for an eventual space by itself (`world/promptness.rs`).
    pub(crate) able_since: Option<Micros>,
    /// What its release can do.
    pub(crate) level: u32,
    /// The newest cluster map on its disk, where nodes come and go and this one was let in.
    pub(crate) map: Option<ClusterMap>,
    /// It was removed from the cluster.
    pub(crate) removed: bool,
    /// Which processes the nodes are, where there are copies of them.
    pub(crate) starts: Starts,
    /// A start is planned.
    pub(crate) starting: bool,
    /// A start looks for damage in tables; otherwise it shows when it is read.
    notices_damage: bool,
    /// The journal is to rot before the next start.
    pub(crate) rot: Option<u64>,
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
            room: Room::default(),
            damaged: false,
            able_since: None,
            level: shape.level,
            map: None,
            removed: false,
            starts: Starts::default(),
            starting: false,
            notices_damage: true,
            rot: None,
            sync_us: shape.knobs.sync_us,
            disk: MemoryDisk::default(),
            tables: vec![Content::default(); shape.shards as usize],
        }
    }

    /// Another machine with the same on its disks, on which nothing runs.
    pub(crate) fn copy(&self) -> Self {
        assert!(self.process.is_none(), "a backup is made of a node that does not run");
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
            room: Room::default(),
            damaged: false,
            able_since: None,
            level: self.level,
            map: self.map.clone(),
            removed: false,
            starts: self.starts.clone(),
            starting: false,
            notices_damage: true,
            rot: None,
            sync_us: self.sync_us,
            disk: self.disk.clone(),
            tables: self.tables.clone(),
        }
    }

    /// Whether it last met that node as the process that runs there.
    pub(crate) fn has_met(&self, other: &Self) -> bool {
        let met = self.starts.met().get(&other.id()).map(|process| process.start);
        met.is_some() && met == other.starts.own().last().copied()
    }

    /// The id of its node.
    pub(crate) fn id(&self) -> NodeId {
        self.index as NodeId + 1
    }

    /// When something happens that was planned for `at`, at which the machine stands still. Timers have
    /// not counted on while it slept.
    pub(crate) fn goes_on_at(&self, at: Micros, is_timer: bool) -> Micros {
        let slept = self.asleep_since.filter(|_| is_timer);
        let left = slept.map_or(0, |since| at.saturating_sub(since).min(TIMER_US_MAX));
        self.paused_until + left
    }

    /// Ends the process; the disks keep what they keep.
    pub(crate) fn stop(&mut self, end: End) {
        let Some(process) = self.process.take() else { return };
        self.life += 1;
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

    /// Damages a pair of a table or many; false if there is none. A later start may notice it, or
    /// leave it to whoever reads.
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

    /// Whether the running node has a damaged table, noticed or not.
    pub(crate) fn has_damaged_table(&self) -> bool {
        self.process.iter().flat_map(|process| process.store.tables()).any(SimTable::is_damaged)
    }

    /// Makes the disks full, or gives them room.
    pub(crate) fn set_room(&mut self, room: Room) {
        self.room = room;
        let is_full = self.is_full();
        if let Some(process) = &mut self.process {
            journal::set_room(process.journal.disk_mut(), room);
            process.store.set_full(is_full);
        }
    }

    pub(crate) fn is_full(&self) -> bool {
        self.room != Room::Everything
    }

    /// The disk's next operation fails.
    pub(crate) fn fail_disk(&mut self) {
        if let Some(process) = &mut self.process {
            let disk = process.journal.disk_mut();
            disk.fail_at = disk.operations + 1;
        }
    }

    /// No operation of the disk fails any more, also not the next one.
    pub(crate) fn mend_disk(&mut self) {
        if let Some(process) = &mut self.process {
            process.journal.disk_mut().fail_at = 0;
        }
    }

    /// Starts the node from what its disks hold; says in words what it found.
    pub(crate) fn start(
        &mut self,
        now: Micros,
        shape: &Shape,
        found: &mut Vec<String>,
    ) -> Result<(), String> {
        assert!(self.process.is_none(), "node {} runs already", self.id());
        self.clock.restart(now);
        let config = Arc::new(shape.config(self.id(), self.map.as_ref()));
        let mut start = Start::new(&config, self.prng.next_u64());
        let (mut journal, mut recovered) = self.open_journal(shape, &config, &mut start, found)?;
        let mut contents = std::mem::take(&mut self.tables);
        contents.resize_with(config.map.shards() as usize, Content::default);
        for (shard, content) in (0..).zip(&mut contents) {
            if content.is_damaged() && self.notices_damage {
                let done = start.lose(&mut journal, &mut recovered, shard);
                done.map_err(|error| error.to_string())?;
                found.push(format!("the table of shard {shard} is damaged and was dropped"));
                *content = Content::default();
            }
        }
        let tables = SimTables::open(contents);
        let replicas = start.open(&mut journal, recovered, &tables);
        let replicas = replicas.map_err(|error| error.to_string())?;
        for (shard, why) in &replicas.lost {
            found.push(format!("the log of shard {shard} was dropped: {why}"));
        }
        let mut slots = Vec::new();
        for (id, starts) in (0..shape.workers).zip(replicas.starts) {
            let worker = Worker::new(id, Arc::clone(&config), starts, self.prng.next_u64());
            let worker = worker.map_err(|error| format!("worker {id} cannot replay: {error}"))?;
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
            });
        }
        let knobs = &shape.knobs;
        let mut process = Process {
            slots,
            journal: JournalProcess::new(journal, replicas.durable, knobs, now),
            store: StoreProcess::new(tables, knobs.persist_bytes, now),
            journal_at: None,
            store_at: None,
            conns: BTreeMap::new(),
            next_worker: 0,
            membership: self.map.clone().map(|map| {
                let own = shape.member(self.index, self.level);
                MembershipDriver::new(self.id(), map, own, None)
            }),
            mail: BTreeMap::new(),
        };
        journal::set_room(process.journal.disk_mut(), self.room);
        process.store.set_full(self.is_full());
        self.process = Some(process);
        Ok(())
    }

    /// Opens the journal, or another one if it is rotten.
    fn open_journal(
        &mut self,
        shape: &Shape,
        config: &Config,
        start: &mut Start<'_>,
        found: &mut Vec<String>,
    ) -> Result<(Journal<MemoryDisk>, Recovered), String> {
        let options = Options {
            segment_bytes: shape.knobs.segment_bytes,
            prepared_max: journal::SEGMENTS_PREPARED,
            id: 0x51 + self.id(),
        };
        let mut disk = std::mem::take(&mut self.disk);
        // Whoever starts a node on a full disk makes room first.
        journal::set_room(&mut disk, Room::Everything);
        if let Some(seed) = self.rot.take()
            && !rot(&mut disk, &options, seed)
        {
            found.push("the journal had nothing that could rot".into());
            self.damaged = false;
        }
        let (journal, recovered) = match Journal::open(disk, options.clone()) {
            Err(error @ JournalError::Rot(_)) if start.has_peers() => {
                found.push(format!("the journal was set aside: {error}"));
                let shards: Vec<ShardId> = (0..config.map.shards()).collect();
                let another = Journal::open(MemoryDisk::default(), options.clone());
                let another = another.map_err(StartError::from).and_then(|(mut journal, _)| {
                    start.begin_lost(&mut journal, &shards)?;
                    Ok(Journal::open(journal.into_disk(), options)?)
                });
                another.map_err(|error| format!("another journal cannot be made: {error}"))?
            }
            opened => opened.map_err(|error| format!("the journal cannot be opened: {error}"))?,
        };
        let cut_bytes = recovered.report.cut_bytes;
        if cut_bytes > 0 {
            found.push(format!("a torn tail of {cut_bytes} bytes was cut"));
        }
        Ok((journal, recovered))
    }
}

/// Flips a bit in what was synced, if one can be found whose damage is told from a torn tail: the
/// very last frames have nothing after them that vouches for them, and are not promised.
fn rot(disk: &mut MemoryDisk, options: &Options, seed: u64) -> bool {
    const TRIES: usize = 20;
    let mut prng = Prng::new(seed);
    let frames = |disk: &MemoryDisk| {
        Journal::open(disk.clone(), options.clone()).map(|(_, found)| found.report.frames)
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
        bytes[(bit / 8) as usize] ^= 1 << (bit % 8);
        // Where the code takes a damaged frame for a good one, there are as many frames as before.
        let hides = frames(&damaged).is_ok_and(|left| left < all);
        if !hides {
            *disk = damaged;
            return true;
        }
    }
    false
}

impl DiskFault {
    pub(crate) fn stretch(&mut self, now: Micros, us: Micros) -> Micros {
        let factor = if now < self.slow_until { self.slow_factor } else { 1 };
        let stretched_us = us * factor + self.stalled_until.saturating_sub(now);
        if stretched_us > us {
            self.busy_until = self.busy_until.max(now + stretched_us);
        }
        stretched_us
    }
}

/// How long a machine's disks take, from now on.
pub(crate) struct Pace<'a> {
    pub(crate) now: Micros,
    pub(crate) prng: &'a mut Prng,
    pub(crate) fault: &'a mut DiskFault,
    pub(crate) sync_us: Micros,
}

impl Machine {
    /// The process and how long its disks take.
    pub(crate) fn process_and_pace(&mut self, now: Micros) -> Option<(&mut Process, Pace<'_>)> {
        let pace =
            Pace { now, prng: &mut self.prng, fault: &mut self.disk_fault, sync_us: self.sync_us };
        Some((self.process.as_mut()?, pace))
    }
}

impl Pace<'_> {
    fn varied(&mut self, us: Micros) -> Micros {
        let us = between(self.prng, us / 2 + 1, us * 3 / 2 + 1);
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
