//! The limits that tests and simulations lower, so that small data reaches them.

use quorate_base::limits::MESSAGE_BATCH_BYTES_MAX;

/// Bytes submitted to the journal and not yet acknowledged.
/// At the bound: the worker stops reading from clients; if a single frame dominates, only from
/// those that send long commands. On a full disk, reads continue and writes are rejected.
const JOURNAL_BYTES_MAX: usize = 64 << 20;

/// Bytes of effects in one turn.
/// At the bound: they are proposed as a frame, and the next command starts a new turn.
const TURN_BYTES_MAX: usize = 64 << 20;

/// Bytes of effects in one transaction, which must fit a journal frame.
/// At the bound: a further write aborts it.
pub const TRANSACTION_BYTES_MAX: usize = 512 << 20;

/// Bytes of messages and events that a worker keeps for other nodes, or holds behind theirs.
/// At the bound: the subscribers that would miss some are disconnected. At half of it, `PUBLISH` waits.
const FEED_BYTES_MAX: usize = 64 << 20;

/// Bytes of a reply between nodes, which leaves room for its framing.
/// At the bound: a transaction is aborted; a single command gets an error, although it has executed.
const PEER_REPLY_BYTES_MAX: usize = MESSAGE_BATCH_BYTES_MAX - 64;

/// Retries of a script that keeps discovering keys in other shards.
/// At the bound: an error that suggests `{tags}`.
const WIDENED_MAX: u32 = 2_000;

/// Larger keys stay remote unless they must be fetched.
const FETCHED_KEY_BYTES: usize = 32 << 10;

/// The keys that one script or transaction may list or flush in a cluster.
/// At the bound: it fails without effect.
const LISTED_KEYS_MAX: usize = 250_000;

/// What a node's workers hash together in one maintenance interval.
/// At the bound: the next interval continues.
const COMPARISON_STEP_BYTES: usize = 800 << 10;

/// The `COUNT` of each page in the search for keys with a prefix.
const PREFIX_SCAN_COUNT: usize = 10_000;

/// VM instructions per script by default, including charges for native functions. Processor time limits a real
/// node's scripts, so only tests and simulations, which have no such clock, lower this.
const SCRIPT_INSTRUCTIONS_MAX: u64 = i64::MAX as u64;

/// Bytes of a script's memory, and of its reply, if the memory budget allows as much.
/// At the bound: the script is aborted and rolled back.
const SCRIPT_BYTES_MAX: usize = 1 << 30;

/// The limits of a node. The default has the constants of this module.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "each field's constant describes it")]
pub struct Limits {
    /// A worker's unflushed data at which writes wait.
    pub unflushed_bytes: usize,
    /// The flushed entries that all logs together keep in memory for lagging followers.
    pub follower_bytes: usize,
    /// The entries that a worker keeps in memory for followers that receive a snapshot or a long entry.
    /// At the bound: they catch up from the journal, or need another snapshot.
    pub catch_up_bytes: usize,
    /// The size from which a collection is renamed, copied or trimmed in pages.
    pub paged_bytes: usize,
    pub journal_bytes: usize,
    pub turn_bytes: usize,
    pub transaction_bytes: usize,
    pub feed_bytes: usize,
    pub peer_reply_bytes: usize,
    pub script_rounds: u32,
    pub fetched_key_bytes: usize,
    pub listed_keys: usize,
    pub comparison_step_bytes: usize,
    pub prefix_scan_count: usize,
    pub script_instructions: u64,
    pub script_bytes: usize,
}

impl Limits {
    /// The limits of the node's own tests.
    pub const SMALL: Self = Self {
        unflushed_bytes: usize::MAX,
        catch_up_bytes: 1 << 30,
        follower_bytes: usize::MAX,
        paged_bytes: usize::MAX,
        journal_bytes: 4 << 20,
        turn_bytes: 1 << 20,
        transaction_bytes: 8 << 20,
        feed_bytes: FEED_BYTES_MAX,
        peer_reply_bytes: 48 << 20,
        script_rounds: 600,
        fetched_key_bytes: 2 << 10,
        listed_keys: 200,
        comparison_step_bytes: 400,
        prefix_scan_count: 1,
        script_instructions: 2_000_000,
        script_bytes: 64 << 20,
    };
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            unflushed_bytes: usize::MAX,
            catch_up_bytes: 1 << 30,
            follower_bytes: usize::MAX,
            paged_bytes: usize::MAX,
            journal_bytes: JOURNAL_BYTES_MAX,
            turn_bytes: TURN_BYTES_MAX,
            transaction_bytes: TRANSACTION_BYTES_MAX,
            feed_bytes: FEED_BYTES_MAX,
            peer_reply_bytes: PEER_REPLY_BYTES_MAX,
            script_rounds: WIDENED_MAX,
            fetched_key_bytes: FETCHED_KEY_BYTES,
            listed_keys: LISTED_KEYS_MAX,
            comparison_step_bytes: COMPARISON_STEP_BYTES,
            prefix_scan_count: PREFIX_SCAN_COUNT,
            script_instructions: SCRIPT_INSTRUCTIONS_MAX,
            script_bytes: SCRIPT_BYTES_MAX,
        }
    }
}
