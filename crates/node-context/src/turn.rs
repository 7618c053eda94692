//! The context of the current turn, shared by all parts of a worker.
//!
//! Parts do not know each other. They take time and randomness from the turn, and leave their
//! effects and replies in it. Their methods therefore take `&mut Turn` and can be tested without a
//! worker.

use crate::topology::Topology;
use quorate_base::ids::NodeId;
use quorate_base::rare::{RarePath, Reached};
use quorate_base::{Millis, Prng, ShardId};
use quorate_cluster::status::Traffic;
use quorate_data::clock;
use quorate_protocol::event::Effect;
use quorate_protocol::ids::{NO_JOB, Time, WorkerId};
use quorate_protocol::message::{Message, Question, Returned};
use quorate_protocol::plan::ScriptInputs;
use quorate_protocol::request::Origin;
use quorate_protocol::request_ids::RequestIds;
use quorate_protocol::shard_event::{ShardEvent, ShardEventKind};

/// The time that commands may take before later ones of the turn get a new wall clock time.
const LAG_MS: Millis = 5;

/// The time, randomness and outputs of the current turn.
#[derive(Debug)]
pub struct Turn {
    /// The turn's sequence number, from 1.
    pub number: u64,
    /// The turn has received an event.
    pub begun: bool,
    /// With the agreed wall time (`agreed_clock.rs`). It moves within a turn only after slow commands, and
    /// goes back only when that time is corrected.
    pub now: Time,
    /// The latest reading of this node's own clocks. Logs use it because `now` may predate the arrival of their
    /// messages.
    pub latest: Time,
    /// The first and the last reading of the script clock since `now` was set.
    readings: Option<(Millis, Millis)>,
    /// The last result of `TIME`.
    last_time_us: u64,
    pub prng: Prng,
    /// Shards with an open batch, to be proposed at the end of the turn.
    pub touched: Vec<ShardId>,
    /// Bytes of effects not yet proposed.
    pub changed_bytes: usize,
    /// The memory that writes have made dirty since it was last added up.
    pub dirtied_bytes: usize,
    pub effects: Vec<Effect>,
    /// Replies to requests of this node, delivered before the turn ends.
    pub replies: Vec<(Origin, Vec<u8>)>,
    /// Ordered requests of this node that go back to their clients' workers.
    pub returned: Vec<Returned>,
    /// Cumulative counters of the gateways' replies.
    pub traffic: Traffic,
    /// Formats and parses the request ids that clients see.
    pub request_ids: RequestIds,
    reached: Reached,
    write_losses: u64,
}

/// The real time and randomness, saved while a [`ScriptInputs`] overrides them.
#[derive(Debug)]
pub struct SavedInputs {
    wall_us: u64,
    last_time_us: u64,
    prng: Prng,
}

impl Turn {
    pub fn new(seed: u64) -> Self {
        Self {
            // Startup work before the first event counts as a turn.
            number: 1,
            begun: false,
            now: Time::default(),
            latest: Time::default(),
            readings: None,
            last_time_us: 0,
            prng: Prng::new(seed),
            touched: Vec::new(),
            changed_bytes: 0,
            dirtied_bytes: 0,
            effects: Vec::new(),
            replies: Vec::new(),
            returned: Vec::new(),
            traffic: Traffic::default(),
            request_ids: RequestIds::default(),
            reached: Reached::default(),
            write_losses: 0,
        }
    }

    /// Notes a reading of the clocks. The wall clock is taken as it is, also when it was set back.
    pub fn check_clocks(&mut self, now: Time) {
        if now.mono >= self.latest.mono {
            self.latest = now;
        }
    }

    /// Sets the time of the turn that begins.
    pub fn advance(&mut self, now: Time) {
        let is_corrected =
            now.mono >= self.now.mono && clock::is_corrected(self.now.wall, now.wall);
        if is_corrected {
            (self.now.wall, self.now.wall_us, self.last_time_us) = (now.wall, now.wall_us, 0);
        }
        (self.now, self.readings) = (self.now.max(now), None);
    }

