//! The strong space's latency settings, changed with the command that an operator would send.

use crate::cluster::{NODES, REGIONS, SPACES, STRONG, is_active};
use crate::faults::one_of;
use quorate_cluster::locality::Locality;
use quorate_resp::Value;
use quorate_sim::manual::{Conn, ManualCluster, OPERATOR};
use quorate_sim::{Micros, SECOND};
use serde::{Deserialize, Deserializer, Serialize};
use std::collections::VecDeque;
use std::mem::discriminant;

/// The staleness bound of local reads.
const STALE: &str = "2s";

/// How long a change waits for its reply, which a frozen node never sends.
/// At the bound: it is reported as unconfirmed, and the next one is sent.
const REPLY_US_MAX: Micros = 15 * SECOND;

/// A region's name, `any` or `follow`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Leaders(pub(crate) &'static str);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Setting {
    Leaders(Leaders),
    LocalReads(bool),
}

/// Sends changes one at a time, so that the last request wins.
#[derive(Debug, Default)]
pub(crate) struct Tuning {
    /// At most one change of each setting.
    waiting: VecDeque<Setting>,
    /// The change in flight, its connection and its deadline.
    sent: Option<(Setting, Conn, Micros)>,
    /// Why the last change was not confirmed.
    pub(crate) error: Option<String>,
    /// That change, which may still take effect.
    unconfirmed: Option<Setting>,
}

impl Tuning {
    pub(crate) fn request(&mut self, setting: Setting) {
        self.waiting.retain(|it| discriminant(it) != discriminant(&setting));
        self.waiting.push_back(setting);
        (self.error, self.unconfirmed) = (None, None);
    }

    pub(crate) fn is_busy(&self) -> bool {
        self.sent.is_some() || !self.waiting.is_empty()
    }

    /// Advances the changes, and returns the outcome of one that has ended. They are sent to the
    /// `leader`, which is on the side of the majority.
    pub(crate) fn poll(
        &mut self,
        sim: &mut ManualCluster,
        leader: Option<usize>,
    ) -> Option<Result<Setting, String>> {
        if let Some(setting) = self.unconfirmed.take_if(|it| it.is_in_effect(sim)) {
            self.error = None;
            return Some(Ok(setting));
        }
        let Some((setting, conn, deadline)) = self.sent else {
            let setting = self.waiting.pop_front()?;
            let node = leader.or_else(|| (0..NODES.len()).find(|node| is_active(sim, *node)));
            let conn = sim.connect(OPERATOR, node.unwrap_or(0));
            sim.send(conn, &setting.command());
            self.sent = Some((setting, conn, sim.now() + REPLY_US_MAX));
            return None;
        };
        self.error = match sim.reply(conn).map(|reply| reply.value) {
            Some(Value::Error(why)) if why.starts_with("UNKNOWN") => {
                Some("it may still take effect once there is a majority".into())
            }
            Some(Value::Error(why)) => Some(why),
            Some(_) => None,
            None if sim.is_open(conn) && sim.now() < deadline => return None,
            None => Some("the node did not reply".into()),
        };
        sim.close(conn);
        (self.sent, self.unconfirmed) = (None, self.error.is_some().then_some(setting));
        Some(self.error.clone().map_or(Ok(setting), Err))
    }
}

impl Setting {
    fn command(self) -> Vec<&'static str> {
        let options: &[&str] = match self {
            Self::Leaders(Leaders(name)) => &["LEADERS", name],
            Self::LocalReads(true) => &["STALE", STALE, "STALE-FOR", "ALL"],
            Self::LocalReads(false) => &["STALE", "OFF"],
        };
        [&["QUORATE", "SPACE", "ALTER", SPACES[STRONG].name], options].concat()
    }

    fn is_in_effect(self, sim: &ManualCluster) -> bool {
        let space = SPACES[STRONG].name;
        match self {
            Self::Leaders(Leaders(name)) => {
                locality(sim, space).is_some_and(|it| it.leaders.name() == name)
            }
            Self::LocalReads(on) => stale_ms(sim, space).is_some() == on,
        }
    }

    /// Describes the change for the event list.
    pub(crate) fn describe(self) -> String {
        let text = match self {
            Self::Leaders(Leaders("any")) => "any region may lead".into(),
            Self::Leaders(Leaders("follow")) => "the leader follows the load".into(),
            Self::Leaders(Leaders(region)) => format!("{region} should lead"),
            Self::LocalReads(on) => format!("local reads are {}", if on { "on" } else { "off" }),
        };
        format!("{}: {text}", SPACES[STRONG].name)
    }
}

impl<'de> Deserialize<'de> for Leaders {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let names = [&REGIONS[..], &["any", "follow"]].concat();
        one_of(deserializer, &names).map(|at| Self(names[at]))
    }
}

/// Returns a space's settings from the cluster map, because Redis clients can change them too.
pub(crate) fn locality<'a>(sim: &'a ManualCluster, space: &str) -> Option<&'a Locality> {
    sim.map()?.spaces.iter().find(|it| it.name == space).map(|it| &it.locality)
}

/// Returns the staleness bound that a space applies to all connections.
pub(crate) fn stale_ms(sim: &ManualCluster, space: &str) -> Option<u64> {
    locality(sim, space).filter(|it| it.stale_for_all)?.stale_ms
}
