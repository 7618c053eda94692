//! The texts that verify offline. Each is hexadecimal, and begins with its kind.

use quorate_base::hex::{hex, unhex};

/// What a text proves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A reply under `rules = 1`.
    Receipt = 1,
    /// A reply, and the charter of its signers.
    BoundReceipt,
    /// A chain of charters.
    History,
    /// Conflicting votes.
    Evidence,
}

/// Why a text proves nothing.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProofError {
    /// It cannot be decoded.
    #[error("it is incomplete, or of another kind")]
    Malformed,
    /// Signatures are wrong or missing.
    #[error("its signatures do not match the charter")]
    Signatures,
    /// A history lacks the charter.
    #[error("it does not contain this charter")]
    Unrelated,
    /// An export is not the state that its proof leads to.
    #[error("the file differs from the data that its proof signs")]
    OtherData,
}

impl Kind {
    /// Returns the kind that a text claims.
    pub fn of(text: &str) -> Option<Self> {
        let all = [Self::Receipt, Self::BoundReceipt, Self::History, Self::Evidence];
        all.into_iter().find(|kind| text.starts_with(&kind.encode(&[])))
    }

    pub(crate) fn encode(self, bytes: &[u8]) -> String {
        hex(&[self as u8]) + &hex(bytes)
    }

    pub(crate) fn decode(self, text: &str) -> Result<Vec<u8>, ProofError> {
        text.strip_prefix(&self.encode(&[])).and_then(unhex).ok_or(ProofError::Malformed)
    }
}
