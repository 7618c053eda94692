//! Parses the shards' partial replies, so that they can be combined.

use quorate_resp::Token;

/// Parses an integer reply.
pub(crate) fn number_of(reply: &[u8]) -> Option<i64> {
    match Token::take(&mut &*reply) {
        Ok(Some(Token::Int(number))) => Some(number),
        _ => None,
    }
}

/// Returns an array's length and its encoded elements.
pub(crate) fn members_of(mut array: &[u8]) -> Option<(usize, &[u8])> {
    match Token::take(&mut array) {
        Ok(Some(Token::Array(len))) => Some((len, array)),
        _ => None,
    }
}

/// Parses consecutive bulk strings.
pub(crate) fn bulks(mut row: &[u8]) -> Vec<&[u8]> {
    let mut texts = Vec::new();
    while let Ok(Some(Token::Bulk(text))) = Token::take(&mut row) {
        texts.push(text);
    }
    texts
}
