//! Hexadecimal text.

/// Encodes bytes as lower-case digits.
pub fn hex(bytes: &[u8]) -> String {
    hex::encode(bytes)
}

/// Decodes pairs of digits in either case.
pub fn unhex(text: &str) -> Option<Vec<u8>> {
    hex::decode(text).ok()
}
