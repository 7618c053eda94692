//! Validates the layout of stored collections.
//!
//! The checks run when bytes enter memory from the log or the table. Commands then assume a valid
//! layout.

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

/// Whether `aux` is valid for this type.
pub(crate) fn is_aux(kind: Kind, aux: &[u8]) -> bool {
    kind != Kind::Stream || stream::is_header(aux)
}

/// Runs cheap consistency checks across a collection's elements.
pub(crate) fn is_sound(coll: &Coll) -> bool {
    match coll.kind() {
        Kind::Stream => true,
        Kind::Zset => !coll.is_empty() && zset::is_balanced(coll.elements()),
        _ => !coll.is_empty(),
    }
}
