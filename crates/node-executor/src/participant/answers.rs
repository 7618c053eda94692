//! The parts of a participant's answers.

use quorate_base::codec::Reader;
use quorate_base::{Index, Millis};

/// Decodes the existence and version of consecutive keys.
pub fn versions(tokens: &[u8]) -> impl Iterator<Item = (bool, u64)> {
    let mut reader = Reader::new(tokens);
    std::iter::from_fn(move || Some((reader.u8()? == 1, reader.varint()?)))
}

/// The tokens in an answer to `Body::Look`.
pub fn tokens_of(seen: &[u8]) -> &[u8] {
    Reader::new(&seen[1..]).bytes().unwrap_or_default()
}

/// The replies in an answer to `Body::Look` or `Body::Prepare`.
pub fn replies_of(answer: &[u8], looked: bool) -> Vec<Vec<u8>> {
    let mut reader = Reader::new(&answer[1..]);
    if looked {
        reader.bytes();
    }
    std::iter::from_fn(|| reader.bytes().map(<[u8]>::to_vec)).collect()
}

/// Appends the first expiry among a part's keys to its answer.
pub(crate) fn append_expiry(answer: &mut Vec<u8>, first: Option<Millis>) {
    answer.extend(first.unwrap_or(Millis::MAX).to_le_bytes());
}

/// Removes the first expiry from the end of an answer.
pub fn split_expiry(answer: &mut Vec<u8>) -> Option<Millis> {
    let (rest, first) = answer.split_last_chunk()?;
    let (len, first) = (rest.len(), Millis::from_le_bytes(*first));
    answer.truncate(len);
    Some(first)
}

/// The commit index of an answer that does not vouch for its keys.
pub const UNVOUCHED: Index = 0;

pub(crate) fn append_commit(answer: &mut Vec<u8>, commit: Index) {
    answer.extend_from_slice(&commit.to_le_bytes());
}

/// Removes the commit index from the end of an answer.
pub fn split_commit(answer: &mut Vec<u8>) -> Option<Index> {
    let (rest, commit) = answer.split_last_chunk()?;
    let (len, commit) = (rest.len(), Index::from_le_bytes(*commit));
    answer.truncate(len);
    (len > 0).then_some(commit)
}
