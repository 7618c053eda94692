//! Sizes, durations and switches as people write them: the one grammar of every flag, variable,
//! setting and command. Bounds and error messages belong to the caller.

use crate::Millis;
use jiff::{Span, SpanRelativeTo};
use std::fmt;

/// One second, as the unit of a bare number.
pub const SECOND_MS: Millis = 1_000;

const MICROSECOND_NS: u128 = 1_000;
const MILLISECOND_NS: u128 = 1_000_000;

/// Digits after the decimal point.
const FRACTION_DIGITS_MAX: usize = 9;

/// Parses a byte size with an optional unit: `4096`, `512MiB`, `1.5 gb`, `4Gi`. As in Redis, `kb`
/// is 1,024 bytes (like `Ki` and `KiB`) and a single `k` is 1,000, and so on up to `t`.
pub fn size(text: &str) -> Option<u64> {
    size_with(text, 1_000)
}

/// Like [`size`], but single letters are powers of 1,024 too. For `shard-size`, where they always were.
pub fn binary_size(text: &str) -> Option<u64> {
    size_with(text, 1_024)
}

/// A [`size`] of at least `min_bytes`. A single letter that falls short of the minimum is read as a
/// power of 1,024, as the first release did: `16m` satisfies a minimum of 16 MiB.
pub fn size_at_least(text: &str, min_bytes: u64) -> Option<u64> {
    [size(text), binary_size(text)].into_iter().flatten().find(|bytes| *bytes >= min_bytes)
}

fn size_with(text: &str, single_letter_base: u128) -> Option<u64> {
    let text = unsigned(text).to_ascii_lowercase();
    let (number, unit) = split_while(&text, |c| !c.is_alphabetic());
    let factor = match unit.as_bytes() {
        [] | b"b" | b"byte" | b"bytes" => 1,
        [letter, suffix @ ..] => {
            let power = b"kmgt".iter().position(|known| known == letter)? as u32 + 1;
            match suffix {
                [] => single_letter_base.pow(power),
                b"b" | b"i" | b"ib" => 1_024_u128.pow(power),
                _ => return None,
            }
        }
    };
    scale(number.trim_end(), factor)?.try_into().ok()
}

/// Parses the usual spellings of yes and no, in any case.
pub fn boolean(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" | "1" | "y" | "t" => Some(true),
        "false" | "no" | "off" | "0" | "n" | "f" => Some(false),
        _ => None,
    }
}

/// Why a text is not a duration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DurationError {
    /// It does not follow the grammar, or is too long.
    Invalid,
    /// It has the unit `M`, which is a month in systemd and a minute elsewhere.
    AmbiguousUnit,
}

impl fmt::Display for DurationError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Invalid => "expected a duration such as 20ms, 90s, 5m, 1h30m or 7d",
            Self::AmbiguousUnit => {
                "the unit M is ambiguous: write m for minutes, or a month in days, such as 30d"
            }
        })
    }
}

/// Parses a duration into milliseconds: `5m`, `1h30m`, `1.5 days`; also `01:30:00` and ISO 8601's
/// `PT1H30M`. A bare number counts in `bare_unit_ms`, and is rejected without one. The result is
/// rounded up, because 0 often means "no limit".
pub fn duration_ms(text: &str, bare_unit_ms: Option<Millis>) -> Result<Millis, DurationError> {
    let bare_ns = |unit_ms| scale(unsigned(text), u128::from(unit_ms) * MILLISECOND_NS);
    let ns = bare_unit_ms.and_then(bare_ns).map_or_else(|| duration_ns(text), Ok)?;
    ns.div_ceil(MILLISECOND_NS).try_into().map_err(|_| DurationError::Invalid)
}

/// Like [`duration_ms`], in whole microseconds. A unit is required.
pub fn duration_us(text: &str) -> Result<u64, DurationError> {
    (duration_ns(text)? / MICROSECOND_NS).try_into().map_err(|_| DurationError::Invalid)
}

fn duration_ns(text: &str) -> Result<u128, DurationError> {
    let text = unsigned(text).replace('_', "").replace(char::is_whitespace, " ");
    if !text.starts_with(['P', 'p']) && text.split(|c: char| !c.is_alphabetic()).any(|it| it == "M")
    {
        return Err(DurationError::AmbiguousUnit);
    }
    // The comma of `1,000s` may separate thousands.
    if text.split(',').skip(1).any(|rest| split_while(rest, |c| c.is_ascii_digit()).0.len() == 3) {
        return Err(DurationError::Invalid);
    }
    let text = text.to_ascii_lowercase();
    let ns = match split_while(&text, |c| !c.is_alphabetic()) {
        // `jiff` has no fractions of days or weeks.
        (number, unit) if unit.chars().all(char::is_alphabetic) && !unit.is_empty() => {
            span_ns(&format!("1{unit}")).and_then(|ns| scale(&number.trim().replace(',', "."), ns))
        }
        _ => span_ns(&text),
    };
    ns.ok_or(DurationError::Invalid)
}

