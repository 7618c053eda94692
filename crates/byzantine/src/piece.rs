//! A range of a table at a checkpoint, as replicas exchange it.
//!
//! ```text
//! checkpoint │ keys │ first key │ next key, empty after the last pair │ (key │ value) …
//! ```

use crate::charter::Charter;
use crate::redo::{Change, Redo};
use crate::state_machine::HEAD_KEY;
use crate::wire::strings;
use quorate_base::Index;
use quorate_base::codec::{Reader, put_bytes, put_varint};
use quorate_data::table::{Checkpoint, KeyRange, Run, Table, TableError, TableOp};
use std::collections::BTreeMap;

const PIECE_BYTES: usize = 1 << 20;

#[derive(PartialEq, Eq)]
pub(crate) struct Piece {
    pub(crate) mark: Checkpoint,
    /// Empty in the first piece.
    pub(crate) from: Vec<u8>,
    /// Empty in the last piece.
    pub(crate) next: Vec<u8>,
    encoded_pairs: Vec<u8>,
}

impl Piece {
    fn new(mark: Checkpoint, from: &[u8]) -> Self {
        Self { mark, from: from.to_vec(), next: Vec::new(), encoded_pairs: Vec::new() }
    }

    /// Returns what is readable of the piece at `from`, if anything, and the error that has cut it short.
    pub(crate) fn read(
        table: &dyn Table,
        from: &[u8],
        charter: &Charter,
    ) -> (Option<Self>, Result<(), TableError>) {
        let mut piece = Self::new(table.mark(), from);
        let Err(error) = piece.scan(table, from, None, charter) else {
            return (Some(piece), Ok(()));
        };
        // The piece reaches up to the damage, since a peer may be unable to read what precedes that.
        let (resume, damage) = (piece.after_pairs(), &error.range().from);
        if resume >= *damage || piece.scan(table, &resume, Some(damage), charter).is_err() {
            piece.next = piece.after_pairs();
        }
        let is_empty = piece.encoded_pairs.is_empty() && piece.next == from;
        (Some(piece).filter(|_| !is_empty), Err(error))
    }

    /// Reads a piece of the checkpoint of `table`, or of the one that `redo` leads to. Fails with the end of
    /// the range that is not available.
    pub(crate) fn read_at(
        (table, redo): (&dyn Table, Option<&Redo>),
        checkpoint: Index,
        from: &[u8],
        charter: &Charter,
    ) -> Result<Self, Vec<u8>> {
        let redo = redo.filter(|redo| redo.mark().applied == checkpoint);
        if redo.is_none() && checkpoint != table.mark().applied {
            return Err(KeyRange::all().to);
        }
        match (Self::read(table, from, charter), redo) {
            ((Some(piece), _), Some(redo)) => Ok(piece.changed_by(redo, charter)),
            ((Some(piece), _), None) => Ok(piece),
            ((None, read), _) => {
                let end = read.err().map(|error| error.range().to.clone());
                Err(end.filter(|end| &end[..] > from).unwrap_or(KeyRange::all().to))
            }
        }
    }

    /// Brings a piece of another checkpoint closer to `checkpoint`, with the keys that the damaged `table`
    /// can still read one by one, because intact files have changed them.
    pub(crate) fn updated_from(
        self,
        (table, redo): (&dyn Table, Option<&Redo>),
        checkpoint: Index,
        charter: &Charter,
    ) -> Self {
        let redo = redo.filter(|redo| redo.mark().applied == checkpoint);
        if self.mark.applied == checkpoint || redo.is_none() && checkpoint != table.mark().applied {
            return self;
        }
        let mut pairs = BTreeMap::from_iter(self.pairs().map(|(key, it)| (key.to_vec(), Some(it))));
        let to = if self.next.is_empty() { KeyRange::all().to } else { self.next.clone() };
        table.surviving_pairs(&KeyRange { from: self.from.clone(), to }, &mut |key, _| {
            pairs.entry(key.to_vec()).or_default();
        });
        let mut updated = Self { next: self.next.clone(), ..Self::new(table.mark(), &self.from) };
        pairs.into_iter().all(|(key, theirs)| {
            let own = table.get(&key);
            let value = own.as_ref().map_or(theirs, Option::as_deref);
            value.is_none_or(|value| updated.push(&key, value, charter))
        });
        match redo {
            Some(redo) => updated.changed_by(redo, charter),
            None => updated,
        }
    }

