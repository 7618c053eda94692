//! The entry point for fuzzing the decoders of peer messages.

use crate::peer::{self, message::PeerMessage};

/// Panics if the decoders disagree, or accept a message that cannot be sent on.
pub fn decode(bytes: &[u8]) {
    let _ = (peer::split(bytes, 3), peer::says_busy(bytes));
    let [short, long] = [PeerMessage::decode(bytes), PeerMessage::decode_long(bytes.into())]
        .map(|it| it.map(|it| it.encode()));
    assert_eq!(short, long);
    assert!(short.is_none_or(|again| PeerMessage::decode(&again).is_some()), "{bytes:?}");
}
