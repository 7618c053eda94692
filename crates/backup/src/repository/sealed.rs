//! The object envelope: checksum, compression and optional authenticated encryption.
//!
//! ```text
//! magic "QUORBKUP" │ version u8 = 1 │ flags u8 │ plain length u64 │ body length u64 │ nonce 12 │ body │ checksum u64
//!                                     1 compressed (LZ4, a block)
//!                                     2 encrypted (AES-256-GCM, with its tag at the end of the body)
//! ```
//!
//! Numbers are little-endian. The checksum is XXH3 of all preceding bytes, so corruption is
//! detectable without the key. The nonce is random, or zero without encryption. The associated data
//! is the header before the nonce and the object's path in the repository, which prevents
//! substitution.

use quorate_base::codec::Reader;
use quorate_base::hash::checksum;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::rand::{SecureRandom as _, SystemRandom};

const MAGIC: &[u8] = b"QUORBKUP";
const VERSION: u8 = 1;
const COMPRESSED: u8 = 1;
const ENCRYPTED: u8 = 2;

/// The size of the header before the nonce.
const HEAD_BYTES: usize = 8 + 1 + 1 + 8 + 8;

/// The highest compression ratio of LZ4.
const LZ4_RATIO_MAX: u64 = 255;

/// Seals objects, and opens them.
pub(super) struct Seal(Option<LessSafeKey>);

/// What is wrong with an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Damage {
    #[error("the object is missing")]
    Gone,
    #[error("not a backup object")]
    Foreign,
    #[error("a later release wrote it")]
    Later,
    #[error("the object is truncated")]
    Short,
    #[error("the object is damaged: checksum mismatch")]
    Checksum,
    #[error("authentication failed: the object was modified, renamed or written with another key")]
    Forged,
    #[error("the records are malformed or from a later release")]
    Strange,
}

impl Seal {
    /// Without encryption.
    pub(super) fn plain() -> Self {
        Self(None)
    }

    pub(super) fn encrypted(key: &[u8; 32]) -> Self {
        let key = UnboundKey::new(&AES_256_GCM, key).expect("its keys have 32 bytes");
        Self(Some(LessSafeKey::new(key)))
    }

    /// Seals an object that will be stored at `path`, relative to the repository.
    pub(super) fn seal(&self, path: &str, plain: &[u8]) -> Vec<u8> {
        let compressed = lz4_flex::block::compress(plain);
        let (mut flags, mut body) = if compressed.len() < plain.len() {
            (COMPRESSED, compressed)
        } else {
            (0, plain.to_vec())
        };
        let (mut nonce, mut tag_bytes) = ([0; NONCE_LEN], 0);
        if self.0.is_some() {
            flags |= ENCRYPTED;
            nonce = random();
            tag_bytes = AES_256_GCM.tag_len();
        }
        let mut object = Vec::with_capacity(HEAD_BYTES + NONCE_LEN + body.len() + tag_bytes + 8);
        object.extend(MAGIC);
        object.extend([VERSION, flags]);
        object.extend((plain.len() as u64).to_le_bytes());
        object.extend(((body.len() + tag_bytes) as u64).to_le_bytes());
        if let Some(key) = &self.0 {
            let nonce = Nonce::assume_unique_for_key(nonce);
            let covered = Aad::from([&object, path.as_bytes()].concat());
            key.seal_in_place_append_tag(nonce, covered, &mut body)
                .expect("an object is shorter than 64 GiB");
        }
        object.extend(nonce);
        object.extend(body);
        let sum = checksum(&object);
        object.extend(sum.to_le_bytes());
        object
    }

