//! The message batch with which a node shows a new certificate on an established link.
//! The runtime signs and verifies it; workers never see it.
//!
//! ```text
//! message batch   one message for worker 0:   60 │ certificate: bytes │ signature
//! ```

use super::{Address, next, put};
use crate::peer::Tag;
use quorate_base::codec::{Reader, put_bytes};

const KIND: u8 = Tag::Proof as u8;

/// Proves that the sender holds the private key of a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateProof {
    /// The certificate, in DER.
    pub certificate: Vec<u8>,
    /// Its key's signature of a value that is unique to the connection.
    pub signature: Vec<u8>,
}

impl CertificateProof {
    /// Encodes the proof as a message batch.
    pub fn encode(&self) -> Vec<u8> {
        let mut body = vec![KIND];
        put_bytes(&mut body, &self.certificate);
        body.extend_from_slice(&self.signature);
        let mut message_batch = Vec::new();
        put(&mut message_batch, Address::Worker(0), &body);
        message_batch
    }

    /// Decodes a proof. Returns `None` for any other message batch.
    pub fn decode(message_batch: &[u8]) -> Option<Self> {
        let (Address::Worker(0), [KIND, body @ ..]) = next(&mut Reader::new(message_batch))? else {
            return None;
        };
        let mut reader = Reader::new(body);
        Some(Self { certificate: reader.bytes()?.to_vec(), signature: reader.rest().to_vec() })
    }
}
