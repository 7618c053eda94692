//! Whether what was stored of a collection has the layout that its family gives it.
//!
//! It is looked at where stored bytes come into memory, from the log or from the table: behind that
//! point the families take their layout for granted.

use super::{list, stream, zset};
use crate::value::entry::{Coll, Kind};

/// Whether a collection of this type can have this element.
#[inline]
pub(crate) fn is_element(kind: Kind, sub: &[u8], val: &[u8]) -> bool {
    match kind {
        Kind::String => false,
        Kind::List => list::position::is_position(sub),
        Kind::Set | Kind::Hash => true,
        Kind::Zset => zset::is_element(sub, val),
        Kind::Stream => stream::is_element(sub, val),
    }
}

/// Whether it can keep this beside its elements.
pub(crate) fn is_aux(kind: Kind, aux: &[u8]) -> bool {
    kind != Kind::Stream || stream::is_header(aux)
}

/// Whether the elements of a collection fit each other, as far as that can be told at a glance.
pub(crate) fn is_sound(coll: &Coll) -> bool {
    match coll.kind() {
        Kind::Stream => true,
        Kind::Zset => !coll.is_empty() && zset::is_balanced(coll.elements()),
        _ => !coll.is_empty(),
    }
}
