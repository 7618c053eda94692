//! The built-in workload of one space: a writer in each region and a reader on each node.
//!
//! In each round all writers write and, after time for replication, all readers read. The displayed
//! values are therefore equal unless there is a fault. A writer with a write in flight uses another
//! pooled connection, as an application would.
//!
//! Those reads are transactions, which a strong space always runs at the leader. So each node also
//! gets a plain *timed* read, which a replica may answer.

use crate::cluster::{NODES, REGIONS, Space, entrance, is_split};
use crate::ledger::{Fields, Ledger, Outcome, STALE_US_MAX};
use crate::tuning;
use quorate_base::Prng;
use quorate_resp::{Value, write_request};
use quorate_sim::manual::{Conn, ManualCluster, Reply};
use quorate_sim::{MILLISECOND, Micros};
use std::collections::{BTreeSet, VecDeque};

pub(crate) const ROUND_US: Micros = 500 * MILLISECOND;

/// Offset of the reads within a round.
pub(crate) const READ_AT_US: Micros = 300 * MILLISECOND;

/// Writer connections per node, enough to outlast a request timeout on the longest link.
/// At the bound: the region skips a round.
const CONNECTIONS_MAX: usize = 20;

/// Writes in a writer's history.
/// At the bound: the oldest is dropped.
const TAPE_MAX: usize = 90;

/// Set members, and characters per value, in a sample.
/// At the bound: the rest is not shown.
const SHOWN_MAX: usize = 12;

/// The set members that each region adds and removes.
const ITEMS: [[&str; 2]; REGIONS.len()] = [["lamp", "mug"], ["tea", "soap"], ["pen", "bowl"]];

/// One in this many writes changes the set.
const ITEM_EVERY: u64 = 8;

/// The writers, readers and ledger of one space.
pub(crate) struct Load {
    pub(crate) space: Space,
    pub(crate) ledger: Ledger,
    /// The ledger's generation, which is part of its key.
    ledgers: u64,
    pub(crate) writers: [Writer; REGIONS.len()],
    /// Writer connections, by node.
    pools: [[Client; CONNECTIONS_MAX]; NODES.len()],
    readers: [Reader; NODES.len()],
    pub(crate) timed: [TimedReader; NODES.len()],
    /// Each node's values in the last round; `None` if the read failed.
    pub(crate) samples: [Option<Sample>; NODES.len()],
    pub(crate) counts: Counts,
    prng: Prng,
}

/// Write counts by outcome.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Counts {
    pub(crate) acknowledged: u64,
    pub(crate) refused: u64,
    pub(crate) unknown: u64,
}

/// The values of the sample keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Sample {
    pub(crate) count: String,
    pub(crate) items: BTreeSet<String>,
    /// The ledger fields, read in the same transaction.
    pub(crate) fields: Fields,
}

/// The write history of one region's client.
#[derive(Default)]
pub(crate) struct Writer {
    /// Send time and outcome of recent writes, oldest first.
    pub(crate) tape: VecDeque<(Micros, Option<Outcome>)>,
    /// The last error prefix; empty if the region had no running node.
    pub(crate) error: String,
}

#[derive(Default)]
struct Reader {
    client: Client,
    /// The minimum that the pending read must find.
    owed: Fields,
    sample: Option<Sample>,
}

#[derive(Default)]
pub(crate) struct TimedReader {
    client: Client,
    /// The minimum that the pending read must find.
    owed: Fields,
    /// The latency of the last read; `None` if it failed or the next is overdue.
    pub(crate) took_us: Option<Micros>,
}

/// A connection to a node, with at most one pipeline in flight.
#[derive(Default)]
struct Client {
    conn: Option<Conn>,
    pending: Option<Pending>,
}

#[derive(Clone, Copy)]
struct Pending {
    sent_at: Micros,
    /// The ledger generation at send time.
    ledger: u64,
    replies_missing: usize,
}

impl Load {
    pub(crate) fn new(space: Space) -> Self {
        Self {
            space,
            ledger: Ledger::new(space.consistency == "eventual"),
            ledgers: 1,
            writers: Default::default(),
            pools: Default::default(),
            readers: Default::default(),
            timed: Default::default(),
            samples: Default::default(),
            counts: Counts::default(),
            // All spaces share the seed, so they get the same writes.
            prng: Prng::new(1),
        }
    }

