//! Compares the messages that one connection receives from the cluster and from the reference.
//!
//! Pub/sub messages and keyspace events are compared as multisets. Invalidations may be spurious or
//! early, so each one of the reference needs one of the cluster, for that key or for all, that came after
//! the reference's previous one.

use super::table::{members, text};
use quorate_resp::Value;
use std::collections::BTreeMap;

/// The channel on which RESP2 clients receive redirected invalidations.
const INVALIDATIONS: &str = "__redis__:invalidate";

/// Whether a value is a message rather than a reply. The load's data has none of these words.
pub(super) fn is_message(value: &Value) -> bool {
    let kind = members(Some(value)).first().map(text).unwrap_or_default();
    ["message", "pmessage", "smessage", "invalidate", "tracking-redir-broken"].contains(&&*kind)
}

/// A key, or `None` for all keys.
type Invalidated = Option<Value>;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Ledger {
    /// Sent by the reference only.
    missing: Vec<Value>,
    /// Sent by the cluster only.
    surplus: Vec<Value>,
    /// Counts invalidations, to order them.
    clock: u64,
    /// When the cluster last invalidated each.
    invalidated: BTreeMap<Invalidated, u64>,
    /// The reference's last invalidation of each was matched at this time.
    matched: BTreeMap<Invalidated, u64>,
    /// Invalidations of the reference that the cluster has not matched.
    owed: Vec<Invalidated>,
}

impl Ledger {
    /// Adds what both sides have sent since the last call.
    pub(super) fn add(&mut self, from_cluster: Vec<Value>, from_reference: Vec<Value>) {
        for message in from_cluster {
            self.clock += 1;
            match invalidations(&message) {
                Some(keys) => self.invalidated.extend(keys.into_iter().map(|it| (it, self.clock))),
                None if is_miss_of_reserved_key(&message) => {}
                None => self.surplus.push(message),
            }
        }
        for message in from_reference {
            match invalidations(&message) {
                Some(keys) => self.owed.extend(keys),
                None if is_miss_of_reserved_key(&message) => {}
                None => self.missing.push(message),
            }
        }
        self.missing.retain(|message| {
            let at = self.surplus.iter().position(|other| other == message);
            at.map(|at| self.surplus.remove(at)).is_none()
        });
        // One invalidation of the cluster settles all that are owed for its key.
        let last = |times: &BTreeMap<_, u64>, key| times.get(&key).max(times.get(&None)).copied();
        let is_paid = |key: &mut Invalidated| {
            last(&self.invalidated, key.clone()) > last(&self.matched, key.clone())
        };
        let paid: Vec<_> = self.owed.extract_if(.., is_paid).collect();
        self.matched.extend(paid.into_iter().map(|key| (key, self.clock)));
    }

    /// What the cluster has yet to send, in words.
    pub(super) fn outstanding(&self) -> Option<String> {
        let missing = self.missing.first().map(|message| format!("{message:?}"));
        missing.or_else(|| {
            self.owed.first().map(|key| match key {
                Some(key) => format!("an invalidation of {key:?}"),
                None => "an invalidation of all keys".into(),
            })
        })
    }

    /// A fault may cost messages, but no invalidations.
    pub(super) fn forgive_messages(&mut self) {
        self.missing.clear();
    }

    /// The connection has changed what it tracks, or how it can be told.
    pub(super) fn forgive_invalidations(&mut self) {
        self.owed.clear();
    }

    /// The connection could not receive invalidations until now, so the early ones were dropped.
    pub(super) fn begin_hearing(&mut self) {
        self.clock += 1;
        self.invalidated.insert(None, self.clock);
    }

    pub(super) fn take_surplus(&mut self) -> Vec<Value> {
        std::mem::take(&mut self.surplus)
    }
}

/// A cluster does not look for the reserved keys that a `SORT` pattern names.
fn is_miss_of_reserved_key(message: &Value) -> bool {
    let has = |part| members(Some(message)).iter().any(|it| text(it).contains(part));
    has("keymiss") && has("\0quorate:")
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
        ledger.add(invalidate(Value::Null), Vec::new());
        ledger.add(Vec::new(), key());
        assert_eq!(ledger.outstanding(), None, "the client has already dropped the key");
        ledger.add(Vec::new(), key());
        assert_eq!(ledger.outstanding().as_deref(), Some("an invalidation of \"k\""));
        ledger.add(key(), Vec::new());
        assert_eq!(ledger.outstanding(), None);
    }

    #[test]
    fn messages_are_counted() {
        let message = || Value::Push(["message", "news", "text"].map(Value::bulk).into());
        let mut ledger = Ledger::default();
        ledger.add(vec![message()], vec![message(), message()]);
        assert!(ledger.outstanding().is_some());
        ledger.add(vec![message(), message()], Vec::new());
        assert_eq!((ledger.outstanding(), ledger.take_surplus()), (None, vec![message()]));
    }
}
