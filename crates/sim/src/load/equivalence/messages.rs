//! Compares the messages that one connection receives from the cluster and from the reference.
//!
//! Pub/sub messages and keyspace events are compared as multisets. Invalidations may be spurious or
//! early, so each one from the reference must match a distinct one from the cluster, for that key
//! or for all keys.

use super::generator::DATABASES;
use super::table::{members, text};
use crate::queue::{Micros, SECOND};
use quorate_resp::Value;
use std::collections::{BTreeMap, BTreeSet};

/// The channel on which RESP2 clients receive redirected invalidations.
const INVALIDATIONS: &str = "__redis__:invalidate";

/// Every shard reports a flush by itself, within this time.
const ECHO: Micros = SECOND / 2;

/// Whether a value is a message rather than a reply. The load's data has none of these words.
pub(super) fn is_message(value: &Value) -> bool {
    let kind = members(Some(value)).first().map(text).unwrap_or_default();
    ["message", "pmessage", "smessage", "invalidate", "tracking-redir-broken"].contains(&&*kind)
}

/// A key, or `None` for all keys.
type Invalidated = Option<Value>;

/// The unmatched messages of one connection.
#[derive(Debug, Default)]
pub(super) struct Ledger {
    /// Sent by the reference only.
    missing: Vec<Value>,
    /// Sent by the cluster only.
    surplus: Vec<Value>,
    /// How many invalidations of the reference the cluster has anticipated, for these keys and for any
    /// other.
    credits: BTreeMap<Invalidated, u64>,
    other_credits: u64,
    /// When the reference last invalidated all keys.
    flushed_at: Option<Micros>,
    /// When the connection, or one that redirects to it, last sent `SWAPDB`. The reference keeps
    /// tracking the keys of a client that waits for a reply.
    pub(super) swapped_at: Option<Micros>,
    /// Its `EXEC` has changed the protocol. A message has the old one if it precedes that reply.
    pub(super) switches_protocol: bool,
    /// Invalidations of the reference that the cluster has not matched.
    owed: BTreeSet<Invalidated>,
}

impl Ledger {
    /// Adds what both sides have sent since the last call.
    pub(super) fn add(
        &mut self,
        now: Micros,
        from_cluster: Vec<Value>,
        from_reference: Vec<Value>,
    ) {
        for message in from_reference.into_iter().filter(|it| !is_miss_of_reserved_key(it)) {
            match invalidations(&message) {
                Some(keys) => self.owed.extend(keys),
                None => self.missing.push(message),
            }
        }
        if self.owed.contains(&None) {
            self.flushed_at = Some(now);
        }
        for message in from_cluster.into_iter().filter(|it| !is_miss_of_reserved_key(it)) {
            match invalidations(&message) {
                Some(keys) => keys.into_iter().for_each(|key| self.credit(now, key)),
                None => self.surplus.push(message),
            }
        }
        self.missing.retain(|message| {
            let at = self.surplus.iter().position(|other| {
                other == message
                    || self.switches_protocol && members(Some(other)) == members(Some(message))
            });
            at.map(|at| self.surplus.remove(at)).is_none()
        });
        self.owed.retain(|key| {
            let credits = self.credits.entry(key.clone()).or_insert(self.other_credits);
            credits.checked_sub(1).map(|left| *credits = left).is_none()
        });
    }

    fn credit(&mut self, now: Micros, key: Invalidated) {
        if key.is_some() {
            let credits = self.credits.entry(key).or_insert(self.other_credits);
            *credits = (*credits + 1).min(DATABASES);
            return;
        }
        // The reference may still track a name in every database, unless it has just forgotten all too.
        let is_recent = |at: Option<Micros>| at.is_some_and(|at| now < at + ECHO);
        let is_echo = is_recent(self.flushed_at) && !is_recent(self.swapped_at);
        self.credits.clear();
        self.other_credits = if is_echo { 1 } else { DATABASES };
    }

    /// Describes a message that the cluster has yet to send.
    pub(super) fn outstanding(&self) -> Option<String> {
        let missing = self.missing.first().map(|message| format!("{message:?}"));
        missing.or_else(|| {
            self.owed.first().map(|key| match key {
                Some(key) => format!("an invalidation of {key:?}"),
                None => "an invalidation of all keys".into(),
            })
        })
    }

    /// Excuses missing messages. A fault may lose those, but not invalidations.
    pub(super) fn forgive_messages(&mut self) {
        self.missing.clear();
    }

    /// Excuses missing invalidations after a change of tracking or delivery mode.
    pub(super) fn forgive_invalidations(&mut self) {
        self.owed.clear();
    }

    /// The connection could not receive invalidations until now, so the early ones were dropped.
    pub(super) fn begin_hearing(&mut self) {
        self.credits.clear();
        self.other_credits = DATABASES;
    }

    pub(super) fn take_surplus(&mut self) -> Vec<Value> {
        self.switches_protocol = false;
        std::mem::take(&mut self.surplus)
    }
}

/// A cluster does not look for the reserved keys that a `SORT` pattern names.
fn is_miss_of_reserved_key(message: &Value) -> bool {
    let has = |part| members(Some(message)).iter().any(|it| text(it).contains(part));
    has("keymiss") && has("\0quorate:")
}

pub(super) fn invalidates_all(message: &Value) -> bool {
    invalidations(message) == Some(vec![None])
}

/// What a message invalidates, if it is about tracking.
fn invalidations(message: &Value) -> Option<Vec<Invalidated>> {
    let keys = match members(Some(message)) {
        [kind, keys] if text(kind) == "invalidate" => keys,
        [_, channel, keys] if text(channel) == INVALIDATIONS => keys,
        [kind, _] if text(kind) == "tracking-redir-broken" => return Some(Vec::new()),
        _ => return None,
    };
    Some(match keys {
        Value::Null => vec![None],
        keys => members(Some(keys)).iter().cloned().map(Some).collect(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn invalidate(keys: Value) -> Vec<Value> {
        vec![Value::Push(vec![Value::bulk("invalidate"), keys])]
    }

    #[test]
    fn each_invalidation_of_the_reference_needs_a_new_one_of_the_cluster() {
        let key = || invalidate(Value::Array(vec![Value::bulk("k")]));
        let mut ledger = Ledger::default();
        ledger.add(0, key(), Vec::new());
        ledger.add(0, Vec::new(), key());
        assert_eq!(ledger.outstanding(), None, "the client has already dropped the key");
        ledger.add(0, Vec::new(), key());
        assert_eq!(ledger.outstanding().as_deref(), Some("an invalidation of \"k\""));
        ledger.add(0, key(), Vec::new());
        assert_eq!(ledger.outstanding(), None);
    }

    #[test]
    fn the_framing_of_a_message_counts_unless_the_protocol_has_just_changed() {
        let parts = || Vec::from(["message", "news", "text"].map(Value::bulk));
        for switches_protocol in [false, true] {
            let mut ledger = Ledger { switches_protocol, ..Ledger::default() };
            ledger.add(0, vec![Value::Push(parts())], vec![Value::Array(parts())]);
            assert_eq!(ledger.outstanding().is_none(), switches_protocol);
        }
    }

    #[test]
    fn messages_are_counted() {
        let message = || Value::Push(["message", "news", "text"].map(Value::bulk).into());
        let mut ledger = Ledger::default();
        ledger.add(0, vec![message()], vec![message(), message()]);
        assert!(ledger.outstanding().is_some());
        ledger.add(0, vec![message(), message()], Vec::new());
        assert_eq!((ledger.outstanding(), ledger.take_surplus()), (None, vec![message()]));
    }
}
