//! Recognises the errors with which leaders of older releases reject a change.

use quorate_resp::ErrorCode;

/// Whether the change may succeed if it is repeated. `WRONGTYPE` comes from a leader whose map was
/// overwritten; its successor repairs that.
pub(super) fn is_transient(error: &str) -> bool {
    error.starts_with("ERR the cluster is not founded")
        || ErrorCode::of(error) == ErrorCode::WrongType
}
