//! The demo's own clients of one space: a writer in each region, and a reader at each node.
//!
//! They go in rounds. First all write; when that has had time to get everywhere, all read. So the
//! values that stand side by side on the page are of one moment, and equal unless something is wrong.
//! A writer does not wait for its last write: like an application, it takes another connection.

use crate::cluster::{NODES, REGIONS, Space, entrance, is_split};
use crate::ledger::{Fields, Ledger, Outcome};
use quorate_base::Prng;
use quorate_resp::{Value, write_request};
use quorate_sim::manual::{Conn, ManualCluster, Reply};
use quorate_sim::{MILLISECOND, Micros};
use std::collections::{BTreeSet, VecDeque};

pub(crate) const ROUND_US: Micros = 500 * MILLISECOND;

/// When in a round they read.
pub(crate) const READ_AT_US: Micros = 300 * MILLISECOND;

/// The connections that write to one node; enough for all that wait until the node gives up.
/// At the bound: its region leaves out a round.
const CONNECTIONS_MAX: usize = 12;

/// How many writes a writer remembers.
/// At the bound: the oldest is forgotten.
const TAPE_MAX: usize = 90;

/// What is kept of a sample: members of the set, and characters of a value. Visitors may write more.
/// At the bound: the rest is not shown.
const SHOWN_MAX: usize = 12;

/// What each region puts into the set and takes out again.
const ITEMS: [[&str; 2]; REGIONS.len()] = [["lamp", "mug"], ["tea", "soap"], ["pen", "bowl"]];

/// One write in so many changes the set.
const ITEM_EVERY: u64 = 8;

/// See the module.
pub(crate) struct Load {
    pub(crate) space: Space,
    pub(crate) ledger: Ledger,
    /// Part of the ledger's key.
    ledgers: u64,
    pub(crate) writers: [Writer; REGIONS.len()],
    /// By node: the connections of its region's writer.
    pools: [[Client; CONNECTIONS_MAX]; NODES.len()],
    readers: [Reader; NODES.len()],
    /// What each node said in the last round; `None` if it gave no value.
    pub(crate) samples: [Option<Sample>; NODES.len()],
    pub(crate) counts: Counts,
    prng: Prng,
}

/// How writes ended.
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
    /// The ledger at the same moment.
    pub(crate) fields: Fields,
}

/// What the client in a region has seen.
#[derive(Default)]
pub(crate) struct Writer {
    /// The last writes, the oldest first: when each was sent, and how it ended.
    pub(crate) tape: VecDeque<(Micros, Option<Outcome>)>,
    /// The code of the last refusal; empty if there was no node to ask.
    pub(crate) error: String,
}

#[derive(Default)]
struct Reader {
    client: Client,
    /// What the ledger must have.
    owed: Fields,
    sample: Option<Sample>,
}

/// A connection to a node, with one transaction under way at most.
#[derive(Default)]
struct Client {
    conn: Option<Conn>,
    pending: Option<Pending>,
}

