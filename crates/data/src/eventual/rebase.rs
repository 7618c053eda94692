//! Rewrites an operation of a retired replica for the value that its key has now.
//!
//! The timestamps tell which writes to that value the retired replica had not seen.
//!
//! | operation | it is left out if there is an unseen |
//! |---|---|
//! | assignment | assignment or increment that is later |
//! | removal | assignment, or an increment that is later |
//! | write of another type | write that is later |
//!
//! Increments always apply, and TTLs follow `lifetime.rs`. This is the ordinary merge, except that the
//! amounts of unseen increments are no longer known: an assignment or removal wins or loses against their sum.

use super::batch::{Batch, Change, Changes, Operation, Sum};
use super::conflicts::Conflict;
use super::demand::Demand;
use super::dot::Dot;
use super::timestamps::{Record, WriteKind};
use super::{Eventual, IS_EVENTUAL};
use crate::keyspace::Keyspace;
use crate::keyspace::effects::{CONFLICT, Recorder};
use crate::keyspace::loading::STEP_PAIRS;
use crate::place::place_hash;
use crate::table::TableError;
use crate::types::merge::is_derived;
use crate::value::entry::{Coll, Entry, Kind};
use crate::value::gap::Depth;
use quorate_base::Millis;

/// The size up to which an adopted batch grows by conflicts and by the elements that a `DEL` removes.
/// At the bound: a `DEL` of a collection with newer elements loses as a whole, and further conflicts are not listed.
const ADOPTED_BYTES_MAX: usize = 64 << 20;
/// The size of a collection with newer elements that is loaded to adopt its `DEL`.
/// At the bound: the `DEL` loses as a whole, and is listed as a conflict.
const ADOPTED_LOAD_BYTES_MAX: u64 = 256 << 20;

/// Returns `head` followed by the operations that stand for one of the batch `old`. The new batch has
/// `bytes` so far.
pub(super) fn rebase(
    keyspace: &mut Keyspace,
    eventual: &Eventual,
    (old, operation): (&Batch<'_>, &Operation<'_>),
    head: &[u8],
    bytes: usize,
) -> Result<Vec<u8>, TableError> {
    let key = operation.key().expect("only operations on keys are adopted");
    let place = place_hash(keyspace.index.seed(), key);
    Demand::named_by(operation).load(keyspace, place, key)?;
    let unseen = unseen(eventual.timestamps.of_key(&keyspace.table, place, key)?, eventual, old);
    if matches!(operation, Operation::Delete { .. })
        && unseen.latest(&[WriteKind::Element]).is_some()
    {
        while let Some(gap) = keyspace.gap(place, key, Depth::Elements)
            && let Some(gap) = keyspace.within(place, key, gap, ADOPTED_LOAD_BYTES_MAX)
            && keyspace.fill(place, key, gap, &mut { STEP_PAIRS })?
        {}
    }
    let mut out = Recorder::default();
    out.set_eventual_header(eventual.me.expect(IS_EVENTUAL), |header| {
        header.extend_from_slice(head);
    });
    out.begin_eventual_batch();
    let entry = keyspace.index.get(place, key).filter(|entry| !entry.is_tomb());
    let mut rebase = Rebase {
        keyspace,
        eventual,
        old,
        place,
        key,
        entry,
        unseen,
        out,
        expiry: entry.map(Entry::expiry),
        conflicts: Vec::new(),
        bytes_left: ADOPTED_BYTES_MAX.saturating_sub(bytes),
    };
    rebase.rewrite(operation)?;
    Ok([rebase.out.take(), rebase.conflicts].concat())
}

/// The part of a record that the author of `old` had not seen.
fn unseen(mut record: Record, eventual: &Eventual, old: &Batch<'_>) -> Record {
    record.drop_seen(old);
    if !eventual.roster.has_timestamps_for(old.dot.replica) {
        // Any value may be unseen. This entry protects none, but lists those that are replaced.
        record.add(WriteKind::Increment, Dot::STABLE);
    }
    record
}

struct Rebase<'a> {
    keyspace: &'a Keyspace,
    eventual: &'a Eventual,
    old: &'a Batch<'a>,
    place: u64,
    key: &'a [u8],
    /// The key as it is now, even if it has expired.
    entry: Option<&'a Entry>,
    unseen: Record,
    out: Recorder,
    /// The expiry of the key after the operations in `out`; none if there is no key then.
    expiry: Option<Option<Millis>>,
    conflicts: Vec<u8>,
    bytes_left: usize,
}

