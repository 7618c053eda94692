//! Decides whether a reply of the cluster matches the reference's. Replies are equal unless they are
//! random, depend on the time, or are an allowed difference.

use super::differences::is_local;
use super::generator::Call;
use super::table::{look_up, members, text};
use quorate_resp::Value;

/// What must hold of two replies that need not be equal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Invariant {
    /// They have the same members in any order.
    Unordered,
    /// They are times, in units of this many milliseconds, that differ by at most the tolerance.
    Time(u64),
    /// They are random, and have the same types and lengths. The caller checks the members.
    Shape,
    /// They differ only in these fields.
    Fields(&'static [&'static str]),
    /// They differ only in the idle and delivery times of stream entries and consumers.
    Pending,
    /// Neither is an error.
    Success,
}

const INVARIANTS: &[(&str, Invariant)] = &[
    ("keys pubsub|channels pubsub|shardchannels", Invariant::Unordered),
    ("ttl expiretime httl hexpiretime", Invariant::Time(1_000)),
    ("pttl pexpiretime hpttl hpexpiretime", Invariant::Time(1)),
    ("spop srandmember hrandfield zrandmember randomkey time", Invariant::Shape),
    ("object|idletime object|freq", Invariant::Shape),
    ("hello", Invariant::Fields(&["id", "mode"])),
    ("xpending xinfo|stream xinfo|consumers", Invariant::Pending),
    ("scan dump lolwut", Invariant::Success),
];

/// Fields of `XINFO` that are times.
const TIME_FIELDS: &[&str] = &["idle", "inactive", "seen-time", "active-time"];

/// Whether the replies to a command are compared for equality.
pub(super) fn is_exact(name: &str) -> bool {
    invariant(name).is_none()
}

fn invariant(name: &str) -> Option<Invariant> {
    if is_local(name) { Some(Invariant::Success) } else { look_up(INVARIANTS, name) }
}

/// Compares replies.
#[derive(Clone, Copy, Debug)]
pub(super) struct Comparer {
    /// By how much the times of two replies may differ.
    pub(super) tolerance_ms: u64,
}

impl Comparer {
    /// Whether `actual` is right. `queued` are the commands of the transaction, for `EXEC`.
    pub(super) fn matches(
        self,
        call: &Call,
        queued: &[Call],
        actual: &Value,
        expected: &Value,
    ) -> bool {
        if actual == expected {
            return true;
        } else if call.is("function|load")
            && matches!(expected, Value::Error(text) if text.contains("already exists"))
        {
            // If the code differed, the next audit detects it.
            return true;
        } else if [actual, expected]
            .iter()
            .any(|it| matches!(it, Value::Error(_)) || it.is_simple("QUEUED"))
        {
            return false;
        } else if call.is("exec") {
            let [actual, expected] = [actual, expected].map(|it| members(Some(it)));
            return [actual.len(), expected.len()] == [queued.len(); 2]
                && !queued.is_empty()
                && (0..queued.len()).all(|at| {
                    let is_local = queued[at].is("pubsub client|getredir client|trackinginfo");
                    is_local || self.matches(&queued[at], &[], &actual[at], &expected[at])
                });
        }
        match (invariant(&call.name), actual, expected) {
            (None, ..) => false,
            (Some(Invariant::Success), ..) => true,
            (Some(Invariant::Time(unit_ms)), Value::Int(a), Value::Int(b)) => {
                *a.min(b) > 0 && a.abs_diff(*b) <= self.tolerance_ms / unit_ms
            }
            (Some(Invariant::Time(unit_ms)), Value::Array(a), Value::Array(b)) => {
                a.len() == b.len()
                    && a.iter().zip(b).all(|pair| match pair {
                        (Value::Int(a @ 1..), Value::Int(b @ 1..)) => {
                            a.abs_diff(*b) <= self.tolerance_ms / unit_ms
                        }
                        (a, b) => a == b,
                    })
            }
            (Some(invariant), ..) => normalize(invariant, actual) == normalize(invariant, expected),
        }
    }
}

/// Erases the parts of a reply that may differ.
fn normalize(invariant: Invariant, value: &Value) -> Value {
    let each = |members: &[Value]| members.iter().map(|it| normalize(invariant, it)).collect();
    let mut members: Vec<Value> = match (invariant, value) {
        (_, Value::Array(members) | Value::Set(members)) => each(members),
        (_, Value::Map(pairs)) => {
            each(&pairs.iter().flat_map(|(k, v)| [k.clone(), v.clone()]).collect::<Vec<_>>())
        }
        (Invariant::Shape, Value::Bulk(_) | Value::Double(_)) => return Value::bulk(""),
        (Invariant::Shape, Value::Int(_)) => return Value::Int(0),
        _ => return value.clone(),
    };
    match invariant {
        Invariant::Unordered => members.sort(),
        Invariant::Fields(names) => erase_fields(&mut members, names),
        Invariant::Pending => {
            erase_fields(&mut members, TIME_FIELDS);
            // id │ [consumer] │ time │ deliveries
            if let [Value::Bulk(id), .., time @ Value::Int(_), Value::Int(_)] = &mut members[..]
                && id.contains(&b'-')
            {
                *time = Value::Null;
            }
        }
        _ => {}
    }
    Value::Array(members)
}

fn erase_fields(members: &mut [Value], names: &[&str]) {
    for pair in members.chunks_exact_mut(2).filter(|pair| names.contains(&&*text(&pair[0]))) {
        pair[1] = Value::Null;
    }
}
