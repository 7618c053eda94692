//! Asks a node of a described cluster whether it is empty or a member.
//!
//! An empty node has no certificate, so probes use the peer port without TLS. The shared secret
//! authenticates both directions, and neither carries anything confidential.
//!
//! ```text
//! probe   "P1" │ nonce 16 B │ HMAC of all before
//!         "P2" │ nonce 8 B │ node u64 │ HMAC of all before     from a member
//! answer  directory u64 │ state u8 │ detail 16 B │ HMAC of the probe and all before
//! ```
//!
//! A node with another secret, or none, answers with zeros.

use super::{Request, SECRET_BYTES};
use crate::config::described::Description;
use crate::{call, tls};
use quorate_base::ids::NodeId;
use ring::hmac;
use std::io::{self, Read, Write};
use std::sync::mpsc::Sender;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// No TLS record or link begins like this.
const MAGIC: &[u8; 2] = b"P1";
const MEMBER_MAGIC: &[u8; 2] = b"P2";
const MEMBER_NONCE_BYTES: usize = 8;
const DETAIL_BYTES: usize = tls::FINGERPRINT_BYTES;
const TAG_BYTES: usize = 32;
const ANSWER_BYTES: usize = 9 + DETAIL_BYTES + TAG_BYTES;

/// How long either side of a probe waits.
/// At the bound: the node counts as unreachable in this round.
pub(crate) const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) type Probe = [u8; PROBE_BYTES];
pub(crate) const PROBE_BYTES: usize = MAGIC.len() + SECRET_BYTES + TAG_BYTES;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ProbeState {
    /// A node without a cluster, with a digest of its list of members.
    Empty { list: Vec<u8>, is_gateway: bool },
    /// A member whose cluster has no token for the secret yet.
    Member,
    /// A member that admits nodes, with the fingerprint of its authority.
    Admitting(Vec<u8>),
    /// A member's answer to a member, with its cluster's id on links.
    Of { cluster: u64, is_running: bool, has_removed_asker: bool },
}

impl Description {
    /// Returns the directory id and the standing of the node at `address`.
    /// `asker` is this node's id, unless it is empty.
    pub(crate) fn probe_as(
        &self,
        address: &str,
        asker: Option<NodeId>,
    ) -> io::Result<(u64, ProbeState)> {
        let nonce = super::secret()?;
        let mut sent = match asker {
            Some(node) => {
                [&MEMBER_MAGIC[..], &nonce[..MEMBER_NONCE_BYTES], &node.to_le_bytes()].concat()
            }
            None => [&MAGIC[..], &nonce].concat(),
        };
        sent.extend(hmac::sign(&self.key, &sent).as_ref());
        let (mut stream, mut answer) = (call::connect(address)?, [0; ANSWER_BYTES]);
        stream.set_read_timeout(Some(PROBE_TIMEOUT))?;
        stream.write_all(&sent)?;
        stream
            .read_exact(&mut answer)
            .map_err(|_| io::Error::other("no answer; is that its peer port?"))?;
        if !self.is_signed(&[&sent[..], &answer].concat()) {
            return Err(io::Error::new(
                io::ErrorKind::PermissionDenied,
                "it has another cluster secret, or none",
            ));
        }
        let (directory, rest) = answer.split_first_chunk().expect("its length is fixed");
        let standing = match (rest[0], rest[1..=DETAIL_BYTES].to_vec()) {
            (state @ (0 | 4), list) => ProbeState::Empty { list, is_gateway: state == 4 },
            (2, fingerprint) => ProbeState::Admitting(fingerprint),
            (3, detail) => ProbeState::Of {
                cluster: u64::from_le_bytes(*detail.first_chunk().expect("its length is fixed")),
                is_running: detail[8] == 1,
                has_removed_asker: detail[9] == 1,
            },
            _ => ProbeState::Member,
        };
        Ok((u64::from_le_bytes(*directory), standing))
    }

    /// Returns the digest by which empty nodes compare their lists.
    pub(super) fn digest(&self) -> Vec<u8> {
        tls::hash(self.members.join(",").as_bytes())[..DETAIL_BYTES].to_vec()
    }

    /// Returns the secret of the join token, which is sent only over TLS.
    pub(super) fn token_secret(&self) -> Vec<u8> {
        hmac::sign(&self.key, b"join").as_ref()[..SECRET_BYTES].to_vec()
    }

    fn is_signed(&self, bytes: &[u8]) -> bool {
        let (signed, tag) = bytes.split_at(bytes.len() - TAG_BYTES);
        hmac::verify(&self.key, signed, tag).is_ok()
    }
}

/// Returns the id of the member that asks, or `None` for an empty node.
pub(crate) fn asker(probe: &Probe) -> Option<NodeId> {
    let id = probe.strip_prefix(MEMBER_MAGIC)?[MEMBER_NONCE_BYTES..].first_chunk()?;
    Some(NodeId::from_le_bytes(*id))
}

/// Encodes the answer. `standing` is called only for an authentic probe.
pub(crate) fn answer(
    description: Option<&Description>,
    probe: &Probe,
    directory: u64,
    standing: impl FnOnce(&Description) -> ProbeState,
) -> Vec<u8> {
    if probe[0] != MAGIC[0] {
        return Vec::new();
    }
    let Some(description) = description.filter(|it| it.is_signed(probe)) else {
        return vec![0; ANSWER_BYTES];
    };
    let (state, detail) = match standing(description) {
        ProbeState::Empty { list, is_gateway } => (if is_gateway { 4 } else { 0 }, list),
        ProbeState::Member => (1, vec![0; DETAIL_BYTES]),
        ProbeState::Admitting(fingerprint) => (2, fingerprint),
        ProbeState::Of { cluster, is_running, has_removed_asker } => {
            let flags = [is_running.into(), has_removed_asker.into(), 0, 0, 0, 0, 0, 0];
            (3, [cluster.to_le_bytes(), flags].concat())
        }
    };
    let mut signed = [&probe[..], &directory.to_le_bytes(), &[state], &detail].concat();
    signed.extend(hmac::sign(&description.key, &signed).as_ref());
    signed.split_off(PROBE_BYTES)
}

/// On a member's peer port: serves a probe, or returns a connection that begins otherwise.
pub(crate) async fn intercept(
    mut stream: tokio::net::TcpStream,
    member: &Sender<Request>,
) -> Option<tokio::net::TcpStream> {
    let mut probe = [0; PROBE_BYTES];
    if stream.peek(&mut probe[..1]).await.is_err() || probe[0] != MAGIC[0] {
        return Some(stream);
    }
    stream.read_exact(&mut probe).await.ok()?;
    let (answer, answered) = tokio::sync::oneshot::channel();
    member.send(Request::Probe { probe, answer }).ok()?;
    stream.write_all(&answered.await.ok()?).await.ok().and(None)
}
