//! Strings: a counter is stored as its decimal digits.

/// The decimal digits of `value`, written to the end of `buffer`.
pub(crate) fn decimal(value: i64, buffer: &mut [u8; 20]) -> &[u8] {
    let mut rest = value.unsigned_abs();
    let mut at = buffer.len();
    loop {
        at -= 1;
        buffer[at] = b'0' + (rest % 10) as u8;
        rest /= 10;
        if rest == 0 {
            break;
        }
    }
    if value < 0 {
        at -= 1;
        buffer[at] = b'-';
    }
    &buffer[at..]
}

/// The longest string that Redis embeds in its object.
pub(crate) const EMBEDDED_BYTES_MAX: usize = 44;
