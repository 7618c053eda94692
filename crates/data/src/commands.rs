//! The command families: one file each, parse and execute side by side.
//!
//! How each type lies in its collection's elements (see [`crate::sorted`]; the order is bytewise):
//!
//! ```text
//! hash     field                                → value
//! set      member                               → (empty)
//! zset     'm' │ member                         → score, f64 bits LE
//!          's' │ sortable score u64 BE │ member → (empty), or 1 if the score is -0
//! list     position, see list.rs                → element
//! stream   'e' │ id 16 B BE                     → fields and values; groups: see stream.rs
//! ```

use crate::command::{Family, Spec};

mod bitmap;
pub(crate) mod dump;
mod expire;
mod generic;
mod geo;
mod hash;
mod hyperloglog;
mod list;
pub(crate) mod merged;
mod object;
mod sample;
mod set;
mod sort;
pub(crate) mod stored;
mod stream;
mod string;
#[cfg(test)]
mod twins;
mod zset;

pub use dump::{dump_libraries, read_libraries};
pub(crate) use generic::{MOVE, MOVE_TO, named_database, type_name};
pub(crate) use hyperloglog::united;
pub(crate) use stream::{block_option, waits_from_end};
pub(crate) use string::decimal;
pub(crate) use zset::element::{member_sub, score_of};

/// Every family.
pub const FAMILIES: &[Family] = &[
    Family::new("generic", "keyspace", generic::COMMANDS),
    Family::new("generic", "keyspace", object::COMMANDS),
    Family::new("server", "", object::SERVER_COMMANDS),
    Family::new("generic", "keyspace", expire::COMMANDS),
    Family::new("generic", "", sort::COMMANDS),
    Family::new("generic", "keyspace", dump::COMMANDS),
    Family::new("string", "string", string::COMMANDS),
    Family::new("bitmap", "bitmap", bitmap::COMMANDS),
    Family::new("hash", "hash", hash::COMMANDS),
    Family::new("list", "list", list::COMMANDS),
    Family::new("set", "set", set::COMMANDS),
    Family::new("sorted-set", "sortedset", zset::COMMANDS),
    Family::new("hyperloglog", "hyperloglog", hyperloglog::COMMANDS),
    Family::new("geo", "geo", geo::COMMANDS),
    Family::new("stream", "stream", stream::COMMANDS),
];

/// What the node asks shards for on behalf of commands of its own; clients are not told of them.
pub const INTERNAL: &[Spec] = generic::INTERNAL;