    pub(super) fn open(&self, path: &str, object: &[u8]) -> Result<Vec<u8>, Damage> {
        let mut reader = Reader::new(object);
        if reader.take(MAGIC.len()) != Some(MAGIC) {
            let is_short = MAGIC.starts_with(object);
            return Err(if is_short { Damage::Short } else { Damage::Foreign });
        }
        let (version, flags) = reader.u8().zip(reader.u8()).ok_or(Damage::Short)?;
        if version != VERSION || flags & !(COMPRESSED | ENCRYPTED) != 0 {
            return Err(Damage::Later);
        }
        let lengths = reader.u64().zip(reader.u64()).ok_or(Damage::Short)?;
        let (plain_bytes, body_bytes) = lengths;
        let nonce = reader.take(NONCE_LEN).ok_or(Damage::Short)?;
        let body_bytes = usize::try_from(body_bytes).map_err(|_| Damage::Short)?;
        let body = reader.take(body_bytes).ok_or(Damage::Short)?;
        let sum = reader.u64().ok_or(Damage::Short)?;
        if !reader.is_empty() || sum != checksum(&object[..object.len() - 8]) {
            return Err(Damage::Checksum);
        }
        let mut body = body.to_vec();
        match (&self.0, flags & ENCRYPTED != 0) {
            (None, false) => {}
            (Some(key), true) => {
                let nonce = Nonce::try_assume_unique_for_key(nonce).expect("it has that length");
                let covered = Aad::from([&object[..HEAD_BYTES], path.as_bytes()].concat());
                let plain = key.open_in_place(nonce, covered, &mut body);
                let len = plain.map_err(|_| Damage::Forged)?.len();
                body.truncate(len);
            }
            _ => return Err(Damage::Forged),
        }
        if flags & COMPRESSED != 0 {
            // Check the claimed length before allocating.
            if plain_bytes > (body.len() as u64).saturating_mul(LZ4_RATIO_MAX) {
                return Err(Damage::Strange);
            }
            body = lz4_flex::block::decompress(&body, plain_bytes as usize)
                .map_err(|_| Damage::Strange)?;
        }
        if body.len() as u64 == plain_bytes { Ok(body) } else { Err(Damage::Strange) }
    }
}

/// Returns random bytes from the operating system.
pub(super) fn random<const LEN: usize>() -> [u8; LEN] {
    let mut bytes = [0; LEN];
    SystemRandom::new().fill(&mut bytes).expect("the operating system has random numbers");
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn objects_open_as_they_were_sealed() {
        let noise = random::<1000>();
        for seal in [Seal::plain(), Seal::encrypted(&[7; 32])] {
            for plain in [&b""[..], b"x", &[b'a'; 5000], &noise] {
                let object = seal.seal("s/log-1", plain);
                assert_eq!(seal.open("s/log-1", &object).unwrap(), plain);
            }
            assert!(seal.seal("s/log-1", &[b'a'; 5000]).len() < 200, "it is compressed");
        }
    }

    #[test]
    fn any_damage_is_found() {
        for seal in [Seal::plain(), Seal::encrypted(&[7; 32])] {
            let object = seal.seal("s/log-1", b"some records");
            for at in 0..object.len() {
                let mut damaged = object.clone();
                damaged[at] ^= 4;
                assert!(seal.open("s/log-1", &damaged).is_err(), "byte {at}");
                assert_eq!(seal.open("s/log-1", &object[..at]), Err(Damage::Short));
            }
            assert_eq!(seal.open("s/log-1", b"<html>"), Err(Damage::Foreign));
            let longer = [&object[..], b"x"].concat();
            assert_eq!(seal.open("s/log-1", &longer), Err(Damage::Checksum));
        }
    }

    #[test]
    fn an_encrypted_object_stays_where_it_is() {
        let seal = Seal::encrypted(&[7; 32]);
        let object = seal.seal("s/log-1", b"some records");
        assert!(!object.windows(4).any(|bytes| bytes == b"some"));
        assert_eq!(seal.open("s/log-2", &object), Err(Damage::Forged));
        assert_eq!(Seal::encrypted(&[8; 32]).open("s/log-1", &object), Err(Damage::Forged));
        assert_eq!(Seal::plain().open("s/log-1", &object), Err(Damage::Forged));
        let plain = Seal::plain().seal("s/log-1", b"some records");
        assert_eq!(seal.open("s/log-1", &plain), Err(Damage::Forged));
    }

    #[test]
    fn no_memory_is_taken_for_what_an_object_claims() {
        let mut object = Seal::plain().seal("x", &[b'a'; 5000]);
        object[10..18].copy_from_slice(&(1_u64 << 60).to_le_bytes());
        let end = object.len() - 8;
        let sum = checksum(&object[..end]).to_le_bytes();
        object[end..].copy_from_slice(&sum);
        assert_eq!(Seal::plain().open("x", &object), Err(Damage::Strange));
    }
}
