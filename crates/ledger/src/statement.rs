//! Statements of nodes, and their Ed25519 signatures.

use crate::record::json;
use quorate_base::hex::{hex, unhex};
use quorate_base::ids::NodeId;
use quorate_base::{Millis, SpaceId};
use ring::signature::{ED25519, Ed25519KeyPair, KeyPair as _, UnparsedPublicKey};
use serde::{Deserialize, Serialize};

/// The time between two routine statements of a node.
pub const STATEMENT_INTERVAL_MS: Millis = 24 * 3_600_000;

/// Precedes the signed JSON, so that a signature is valid for nothing else.
const CONTEXT: &[u8] = b"quorate residency statement 1\n";

/// What a node says about itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Statement {
    /// The node.
    pub node: NodeId,
    /// The hash of the request that it answers, which covers all earlier records.
    pub head: String,
    /// The node's Unix time.
    pub time_ms: Millis,
    /// Its region.
    pub region: String,
    /// The strict spaces of which it has a replica.
    pub hosts: Vec<SpaceId>,
    /// The messages that its links have blocked since it started.
    pub blocked: u64,
}

/// A statement with its signature.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Signed {
    /// The statement.
    pub content: Statement,
    /// The node's public key, in hexadecimal.
    pub key: String,
    /// The signature, in hexadecimal.
    pub signature: String,
}

/// A node's private key. It is independent of TLS certificates, so it outlives them.
#[derive(Clone)]
pub struct SigningKey([u8; 32]);

impl SigningKey {
    /// Derives the key from secret random bytes.
    pub fn from_seed(seed: [u8; 32]) -> Self {
        Self(seed)
    }

    /// Signs a statement, deterministically.
    pub fn sign(&self, content: Statement) -> Signed {
        let pair = Ed25519KeyPair::from_seed_unchecked(&self.0).expect("any 32 bytes are a seed");
        let signature = hex(pair.sign(&message(&content)).as_ref());
        Signed { content, key: hex(pair.public_key().as_ref()), signature }
    }
}

impl std::fmt::Debug for SigningKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("SigningKey(..)")
    }
}

impl Signed {
    /// Returns the form in which nodes send it.
    pub fn encode(&self) -> Vec<u8> {
        json(self)
    }

    /// Returns `None` if `bytes` are malformed. Does not check the signature.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        serde_json::from_slice(bytes).ok()
    }

    pub(crate) fn is_authentic(&self) -> bool {
        unhex(&self.key).zip(unhex(&self.signature)).is_some_and(|(key, signature)| {
            UnparsedPublicKey::new(&ED25519, key)
                .verify(&message(&self.content), &signature)
                .is_ok()
        })
    }
}

fn message(statement: &Statement) -> Vec<u8> {
    [CONTEXT, &json(statement)].concat()
}
