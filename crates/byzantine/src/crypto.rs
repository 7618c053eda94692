//! SHA-256 and Ed25519. Only digests are signed.

use crate::mac::MacKey;
use quorate_base::hash::hash64;
use ring::digest::{Context, SHA256};
use ring::signature::{ED25519, Ed25519KeyPair, KeyPair, UnparsedPublicKey};

pub(crate) type Digest = [u8; 32];
pub(crate) type Signature = [u8; 64];

/// Separates the digests of different kinds of data.
#[derive(Clone, Copy)]
pub(crate) enum Domain {
    Charter,
    Batch,
    Block,
    Vote,
    Answer,
    State,
    MacKey,
    Succession,
    Pair,
    Bucket,
    Checkpoint,
}

pub(crate) struct Hasher(Context);

impl Hasher {
    pub(crate) fn new(domain: Domain) -> Self {
        let mut context = Context::new(&SHA256);
        context.update(b"quorate-byzantine/1");
        context.update(&[domain as u8]);
        Self(context)
    }

    pub(crate) fn add(&mut self, part: &[u8]) {
        self.0.update(&(part.len() as u64).to_le_bytes());
        self.0.update(part);
    }

    pub(crate) fn finish(self) -> Digest {
        self.0.finish().as_ref().try_into().expect("SHA-256 has 32 bytes")
    }
}

pub(crate) fn digest(domain: Domain, parts: &[&[u8]]) -> Digest {
    let mut hasher = Hasher::new(domain);
    parts.iter().for_each(|part| hasher.add(part));
    hasher.finish()
}

/// A member's public key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PublicKey(pub [u8; 32]);

/// A member's private key. It must be stored in the journal and lost with it, so that a replica
/// which has lost its votes cannot vote again.
pub struct SecretKey {
    pair: Ed25519KeyPair,
    mac_key: MacKey,
}

impl SecretKey {
    /// Derives the key from 32 random bytes.
    pub fn new(seed: &[u8; 32]) -> Self {
        let derived = digest(Domain::MacKey, &[seed]);
        Self {
            pair: Ed25519KeyPair::from_seed_unchecked(seed).expect("any 32 bytes are a key"),
            mac_key: MacKey::new(derived.first_chunk().expect("a digest has 32 bytes")),
        }
    }

    pub(crate) fn mac_key(&self) -> MacKey {
        self.mac_key
    }

    /// Returns the public key.
    pub fn public(&self) -> PublicKey {
        PublicKey(self.pair.public_key().as_ref().try_into().expect("a public key has 32 bytes"))
    }

    pub(crate) fn sign(&self, digest: &Digest) -> Signature {
        self.pair.sign(digest).as_ref().try_into().expect("a signature has 64 bytes")
    }
}

impl PublicKey {
    pub(crate) fn verifies(&self, digest: &Digest, signature: &Signature) -> bool {
        UnparsedPublicKey::new(&ED25519, &self.0).verify(digest, signature).is_ok()
    }
}

/// Stands in for Ed25519 in simulations, whose liars do not exploit it.
pub(crate) fn simulated_signature(key: &PublicKey, digest: &Digest) -> Signature {
    let hash = hash64(hash64(0, &key.0), digest).to_le_bytes();
    std::array::from_fn(|at| hash[at % 8])
}
