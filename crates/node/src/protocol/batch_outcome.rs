//! Narrows the outcome of a batch of scripts to that of one caller.
//!
//! A shard records the batch as one request, whose reply is an array with one element per script. A
//! caller must get neither the other elements nor the id of the whole request.

use super::parts::members_of;
use super::replies;
use super::request_ids::RequestIds;
use quorate_resp::take_value;

const UNKNOWN: &[u8] = b"-UNKNOWN ";

/// A pending `QUORATE OUTCOME` for one member of a batch.
#[derive(Debug)]
pub(crate) struct MemberQuery {
    pub(crate) reply_id: u64,
    pub(crate) member: usize,
    /// The id as the client has sent it.
    pub(crate) id: Vec<u8>,
}

/// Rewrites the `UNKNOWN` error of a batch for one member. Returns `None` for any other reply.
pub(crate) fn unknown_for_member(ids: &RequestIds, reply: &[u8], member: usize) -> Option<Vec<u8>> {
    let (id, rest) = split_unknown(reply)?;
    let parsed = ids.parse(id)?;
    Some([UNKNOWN, ids.format_member(parsed.shard, parsed.id, member).as_bytes(), rest].concat())
}

impl MemberQuery {
    /// Turns the shard's answer about the whole batch into the client's reply.
    pub(crate) fn narrow(&self, answer: &[u8]) -> Vec<u8> {
        let Some(recorded) = answer.strip_prefix(replies::EXECUTED) else {
            // The query itself may have timed out, and its own outcome is the whole batch.
            return self.with_own_id(answer);
        };
        let Some((_, mut rest)) = members_of(recorded) else {
            return replies::executed(&self.with_own_id(recorded));
        };
        let mut members = std::iter::from_fn(|| take_value(&mut rest).ok().flatten());
        members.nth(self.member).map_or_else(replies::forgotten, replies::executed)
    }

    fn with_own_id(&self, reply: &[u8]) -> Vec<u8> {
        match split_unknown(reply) {
            Some((_, rest)) => [UNKNOWN, &self.id, rest].concat(),
            None => reply.to_vec(),
        }
    }
}

/// Returns the id in an `UNKNOWN` error, and what follows it.
fn split_unknown(reply: &[u8]) -> Option<(&[u8], &[u8])> {
    let text = reply.strip_prefix(UNKNOWN)?;
    Some(text.split_at(text.iter().position(u8::is_ascii_whitespace)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_answer_reveals_another_reply_or_id() {
        let query = MemberQuery { reply_id: 0, member: 1, id: b"own".to_vec() };
        for (answer, expected) in [
            ("*2|$8|EXECUTED|*3|*1|:1|%1|+a|_|:3|", "*2|$8|EXECUTED|%1|+a|_|"),
            ("*2|$8|EXECUTED|*1|:1|", "*1|$9|FORGOTTEN|"),
            ("*2|$8|EXECUTED|-UNKNOWN all too long|", "*2|$8|EXECUTED|-UNKNOWN own too long|"),
            ("-UNKNOWN query timed out|", "-UNKNOWN own timed out|"),
            ("*1|$12|NOT-EXECUTED|", "*1|$12|NOT-EXECUTED|"),
        ] {
            let reply = query.narrow(answer.replace('|', "\r\n").as_bytes());
            assert_eq!(String::from_utf8(reply).unwrap().replace("\r\n", "|"), expected);
        }
    }
}
