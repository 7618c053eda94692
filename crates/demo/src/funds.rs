//! The demo's byzantine space, which the first lie creates, and its client.

use crate::cluster::{NODES, is_active};
use quorate_resp::Value;
use quorate_sim::manual::{Conn, ManualCluster, OPERATOR};
use quorate_sim::{Micros, SECOND};
use serde::Serialize;

/// Several round trips between the farthest regions.
const TIMEOUT_MS: u64 = 1_000;

/// How long the client waits before it chooses a node again.
const REPLY_US_MAX: Micros = 4 * SECOND;

/// What a lying replica answers.
const LIE: Value = Value::Int(-7);

/// Increments a counter through an honest node, and counts the replies.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Funds {
    correct: u64,
    wrong: u64,
    /// The replicas that the client's node names as wrong.
    accused: Vec<String>,
    /// The request in flight, its node and its deadline.
    #[serde(skip)]
    pending: Option<(Conn, usize, Micros)>,
}

impl Funds {
    /// Creates the space, with a replica and a gateway on every node.
    pub(crate) fn create(sim: &mut ManualCluster) -> Self {
        let all = Vec::from_iter(0..NODES.len());
        sim.create_byzantine_space(("funds", "funds:"), TIMEOUT_MS, &all, &all);
        Self::default()
    }

    pub(crate) fn tick(&mut self, sim: &mut ManualCluster) {
        if let Some((conn, node, deadline)) = self.pending {
            match sim.reply(conn).map(|reply| reply.value) {
                None if sim.now() < deadline => return,
                Some(value) if value == LIE => self.wrong += 1,
                Some(Value::Int(_)) => self.correct += 1,
                _ => {}
            }
            sim.close(conn);
            let replicas =
                sim.status(node).into_iter().flat_map(|it| it.byzantine).flat_map(|it| it.replicas);
            self.accused = replicas.filter(|it| it.state == "wrong").map(|it| it.name).collect();
        }
        if (0..NODES.len()).all(|node| !sim.condition(node).lies) {
            *self = Self::default();
            return;
        }
        let honest = (0..NODES.len()).find(|it| is_active(sim, *it) && !sim.condition(*it).lies);
        self.pending = honest.map(|node| {
            let conn = sim.connect(OPERATOR, node);
            sim.send(conn, &["INCR", "funds:count"]);
            (conn, node, sim.now() + REPLY_US_MAX)
        });
    }

    /// Describes the replies so far, and what to try next.
    pub(crate) fn lesson(&self, liars: usize) -> String {
        let next = match (liars, &self.accused[..]) {
            (2.., _) => "Five replicas tolerate only one liar. Heal them.".into(),
            (_, [name]) => format!("It outvotes and names {name}. Make a second node lie."),
            _ => "Make a second node lie.".into(),
        };
        format!(
            "The byzantine space funds gave {} correct and {} wrong replies. {next}",
            self.correct, self.wrong
        )
    }
}
