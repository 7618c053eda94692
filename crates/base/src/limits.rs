//! Bounds that more than one layer relies on, each with its unit in its name.

/// The largest string value and the largest bulk argument, as in Redis (`proto-max-bulk-len`).
/// At the bound: protocol error, or an error reply.
pub const VALUE_BYTES_MAX: usize = 512 * 1024 * 1024;

/// The most arguments one command may announce, as in Redis. The query buffer bounds those
/// received, see [`ARGUMENT_BYTES`].
/// At the bound: protocol error.
pub const ARGS_MAX: usize = i32::MAX as usize;

/// Overhead charged to the query buffer per argument. Covers its bookkeeping there, and the most
/// that a command records for it beyond twice its length.
pub const ARGUMENT_BYTES: usize = 64;

/// The longest inline command or protocol line, as in Redis (`PROTO_INLINE_MAX_SIZE`).
/// At the bound: protocol error.
pub const LINE_BYTES_MAX: usize = 64 * 1024;

/// Bytes of effects that one command may record beyond its arguments, for data that it copies,
/// stores or removes. A turn must fit one journal frame.
/// At the bound: an error reply, nothing is changed.
pub const COMMAND_BYTES_MAX: usize = 1024 * 1024 * 1024;

/// The number of hash slots, as in Redis Cluster.
pub const SLOTS: u16 = 16_384;

/// The largest message batch between nodes. It equals the largest journal frame, because a turn's messages are
/// mostly its log entries.
pub const MESSAGE_BATCH_BYTES_MAX: usize = 3 << 30;