/// Months and years have no fixed length, and so are refused.
fn span_ns(text: &str) -> Option<u128> {
    let duration = text.parse::<Span>().ok()?.to_duration(SpanRelativeTo::days_are_24_hours());
    duration.ok()?.as_nanos().try_into().ok()
}

/// A decimal number times `factor`, rounded down. Underscores may group its digits.
fn scale(number: &str, factor: u128) -> Option<u128> {
    let number = number.replace('_', "");
    let (whole, fraction) = number.split_once('.').unwrap_or((&number, ""));
    let are_digits = whole.bytes().chain(fraction.bytes()).all(|byte| byte.is_ascii_digit());
    if whole.is_empty() || !are_digits || fraction.len() > FRACTION_DIGITS_MAX {
        return None;
    }
    let digits: u128 = format!("{whole}{fraction}").parse().ok()?;
    Some(digits.checked_mul(factor)? / 10_u128.pow(fraction.len() as u32))
}

/// The text without surrounding white space and without a plus sign.
fn unsigned(text: &str) -> &str {
    let text = text.trim();
    text.strip_prefix('+').unwrap_or(text)
}

fn split_while(text: &str, belongs: impl Fn(char) -> bool) -> (&str, &str) {
    text.split_at(text.find(|c| !belongs(c)).unwrap_or(text.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_have_the_units_of_redis_and_kubernetes() {
        for (text, expected) in [
            ("100", Some(100)),
            ("100b", Some(100)),
            ("100 bytes", Some(100)),
            ("+1_000_000", Some(1_000_000)),
            ("1k", Some(1_000)),
            ("4g", Some(4_000_000_000)),
            ("4gb", Some(4 << 30)),
            ("4Gi", Some(4 << 30)),
            ("512MiB", Some(512 << 20)),
            (" 512\u{a0}MiB\r", Some(512 << 20)),
            ("1tb", Some(1 << 40)),
            ("1.5gb", Some(3 << 29)),
            ("0.1 GB", Some((1 << 30) / 10)),
            ("18446744073709551615", Some(u64::MAX)),
            ("18446744073709551616", None),
            ("99999999999 tb", None),
            ("", None),
            ("gb", None),
            ("-1", None),
            ("1,5 GB", None),
            ("1 000", None),
            ("1gb2", None),
            ("5 parsecs", None),
            ("1é", None),
        ] {
            assert_eq!(size(text), expected, "{text:?}");
        }
    }

    #[test]
    fn single_letters_are_binary_only_where_a_release_needs_it() {
        assert_eq!(binary_size("1g"), Some(1 << 30));
        assert_eq!(size_at_least("16m", 16 << 20), Some(16 << 20));
        assert_eq!(size_at_least("65M", 64 << 20), Some(65 << 20));
        assert_eq!(size_at_least("4g", 16 << 20), Some(4_000_000_000));
        assert_eq!(size_at_least("15m", 16 << 20), None);
    }

    #[test]
    fn durations_are_sums_of_numbers_with_units() {
        use DurationError::{AmbiguousUnit, Invalid};
        for (text, expected) in [
            ("20ms", Ok(20)),
            ("1us", Ok(1)),
            (" 90S\r", Ok(90_000)),
            ("5m", Ok(300_000)),
            ("5 MIN", Ok(300_000)),
            ("1h30m", Ok(5_400_000)),
            ("1 hour, 30 minutes", Ok(5_400_000)),
            ("01:30:00", Ok(5_400_000)),
            ("PT1H30M", Ok(5_400_000)),
            ("1.5h", Ok(5_400_000)),
            ("1,5h", Ok(5_400_000)),
            ("1.5 days", Ok(129_600_000)),
            ("1d 12h", Ok(129_600_000)),
            ("2w", Ok(1_209_600_000)),
            ("1_000\u{a0}ms", Ok(1_000)),
            ("1 week", Ok(604_800_000)),
            ("1M", Err(AmbiguousUnit)),
            ("1h30M", Err(AmbiguousUnit)),
            ("1 month", Err(Invalid)),
            ("1,000d", Err(Invalid)),
            ("1,000s", Err(Invalid)),
            ("1h ago", Err(Invalid)),
            ("P1M", Err(Invalid)),
            ("7", Err(Invalid)),
            ("1h30", Err(Invalid)),
            ("1:30", Err(Invalid)),
            ("-1d", Err(Invalid)),
            ("h", Err(Invalid)),
            ("", Err(Invalid)),
            ("99999999999999999999d", Err(Invalid)),
        ] {
            assert_eq!(duration_ms(text, None), expected, "{text:?}");
        }
        assert_eq!(duration_ms("7", Some(SECOND_MS)), Ok(7_000));
        assert_eq!(duration_ms("7m", Some(SECOND_MS)), Ok(420_000));
        assert_eq!(duration_us("0.25ms"), Ok(250));
    }
}
