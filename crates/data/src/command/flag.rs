//! Command flags, with Redis' meanings and names (`COMMAND INFO`) where it has them.

/// May change data.
pub const WRITE: u32 = 1;
/// Only reads data.
pub const READONLY: u32 = 1 << 1;
/// May take more memory; refused when memory is short.
pub const DENYOOM: u32 = 1 << 2;
/// For operators.
pub const ADMIN: u32 = 1 << 3;
/// Publish and subscribe.
pub const PUBSUB: u32 = 1 << 4;
/// Not from scripts.
pub const NOSCRIPT: u32 = 1 << 5;
/// May block the client.
pub const BLOCKING: u32 = 1 << 6;
/// Constant or logarithmic time.
pub const FAST: u32 = 1 << 7;
/// Allowed while data is being loaded.
pub const LOADING: u32 = 1 << 8;
/// Allowed on a replica with stale data.
pub const STALE: u32 = 1 << 9;
/// Allowed before authentication.
pub const NO_AUTH: u32 = 1 << 10;
/// Not inside MULTI.
pub const NO_MULTI: u32 = 1 << 11;
/// Its keys are not at fixed positions.
pub const MOVABLE_KEYS: u32 = 1 << 12;
/// May change data, which is not known before it executes; counts as a write.
pub const MAY_REPLICATE: u32 = 1 << 13;
/// A script or a function: the node executes it.
pub const SCRIPT: u32 = 1 << 14;
/// May be called without keys.
pub const NO_MANDATORY_KEYS: u32 = 1 << 15;
/// Not reported to MONITOR automatically; the command does that itself.
pub const SKIP_MONITOR: u32 = 1 << 16;
/// Used only between nodes and workers, and hidden from clients.
pub const INTERNAL: u32 = 1 << 17;
/// Its first argument names a subcommand.
pub const CONTAINER: u32 = 1 << 18;
/// Allowed on a full disk, because it frees space.
pub const FREES_SPACE: u32 = 1 << 19;
/// Replicated by Redis, so client pauses and read-only scripts treat it as a write and a failover
/// loses no message.
pub const COUNTS_AS_WRITE: u32 = 1 << 20;
/// Executes immediately inside MULTI instead of being queued.
pub const UNQUEUED: u32 = 1 << 21;
/// Executes the queued transaction.
pub const EXECUTES_QUEUED: u32 = 1 << 22;
/// Not inside MULTI in a cluster, where a node without the client's connection may execute the
/// transaction.
pub const NO_MULTI_IN_CLUSTER: u32 = 1 << 23;
/// Allowed for a RESP2 client that has subscriptions.
pub const FOR_SUBSCRIBERS: u32 = 1 << 24;
/// Not while data is being loaded in the background.
pub const NO_ASYNC_LOADING: u32 = 1 << 25;
/// Allowed while a script keeps the server busy.
pub const ALLOW_BUSY: u32 = 1 << 26;
/// Not in the slow log.
pub const SKIP_SLOWLOG: u32 = 1 << 27;
/// A script that is named by its SHA-1.
pub const BY_SHA: u32 = 1 << 28;
/// A call of a function.
pub const FUNCTION: u32 = 1 << 29;
/// Exempt from client pauses, so that a pause can be inspected and ended.
pub const IN_PAUSE: u32 = 1 << 30;
/// Its arguments may contain passwords and must be redacted.
pub const HAS_SECRETS: u32 = 1 << 31;
/// The flags of commands that may change data.
pub const WRITES: u32 = WRITE | MAY_REPLICATE;
