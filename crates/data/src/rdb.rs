//! RDB files: the snapshot format of Redis, Valkey and KeyDB, also used for replication.
//!
//! ```text
//! "REDIS" or "VALKEY" │ version as digits, 9 bytes in all │ records … │ 255 │ CRC-64 of all before, or 0
//!
//! record: opcode or type u8, then
//!   250 name, value                an auxiliary field
//!   245 code                       a library of functions
//!   254 number                     the database of the keys that follow
//!   252 ms u64 │ 253 s u32         when the next key expires
//!   248 seconds │ 249 uses u8      when the next key was used last, or how often
//!   a value's type                 a key: its name, then the value as `DUMP` gives it
//!   others, of no interest here    see `shape.rs`
//! ```
//!
//! The values themselves are read and written in `commands/dump/`.

mod field_ttls;
mod read;
mod shape;
mod split;
mod write;

pub use read::{Item, Piece, RdbError, RdbReader, StoredValue};
pub use split::split_payload;
pub use write::{FIELD_TTL_MAGIC, RdbWriter, stored_payload};

#[cfg(test)]
mod tests;
