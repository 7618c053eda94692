//! Applies a remote operation to a key that may have changed concurrently.

use super::Eventual;
use super::batch::{Batch, Change, Changes, Format, Operation, Sum};
use super::cell::Cell;
use super::conflicts::{Conflict, Conflicts};
use super::demand::Demand;
use super::dot::{Dot, VersionVector};
use super::histories::Histories;
use super::history::History;
use crate::keyspace::effects::ApplyError;
use crate::keyspace::{Expiry, Keyspace};
use crate::place::place_hash;
use crate::table::TableError;
use crate::types::merge;
use crate::value::entry::{Entry, Kind};
use crate::value::sorted::Val;
use quorate_base::Millis;

impl Keyspace {
    /// Merges all operations of a batch. Nothing is recorded, and no key expires meanwhile.
    pub(super) fn merge(
        &mut self,
        eventual: &mut Eventual,
        batch: &Batch<'_>,
    ) -> Result<(), ApplyError> {
        let Eventual { me, seen, histories, conflicts, has_skipped, .. } = eventual;
        let (mut applied, mut adopted) = (seen.clone(), None);
        applied.add(batch.dot);
        for operation in batch.operations() {
            match &operation {
                Operation::Clear => {
                    self.merge_clear(histories, conflicts, batch, &applied)?;
                    *has_skipped |= !self.skipped().is_empty();
                }
                Operation::Roster { .. } | Operation::Ask => {}
                Operation::Adopted(dot) => {
                    adopted = Some(*dot).filter(|_| batch.format == Format::V2);
                }
                Operation::Conflict(conflict) => conflicts.note(Conflict::clone(conflict)),
                Operation::Local(_) if Some(batch.dot.replica) != *me => {}
                Operation::Local(effect) | Operation::Ownership(effect) => {
                    self.replay_effect(effect)?;
                }
                _ => {
                    let key = operation.key().expect("all others have a key");
                    let place = place_hash(self.index.seed(), key);
                    *has_skipped |= !self.merge_or_skip(place, |keyspace| {
                        if let Operation::Set { unread: flags @ 1.., .. } = operation {
                            keyspace.set_unread(place, key, b"", None, flags);
                        }
                        if !keyspace.resident {
                            Demand::of(&operation, batch, histories.get(place, key))
                                .load(keyspace, place, key)?;
                        }
                        histories.change(place, key, batch.dot, |history| {
                            let mut merging =
                                Merging { keyspace, place, key, history, conflicts, batch };
                            if let Some(old) = adopted {
                                merging.note_replaced(&operation, old);
                            }
                            merging.merge(&operation, &applied)
                        })
                    })?;
                }
            }
        }
        Ok(())
    }

    /// Runs `change` with nothing recorded, and with expired keys visible. It must load the elements
    /// that it uses.
    pub(crate) fn unrecorded<T>(&mut self, change: impl FnOnce(&mut Self) -> T) -> T {
        let (silent, keeps) = (self.recorder.silence(true), self.keep_expired(true));
        let result = self.with_partial_values(change);
        self.recorder.silence(silent);
        self.keep_expired(keeps);
        result
    }

    /// Returns the visible string, or the element `sub` of a collection of this type.
    pub(super) fn value_of(&self, place: u64, key: &[u8], kind: Kind, sub: &[u8]) -> Option<Val> {
        let entry = self.peek(place, key)?;
        let value = match kind {
            Kind::String => entry.value(),
            _ => entry.coll().filter(|coll| coll.kind() == kind).and_then(|coll| coll.get(sub)),
        };
        value.map(Val::from_slice)
    }

    /// Drops all data except the writes that the batch's author had not seen.
    fn merge_clear(
        &mut self,
        histories: &mut Histories,
        conflicts: &mut Conflicts,
        batch: &Batch<'_>,
        applied: &VersionVector,
    ) -> Result<(), TableError> {
        let mut left = Vec::new();
        for (key, mut history) in histories.take_all() {
            let place = place_hash(self.index.seed(), &key);
            let demand = Demand::of(&Operation::Clear, batch, Some(&history));
            let load = |it: &mut Self| {
                if demand.is_empty() { Ok(()) } else { demand.load(it, place, &key) }
            };
            if !self.merge_or_skip(place, load)? {
                continue;
            }
            history.begin(&Operation::Clear, batch);
            Merging { keyspace: self, place, key: &key, history: &mut history, conflicts, batch }
                .hold();
            if !history.is_empty() {
                left.push((place, key, history));
            }
        }
        // Clear even an empty shard: the table may have histories.
        self.place_clear();
        for (place, key, found) in left {
            histories.change(place, &key, batch.dot, |history| {
                *history = found;
                let mut merging =
                    Merging { keyspace: self, place, key: &key, history, conflicts, batch };
                merging.show()?;
                merging.show_lifetime(merging.history.lifetime.until().flatten(), applied);
                Ok::<(), TableError>(())
            })?;
        }
        Ok(())
    }
}

