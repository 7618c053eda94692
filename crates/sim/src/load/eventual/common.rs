//! What the small loads of eventual spaces share.

use super::request;
use crate::chance::magnitude;
use crate::check::merged::Fate;
use crate::load::wire::{Answer, command};
use crate::load::{FinalView, Tally, Violation};
use quorate_base::Prng;
use quorate_resp::Value as Reply;

/// A TTL that outlasts every run, however many days pass in it: ten years.
pub(super) const LONG_TTL_MS: u64 = 10 * 365 * 24 * 3_600_000;

/// Keys in one of the final reads, which are sent one at a time.
const KEYS_PER_READ: usize = 32;

/// Counts how a command ended. Returns that, and the result if it was executed.
pub(super) fn classify(
    reply: Reply,
    now_us: u64,
    tally: &mut Tally,
) -> Result<(Fate, Option<Reply>), String> {
    let (count, fate, result) = match Answer::from(reply) {
        Answer::Executed(result) => {
            (&mut tally.acknowledged, Fate::Acknowledged { at_us: now_us }, Some(result))
        }
        Answer::Refused => (&mut tally.refused, Fate::Refused, None),
        Answer::Unknown(_) => (&mut tally.unknown, Fate::Unknown, None),
        Answer::Wrong(text) => return Err(text),
    };
    *count += 1;
    Ok((fate, result))
}

/// An index below `count`, most often one of the last.
pub(super) fn draw_recent(prng: &mut Prng, count: usize) -> usize {
    count - magnitude(prng, 1, count as u64) as usize
}

/// The requests that read these strings.
pub(super) fn read_strings(keys: impl Iterator<Item = String>) -> Vec<Vec<u8>> {
    let keys = Vec::from_iter(keys.map(String::into_bytes));
    keys.chunks(KEYS_PER_READ)
        .map(|keys| request(&[command!["MGET"], keys.to_vec()].concat()))
        .collect()
}

/// The values that the requests of [`read_strings`] returned.
pub(super) fn final_strings(
    view: &FinalView,
    requests: &[Vec<u8>],
) -> Result<Vec<Reply>, Violation> {
    let mut all = Vec::new();
    for (nth, request) in requests.iter().enumerate() {
        match view.answer(nth, request)? {
            Reply::Array(values) => all.extend(values),
            other => return Err(Violation::new(format!("MGET returned {other:?}"))),
        }
    }
    Ok(all)
}

/// Whether a key that is written only once exists. Fails for any other value, or a refused write.
pub(super) fn exists(found: &Reply, written: &str, write: Fate) -> Result<bool, String> {
    match found {
        Reply::Null => Ok(false),
        _ if write == Fate::Refused => Err("it exists, but its write was refused".into()),
        Reply::Bulk(value) if value[..] == *written.as_bytes() => Ok(true),
        other => Err(format!("its value {other:?} was never written")),
    }
}
