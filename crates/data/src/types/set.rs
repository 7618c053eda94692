//! Sets: the encoding numbers, which follow those of Redis and only grow.

use crate::keyspace::coll_mut::CollMut;
use crate::parse;

pub(crate) const INTSET: u8 = 0;
pub(crate) const LISTPACK: u8 = 1;
pub(crate) const HASHTABLE: u8 = 2;

/// Leaves the intset encoding when a non-integer member is added.
pub(crate) fn note_member(set: &mut CollMut<'_>, member: &[u8]) {
    if set.encoding() == INTSET && parse::integer(member).is_none() {
        set.set_encoding(LISTPACK);
    }
}
