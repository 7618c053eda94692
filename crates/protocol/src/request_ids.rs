//! Request ids as clients see them, in `UNKNOWN` errors and `QUORATE OUTCOME`.
//!
//! ```text
//! shard - session, 16 hex digits [signature, 24 hex digits] - number
//! ```
//!
//! The clients of a worker share sessions and numbers are consecutive, so one id reveals its
//! neighbours. The signature proves that the cluster issued this exact id. All nodes derive the
//! signing key from the cluster map.

use quorate_base::ShardId;
use quorate_base::hex::hex;
use quorate_cluster::ClusterMap;
use quorate_data::requests::RequestId;
use ring::hmac;

const SESSION_DIGITS: usize = 16;
const SIGNATURE_BYTES: usize = 12;

/// Writes and reads ids. Without a key, as in a static cluster, which has no users, they are unsigned.
#[derive(Debug, Default)]
pub struct RequestIds {
    key: Option<hmac::Key>,
}

/// An id that a client has sent.
#[derive(Debug, PartialEq, Eq)]
pub struct ParsedId {
    pub shard: ShardId,
    pub id: RequestId,
    /// It has the right signature, or the cluster signs none.
    pub is_authentic: bool,
}

impl RequestIds {
    pub fn of(map: &ClusterMap) -> Self {
        let secret = [b"request ids", &map.seed.to_le_bytes()[..], &map.secrets].concat();
        Self { key: Some(hmac::Key::new(hmac::HMAC_SHA256, &secret)) }
    }

    pub fn format(&self, shard: ShardId, id: RequestId) -> String {
        format!("{shard}-{:016x}{}-{}", id.session, self.signature(shard, id), id.number)
    }

    pub fn parse(&self, text: &[u8]) -> Option<ParsedId> {
        let mut parts = std::str::from_utf8(text).ok()?.split('-');
        let (shard, middle) = (parts.next()?.parse().ok()?, parts.next()?);
        let (session, signature) = middle.split_at_checked(SESSION_DIGITS).unwrap_or((middle, ""));
        let session = u64::from_str_radix(session, 16).ok()?;
        let id = RequestId { session, number: parts.next()?.parse().ok()? };
        // Compare digests, so that timing does not leak the signature.
        let digest = |text: &str| ring::digest::digest(&ring::digest::SHA256, text.as_bytes());
        let is_authentic = self.key.is_none()
            || digest(signature).as_ref() == digest(&self.signature(shard, id)).as_ref();
        parts.next().is_none().then_some(ParsedId { shard, id, is_authentic })
    }

    fn signature(&self, shard: ShardId, id: RequestId) -> String {
        let Some(key) = &self.key else { return String::new() };
        let message = [u64::from(shard), id.session, id.number].map(u64::to_le_bytes).concat();
        let tag = hmac::sign(key, &message);
        hex(&tag.as_ref()[..SIGNATURE_BYTES])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(secrets: &[u8]) -> RequestIds {
        RequestIds::of(&ClusterMap { secrets: secrets.to_vec(), ..ClusterMap::default() })
    }

    #[test]
    fn an_id_does_not_reveal_those_of_its_neighbours() {
        let (ours, id) = (ids(b"ours"), RequestId { session: 0xabc, number: 7 });
        let text = ours.format(3, id);
        let parsed = ours.parse(text.as_bytes());
        assert_eq!(parsed, Some(ParsedId { shard: 3, id, is_authentic: true }));
        let unsigned = RequestIds::default().format(3, id);
        assert_eq!(unsigned, "3-0000000000000abc-7");
        let foreign = ids(b"theirs").format(3, id);
        for forged in [text.replace("-7", "-6"), text.replacen("3-", "4-", 1), unsigned, foreign] {
            assert!(!ours.parse(forged.as_bytes()).unwrap().is_authentic, "{forged}");
        }
    }
}
