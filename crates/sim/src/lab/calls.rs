//! The commands of an experiment's clients, and how they ended.

use super::report::Check;
use super::words::{self, count, list, span};
use crate::queue::Micros;
use quorate_resp::Value;
use std::collections::BTreeMap;

/// A named client of one node. It opens as many connections as it needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Client {
    pub(super) name: &'static str,
    pub(super) node: usize,
}

impl Client {
    pub(super) fn alice(node: usize) -> Self {
        Self { name: "Alice", node }
    }

    pub(super) fn bob(node: usize) -> Self {
        Self { name: "Bob", node }
    }
}

/// One command.
#[derive(Clone, Debug)]
pub(super) struct Call {
    pub(super) client: Client,
    pub(super) command: String,
    /// The load that sent the command, if any.
    pub(super) load: Option<usize>,
    pub(super) sent: Micros,
    /// When the reply came, or the client gave up; [`Micros::MAX`] until then.
    pub(super) ended: Micros,
    pub(super) reply: Option<Value>,
}

impl Call {
    pub(super) fn is_acknowledged(&self) -> bool {
        self.reply.as_ref().is_some_and(|reply| !matches!(reply, Value::Error(_)))
    }

    /// Whether its client cannot tell if it was executed.
    pub(super) fn is_in_doubt(&self) -> bool {
        self.reply.is_none() || self.unknown_id().is_some()
    }

    /// The id in an `UNKNOWN` reply.
    pub(super) fn unknown_id(&self) -> Option<&str> {
        let Some(Value::Error(text)) = &self.reply else { return None };
        text.strip_prefix("UNKNOWN ")?.split(' ').next()
    }

    pub(super) fn took(&self) -> Micros {
        self.ended - self.sent
    }

    /// Returns a short form of the reply.
    pub(super) fn said(&self) -> String {
        self.reply.as_ref().map_or_else(|| "no reply".into(), words::reply)
    }

    /// Describes the call: "Alice's `INCR n` returns `1` after 3 ms".
    pub(super) fn story(&self) -> String {
        let Self { client: Client { name, .. }, command, .. } = self;
        match self.reply {
            Some(_) => {
                let (said, took) = (self.said(), span(self.took()));
                format!("{name}'s `{command}` returns `{said}` after {took}")
            }
            None => format!("{name}'s `{command}` gets no reply"),
        }
    }
}

/// Completed calls, in the order sent.
#[derive(Clone, Debug)]
pub(super) struct Calls(pub(super) Vec<Call>);

impl Calls {
    pub(super) fn only(&self, is_wanted: impl Fn(&Call) -> bool) -> Self {
        Self(self.0.iter().filter(|call| is_wanted(call)).cloned().collect())
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn acknowledged(&self) -> usize {
        self.0.iter().filter(|call| call.is_acknowledged()).count()
    }

    pub(super) fn in_doubt(&self) -> usize {
        self.0.iter().filter(|call| call.is_in_doubt()).count()
    }

    /// The longest time between two acknowledgements.
    pub(super) fn longest_pause(&self) -> Micros {
        let mut ends: Vec<Micros> =
            self.only(Call::is_acknowledged).0.iter().map(|it| it.ended).collect();
        ends.sort_unstable();
        ends.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or(0)
    }

    /// Formats the median latency of the acknowledged calls.
    pub(super) fn median(&self) -> String {
        let times = self.times();
        times.get(times.len() / 2).map_or_else(|| "–".into(), |us| span(*us))
    }

    /// Formats their highest latency.
    pub(super) fn slowest(&self) -> String {
        self.times().last().map_or_else(|| "–".into(), |us| span(*us))
    }

    fn times(&self) -> Vec<Micros> {
        let acknowledged = self.0.iter().filter(|call| call.is_acknowledged());
        let mut times: Vec<Micros> = acknowledged.map(Call::took).collect();
        times.sort_unstable();
        times
    }

    /// Summarizes the calls as of `at`: "3 acknowledged, 20 `NOQUORUM` and 4 waiting".
    pub(super) fn tally(&self, at: Micros) -> String {
        let mut kinds: BTreeMap<(u8, String), usize> = BTreeMap::new();
        for call in &self.0 {
            let kind = match call.reply {
                _ if call.ended > at => (3, "waiting".into()),
                None => (2, "without a reply".into()),
                Some(Value::Error(_)) => (1, format!("`{}`", call.said())),
                Some(_) => (0, "acknowledged".into()),
            };
            *kinds.entry(kind).or_default() += 1;
        }
        list(kinds.iter().map(|((_, kind), number)| format!("{number} {kind}")))
    }

    /// Whether a counter can have `value` after exactly these increments.
    pub(super) fn add_up_to(&self, value: usize) -> bool {
        (self.acknowledged()..=self.acknowledged() + self.in_doubt()).contains(&value)
    }

    /// Reports [`Self::add_up_to`] as a check.
    pub(super) fn check_counter(&self, counter: &str, value: usize) -> Check {
        let doubt = match self.in_doubt() {
            0 => String::new(),
            number => format!(" and {number} in doubt"),
        };
        let text = format!(
            "No write is lost or duplicated: with {} acknowledged{doubt}, `{counter}` is {value}.",
            count(self.acknowledged(), "increment")
        );
        Check::new(self.add_up_to(value), text)
    }
}
