//! *Holds*: locks in a leader's memory, which keep writers away from what a transaction has read.
//!
//! A hold costs no log entry and stalls no read. It vanishes with its leader, its coordinator's link
//! or its timeout, so it only prevents conflicts: the transaction still validates what it has read.
//! Held keys are not deleted when they expire (`node-router/src/coordinator/time.rs`), and a held shard evicts none.

use quorate_base::Millis;
use quorate_base::ids::NodeId;
use quorate_data::prepared::TransactionId;
use std::collections::BTreeMap;

/// How long a hold lasts whose coordinator neither releases it nor says that its batch has ended.
/// At the bound: it ends, and its transaction retries.
const HOLD_MS: Millis = 15_000;

/// The holds of one shard.
#[derive(Debug, Default)]
pub struct Holds {
    by_key: BTreeMap<Vec<u8>, TransactionId>,
    by_id: BTreeMap<TransactionId, HeldKeys>,
    /// The transaction that holds every key, existing or not.
    whole: Option<TransactionId>,
}

#[derive(Debug)]
struct HeldKeys {
    keys: Vec<Vec<u8>>,
    /// The coordinator's node, unless it is this one.
    peer: Option<NodeId>,
    until: Millis,
    /// The time at which the transaction has last read the keys.
    read_at: Millis,
}

impl Holds {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    pub fn has(&self, id: TransactionId) -> bool {
        self.by_id.contains_key(&id)
    }

    pub fn holder(&self, key: &[u8]) -> Option<TransactionId> {
        self.whole.or_else(|| self.by_key.get(key).copied())
    }

    pub fn holders(&self) -> impl Iterator<Item = TransactionId> {
        self.by_id.keys().copied()
    }

    pub fn holds_shard(&self, id: TransactionId) -> bool {
        self.whole == Some(id)
    }

    /// Whether a transaction holds the whole shard.
    pub(crate) fn has_whole(&self) -> bool {
        self.whole.is_some()
    }

    /// Returns the time at which a transaction has last read here, if it holds all of `keys`.
    pub fn read_at<'a>(
        &self,
        id: TransactionId,
        mut keys: impl Iterator<Item = &'a [u8]>,
    ) -> Option<Millis> {
        let held = self.by_id.get(&id)?;
        keys.all(|key| self.holder(key) == Some(id)).then_some(held.read_at)
    }

    /// Adds keys, or with `None` the whole shard, to a transaction's hold.
    pub fn take(
        &mut self,
        id: TransactionId,
        peer: Option<NodeId>,
        keys: Option<Vec<Vec<u8>>>,
        (now, read_at): (Millis, Millis),
    ) {
        let held =
            self.by_id.entry(id).or_insert(HeldKeys { keys: Vec::new(), peer, until: 0, read_at });
        (held.until, held.read_at) = (now + HOLD_MS, read_at);
        let Some(keys) = keys else {
            self.whole = Some(id);
            return;
        };
        for key in keys {
            let before = self.by_key.insert(key.clone(), id);
            assert!(before.is_none_or(|holder| holder == id), "a key has two holders");
            held.keys.extend(before.is_none().then_some(key));
        }
    }

    /// Ends a transaction's hold. Returns whether it had one.
    pub fn release(&mut self, id: TransactionId) -> bool {
        self.whole.take_if(|holder| *holder == id);
        let Some(held) = self.by_id.remove(&id) else { return false };
        held.keys.iter().for_each(|key| _ = self.by_key.remove(key));
        true
    }

    /// Ends the holds of a node that is gone.
    pub fn release_node(&mut self, node: NodeId) -> bool {
        self.release_where(|held| held.peer == Some(node))
    }

    pub fn expire(&mut self, now: Millis) -> bool {
        self.release_where(|held| held.until <= now)
    }

    fn release_where(&mut self, which: impl Fn(&HeldKeys) -> bool) -> bool {
        let ids = Vec::from_iter(self.by_id.iter().filter(|(_, it)| which(it)).map(|(id, _)| *id));
        ids.iter().for_each(|id| _ = self.release(*id));
        !ids.is_empty()
    }

    pub(crate) fn deadline(&self) -> Option<Millis> {
        self.by_id.values().map(|held| held.until).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_data::requests::RequestId;

    fn id(number: u64) -> TransactionId {
        TransactionId { coordinator: 0, request: RequestId { session: 1, number } }
    }

    #[test]
    fn a_hold_ends_with_its_transaction_its_link_or_its_time() {
        let mut holds = Holds::default();
        holds.take(id(1), None, Some(vec![b"a".to_vec(), b"a".to_vec()]), (0, 0));
        holds.take(id(2), Some(7), Some(vec![b"b".to_vec()]), (0, 0));
        holds.take(id(3), None, Some(vec![b"c".to_vec()]), (5, 0));
        assert_eq!([b"a", b"x"].map(|key| holds.holder(key)), [Some(id(1)), None]);
        assert!(holds.release_node(7) && holds.holder(b"b").is_none());
        assert!(!holds.expire(HOLD_MS - 1) && holds.expire(HOLD_MS));
        assert_eq!(Vec::from_iter(holds.holders()), [id(3)]);
        holds.take(id(3), None, None, (6, 0));
        assert_eq!(holds.holder(b"x"), Some(id(3)));
        assert!(holds.release(id(3)) && holds.is_empty() && holds.holder(b"c").is_none());
    }
}