impl Rebase<'_> {
    fn rewrite(&mut self, operation: &Operation<'_>) -> Result<(), TableError> {
        let (old, now) = (self.old, self.keyspace.now());
        let has_passed = |expiry: Option<Millis>| expiry.is_some_and(|at| at <= now);
        if operation.creates_key() && has_passed(self.expiry.flatten()) {
            self.delete(true);
        }
        self.unseen.lifetime.apply_as(operation, old, old.origin, |dot| old.saw_origin(dot));
        let merged_expiry = self.unseen.lifetime.until().flatten();
        let has_unseen = self.unseen.latest(&WriteKind::ALL) > Some(Dot::STABLE);
        let is_removal =
            matches!(operation, Operation::Delete { .. } | Operation::Open { emptied: true, .. });
        let survives = self.entry.is_some() && (has_unseen || !is_removal);
        let kind = self.entry.map(Entry::kind);
        if has_unseen
            && has_passed(operation.inherited_expiry())
            && self.expiry.is_some_and(|it| !has_passed(it))
        {
            self.list_increments(operation);
        }
        match *operation {
            Operation::Delete { because_expired: true, .. }
                if !has_unseen || has_passed(merged_expiry) =>
            {
                self.delete(true);
            }
            Operation::Delete { .. } => self.delete_seen()?,
            Operation::Set { value, ref sum, expiry, keeps_expiry, raw, .. } => {
                let sets_ttl = sum.is_none() && !keeps_expiry;
                let wins = self.claim_type(Kind::String, value)
                    && self.set((value, raw), sum.as_ref(), expiry, sets_ttl);
                if !wins && self.unseen.latest(&[WriteKind::Assign]) < Some(old.origin) {
                    // The winner has no claim that would overrule the loser's TTL.
                    return Ok(());
                }
            }
            Operation::Open { kind, ref changes, encoding, expiry, .. } => {
                let puts = changes.merged(kind).any(|it| matches!(it, Change::Put { .. }));
                if self.entry.map(Entry::kind) == Some(kind) || puts && self.claim_type(kind, b"") {
                    self.change_elements((kind, encoding), changes, expiry)?;
                }
            }
            _ => {}
        }
        if let Some(kind) = kind.filter(|_| is_removal && (!survives || self.entry.is_none())) {
            self.list_ttl(kind);
        }
        let is_explicit = matches!(operation, Operation::Expire { .. });
        if survives
            && operation.ends_lifetime()
            && self.expiry.is_some_and(|expiry| is_explicit || expiry != merged_expiry)
        {
            self.out.expire(self.key, merged_expiry);
        }
        Ok(())
    }

    fn delete(&mut self, because_expired: bool) {
        if self.entry.take().is_some() {
            self.out.delete(self.key, because_expired, 0);
            self.expiry = None;
        }
    }

    /// Deletes a value of another type, unless that is later. Returns whether the write can go on.
    fn claim_type(&mut self, kind: Kind, value: &[u8]) -> bool {
        let Some(other) = self.entry.filter(|entry| entry.kind() != kind) else { return true };
        let current = (other.kind(), other.value().unwrap_or_default());
        let wins = self.wins(self.unseen.latest(&WriteKind::ALL), b"", current, (kind, value));
        if wins {
            self.delete(false);
        }
        wins
    }

    /// Returns false if the value loses.
    fn set(
        &mut self,
        (value, raw): (&[u8], bool),
        sum: Option<&Sum<'_>>,
        mut expiry: Option<Millis>,
        sets_ttl: bool,
    ) -> bool {
        if let Some(sum) = sum {
            self.out.added(&sum.by, None);
        } else if let Some(current) = self.entry.and_then(Entry::value) {
            let rival = self.unseen.latest(&WriteKind::ALL);
            if !self.wins(rival, b"", (Kind::String, current), (Kind::String, value)) {
                return false;
            }
        }
        if !sets_ttl {
            self.out.keeps_expiry();
            expiry = self.expiry.unwrap_or(expiry);
        }
        self.out.set(self.key, value, expiry, raw, self.entry.is_none(), 0);
        self.expiry = Some(expiry);
        true
    }

    fn change_elements(
        &mut self,
        (kind, encoding): (Kind, u8),
        changes: &Changes<'_>,
        expiry: Option<Millis>,
    ) -> Result<(), TableError> {
        let coll = self.entry.and_then(Entry::coll);
        self.out.inherits(*self.expiry.get_or_insert(expiry));
        self.out.open(self.key, kind, coll.is_none());
        for change in changes.merged(kind) {
            let sub = change.sub();
            match (change, coll.and_then(|coll| coll.get(sub))) {
                (Change::Put { val, sum: Some(sum), .. }, _) => {
                    self.out.added(&sum.by, None);
                    self.out.put(sub, val);
                }
                (Change::Put { val, .. }, Some(current)) => {
                    let rival = self.unseen_of(kind, sub)?.latest(&WriteKind::ALL);
                    if self.wins(rival, sub, (kind, current), (kind, val)) {
                        self.out.put(sub, val);
                    }
                }
                (Change::Put { val, .. }, None) => self.out.put(sub, val),
                (Change::Remove { .. }, Some(current)) => self.remove(kind, sub, current)?,
                (Change::Remove { .. }, None) => self.out.remove(sub),
            }
        }
        self.out.close(false, encoding, &[]);
        Ok(())
    }

    fn remove(&mut self, kind: Kind, sub: &[u8], current: &[u8]) -> Result<(), TableError> {
        if self.may_remove(&self.unseen_of(kind, sub)?, sub, (kind, current)) {
            self.out.remove(sub);
        }
        Ok(())
    }

    fn delete_seen(&mut self) -> Result<(), TableError> {
        let Some(entry) = self.entry else { return Ok(()) };
        if let Some((coll, rival)) = entry.coll().zip(self.unseen.latest(&[WriteKind::Element])) {
            return self.remove_seen_elements(coll, rival);
        }
        let current = (entry.kind(), entry.value().unwrap_or_default());
        if self.may_remove(&self.unseen.clone(), b"", current) {
            self.delete(false);
        }
        Ok(())
    }

    fn remove_seen_elements(&mut self, coll: &Coll, rival: Dot) -> Result<(), TableError> {
        let kind = coll.kind();
        let elements = || coll.elements().iter().filter(|(sub, _)| !is_derived(kind, sub));
        if coll.rest.is_some()
            || elements().map(|(sub, _)| sub.len() + 2).sum::<usize>() > self.bytes_left
        {
            self.list_conflict(b"", (kind, b""), [self.old.origin, rival]);
            return Ok(());
        }
        self.out.inherits(self.expiry.flatten());
        self.out.open(self.key, kind, false);
        elements().try_for_each(|(sub, current)| self.remove(kind, sub, current))?;
        self.out.close(false, coll.encoding(), &[]);
        Ok(())
    }

    fn unseen_of(&self, kind: Kind, sub: &[u8]) -> Result<Record, TableError> {
        let (timestamps, table) = (&self.eventual.timestamps, &self.keyspace.table);
        let record = timestamps.of_element(table, (self.place, self.key), (kind, sub))?;
        Ok(unseen(record, self.eventual, self.old))
    }

    fn may_remove(&mut self, unseen: &Record, sub: &[u8], current: (Kind, &[u8])) -> bool {
        if unseen.latest(&[WriteKind::Assign]).is_some() {
            return false;
        }
        let rival = unseen.latest(&[WriteKind::Increment]);
        rival.is_none_or(|rival| self.resolve(rival, sub, current, (current.0, b"")))
    }

    /// Whether the adopted value replaces the current one, whose latest unseen write is `rival`.
    fn wins(
        &mut self,
        rival: Option<Dot>,
        sub: &[u8],
        current: (Kind, &[u8]),
        adopted: (Kind, &[u8]),
    ) -> bool {
        match rival {
            None => true,
            // The unseen add must stay, or the retired replica's next removal would undo it.
            Some(_) if current.0 == Kind::Set && current == adopted => false,
            Some(rival) if current == adopted => rival < self.old.origin,
            Some(rival) => self.resolve(rival, sub, current, adopted),
        }
    }

    /// Lists the earlier of two values as a conflict. Returns whether the adopted one is the later.
    fn resolve(
        &mut self,
        rival: Dot,
        sub: &[u8],
        current: (Kind, &[u8]),
        adopted: (Kind, &[u8]),
    ) -> bool {
        let own = self.old.origin;
        let (lost, dots) =
            if rival < own { (current, [rival, own]) } else { (adopted, [own, rival]) };
        self.list_conflict(sub, lost, dots);
        rival < own
    }

    /// Lists the increments of a value that has expired, and whose successor they may reach.
    fn list_increments(&mut self, operation: &Operation<'_>) {
        let (key, dot) = (self.key, self.old.origin);
        let mut list = |kind, sub: &[u8], sum: &Sum<'_>| {
            self.list(&Conflict::unmerged(
                key,
                kind,
                sub,
                (sum.by.command() + " (applied after expiry)", dot),
            ));
        };
        match operation {
            Operation::Set { sum: Some(sum), .. } => list(Kind::String, b"", sum),
            Operation::Open { kind, changes, .. } => {
                for change in changes.merged(*kind) {
                    if let Change::Put { sub, sum: Some(sum), .. } = change {
                        list(*kind, sub, &sum);
                    }
                }
            }
            _ => {}
        }
    }

    /// Lists the unseen TTL of a removed key, which an ordinary merge would give to its successor.
    fn list_ttl(&mut self, kind: Kind) {
        let lifetime = &self.unseen.lifetime;
        let at = lifetime.until().flatten().filter(|at| *at > self.keyspace.now());
        let dot = lifetime.dots().find(|dot| lifetime.is_set_by(*dot));
        if let Some((at, dot)) = at.zip(dot) {
            self.list(&Conflict::unmerged(self.key, kind, b"", (format!("PEXPIREAT {at}"), dot)));
        }
    }

    fn list_conflict(&mut self, sub: &[u8], (kind, lost): (Kind, &[u8]), dots: [Dot; 2]) {
        self.list(&Conflict::new(self.key, kind, (sub, lost), dots));
    }

    fn list(&mut self, conflict: &Conflict) {
        if self.conflicts.len() < self.bytes_left {
            self.conflicts.push(CONFLICT);
            conflict.encode(&mut self.conflicts);
        }
    }
}
