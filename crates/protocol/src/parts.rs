//! Parses the shards' partial replies, so that they can be combined.

use quorate_resp::Token;

/// Parses an integer reply.
pub fn number_of(reply: &[u8]) -> Option<i64> {
    match Token::take(&mut &*reply) {
        Ok(Some(Token::Int(number))) => Some(number),
        _ => None,
    }
}

/// Returns an array's length and its encoded elements.
pub fn members_of(mut array: &[u8]) -> Option<(usize, &[u8])> {
    match Token::take(&mut array) {
        Ok(Some(Token::Array(len))) => Some((len, array)),
        _ => None,
    }
}

/// Parses consecutive bulk strings.
pub fn bulks(mut row: &[u8]) -> Vec<&[u8]> {
    let mut texts = Vec::new();
    while let Ok(Some(Token::Bulk(text))) = Token::take(&mut row) {
        texts.push(text);
    }
    texts
}

/// The cursor in a shard's answer to SCAN, and the bytes of the names.
pub fn page_of(mut part: &[u8]) -> Option<(u64, &[u8])> {
    let mut next = || Token::take(&mut part).ok().flatten();
    let (Token::Array(2), Token::Bulk(cursor), Token::Array(_)) = (next()?, next()?, next()?)
    else {
        return None;
    };
    Some((std::str::from_utf8(cursor).ok()?.parse().ok()?, part))
}

/// Whether a reply is that of `KEYS`, `SCAN` or `RANDOMKEY`, and has no key.
pub fn is_empty_listing(reply: &[u8]) -> bool {
    matches!(reply, b"*0\r\n" | b"$-1\r\n" | b"_\r\n")
        || page_of(reply).is_some_and(|(_, names)| names.is_empty())
}
