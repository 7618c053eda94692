//! A few short elements in one allocation. Most collections are this small, and a tree would take
//! more memory than their contents.
//!
//! ```text
//! count u8 │ mark u8 │ dirty bits u16 │ count × ( name length u8 │ value length u8 │ name │ value )
//! ```

use super::Val;

const HEADER_BYTES: usize = 4;

/// One for each dirty bit.
/// At the bound: the map becomes a tree.
const ELEMENTS_MAX: usize = 16;

/// An insertion copies everything.
/// At the bound: the map becomes a tree.
const BYTES_MAX: usize = 1 << 10;

/// Elements in order. Without any, it may lack the header too.
#[derive(Clone, Debug, Default)]
pub(super) struct Small(Box<[u8]>);

impl Small {
    pub(super) fn len(&self) -> usize {
        self.0.first().map_or(0, |count| usize::from(*count))
    }

    pub(super) fn bytes(&self) -> usize {
        self.0.len()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        let mut rest = self.0.get(HEADER_BYTES..).unwrap_or_default();
        std::iter::from_fn(move || {
            let [sub_len, val_len, bytes @ ..] = rest else { return None };
            let (sub, bytes) = bytes.split_at(usize::from(*sub_len));
            let (val, bytes) = bytes.split_at(usize::from(*val_len));
            rest = bytes;
            Some((sub, val))
        })
    }

    pub(super) fn get(&self, item: usize) -> (&[u8], &[u8]) {
        self.iter().nth(item).expect("the item is below the length")
    }

    /// `Ok` with the number of the element `sub`, or `Err` with the one it would get.
    pub(super) fn find(&self, sub: &[u8]) -> Result<usize, usize> {
        match self.iter().enumerate().find(|(_, (name, _))| *name >= sub) {
            Some((item, (name, _))) if name == sub => Ok(item),
            other => Err(other.map_or(self.len(), |it| it.0)),
        }
    }

    pub(super) fn has_room(&self, sub: &[u8], val: &[u8]) -> bool {
        self.len() < ELEMENTS_MAX
            && sub.len().max(val.len()) <= usize::from(u8::MAX)
            && self.0.len() + sub.len() + val.len() <= BYTES_MAX
    }

    pub(super) fn put(&mut self, sub: &[u8], val: &[u8], mark: u8) -> Option<Val> {
        let (found, mut dirty) = (self.find(sub), self.dirty());
        let (Ok(item) | Err(item)) = found;
        let old = found.is_ok().then(|| Val::from_slice(self.get(item).1));
        let from = self.offset(item);
        let to = from + old.as_ref().map_or(0, |old| 2 + sub.len() + old.len());
        if to - from == 2 + sub.len() + val.len() {
            self.0[to - val.len()..to].copy_from_slice(val);
        } else {
            let all = if self.0.is_empty() { &[0; HEADER_BYTES][..] } else { &self.0 };
            self.0 = [&all[..from], &[sub.len() as u8, val.len() as u8], sub, val, &all[to..]]
                .concat()
                .into();
        }
        if old.is_none() {
            self.0[0] += 1;
            dirty = dirty & below(item) | (dirty & !below(item)) << 1;
        }
        self.set_marks(self.0[1] | mark, dirty | u16::from(mark != 0) << item);
        old
    }

    pub(super) fn remove(&mut self, sub: &[u8]) -> Option<Val> {
        let item = self.find(sub).ok()?;
        let (old, dirty) = (Val::from_slice(self.get(item).1), self.dirty());
        self.0 = [&self.0[..self.offset(item)], &self.0[self.offset(item + 1)..]].concat().into();
        self.0[0] -= 1;
        self.set_marks(self.0[1], dirty & below(item) | (dirty >> 1) & !below(item));
        Some(old)
    }

    /// Returns an element's mark; 0 if it is clean.
    pub(super) fn mark(&self, item: usize) -> u8 {
        if self.dirty() >> item & 1 == 1 { self.0[1] } else { 0 }
    }

    /// Visits and unmarks the elements with this mark. Returns their number.
    pub(super) fn take_changed(&mut self, mark: u8, mut visit: impl FnMut(&[u8], &[u8])) -> usize {
        if self.0.get(1).is_none_or(|own| own & mark == 0) {
            return 0;
        }
        let changed = self.iter().enumerate().filter(|(item, _)| self.mark(*item) != 0);
        let count = changed.inspect(|(_, (sub, val))| visit(sub, val)).count();
        self.set_marks(0, 0);
        count
    }

    pub(super) fn change_all(&mut self, mark: u8) {
        if self.len() > 0 {
            self.set_marks(mark, below(self.len()));
        }
    }

    fn offset(&self, item: usize) -> usize {
        self.iter().take(item).fold(HEADER_BYTES, |at, (sub, val)| at + 2 + sub.len() + val.len())
    }

    fn dirty(&self) -> u16 {
        if let [_, _, low, high, ..] = *self.0 { u16::from_le_bytes([low, high]) } else { 0 }
    }

    fn set_marks(&mut self, mark: u8, dirty: u16) {
        self.0[1] = mark;
        self.0[2..HEADER_BYTES].copy_from_slice(&dirty.to_le_bytes());
    }
}

/// The bits of the elements before `item`.
fn below(item: usize) -> u16 {
    ((1_u32 << item) - 1) as u16
}
