//! How long a request may take. Its leader and its gateway both depend on that.

use quorate_base::Millis;

/// Request timeout, restarted by replies to earlier requests and by progress of a long transfer.
/// At the bound: `NOQUORUM` or `UNKNOWN`.
pub const REQUEST_MS: Millis = 5_000;

/// The request timeout in round trips to the farthest node, if that is longer. A transaction that locks
/// 16 shards in turn takes up to 32.
/// At the bound: `NOQUORUM`, `UNKNOWN` or `TRYAGAIN`.
pub(crate) const REQUEST_ROUND_TRIPS: u64 = 40;

/// Returns what distance adds to [`REQUEST_MS`].
pub fn extra_timeout_ms(round_trip_ms: Millis) -> Millis {
    (REQUEST_ROUND_TRIPS * round_trip_ms).saturating_sub(REQUEST_MS)
}
