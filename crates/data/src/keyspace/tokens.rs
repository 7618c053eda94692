//! The tokens with which `WATCH` and cross-shard transactions detect that a key has changed.
//!
//! A token is a version, masked with the id of the shard that issued it. Equal tokens prove that a key
//! is unchanged. The converse should hold too, because some clients do not retry a failed `EXEC`:
//!
//! - An existing key has its entry's version, which is equal on all replicas.
//! - A missing key has a recent version of the shard, at which it was missing. The leader repeats that
//!   token until the key is deleted again. A later leader accepts it if the shard's latest deletions
//!   show that the key has been missing ever since.
//! - A migration or a planned change of leader logs the tokens of recently watched keys, and all
//!   replicas repeat each until its key changes.
//!
//! All of this is bounded and in memory only. Forgetting is safe: the key then gets a new token.
//!
//! ```text
//! watches   ( key │ token u64 │ until varint, 0 for a missing key ) …
//! ```

mod deletions;
mod recent;
#[cfg(test)]
mod tests;

use super::field_expiry::first_field_expiry;
use super::slot_ownership::{Role, SlotOwnership};
use super::{DELETION_CELLS, Keyspace, version, version_index};
use crate::place::Part;
use crate::table::TableError;
use crate::value::entry::Entry;
use crate::value::gap::Depth;
use deletions::DeletionLog;
use quorate_base::codec::{Reader, put_bytes, put_varint};
use quorate_base::hash::hash64;
use quorate_base::{Index, Millis};
use recent::Recent;

/// Missing keys of one shard whose tokens are sure to be remembered, the most recently asked for.
/// At the bound: a `WATCH` of the oldest depends on the shard's latest deletions.
const ABSENCES_MAX: usize = 16_384;

/// The most recently watched keys of one shard, whose tokens are sure to migrate with them.
/// At the bound: a migration fails a `WATCH` of the oldest.
const WATCHED_MAX: usize = 4_096;

/// The longest key whose token migrates with it.
/// At the bound: a migration fails a `WATCH` of the key.
const WATCHED_KEY_BYTES_MAX: usize = 1_024;

/// A key of this shard that a client has watched.
#[derive(Debug)]
struct Watched {
    key: Box<[u8]>,
    inherited: Option<Inherited>,
}

/// The token that another shard or an earlier leader has issued for an existing key.
#[derive(Clone, Copy, Debug)]
struct Inherited {
    token: u64,
    /// The version at which the key arrived. A later one is a change.
    arrived: u64,
    /// When its first field expires. The target may have removed that field before the key arrived.
    until: Millis,
}

/// What a shard remembers to keep its tokens stable.
#[derive(Debug)]
pub(super) struct Tokens {
    absences: Recent<u64, ABSENCES_MAX>,
    watched: Recent<Watched, WATCHED_MAX>,
    deletions: DeletionLog,
    /// The version at which the shard last took over keys. It knows nothing of their earlier history.
    opened: u64,
    /// The commit index. Eventual shards have none, since their replicas number versions separately.
    committed: Option<Index>,
}

impl Tokens {
    /// Starts with the deletions up to `version` unknown.
    pub(super) fn new(version: u64) -> Self {
        Self {
            absences: Recent::default(),
            watched: Recent::default(),
            deletions: DeletionLog::new(version),
            opened: 0,
            committed: None,
        }
    }

    fn watch(&mut self, place: u64, key: &[u8]) -> &mut Watched {
        self.watched.touch(place, || Watched { key: key.into(), inherited: None })
    }

    fn set_absence(&mut self, place: u64, token: u64) {
        *self.absences.touch(place, || token) = token;
    }

    pub(super) fn on_deletion_rolled_back(&mut self) {
        self.deletions.pop();
    }

    pub(super) fn on_cleared(&mut self, version: u64) {
        self.absences = Recent::default();
        self.deletions.forget_until(version);
    }

    pub(super) fn forget_absence(&mut self, place: u64) {
        self.absences.remove(place);
    }
}

impl Keyspace {
    /// Returns whether `key` exists, and a version that changes with every write. It is equal on all
    /// replicas, but for a missing key it also changes when certain other keys are deleted.
    pub fn watch_token(&mut self, key: &[u8]) -> Result<(bool, u64), TableError> {
        let (place, live, version) = self.stored_version(key)?;
        Ok((live, version.unwrap_or(self.deletion_cell(place))))
    }

    /// Returns whether `key` exists, and its token. The token also changes when a field expires.
    pub fn token(&mut self, key: &[u8]) -> Result<(bool, u64), TableError> {
        let (place, live, version) = self.stored_version(key)?;
        let token = match version {
            Some(version) => self.token_of_entry(place, version),
            None => self.token_of_absence(place),
        };
        if !live && version.is_some() {
            // The key has expired, so its removal will not be a change.
            self.tokens.set_absence(place, token);
        }
        Ok(match self.expired_fields(key) {
            0 => (live, token),
            fields => (live, token ^ hash64(fields as u64, b"fields")),
        })
    }

    /// Tells the leader of a strong shard its commit index, from which it derives tokens.
    pub fn note_committed(&mut self, index: Index) {
        self.tokens.committed = Some(index);
    }

    /// Notes that a client watches `key`, so that a migration passes on its token.
    pub fn note_watched(&mut self, key: &[u8]) {
        if key.len() <= WATCHED_KEY_BYTES_MAX {
            self.tokens.watch(self.place(key), key);
        }
    }

