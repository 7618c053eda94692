//! The reference model: a replica's state as a function of the intents it knows and their causal
//! relation. It knows nothing of effects, cells or compaction.

use super::super::dot::{Dot, VersionVector};
use crate::value::entry::Kind;
use crate::value::long_double::LongDouble;
use quorate_base::Millis;
use std::collections::{BTreeMap, BTreeSet};

/// The expiry of a key without a TTL.
pub(super) const NEVER: Millis = Millis::MAX;

/// The target of an intent.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Part {
    /// When the key expires.
    Lifetime,
    /// A string, without a name, or an element.
    Value(Kind, String),
    /// The whole key.
    All,
}

/// The change to make.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Intent {
    Put(Vec<u8>),
    /// An integer increment.
    Add(i64),
    /// A decimal or score increment.
    AddDecimal(String),
    /// `ZADD GT` and `LT`.
    AtLeast(f64),
    AtMost(f64),
    /// A TTL of its own.
    Live(Millis),
    /// The TTL that comes with a string.
    LiveWithValue(Millis),
    /// The TTL that a write saw.
    Inherit(Millis),
    Remove,
}

/// An executed intent.
#[derive(Clone, Debug)]
pub(super) struct Done {
    pub(super) dot: Dot,
    /// Orders decimal increments.
    pub(super) depth: u64,
    /// Global sequence number, which orders the intents of a batch.
    pub(super) number: usize,
    /// What its author had applied before the batch.
    pub(super) context: VersionVector,
    pub(super) key: String,
    pub(super) part: Part,
    pub(super) intent: Intent,
}

impl Done {
    fn saw(&self, other: &Self) -> bool {
        if self.dot == other.dot {
            return other.number < self.number;
        }
        self.context.has(other.dot)
    }

    /// Whether it replaces another one. This is the rule of eventual spaces.
    fn replaces(&self, other: &Self) -> bool {
        if self.key != other.key || !self.saw(other) {
            return false;
        }
        match (&self.part, &other.part) {
            (Part::All, _) => true,
            (Part::Lifetime, _) if matches!(self.intent, Intent::Inherit(_)) => {
                matches!(other.intent, Intent::Inherit(_))
            }
            (Part::Lifetime, part) => *part == Part::Lifetime,
            (Part::Value(kind, sub), Part::Value(other_kind, other_sub)) => {
                let adds = !matches!(self.intent, Intent::Put(_) | Intent::Remove);
                kind != other_kind || sub == other_sub && !adds
            }
            (Part::Value(..), _) => false,
        }
    }
}

/// The visible state of a key.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct View {
    pub(super) kind: Kind,
    pub(super) expiry: Option<Millis>,
    /// A string has no name. The elements of a list are their own names, as no two are the same.
    pub(super) values: BTreeMap<String, Vec<u8>>,
}

pub(super) type Views = BTreeMap<String, View>;

/// Returns the state of all keys after `done`.
pub(super) fn views(done: &[&Done]) -> Views {
    let keys: BTreeSet<&str> = done.iter().map(|it| it.key.as_str()).collect();
    let view = |key: &str| Some((key.to_owned(), view(done, key)?));
    keys.into_iter().filter_map(view).collect()
}

pub(super) fn view(done: &[&Done], key: &str) -> Option<View> {
    let done: Vec<&Done> = done.iter().filter(|it| it.key == key).copied().collect();
    let stays = |it: &&Done| {
        it.intent != Intent::Remove && !done.iter().rev().any(|other| other.replaces(it))
    };
    let left: Vec<&Done> = done.iter().copied().filter(stays).collect();
    let last = left.iter().filter(|it| it.part != Part::Lifetime).max_by_key(|it| it.dot)?;
    let Part::Value(kind, _) = last.part else { unreachable!("nothing puts a whole key") };
    // A SET whose TTL was only changed still has its value.
    let has_value = |it: &&&Done| {
        let ends = |other: &&Done| other.replaces(it) && !matches!(other.intent, Intent::Live(_));
        matches!(it.intent, Intent::LiveWithValue(_)) && !done.iter().any(ends)
    };
    let last_set = done.iter().filter(has_value).max_by_key(|it| it.dot).map(|it| it.number);
    let lifetimes = left.iter().filter_map(|it| match it.intent {
        Intent::Live(until) => Some((true, until)),
        Intent::LiveWithValue(until) if Some(it.number) == last_set => Some((true, until)),
        Intent::Inherit(until) => Some((false, until)),
        _ => None,
    });
    let expiry = lifetimes.max().map(|(_, until)| until).filter(|until| *until != NEVER);
    let mut values: BTreeMap<String, Vec<&Done>> = BTreeMap::new();
    for it in &left {
        if let Part::Value(of, sub) = &it.part
            && *of == kind
        {
            values.entry(sub.clone()).or_default().push(it);
        }
    }
    let values = values.into_iter().map(|(sub, changes)| (sub, value(kind, changes))).collect();
    Some(View { kind, expiry, values })
}

/// Returns the last write plus all increments.
fn value(kind: Kind, mut changes: Vec<&Done>) -> Vec<u8> {
    changes.sort_by_key(|it| (it.dot, it.number));
    let written = changes.iter().rev().find_map(|it| match &it.intent {
        Intent::Put(value) => Some(value.clone()),
        _ => None,
    });
    changes.sort_by_key(|it| (it.depth, it.dot, it.number));
    let zero = match changes[0].intent {
        Intent::AtLeast(bound) | Intent::AtMost(bound) => bound.to_le_bytes().to_vec(),
        _ if kind == Kind::Zset => vec![0; 8],
        _ => b"0".to_vec(),
    };
    changes.iter().fold(written.unwrap_or(zero), |sum, it| match &it.intent {
        Intent::Add(by) => match integer(&sum) {
            Some(sum) => (sum + by).to_string().into_bytes(),
            None => add_decimal(sum, &by.to_string()),
        },
        Intent::AddDecimal(by) if kind == Kind::Zset => {
            let by: f64 = by.parse().expect("a number");
            (score(&sum) + by).to_le_bytes().to_vec()
        }
        Intent::AddDecimal(by) => add_decimal(sum, by),
        Intent::AtLeast(bound) => score(&sum).max(*bound).to_le_bytes().to_vec(),
        Intent::AtMost(bound) => score(&sum).min(*bound).to_le_bytes().to_vec(),
        _ => sum,
    })
}

/// Leaves non-numeric text unchanged.
fn add_decimal(sum: Vec<u8>, by: &str) -> Vec<u8> {
    let by = LongDouble::parse(by.as_bytes()).expect("a number");
    let total = LongDouble::parse(&sum).and_then(|sum| sum.add(by));
    total.map_or(sum, |total| total.to_string().into_bytes())
}

/// Accepts only Redis' canonical form.
pub(super) fn integer(value: &[u8]) -> Option<i64> {
    let number = text(value).parse::<i64>().ok()?;
    (number.to_string() == text(value)).then_some(number)
}

pub(super) fn score(value: &[u8]) -> f64 {
    f64::from_le_bytes(value.try_into().expect("a score has eight bytes"))
}

fn text(value: &[u8]) -> &str {
    std::str::from_utf8(value).expect("the commands write text")
}