    /// Starts to measure the turn, before a command that may be slow.
    pub fn begin_timing(&mut self, read: fn() -> Millis) {
        self.readings.get_or_insert_with(|| [read(); 2].into());
    }

    pub fn note_reading(&mut self, ms: Millis) {
        self.readings.iter_mut().for_each(|(_, last)| *last = ms);
    }

    /// Moves the wall clock past slow commands, so that a later TTL does not count from before them.
    /// Returns whether it has moved.
    #[inline]
    pub fn catch_up(&mut self) -> bool {
        let Some((first, last)) = self.readings.take_if(|(first, last)| *last >= *first + LAG_MS)
        else {
            return false;
        };
        // The readings are whole milliseconds, and the time must not pass the real one.
        let ms = last - first - 1;
        (self.now.wall, self.now.wall_us) = (self.now.wall + ms, self.now.wall_us + 1000 * ms);
        true
    }

    /// Returns the wall clock in microseconds for commands. It increases strictly even within a
    /// turn, because applications order calls by it.
    pub fn next_time_us(&mut self) -> u64 {
        self.last_time_us = self.now.wall_us.max(self.last_time_us + 1);
        self.last_time_us
    }

    /// Overrides time and randomness with `chance`, so that re-execution is deterministic.
    pub fn override_chance(&mut self, chance: ScriptInputs) -> SavedInputs {
        let prng = std::mem::replace(&mut self.prng, Prng::new(chance.seed));
        let real = SavedInputs { wall_us: self.now.wall_us, last_time_us: self.last_time_us, prng };
        (self.now.wall_us, self.last_time_us) = (chance.time_us, chance.time_us - 1);
        real
    }

    /// Returns the current time and randomness, to continue from later.
    pub fn save_chance(&self) -> SavedInputs {
        SavedInputs {
            wall_us: self.now.wall_us,
            last_time_us: self.last_time_us,
            prng: self.prng.clone(),
        }
    }

    /// Restores saved time and randomness.
    pub fn restore_chance(&mut self, real: SavedInputs) {
        self.now.wall_us = real.wall_us;
        self.last_time_us = self.last_time_us.max(real.last_time_us);
        self.prng = real.prng;
    }

    /// Sends a message to another worker of this node.
    #[inline]
    pub fn send(&mut self, to: WorkerId, message: Message) {
        self.effects.push(Effect::Message { to, message: Box::new(message) });
    }

    /// Sends a message to every other worker of this node.
    pub fn broadcast(&mut self, topology: &Topology, message: &dyn Fn() -> Message) {
        topology.other_workers().for_each(|worker| self.send(worker, message()));
    }

    /// Sends a question to every other worker of this node, without waiting for the answers.
    pub fn broadcast_question(&mut self, topology: &Topology, question: &Question) {
        self.broadcast(topology, &|| Message::Ask { job: NO_JOB, question: question.clone() });
    }

    /// Emits a shard event for the node's log.
    pub fn report_shard_event(
        &mut self,
        shard: ShardId,
        kind: ShardEventKind,
        peer: Option<NodeId>,
    ) {
        self.effects.push(Effect::Shard(ShardEvent { shard, kind, peer }));
    }

    /// Logs and counts that a replica has given up writes, because damage has left no copy of them.
    pub fn report_write_loss(&mut self, text: String) {
        self.write_losses += 1;
        self.effects.push(Effect::Damage(text));
    }

    /// Returns the number of such reports since the worker began.
    pub fn write_losses(&self) -> u64 {
        self.write_losses
    }

    /// Records that a rare path was reached.
    pub fn mark(&mut self, path: RarePath) {
        self.reached.mark(path);
    }

    /// Preserves the rare-path counts of a log that is being dropped.
    pub fn keep_reached(&mut self, of_log: &Reached) {
        self.reached.add(of_log);
    }

    /// The rare paths that were reached since the worker began.
    pub fn reached(&self) -> &Reached {
        &self.reached
    }
}
