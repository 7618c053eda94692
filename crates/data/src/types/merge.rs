//! Elements that copies of an eventual space merge, and what each family derives from them.

use super::{list, set, zset};
use crate::eventual::ReplicaId;
use crate::keyspace::coll_mut::CollMut;
use crate::value::entry::Kind;
use crate::value::sorted::Sorted;

/// Whether an element follows from others of its collection: it is not merged, but derived.
#[inline]
pub(crate) fn is_derived(kind: Kind, sub: &[u8]) -> bool {
    kind == Kind::Zset && !zset::is_member(sub)
}

/// Gives an element this value, or removes it, with all that follows from it.
pub(crate) fn place(coll: &mut CollMut<'_>, sub: &[u8], val: Option<&[u8]>) {
    match coll.kind() {
        Kind::Zset => zset::place(coll, sub, val),
        Kind::List => list::place(coll, sub, val),
        kind => {
            match val {
                Some(val) => coll.put(sub, val),
                None => coll.remove(sub),
            };
            if kind == Kind::Set && val.is_some() {
                set::note_member(coll, sub);
            }
        }
    }
}

/// The elements of a new collection as this copy names them: no other one has the same for what it adds
/// at the same time.
pub(crate) fn own(kind: Kind, elements: Sorted, copy: ReplicaId) -> Sorted {
    if kind == Kind::List { list::own(&elements, copy) } else { elements }
}
