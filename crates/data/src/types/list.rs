//! Lists: an element's name is its position, and the collection's aux holds the bytes that the
//! elements would take in a Redis listpack.

pub(crate) mod position;

use crate::eventual::ReplicaId;
use crate::keyspace::coll_mut::CollMut;
use crate::parse;
use crate::value::entry::Coll;
use crate::value::sorted::{Sorted, Sub, Val};

/// Reassigns a list's positions as if replica `replica` had pushed its elements.
pub(crate) fn own(elements: &Sorted, replica: ReplicaId) -> Sorted {
    let mut last: Option<Sub> = None;
    let name = |(_, element): (&[u8], &[u8])| {
        let sub = match &last {
            None => position::first_of_run(&position::only(), replica),
            Some(last) => position::next_of_run(last, false),
        };
        last = Some(sub.clone());
        (sub, Val::from_slice(element))
    };
    elements.iter().map(name).collect()
}

/// Sets or removes the element at position `sub`.
pub(crate) fn place(list: &mut CollMut<'_>, sub: &[u8], val: Option<&[u8]>) {
    let old = list.replace_named(sub, val);
    let [added, removed] = [val, old.as_deref()].map(|element| element.map_or(0, packed_len));
    // The total is approximate after a repair, and only selects the encoding.
    let bytes = (packed_bytes(list) + added).saturating_sub(removed);
    set_packed_bytes(list, bytes);
}

pub(crate) fn packed_bytes(list: &Coll) -> usize {
    let mut packed = [0; 8];
    packed[..list.aux().len()].copy_from_slice(list.aux());
    u64::from_le_bytes(packed) as usize
}

pub(crate) fn set_packed_bytes(list: &mut CollMut<'_>, bytes: usize) {
    list.set_aux(trim(&(bytes as u64).to_le_bytes()));
}

/// A little-endian integer without its high zero bytes.
pub(crate) fn trim(number: &[u8; 8]) -> &[u8] {
    let len = number.iter().rposition(|&byte| byte != 0).map_or(0, |last| last + 1);
    &number[..len]
}

/// How many bytes an element takes in a listpack: the value, its head and its length again.
pub(crate) fn packed_len(element: &[u8]) -> usize {
    let data = match parse::integer(element) {
        Some(0..=127) => 1,
        Some(-4096..=4095) => 2,
        Some(n) if i16::try_from(n).is_ok() => 3,
        Some(-0x80_0000..=0x7f_ffff) => 4,
        Some(n) if i32::try_from(n).is_ok() => 5,
        Some(_) => 9,
        None => {
            element.len()
                + match element.len() {
                    0..64 => 1,
                    64..4096 => 2,
                    _ => 5,
                }
        }
    };
    data + match data {
        0..=127 => 1,
        128..16_383 => 2,
        16_383..2_097_151 => 3,
        2_097_151..268_435_455 => 4,
        _ => 5,
    }
}