    /// Drops the keys from `end` on.
    pub(crate) fn cut_at(self, end: &[u8], charter: &Charter) -> Self {
        if end > HEAD_KEY || !self.covers(end) {
            return self;
        }
        let mut part = Self { next: end.to_vec(), ..Self::new(self.mark, &self.from) };
        self.pairs().all(|(key, value)| key < end && part.push(key, value, charter));
        part
    }

    fn scan(
        &mut self,
        table: &dyn Table,
        from: &[u8],
        to: Option<&[u8]>,
        charter: &Charter,
    ) -> Result<(), TableError> {
        self.next = to.unwrap_or_default().to_vec();
        // Equal tables differ in their tombstones, so those must not count.
        table.scan(from, to, &mut |key, value| value.is_none_or(|it| self.push(key, it, charter)))
    }

    /// Appends a pair if there is room. Returns false if the piece has ended.
    fn push(&mut self, key: &[u8], value: &[u8], charter: &Charter) -> bool {
        if self.is_full(charter) {
            self.next = key.to_vec();
            return false;
        }
        put_bytes(&mut self.encoded_pairs, key);
        put_bytes(&mut self.encoded_pairs, value);
        if key == HEAD_KEY {
            self.next.clear();
        }
        key != HEAD_KEY
    }

    fn after_pairs(&self) -> Vec<u8> {
        self.pairs().last().map_or_else(|| self.from.clone(), |(key, _)| KeyRange::of(key).to)
    }

    fn changed_by(&self, redo: &Redo, charter: &Charter) -> Self {
        let mut pairs = BTreeMap::from_iter(self.pairs());
        for change in redo.changes() {
            match change {
                Change::DeletePrefix(prefix) => {
                    while let Some((&key, _)) = pairs.range(prefix..).next()
                        && key.starts_with(prefix)
                    {
                        pairs.remove(key);
                    }
                }
                Change::Delete(key) => drop(pairs.remove(key)),
                Change::Put(key, value) => pairs.extend(self.covers(key).then_some((key, value))),
            }
        }
        let mut changed = Self { next: self.next.clone(), ..Self::new(redo.mark(), &self.from) };
        pairs.into_iter().all(|(key, value)| changed.push(key, value, charter));
        changed
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        put_varint(&mut bytes, self.mark.applied);
        put_varint(&mut bytes, self.mark.keys);
        put_bytes(&mut bytes, &self.from);
        put_bytes(&mut bytes, &self.next);
        bytes.extend_from_slice(&self.encoded_pairs);
        bytes
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = Reader::new(bytes);
        let mark = Checkpoint { applied: reader.varint()?, term: 0, keys: reader.varint()? };
        let (from, next) = (reader.bytes()?.to_vec(), reader.bytes()?.to_vec());
        Some(Self { mark, from, next, encoded_pairs: reader.rest().to_vec() })
    }

    pub(crate) fn pairs(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        let mut strings = strings(&self.encoded_pairs);
        std::iter::from_fn(move || strings.next().zip(strings.next()))
    }

    /// Returns the operation that writes the pairs, if there are any.
    pub(crate) fn to_op(&self) -> Option<TableOp> {
        let mut run = Run::new(Vec::new());
        self.pairs().for_each(|(key, value)| run.put(key, value));
        (!run.is_empty()).then(|| TableOp::Run(run.into()))
    }

    /// Whether `part`, which starts at the same key, has exactly this piece's pairs in its range.
    pub(crate) fn begins_with(&self, part: &Self) -> bool {
        let covers_it = self.next.is_empty() || self.next >= part.next;
        let own = self.pairs().take_while(|(key, _)| *key < &part.next[..]);
        self.mark == part.mark && part.next > part.from && covers_it && own.eq(part.pairs())
    }

    /// Whether the range is not empty, and the keys ascend within it.
    pub(crate) fn is_ordered(&self) -> bool {
        let keys = || self.pairs().map(|(key, _)| key);
        self.covers(&self.from)
            && keys().all(|key| self.covers(key))
            && keys().is_sorted_by(|key, next| key < next)
    }

    /// Whether the pairs take less room than they may.
    pub(crate) fn is_short(&self, charter: &Charter) -> bool {
        let bytes: usize = self.pairs().map(|(key, value)| key.len() + value.len()).sum();
        bytes < bytes_max(charter) / 2
    }

    fn is_full(&self, charter: &Charter) -> bool {
        self.encoded_pairs.len() >= bytes_max(charter)
    }

    fn covers(&self, key: &[u8]) -> bool {
        &self.from[..] <= key && (self.next.is_empty() || key < &self.next[..])
    }
}

fn bytes_max(charter: &Charter) -> usize {
    charter.profile.choose(PIECE_BYTES, 256)
}
