//! Which keys of a shard are handed over, and how far that is: part of the shard's state.
//!
//! A shard may hold keys that it does not serve: copies on their way in, which somebody else still
//! serves, and what is left of those that went. So its log says of each handover how it stands:
//!
//! ```text
//!             who gives                           who gets
//!  (nothing)  serves, and copies                  Incoming: holds copies, hidden
//!  Sealed     serves none of these keys any more  …
//!             …                                   Opened: serves them
//!  Given      …                                   …
//!  Left       the cluster map says so by now:     (nothing)
//!             what is left is hidden, and goes
//!  (nothing)
//! ```
//!
//! When the cluster map says the same, whoever leads the shard needs one that is as new from then
//! on: that is the `floor`.
//!
//! ```text
//! record   format u8 = 1 │ floor │ ( id │ other │ role u8 │ attempt u64 │ keys │ part ) …
//! ```
//!
//! Numbers without a type are varints; `place.rs` draws a part.

use crate::place::Part;
use quorate_base::codec::{Reader, put_varint};
use quorate_base::{Millis, ShardId};

const FORMAT: u8 = 1;

/// How long an expired key waits for the end of its migration.
/// At the bound: both shards delete it, and only the source may send the event.
const EXPIRY_DELAY_MS_MAX: Millis = 5_000;

/// What a shard has to do with handovers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SlotOwnership {
    /// A replica whose node knows only an older cluster map serves nobody.
    pub floor: u64,
    /// Handovers under way; later ones have greater ids and stand behind.
    pub shares: Vec<Share>,
}

/// A shard's side of a handover.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Share {
    /// Which handover.
    pub id: u64,
    /// The shard at the other side.
    pub other: ShardId,
    /// Which keys.
    pub part: Part,
    /// How it stands.
    pub role: Role,
    /// How many keys are hidden.
    pub keys: u64,
}

/// See the module. An attempt is a random number: what belongs to another one is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Copies are here, of this attempt.
    Incoming(u64),
    /// They count.
    Opened,
    /// Nothing of it changes here any more, in this attempt.
    Sealed(u64),
    /// The other shard has it all.
    Given,
    /// And everybody knows: only what is left here must go.
    Left,
}

/// Whether a shard serves a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// It has nothing to do with a handover.
    Usual,
    /// It got it.
    Opened,
    /// Somebody else serves it so far.
    Incoming,
    /// Nobody serves it, for a moment.
    Sealed,
    /// This shard serves it.
    Given(ShardId),
}

impl SlotOwnership {
    /// True where there is nothing to look at.
    #[inline]
    pub fn is_plain(&self) -> bool {
        self.shares.is_empty()
    }

    /// How a key stands that belongs to the space with the prefix `space`. What is handed over of a
    /// space around that one has nothing to do with it.
    pub fn standing(&self, space: &[u8], place: u64, key: &[u8]) -> Standing {
        let concerns = |share: &&Share| {
            share.part.prefix.len() >= space.len() && share.part.contains(place, key)
        };
        let share = self.shares.iter().rev().find(concerns);
        match share.map(|share| (share.role, share.other)) {
            None => Standing::Usual,
            Some((Role::Incoming(_), _)) => Standing::Incoming,
            Some((Role::Opened, _)) => Standing::Opened,
            Some((Role::Sealed(_), _)) => Standing::Sealed,
            Some((Role::Given | Role::Left, other)) => Standing::Given(other),
        }
    }

    /// Whether a key is here and does not count.
    pub fn hides(&self, place: u64, key: &[u8]) -> bool {
        !self.is_plain()
            && matches!(self.standing(b"", place, key), Standing::Incoming | Standing::Given(_))
    }

    /// Whether a key that expired `overdue_ms` ago stays until it is clear which shard reports that.
    pub(crate) fn delays_expiry(&self, place: u64, key: &[u8], overdue_ms: Millis) -> bool {
        overdue_ms < EXPIRY_DELAY_MS_MAX
            && matches!(self.standing(b"", place, key), Standing::Incoming | Standing::Sealed)
    }

    /// How many keys are here and do not count.
    pub fn hidden_keys(&self) -> u64 {
        let hides =
            |share: &&Share| matches!(share.role, Role::Incoming(_) | Role::Given | Role::Left);
        self.shares.iter().filter(hides).map(|share| share.keys).sum()
    }