    /// Sends one write from each region.
    pub(crate) fn write(&mut self, sim: &mut ManualCluster) {
        let (count, items) = (self.space.key("count"), self.space.key("items"));
        let ledger = self.ledger_key();
        for (region, own) in ITEMS.iter().enumerate() {
            // The first write adds an item, so that there is something to see.
            let is_first = self.writers[region].tape.is_empty();
            let draw = if is_first { 0 } else { self.prng.below(4 * ITEM_EVERY) as usize };
            let Some(node) = entrance(sim, region) else {
                self.writers[region].begin(sim.now());
                self.end_write(region, sim.now(), Outcome::Refused, "");
                continue;
            };
            let mut pool = self.pools[node].iter_mut();
            let Some(client) = pool.find(|client| client.pending.is_none()) else { continue };
            let mut commands =
                vec![vec!["INCR", &count], vec!["HINCRBY", &ledger, NODES[node].0, "1"]];
            if draw < 4 {
                commands.push(vec![["SADD", "SREM"][draw / 2], &items, own[draw % 2]]);
            }
            client.transact(sim, node, self.ledgers, &commands);
            self.writers[region].begin(sim.now());
            self.ledger.on_sent(node);
        }
    }

    /// Sends a read from each idle reader.
    pub(crate) fn read(&mut self, sim: &mut ManualCluster) {
        let (count, items) = (self.space.key("count"), self.space.key("items"));
        let (ledger, shown) = (self.ledger_key(), SHOWN_MAX.to_string());
        let fields = [&["HMGET", &ledger][..], &NODES.map(|(name, _)| name)].concat();
        self.time_reads(sim, &fields);
        let commands = [vec!["GET", &count], vec!["SRANDMEMBER", &items, &shown], fields];
        for (node, reader) in self.readers.iter_mut().enumerate() {
            if !sim.condition(node).runs || reader.client.is_stuck(sim) {
                reader.sample = None;
            }
            self.samples[node].clone_from(&reader.sample);
            if sim.condition(node).runs && reader.client.pending.is_none() {
                reader.owed = self.ledger.owed_by(node);
                reader.client.transact(sim, node, self.ledgers, &commands);
            }
        }
    }

    /// Processes the replies that have arrived.
    pub(crate) fn collect(&mut self, sim: &mut ManualCluster) {
        for node in 0..NODES.len() {
            (0..CONNECTIONS_MAX).for_each(|nth| self.collect_write(sim, node, nth));
            self.collect_timed_read(sim, node);
        }
        let ended = (0..NODES.len()).filter(|node| self.collect_read(sim, *node)).count();
        if ended > 0 && self.readers.iter().all(|reader| reader.client.pending.is_none()) {
            self.samples = std::array::from_fn(|node| self.readers[node].sample.clone());
        }
    }

    /// Starts a new ledger after a user has modified the current one.
    pub(crate) fn begin_ledger(&mut self) {
        self.ledger = Ledger::new(self.space.consistency == "eventual");
        self.ledgers += 1;
    }

    pub(crate) fn ledger_key(&self) -> String {
        self.space.key(&format!("ledger:{}", self.ledgers))
    }

    fn time_reads(&mut self, sim: &mut ManualCluster, read: &[&str]) {
        // The connection repeats the space's bound, so that the check knows which one applies even
        // on a node that has not heard of a change.
        let bound_ms =
            tuning::stale_ms(sim, self.space.name).map(|ms| ms.min(STALE_US_MAX / MILLISECOND));
        let bound = bound_ms.unwrap_or(0).to_string();
        let commands = [vec!["QUORATE", "STALE", &bound], read.to_vec()];
        for (node, reader) in self.timed.iter_mut().enumerate() {
            if !sim.condition(node).runs || reader.client.is_stuck(sim) {
                reader.took_us = None;
            } else if reader.client.pending.is_none() {
                reader.owed = match bound_ms {
                    Some(ms) => {
                        self.ledger.owed_as_of(node, sim.now().saturating_sub(ms * MILLISECOND))
                    }
                    None => self.ledger.owed_by(node),
                };
                reader.client.send(sim, node, self.ledgers, &commands);
            }
        }
    }

    fn collect_timed_read(&mut self, sim: &mut ManualCluster, node: usize) {
        let reader = &mut self.timed[node];
        let Some((read, reply)) = reader.client.poll(sim) else { return };
        reader.took_us = None;
        if let Some(Reply { value: fields @ Value::Array(_), at }) = reply {
            reader.took_us = Some(at - read.sent_at);
            if read.ledger == self.ledgers {
                self.ledger.on_timed_read(node, reader.owed, parse_fields(&fields));
            }
        }
    }

    fn collect_write(&mut self, sim: &mut ManualCluster, node: usize, nth: usize) {
        let Some((write, reply)) = self.pools[node][nth].poll(sim) else { return };
        let (outcome, error) = match &reply {
            Some(Reply { value: Value::Array(_), at }) => {
                (Outcome::Acknowledged(at - write.sent_at), "")
            }
            Some(Reply { value: Value::Error(text), .. }) if !text.starts_with("UNKNOWN") => {
                (Outcome::Refused, text.split(' ').next().unwrap_or_default())
            }
            _ => (Outcome::Unknown, ""),
        };
        if write.ledger == self.ledgers {
            self.ledger.on_outcome(node, outcome, is_split(sim));
        }
        self.end_write(NODES[node].1, write.sent_at, outcome, error);
    }

