//! The command families: one file each, parse and execute side by side.
//! The element layouts that they work on are in `types.rs`.

pub use stream::by_stream::ByStream;

use crate::command::{Family, Spec};

mod bitmap;
pub mod demand;
pub(crate) mod dump;
pub mod element_scan;
mod expire;
mod generic;
mod geo;
mod hash;
mod hyperloglog;
pub mod in_database;
pub mod internal;
mod list;
mod object;
mod operands;
mod sample;
pub mod scratch;
mod set;
mod sort;
mod stream;
mod string;
pub mod sync;
pub mod timeout;
mod trim;
#[cfg(test)]
mod twins;
pub mod unmergeable;
mod zset;

pub use dump::{dump_libraries, read_libraries};
use quorate_base::budget::SMALL_BYTES;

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

/// Shard commands with which the node implements its own commands. Clients cannot see them.
pub const INTERNAL: &[Spec] = generic::INTERNAL;

/// Every command of the data layer.
pub fn all() -> impl Iterator<Item = &'static Spec> {
    FAMILIES.iter().flat_map(|family| family.commands)
}

/// Returns the length of a write's long members, fields and group names. Tables store those as keys, which
/// takes twice the memory of a value.
pub fn long_name_bytes(spec: &Spec, args: &[&[u8]]) -> usize {
    let step = match spec.name {
        "xadd" => return 0,
        "hset" | "hmset" | "hsetnx" => 2,
        _ => 1,
    };
    let families = [hash::COMMANDS, set::COMMANDS, zset::COMMANDS, geo::COMMANDS, stream::COMMANDS];
    let has_names = families.into_iter().flatten().any(|it| it.name == spec.name);
    let lengths = args.iter().skip(2).step_by(step).map(|it| it.len());
    if has_names { lengths.filter(|len| *len > SMALL_BYTES).sum() } else { 0 }
}

/// Whether a write gives its key a TTL, or asks to keep one.
pub fn names_ttl(spec: &Spec, args: &[&[u8]]) -> bool {
    let is_option = |arg: &&[u8]| {
        ["ex", "px", "exat", "pxat", "keepttl"].iter().any(|word| crate::parse::is_word(arg, word))
    };
    match spec.name {
        "expire" | "pexpire" | "expireat" | "pexpireat" | "setex" | "psetex" => true,
        "getex" => args[2..].iter().any(is_option),
        "set" | "msetex" => args[3..].iter().any(is_option),
        "restore" => args[2] != b"0",
        _ => false,
    }
}