    /// Whether all of a shard's keys are served by whoever the cluster map of its leader names.
    pub fn is_settled(&self) -> bool {
        let settled = |share: &Share| matches!(share.role, Role::Incoming(_) | Role::Left);
        self.shares.iter().all(settled)
    }

    /// Whether nobody serves some of its keys at the moment.
    pub fn is_sealed(&self) -> bool {
        self.shares.iter().any(|share| matches!(share.role, Role::Sealed(_)))
    }

    /// This shard's side of a handover.
    pub fn share(&self, id: u64) -> Option<&Share> {
        self.shares.iter().find(|share| share.id == id)
    }

    /// Notes how a handover stands.
    pub fn put(&mut self, share: Share) {
        self.shares.retain(|other| other.id != share.id);
        self.shares.push(share);
        self.shares.sort_unstable_by_key(|share| share.id);
    }

    /// Forgets a handover.
    pub fn remove(&mut self, id: u64) {
        self.shares.retain(|share| share.id != id);
    }

    /// All keys were dropped: copies that were on their way in must come anew.
    pub(crate) fn on_cleared(&mut self) {
        for share in &mut self.shares {
            share.keys = 0;
            if let Role::Incoming(attempt) = &mut share.role {
                *attempt = 0;
            }
        }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = vec![FORMAT];
        put_varint(&mut out, self.floor);
        for share in &self.shares {
            put_varint(&mut out, share.id);
            put_varint(&mut out, u64::from(share.other));
            let (role, attempt) = match share.role {
                Role::Incoming(attempt) => (1, attempt),
                Role::Opened => (2, 0),
                Role::Sealed(attempt) => (3, attempt),
                Role::Given => (4, 0),
                Role::Left => (5, 0),
            };
            out.push(role);
            out.extend_from_slice(&attempt.to_le_bytes());
            put_varint(&mut out, share.keys);
            share.part.encode(&mut out);
        }
        out
    }

    /// `None` if it makes no sense.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = Reader::new(bytes);
        if reader.u8()? != FORMAT {
            return None;
        }
        let mut ownership = Self { floor: reader.varint()?, shares: Vec::new() };
        while !reader.is_empty() {
            let (id, other) = (reader.varint()?, reader.varint()?.try_into().ok()?);
            let (role, attempt) = (reader.u8()?, reader.u64()?);
            let role = match role {
                1 => Role::Incoming(attempt),
                2 => Role::Opened,
                3 => Role::Sealed(attempt),
                4 => Role::Given,
                5 => Role::Left,
                _ => return None,
            };
            let keys = reader.varint()?;
            ownership.shares.push(Share {
                id,
                other,
                part: Part::decode(&mut reader)?,
                role,
                keys,
            });
        }
        Some(ownership)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::place::place_hash;

    #[test]
    fn the_latest_migration_says_how_a_key_stands() {
        let place = place_hash(1, b"a:1");
        let part = Part { prefix: b"a:".to_vec(), first: 0, last: 16_383 };
        let share = |id, role| Share { id, other: 7, part: part.clone(), role, keys: 3 };
        let mut ownership = SlotOwnership { floor: 9, shares: Vec::new() };
        assert_eq!(ownership.standing(b"", place, b"a:1"), Standing::Usual);
        ownership.put(share(5, Role::Incoming(1 << 60)));
        ownership.put(share(2, Role::Given));
        assert!(ownership.hides(place, b"a:1") && !ownership.hides(place, b"b:1"));
        assert_eq!(ownership.hidden_keys(), 6);
        ownership.put(share(5, Role::Opened));
        assert_eq!(ownership.standing(b"", place, b"a:1"), Standing::Opened);
        assert_eq!(SlotOwnership::decode(&ownership.encode()), Some(ownership.clone()));
        assert_eq!(ownership.standing(b"a:1", place, b"a:1"), Standing::Usual, "of another space");
        ownership.remove(5);
        assert_eq!(ownership.standing(b"", place, b"a:1"), Standing::Given(7));
        ownership.put(share(6, Role::Incoming(4)));
        ownership.on_cleared();
        assert_eq!(ownership.share(6).map(|share| share.role), Some(Role::Incoming(0)));
        assert_eq!(ownership.hidden_keys(), 0);
    }
}
