//! The entry point for fuzzing the decoders of what members send each other.

use crate::piece::Piece;
use crate::wire::{Batch, Message};
use crate::{Charter, Request};
use std::sync::Arc;

/// Panics if a decoder accepts a message that cannot be sent on.
pub fn decode(bytes: &[u8]) {
    let _ = (
        Charter::decode(bytes),
        Request::decode(bytes),
        Piece::decode(bytes),
        crate::bulk::decode(bytes),
    );
    let decode =
        |bytes: &[u8]| Message::decode(bytes, |it| Batch::decode(&[0; 32], it).map(Arc::new));
    assert!(decode(bytes).is_none_or(|it| decode(&it.encode()).is_some()), "{bytes:?}");
}
