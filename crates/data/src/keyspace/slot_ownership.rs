//! A shard's replicated migration state: which keys are moving, and in which phase.
//!
//! A shard may hold keys that it does not serve: incoming keys that the source still serves, and
//! leftovers of keys that have moved away. Its log records the phase of each migration:
//!
//! ```text
//!             source                              target
//!  (nothing)  serves and sends the keys           Incoming: holds them, hidden
//!  Sealed     stops serving them                  …
//!             …                                   Opened: serves them
//!  Given      …                                   …
//!  Left       the cluster map agrees;             (nothing)
//!             leftovers are hidden and deleted
//!  (nothing)
//! ```
//!
//! Once the cluster map reflects a migration, the shard's leader needs at least that version of the
//! map, the `floor`.
//!
//! ```text
//! record   format u8 = 1 │ floor │ ( id │ other │ role u8 │ attempt u64 │ keys │ part ) …
//! ```
//!
//! Numbers without a type are varints; `place.rs` has the layout of a part.

use crate::place::Part;
use quorate_base::codec::{Reader, put_varint};
use quorate_base::{Millis, ShardId};

const FORMAT: u8 = 1;

/// How long an expired key waits for the end of its migration.
/// At the bound: both shards delete it, and only the source may send the event.
const EXPIRY_DELAY_MS_MAX: Millis = 5_000;

/// The migrations that a shard takes part in.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SlotOwnership {
    /// The oldest cluster map version with which a replica may serve.
    pub floor: u64,
    /// Migrations in progress, sorted by id, which is their order of creation.
    pub shares: Vec<Share>,
}

/// A shard's side of a migration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Share {
    /// The migration's id.
    pub id: u64,
    /// The shard at the other side.
    pub other: ShardId,
    /// The migrating keys.
    pub part: Part,
    /// This side's phase.
    pub role: Role,
    /// How many keys are hidden.
    pub keys: u64,
}

/// The phase of one side of a migration. An attempt has a random id; data of other attempts is
/// rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// The target is receiving keys in this attempt.
    Incoming(u64),
    /// The target serves the keys.
    Opened,
    /// The source has stopped serving the keys in this attempt.
    Sealed(u64),
    /// The source knows that the target has all keys.
    Given,
    /// The cluster map agrees; the source only has to delete its leftovers.
    Left,
}

/// Whether a shard serves a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyOwnership {
    /// The key is not migrating.
    Usual,
    /// This shard is the target and serves the key.
    Opened,
    /// This shard is the target, but does not serve the key yet.
    Incoming,
    /// This shard is the source and has stopped serving the key.
    Sealed,
    /// The key has moved to the given shard.
    Given(ShardId),
}

impl SlotOwnership {
    /// Whether no migration is in progress.
    #[inline]
    pub fn is_plain(&self) -> bool {
        self.shares.is_empty()
    }

    /// Returns the state of a key in the space with the prefix `space`. Migrations of enclosing
    /// spaces are ignored.
    pub fn standing(&self, space: &[u8], place: u64, key: &[u8]) -> KeyOwnership {
        let concerns = |share: &&Share| {
            share.part.prefix.len() >= space.len() && share.part.contains(place, key)
        };
        let share = self.shares.iter().rev().find(concerns);
        match share.map(|share| (share.role, share.other)) {
            None => KeyOwnership::Usual,
            Some((Role::Incoming(_), _)) => KeyOwnership::Incoming,
            Some((Role::Opened, _)) => KeyOwnership::Opened,
            Some((Role::Sealed(_), _)) => KeyOwnership::Sealed,
            Some((Role::Given | Role::Left, other)) => KeyOwnership::Given(other),
        }
    }

    /// Whether a migration hides the key from clients of this shard.
    pub fn hides(&self, place: u64, key: &[u8]) -> bool {
        !self.is_plain()
            && matches!(
                self.standing(b"", place, key),
                KeyOwnership::Incoming | KeyOwnership::Given(_)
            )
    }

    /// Whether a key that expired `overdue_ms` ago stays until it is clear which shard reports that.
    pub(crate) fn delays_expiry(&self, place: u64, key: &[u8], overdue_ms: Millis) -> bool {
        overdue_ms < EXPIRY_DELAY_MS_MAX
            && matches!(
                self.standing(b"", place, key),
                KeyOwnership::Incoming | KeyOwnership::Sealed
            )
    }

    /// Returns the number of hidden keys.
    pub fn hidden_keys(&self) -> u64 {
        let hides =
            |share: &&Share| matches!(share.role, Role::Incoming(_) | Role::Given | Role::Left);
        self.shares.iter().filter(hides).map(|share| share.keys).sum()
    }

    /// Whether the leader's cluster map names the right shard for all of these keys.
    pub fn is_settled(&self) -> bool {
        let settled = |share: &Share| matches!(share.role, Role::Incoming(_) | Role::Left);
        self.shares.iter().all(settled)
    }

    /// Whether any keys are sealed.
    pub fn is_sealed(&self) -> bool {
        self.shares.iter().any(|share| matches!(share.role, Role::Sealed(_)))
    }

    /// Returns this shard's side of a migration.
    pub fn share(&self, id: u64) -> Option<&Share> {
        self.shares.iter().find(|share| share.id == id)
    }

    /// Adds or updates a migration.
    pub fn put(&mut self, share: Share) {
        self.shares.retain(|other| other.id != share.id);
        self.shares.push(share);
        self.shares.sort_unstable_by_key(|share| share.id);
    }

    /// Removes a migration.
    pub fn remove(&mut self, id: u64) {
        self.shares.retain(|share| share.id != id);
    }

    /// Invalidates incoming attempts after a clear, so that their keys are sent again.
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

    /// Returns `None` if the record is malformed.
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
        assert_eq!(ownership.standing(b"", place, b"a:1"), KeyOwnership::Usual);
        ownership.put(share(5, Role::Incoming(1 << 60)));
        ownership.put(share(2, Role::Given));
        assert!(ownership.hides(place, b"a:1") && !ownership.hides(place, b"b:1"));
        assert_eq!(ownership.hidden_keys(), 6);
        ownership.put(share(5, Role::Opened));
        assert_eq!(ownership.standing(b"", place, b"a:1"), KeyOwnership::Opened);
        assert_eq!(SlotOwnership::decode(&ownership.encode()), Some(ownership.clone()));
        assert_eq!(
            ownership.standing(b"a:1", place, b"a:1"),
            KeyOwnership::Usual,
            "of another space"
        );
        ownership.remove(5);
        assert_eq!(ownership.standing(b"", place, b"a:1"), KeyOwnership::Given(7));
        ownership.put(share(6, Role::Incoming(4)));
        ownership.on_cleared();
        assert_eq!(ownership.share(6).map(|share| share.role), Some(Role::Incoming(0)));
        assert_eq!(ownership.hidden_keys(), 0);
    }
}
