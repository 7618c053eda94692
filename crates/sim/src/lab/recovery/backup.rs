//! Runs the production archiver as a client of the cluster, with its repository in memory.

use crate::html::diagram::{Arrow, Drawn, Mark, Party, Tone};
use crate::lab::bench::Bench;
use crate::lab::{Error, words};
use crate::manual::{Conn, OPERATOR};
use crate::queue::{MILLISECOND, Micros};
use quorate_archive::{Archiver, Ask, Record};
use quorate_base::Millis;
use quorate_node::testing::backup::restored;
use quorate_resp::Value;
use std::collections::{BTreeMap, VecDeque};

/// The interval between restore points, as in `quorate backup follow`.
const CUT_MS: Millis = 1_000;

/// The archiver's id.
const ARCHIVER: u64 = 1 << 63;

/// The repository's lane.
pub(super) const LANE: Party = Party::Storage("backup");

/// A continuous backup.
pub(super) struct Backup {
    archiver: Archiver,
    node: usize,
    conn: Conn,
    asked: VecDeque<Ask>,
    records: Vec<Record>,
    /// The time of each restore point, on the experiment's clock.
    pub(super) points: Vec<Micros>,
}

impl Backup {
    /// Connects an archiver to `node`.
    pub(super) fn new(bench: &mut Bench, node: usize) -> Self {
        let (archiver, conn) = (Archiver::new(CUT_MS), bench.cluster.connect(OPERATOR, node));
        let (asked, records, points) = Default::default();
        Self { archiver, node, conn, asked, records, points }
    }

    /// Runs the cluster and the archiver.
    pub(super) fn run_for(&mut self, bench: &mut Bench, us: Micros) {
        let end = bench.now() + us;
        while bench.now() < end {
            while let Some(ask) = self.archiver.next(bench.cluster.now() / MILLISECOND, true) {
                bench.cluster.send(self.conn, &ask.command(ARCHIVER));
                self.asked.push_back(ask);
            }
            bench.run_for(MILLISECOND);
            while let Some(reply) = bench.cluster.reply(self.conn) {
                self.on_reply(bench, reply.value);
            }
        }
    }

    /// Starts a temporary node from a restore point, and returns its keys with their `DUMP` payloads.
    pub(super) fn restore(&self, point: usize) -> Result<BTreeMap<String, Vec<u8>>, Error> {
        let cut = self.records.iter().filter_map(Record::cut).nth(point);
        let mut node = restored(&self.records, cut.expect("each restore point is a cut"))
            .map_err(Error::Stopped)?;
        // Wait until the node has elected itself and replayed the log.
        node.patiently("DBSIZE").map_err(Error::Stopped)?;
        let client = node.client();
        let mut ask = |line: &str| {
            let reply = Value::parse(&node.send(client, format!("{line}\r\n").as_bytes()));
            reply.map_err(|error| Error::Stopped(format!("the restored node: {line}: {error:?}")))
        };
        let keys = words::reply(&ask("KEYS *")?);
        let dump = |key: &str| match ask(&format!("DUMP {key}"))? {
            Value::Bulk(payload) => Ok((key.to_owned(), payload)),
            other => Err(Error::Stopped(format!("DUMP {key} returned {other:?}"))),
        };
        keys.split_whitespace().map(dump).collect()
    }

    fn on_reply(&mut self, bench: &mut Bench, reply: Value) {
        let ask = self.asked.pop_front().expect("a node replies only to requests");
        let answer = match reply {
            Value::Bulk(bytes) => Some(bytes),
            Value::Int(marker) => Some(marker.to_string().into_bytes()),
            _ => None,
        };
        let (now, stored) = (bench.cluster.now(), self.records.len());
        self.archiver.on_answer(now / MILLISECOND, &ask, answer.as_deref(), &mut self.records);
        for cut in self.records[stored..].iter().filter_map(Record::cut) {
            self.archiver.on_cut_stored(cut.time);
            self.points.push(bench.now().saturating_sub(now - cut.time * MILLISECOND));
            let (from, arrives) = (Party::Node(self.node), Some(bench.now()));
            let label = format!("restore point {}", self.points.len());
            let what = Drawn::Arrow(Arrow { from, to: LANE, arrives, label, tone: Tone::Strong });
            bench.record.asides.push(Mark { at: bench.now(), what });
        }
    }
}