/// The context for merging an operation into one key.
struct Merging<'a> {
    keyspace: &'a mut Keyspace,
    place: u64,
    key: &'a [u8],
    history: &'a mut History,
    conflicts: &'a mut Conflicts,
    batch: &'a Batch<'a>,
}

impl Merging<'_> {
    fn merge(
        &mut self,
        operation: &Operation<'_>,
        applied: &VersionVector,
    ) -> Result<(), TableError> {
        self.history.begin(operation, self.batch);
        let before = self.entry().and_then(Entry::expiry);
        let before = before.filter(|_| !operation.ends_lifetime());
        let expiry = self.history.lifetime.until().unwrap_or(before);
        match operation {
            Operation::Set { value, sum, raw, .. } => {
                self.set_string(value, sum.as_ref(), expiry, *raw)?;
            }
            Operation::Open { kind, changes, encoding, .. } => {
                self.change_elements(*kind, changes, *encoding)?;
            }
            Operation::Delete { .. } => {
                self.hold();
                self.show()?;
            }
            _ => {}
        }
        self.show_lifetime(expiry, applied);
        Ok(())
    }

    fn set_string(
        &mut self,
        value: &[u8],
        sum: Option<&Sum<'_>>,
        expiry: Option<Millis>,
        raw: bool,
    ) -> Result<(), TableError> {
        if self.history.has_other_than(Kind::String) {
            self.hold();
            self.put_unseen(Kind::String, b"", value, sum);
            return self.show();
        }
        let shown = || self.keyspace.value_of(self.place, self.key, Kind::String, b"");
        let other = self.history.change(Kind::String, b"", |cell| {
            let shows = cell.put(self.batch, value, sum, shown);
            note_losses(
                self.conflicts,
                (self.key, Kind::String, b""),
                cell,
                (self.batch.dot, sum),
                shown,
            );
            cell.seen(shows, shown)
        });
        let (value, raw) = other.as_deref().map_or((value, raw), |other| (other, false));
        let expiry = expiry.map_or(Expiry::Never, Expiry::At);
        self.keyspace.set_string(self.place, self.key, value, expiry, raw)
    }

    fn change_elements(
        &mut self,
        kind: Kind,
        changes: &Changes<'_>,
        encoding: u8,
    ) -> Result<(), TableError> {
        let shows_other = self.entry().is_some_and(|entry| entry.kind() != kind);
        if shows_other || self.history.has_other_than(kind) {
            return self.change_unseen_elements(kind, changes);
        }
        let mut coll = self.keyspace.open(self.place, self.key, kind)?;
        for change in changes.merged(kind) {
            let sub = change.sub();
            let shown = || coll.get(sub).map(Val::from_slice);
            let (other, val) = match &change {
                Change::Put { val, sum, .. } => {
                    let other = self.history.change(kind, sub, |cell| {
                        let shows = cell.put(self.batch, val, sum.as_ref(), shown);
                        note_losses(
                            self.conflicts,
                            (self.key, kind, sub),
                            cell,
                            (self.batch.dot, sum.as_ref()),
                            shown,
                        );
                        cell.seen(shows, shown)
                    });
                    (other, Some(*val))
                }
                Change::Remove { .. } => {
                    let (is_gone, other) = self.history.change(kind, sub, |cell| {
                        cell.forget(|dot| self.batch.saw(dot));
                        note_unmerged(self.conflicts, (self.key, kind, sub), cell);
                        (cell.is_plain(), cell.value())
                    });
                    if !is_gone && other.is_none() {
                        // The author had not seen the current value.
                        continue;
                    }
                    (other, None)
                }
            };
            merge::place(&mut coll, sub, other.as_deref().or(val));
        }
        if !coll.is_empty() {
            let encoding = coll.encoding().max(encoding);
            coll.set_encoding(encoding);
        }
        Ok(())
    }

    /// Changes elements while the key has values of several types, only one of them visible.
    fn change_unseen_elements(
        &mut self,
        kind: Kind,
        changes: &Changes<'_>,
    ) -> Result<(), TableError> {
        self.hold();
        for change in changes.merged(kind) {
            match change {
                Change::Put { sub, val, sum } => self.put_unseen(kind, sub, val, sum.as_ref()),
                Change::Remove { sub } => {
                    self.history.change(kind, sub, |cell| cell.forget(|dot| self.batch.saw(dot)));
                }
            }
        }
        self.show()
    }

    /// Puts a value that may not be visible.
    fn put_unseen(&mut self, kind: Kind, sub: &[u8], value: &[u8], sum: Option<&Sum<'_>>) {
        self.history.change(kind, sub, |cell| {
            cell.put(self.batch, value, sum, || None);
            cell.hold(|| Some(Val::from_slice(value)));
        });
    }

    /// Copies the visible values of all cells out of the keyspace.
    fn hold(&mut self) {
        for (kind, sub, cell) in self.history.values_mut() {
            cell.hold(|| self.keyspace.value_of(self.place, self.key, kind, sub));
        }
    }

    /// Rebuilds the key from its held cells; everything else was replaced. The type written last
    /// wins.
    fn show(&mut self) -> Result<(), TableError> {
        self.note_hidden_type();
        for (kind, sub, cell) in self.history.values() {
            note_unmerged(self.conflicts, (self.key, kind, sub), cell);
        }
        let (keyspace, place, key) = (&mut *self.keyspace, self.place, self.key);
        let newest = self.history.values().max_by_key(|(_, _, cell)| cell.dots().max());
        let Some((kind, _, cell)) = newest else {
            return keyspace.delete(place, key).map(drop);
        };
        if kind == Kind::String {
            let value = cell.value().expect("it is held");
            return keyspace.set_string(place, key, &value, Expiry::Never, false);
        }
        keyspace.delete(place, key)?;
        let mut coll = keyspace.open(place, key, kind)?;
        for (_, sub, cell) in self.history.values().filter(|(other, ..)| *other == kind) {
            merge::place(&mut coll, sub, cell.value().as_deref());
        }
        Ok(())
    }

    /// Records a conflict if the key has values of a losing type.
    fn note_hidden_type(&mut self) {
        let newest = |but: Option<Kind>| {
            let values = self.history.values().filter(|(kind, ..)| Some(*kind) != but);
            let dated = values.filter_map(|(kind, _, cell)| Some((cell.dots().max()?, kind, cell)));
            dated.max_by_key(|(dot, ..)| *dot)
        };
        let Some((winner, shown, _)) = newest(None) else { return };
        let Some((loser, kind, cell)) = newest(Some(shown)) else { return };
        let value = cell.value().filter(|_| kind == Kind::String).unwrap_or_default();
        self.conflicts.note(Conflict::new(self.key, kind, (b"", &value), [loser, winner]));
    }

    /// Records the values that the adopted batch `old` replaces as conflicts, since it may not have
    /// seen them. Batches of format 3 list their own conflicts.
    fn note_replaced(&mut self, operation: &Operation<'_>, old: Dot) {
        let Some(entry) = self.keyspace.peek(self.place, self.key) else { return };
        let mut note = |lost: (&[u8], &[u8])| {
            self.conflicts.note(Conflict::new(self.key, entry.kind(), lost, [Dot::STABLE, old]));
        };
        let whole = (&b""[..], entry.value().unwrap_or_default());
        match (operation, entry.coll()) {
            (Operation::Set { sum: Some(_), .. }, None) => {}
            (Operation::Set { value, .. }, None) if *value == whole.1 => {}
            (Operation::Open { kind, changes, .. }, Some(coll)) if coll.kind() == *kind => {
                for change in changes.merged(*kind) {
                    let Some(there) = coll.get(change.sub()) else { continue };
                    match change {
                        Change::Put { val, ref sum, .. } if sum.is_some() || val == there => {}
                        _ => note((change.sub(), there)),
                    }
                }
            }
            (Operation::Expire { .. } | Operation::Delete { because_expired: true, .. }, _) => {}
            _ => note(whole),
        }
    }

    /// Applies the merged expiry, if the key exists.
    fn show_lifetime(&mut self, expiry: Option<Millis>, applied: &VersionVector) {
        let found = self.entry().map(Entry::expiry);
        let is_said = self.history.lifetime.until().is_some();
        self.history.lifetime.gone =
            (found.is_none() && is_said).then(|| Box::new(applied.clone()));
        if found.is_some_and(|found| found != expiry) {
            self.keyspace.set_expiry(self.place, self.key, expiry);
        }
    }

    fn entry(&self) -> Option<&Entry> {
        self.keyspace.peek(self.place, self.key)
    }
}

/// Records what is lost by an assignment or increment that `cell` has just taken. `shown` returns the
/// previous value.
fn note_losses(
    conflicts: &mut Conflicts,
    (key, kind, sub): (&[u8], Kind, &[u8]),
    cell: &Cell,
    (dot, sum): (Dot, Option<&Sum<'_>>),
    shown: impl FnOnce() -> Option<Val>,
) {
    if let Some(Sum { by, .. }) = sum {
        if shown().is_some_and(|before| !by.adds_to(&before)) {
            conflicts.note(Conflict::unmerged(key, kind, sub, (by.command(), dot)));
        }
        return;
    }
    if let Some((lost, dots)) = cell.loser(dot) {
        conflicts.note(Conflict::new(key, kind, (sub, lost), dots));
    }
    note_unmerged(conflicts, (key, kind, sub), cell);
}

fn note_unmerged(conflicts: &mut Conflicts, (key, kind, sub): (&[u8], Kind, &[u8]), cell: &Cell) {
    cell.unmerged()
        .into_iter()
        .for_each(|it| conflicts.note(Conflict::unmerged(key, kind, sub, it)));
}
