//! The layout of each Redis type, shared by commands, log replay, loading and merging.
//!
//! The elements of each type, in bytewise order (see [`crate::value::sorted`]):
//!
//! ```text
//! hash     field                                → value; TTLs: see types/hash.rs
//! set      member                               → (empty)
//! zset     'm' │ member                         → score, f64 bits LE
//!          's' │ sortable score u64 BE │ member → (empty), or 1 if the score is -0
//! list     position, see list/position.rs       → element
//! stream   'e' │ id 16 B BE                     → fields and values; groups: see types/stream.rs
//! ```

pub(crate) mod hash;
pub(crate) mod hyperloglog;
pub(crate) mod list;
pub(crate) mod merge;
pub(crate) mod set;
pub(crate) mod stream;
pub(crate) mod string;
pub(crate) mod unmergeable;
pub(crate) mod validate;
pub(crate) mod zset;