#[derive(Clone, Copy)]
struct Pending {
    sent_at: Micros,
    /// The ledger that it is about.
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
            samples: Default::default(),
            counts: Counts::default(),
            // The same for all spaces, so that they get the same writes.
            prng: Prng::new(1),
        }
    }

    /// Each writer writes.
    pub(crate) fn write(&mut self, stage: &mut ManualCluster) {
        let (count, items) = (self.space.key("count"), self.space.key("items"));
        let ledger = self.ledger_key();
        for (region, own) in ITEMS.iter().enumerate() {
            // The first write adds an item, so that there is something to see.
            let is_first = self.writers[region].tape.is_empty();
            let draw = if is_first { 0 } else { self.prng.below(4 * ITEM_EVERY) as usize };
            let Some(node) = entrance(stage, region) else {
                self.writers[region].begin(stage.now());
                self.end_write(region, stage.now(), Outcome::Refused, "");
                continue;
            };
            let mut pool = self.pools[node].iter_mut();
            let Some(client) = pool.find(|client| client.pending.is_none()) else { continue };
            let mut commands =
                vec![vec!["INCR", &count], vec!["HINCRBY", &ledger, NODES[node].0, "1"]];
            if draw < 4 {
                commands.push(vec![["SADD", "SREM"][draw / 2], &items, own[draw % 2]]);
            }
            client.send(stage, node, self.ledgers, &commands);
            self.writers[region].begin(stage.now());
            self.ledger.on_sent(node);
        }
    }

    /// Each reader that is not waiting reads.
    pub(crate) fn read(&mut self, stage: &mut ManualCluster) {
        let (count, items) = (self.space.key("count"), self.space.key("items"));
        let (ledger, shown) = (self.ledger_key(), SHOWN_MAX.to_string());
        let fields = [&["HMGET", &ledger][..], &NODES.map(|(name, _)| name)].concat();
        let commands = [vec!["GET", &count], vec!["SRANDMEMBER", &items, &shown], fields];
        for (node, reader) in self.readers.iter_mut().enumerate() {
            let is_stuck = |it: Pending| stage.now() > it.sent_at + 2 * ROUND_US;
            if !stage.condition(node).runs || reader.client.pending.is_some_and(is_stuck) {
                reader.sample = None;
            }
            self.samples[node].clone_from(&reader.sample);
            if stage.condition(node).runs && reader.client.pending.is_none() {
                reader.owed = self.ledger.owed_by(node);
                reader.client.send(stage, node, self.ledgers, &commands);
            }
        }
    }

    /// Takes the replies that have come.
    pub(crate) fn collect(&mut self, stage: &mut ManualCluster) {
        for node in 0..NODES.len() {
            (0..CONNECTIONS_MAX).for_each(|nth| self.collect_write(stage, node, nth));
        }
        let ended = (0..NODES.len()).filter(|node| self.collect_read(stage, *node)).count();
        if ended > 0 && self.readers.iter().all(|reader| reader.client.pending.is_none()) {
            self.samples = std::array::from_fn(|node| self.readers[node].sample.clone());
        }
    }

    /// Begins another ledger, after a visitor has changed this one.
    pub(crate) fn begin_ledger(&mut self) {
        self.ledger = Ledger::new(self.space.consistency == "eventual");
        self.ledgers += 1;
    }

    pub(crate) fn ledger_key(&self) -> String {
        self.space.key(&format!("ledger:{}", self.ledgers))
    }

    fn collect_write(&mut self, stage: &mut ManualCluster, node: usize, nth: usize) {
        let Some((write, reply)) = self.pools[node][nth].poll(stage) else { return };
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
            self.ledger.on_outcome(node, outcome, is_split(stage));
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

    /// Whether a read has ended.
    fn collect_read(&mut self, stage: &mut ManualCluster, node: usize) -> bool {
        let reader = &mut self.readers[node];
        let Some((read, reply)) = reader.client.poll(stage) else { return false };
        reader.sample = None;
        if let Some(Reply { value: Value::Array(values), .. }) = reply
            && let [count, items, fields] = &values[..]
        {
            let items = members(items).iter().map(shown).collect();
            let field = |at| members(fields).get(at).and_then(|it| shown(it).parse().ok());
            let found = std::array::from_fn(|at| field(at).unwrap_or(0));
            reader.sample = Some(Sample { count: shown(count), items, fields: found });
            if read.ledger == self.ledgers {
                self.ledger.on_read(node, reader.owed, found);
            }
        }
        true
    }
}

impl Writer {
    /// How the latest write ended that has, and when the next one was sent.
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
    /// Sends commands as one transaction.
    fn send(
        &mut self,
        stage: &mut ManualCluster,
        node: usize,
        ledger: u64,
        commands: &[Vec<&str>],
    ) {
        if let Some(broken) = self.conn.take_if(|conn| !stage.is_open(*conn)) {
            stage.close(broken);
        }
        let conn = *self.conn.get_or_insert_with(|| stage.connect(node, node));
        let mut bytes = Vec::new();
        write_request(&mut bytes, &["MULTI"]);
        commands.iter().for_each(|command| write_request(&mut bytes, command));
        write_request(&mut bytes, &["EXEC"]);
        stage.send_bytes(conn, bytes);
        let replies_missing = commands.len() + 2;
        self.pending = Some(Pending { sent_at: stage.now(), ledger, replies_missing });
    }

    /// The transaction once it has ended, with the reply to its `EXEC` unless the connection broke.
    fn poll(&mut self, stage: &mut ManualCluster) -> Option<(Pending, Option<Reply>)> {
        let (conn, pending) = (self.conn?, self.pending.as_mut()?);
        while let Some(reply) = stage.reply(conn) {
            pending.replies_missing -= 1;
            if pending.replies_missing == 0 {
                return Some((self.pending.take()?, Some(reply)));
            }
        }
        self.pending.take_if(|_| !stage.is_open(conn)).map(|pending| (pending, None))
    }
}

fn members(value: &Value) -> &[Value] {
    match value {
        Value::Array(members) => members,
        _ => &[],
    }
}

/// The beginning of a value as text.
fn shown(value: &Value) -> String {
    match value {
        Value::Bulk(bytes) => {
            let text = String::from_utf8_lossy(&bytes[..bytes.len().min(4 * SHOWN_MAX + 1)]);
            let more = text.chars().nth(SHOWN_MAX).map(|_| '…');
            text.chars().take(SHOWN_MAX).chain(more).collect()
        }
        Value::Null => "0".into(),
        _ => "(another type)".into(),
    }
}