    /// Repeats `token` for the missing `key` from now on, if this shard issued it and the key has not
    /// been deleted since. [`Keyspace::token`] notices by itself if the key exists now.
    pub fn accept_absence(&mut self, key: &[u8], token: u64) {
        let (place, tokens) = (self.place(key), &self.tokens);
        let (since, cell) = (token ^ self.mask(), self.deletion_cell(place));
        let Some(committed) = tokens.committed else { return };
        let index = version_index(since);
        // Unmasking another shard's token gives a random number, which is none of these.
        let is_issued = since == cell
            || since == version(index, u32::MAX) && index <= committed.max(self.recorder.index())
            || tokens.deletions.contains(since);
        if tokens.absences.get(place) != Some(&token)
            && is_issued
            && since >= tokens.opened
            && (cell <= since || tokens.deletions.rules_out(place, since))
        {
            self.tokens.set_absence(place, token);
        }
    }

    /// Encodes the tokens of the watched keys: all, or those in a sealed `part`.
    pub fn export_watches(&self, part: Option<&Part>) -> Vec<u8> {
        let mut watches = Vec::new();
        let watched = self.tokens.watched.iter().map(|(place, it)| (place, &it.key));
        for (place, key) in
            watched.filter(|(place, key)| part.is_none_or(|it| it.contains(*place, key)))
        {
            let token = match self.index.get(place, key).filter(|entry| !entry.is_tomb()) {
                Some(entry) => Some((
                    self.token_of_entry(place, entry.version()),
                    first_field_expiry(entry).map_or(Millis::MAX, |at| at.max(1)),
                )),
                // If the key was created and unloaded since, the target has it and ignores this.
                None => self.tokens.absences.get(place).map(|token| (*token, 0)),
            };
            if let Some((token, until)) = token {
                put_bytes(&mut watches, key);
                watches.extend(token.to_le_bytes());
                put_varint(&mut watches, until);
            }
        }
        watches
    }

    /// Logs exported tokens, so that all replicas repeat them. The keys must be unchanged since the export.
    pub fn inherit_watches(&mut self, watches: &[u8]) {
        self.recorder.watches(watches);
        let arrived = version(self.recorder.index(), self.recorder.operation());
        let mut reader = Reader::new(watches);
        while let (Some(key), Some(token), Some(until)) =
            (reader.bytes(), reader.u64(), reader.varint())
        {
            let place = self.place(key);
            let watched = self.tokens.watch(place, key);
            if until > 0 {
                watched.inherited = Some(Inherited { token, arrived, until });
            } else {
                self.tokens.set_absence(place, token);
            }
        }
    }

    /// Records that `key` ceases to exist at `version`.
    #[inline]
    pub(super) fn end_token(&mut self, place: u64, key: &[u8], version: u64) {
        self.tokens.deletions.push(version, place);
        let Some(&absence) = self.tokens.absences.get(place) else { return };
        // Only an entry that was found expired shares its token with the absence.
        let entry = self.index.get(place, key).filter(|entry| !entry.is_tomb());
        if entry.is_none_or(|entry| self.token_of_entry(place, entry.version()) != absence) {
            self.tokens.absences.remove(place);
        }
    }

    /// Forgets the tokens of keys that arrive or leave with the ownership `next`, because they can change
    /// in the other shard.
    pub(super) fn forget_migrated_tokens(&mut self, next: &SlotOwnership) {
        for share in &next.shares {
            let is_new = self.ownership.share(share.id).is_none_or(|old| old.role != share.role);
            if is_new && matches!(share.role, Role::Opened | Role::Given) {
                let (Tokens { absences, watched, .. }, places) =
                    (&mut self.tokens, share.part.places());
                watched.retain(|place, it| !share.part.contains(place, &it.key));
                absences
                    .retain(|place, _| !places.contains(&place) || watched.get(place).is_some());
            }
            if is_new && share.role == Role::Opened {
                self.tokens.opened = version(self.recorder.index(), 0);
            }
        }
    }

    /// Returns the place of `key`, whether it is live, and the version of its entry, even an expired one.
    fn stored_version(&mut self, key: &[u8]) -> Result<(u64, bool, Option<u64>), TableError> {
        let place = self.place(key);
        self.load_record(place, key, Depth::Head)?;
        let live = self.peek(place, key).is_some();
        let entry = self.index.get(place, key).filter(|entry| !entry.is_tomb());
        Ok((place, live, entry.map(Entry::version)))
    }

    fn token_of_entry(&self, place: u64, version: u64) -> u64 {
        match self.tokens.watched.get(place).and_then(|it| it.inherited) {
            Some(it) if version <= it.arrived && self.expired_until() < it.until => it.token,
            _ => version ^ self.mask(),
        }
    }

    fn token_of_absence(&mut self, place: u64) -> u64 {
        let known = self.deletion_cell(place).max(self.tokens.opened);
        // A later leader reuses the versions of entries that were never committed.
        self.observe(known);
        let closed = self.recorder.index().saturating_sub(1);
        let committed = self.tokens.committed.map_or(0, |at| version(at.min(closed), u32::MAX));
        let token = known.max(committed) ^ self.mask();
        *self.tokens.absences.touch(place, || token)
    }

    /// Returns an upper bound on the version of the last deletion at `place`.
    fn deletion_cell(&self, place: u64) -> u64 {
        self.deletions[place as usize % DELETION_CELLS]
    }

    fn mask(&self) -> u64 {
        hash64(0, &self.shard.to_le_bytes())
    }
}
