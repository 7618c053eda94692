//! Type-specific rules for merging elements in an eventual space.

use super::{list, set, zset};
use crate::eventual::ReplicaId;
use crate::keyspace::coll_mut::CollMut;
use crate::value::entry::Kind;
use crate::value::sorted::Sorted;

/// Whether an element is derived from others instead of being merged.
#[inline]
pub(crate) fn is_derived(kind: Kind, sub: &[u8]) -> bool {
    kind == Kind::Zset && !zset::is_member(sub)
}

/// Sets or removes an element, which is loaded if it exists, and updates the derived state.
pub(crate) fn place(coll: &mut CollMut<'_>, sub: &[u8], val: Option<&[u8]>) {
    match coll.kind() {
        Kind::Zset => zset::place(coll, sub, val),
        Kind::List => list::place(coll, sub, val),
        kind => {
            coll.replace_named(sub, val);
            if kind == Kind::Set && val.is_some() {
                set::note_member(coll, sub);
            }
        }
    }
}

/// Renames the elements of a new collection so that list positions are unique to this replica.
pub(crate) fn own(kind: Kind, elements: Sorted, replica: ReplicaId) -> Sorted {
    if kind == Kind::List { list::own(&elements, replica) } else { elements }
}