    fn end_write(&mut self, region: usize, sent_at: Micros, outcome: Outcome, error: &str) {
        let writer = &mut self.writers[region];
        match outcome {
            Outcome::Acknowledged(_) => self.counts.acknowledged += 1,
            Outcome::Refused => {
                self.counts.refused += 1;
                writer.error = error.into();
            }
            Outcome::Unknown => self.counts.unknown += 1,
        }
        if let Some((_, end)) = writer.tape.iter_mut().rfind(|(at, _)| *at == sent_at) {
            *end = Some(outcome);
        }
    }

    /// Returns whether a read completed.
    fn collect_read(&mut self, sim: &mut ManualCluster, node: usize) -> bool {
        let reader = &mut self.readers[node];
        let Some((read, reply)) = reader.client.poll(sim) else { return false };
        reader.sample = None;
        if let Some(Reply { value: Value::Array(values), .. }) = reply
            && let [count, items, fields] = &values[..]
        {
            let items = members(items).iter().map(shown).collect();
            let found = parse_fields(fields);
            reader.sample = Some(Sample { count: shown(count), items, fields: found });
            if read.ledger == self.ledgers {
                self.ledger.on_read(node, reader.owed, found);
            }
        }
        true
    }
}

impl Writer {
    /// Returns the outcome of the latest completed write, and the send time of the one after it.
    pub(crate) fn latest(&self) -> (Option<Outcome>, Option<Micros>) {
        let open = self.tape.iter().rev().take_while(|(_, outcome)| outcome.is_none());
        (self.tape.iter().rev().find_map(|(_, outcome)| *outcome), open.last().map(|(at, _)| *at))
    }

    fn begin(&mut self, now: Micros) {
        if self.tape.len() == TAPE_MAX {
            self.tape.pop_front();
        }
        self.tape.push_back((now, None));
    }
}

impl Client {
    fn is_stuck(&self, sim: &ManualCluster) -> bool {
        self.pending.is_some_and(|it| sim.now() > it.sent_at + 2 * ROUND_US)
    }

    /// Sends commands as one transaction.
    fn transact(
        &mut self,
        sim: &mut ManualCluster,
        node: usize,
        ledger: u64,
        commands: &[Vec<&str>],
    ) {
        self.send(sim, node, ledger, &[&[vec!["MULTI"]], commands, &[vec!["EXEC"]]].concat());
    }

    /// Sends commands as one pipeline.
    fn send(&mut self, sim: &mut ManualCluster, node: usize, ledger: u64, commands: &[Vec<&str>]) {
        if let Some(broken) = self.conn.take_if(|conn| !sim.is_open(*conn)) {
            sim.close(broken);
        }
        let conn = *self.conn.get_or_insert_with(|| sim.connect(node, node));
        let mut bytes = Vec::new();
        commands.iter().for_each(|command| write_request(&mut bytes, command));
        sim.send_bytes(conn, bytes);
        let replies_missing = commands.len();
        self.pending = Some(Pending { sent_at: sim.now(), ledger, replies_missing });
    }

    /// Returns a completed pipeline, with its last reply unless the connection broke.
    fn poll(&mut self, sim: &mut ManualCluster) -> Option<(Pending, Option<Reply>)> {
        let (conn, pending) = (self.conn?, self.pending.as_mut()?);
        while let Some(reply) = sim.reply(conn) {
            pending.replies_missing -= 1;
            if pending.replies_missing == 0 {
                return Some((self.pending.take()?, Some(reply)));
            }
        }
        self.pending.take_if(|_| !sim.is_open(conn)).map(|pending| (pending, None))
    }
}

fn parse_fields(reply: &Value) -> Fields {
    let field = |at| members(reply).get(at).and_then(|it| shown(it).parse().ok());
    std::array::from_fn(|at| field(at).unwrap_or(0))
}

fn members(value: &Value) -> &[Value] {
    match value {
        Value::Array(members) => members,
        _ => &[],
    }
}

/// Formats a value for display, truncating it.
fn shown(value: &Value) -> String {
    match value {
        Value::Bulk(bytes) => {
            let text = String::from_utf8_lossy(&bytes[..bytes.len().min(4 * SHOWN_MAX + 1)]);
            let more = text.chars().nth(SHOWN_MAX).map(|_| '…');
            text.chars().take(SHOWN_MAX).chain(more).collect()
        }
        Value::Null => "0".into(),
        _ => "(wrong type)".into(),
    }
}
