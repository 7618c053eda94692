//! Parses values. An error says what is expected.

use crate::words::{HOUR_S, MINUTE_S, YEAR_S};
use quorate_base::limits::VALUE_BYTES_MAX;
use quorate_base::units;

pub(crate) const GB: f64 = (1_u64 << 30) as f64;

/// The largest number, which keeps all products finite.
const NUMBER_MAX: f64 = 1e12;

pub(crate) type Parsed<T> = Result<T, String>;

/// `5000`, `5,000`, `5k`, `1.5M`, `0,5`.
pub(crate) fn number(text: &str) -> Parsed<f64> {
    let text = text.replace(|c: char| c == '_' || c.is_whitespace(), "").to_lowercase();
    let (digits, factor) = [("k", 1e3), ("m", 1e6)]
        .iter()
        .find_map(|(suffix, factor)| Some((text.strip_suffix(suffix)?, *factor)))
        .unwrap_or((&text, 1.0));
    let has_thousands =
        !digits.starts_with('0') && digits.split(',').skip(1).all(|it| it.len() == 3);
    let value = digits.replace(',', if has_thousands { "" } else { "." }).parse::<f64>().ok();
    let value = value.map(|it| it * factor).filter(|it| it.is_sign_positive() && *it <= NUMBER_MAX);
    value.ok_or_else(|| "a number that is not negative, such as 3, 0.5 or 5k".into())
}

/// Splits `10m/day` or `1h a year` into the amount and the period in seconds.
fn per(text: &str, default_s: f64) -> (&str, f64) {
    let (amount, period) =
        ["/", " per ", " a ", " an "].iter().find_map(|it| text.split_once(it)).unwrap_or_default();
    let seconds = match period.trim() {
        "s" | "sec" | "second" => 1.0,
        "min" | "minute" => MINUTE_S,
        "h" | "hour" => HOUR_S,
        "d" | "day" => 24.0 * HOUR_S,
        "week" => 7.0 * 24.0 * HOUR_S,
        "month" => YEAR_S / 12.0,
        "y" | "year" => YEAR_S,
        _ => return (text, default_s),
    };
    (amount.trim(), seconds)
}

pub(crate) fn rate(text: &str) -> Parsed<f64> {
    let text = text.to_lowercase();
    let (text, period_s) = per(&text, 1.0);
    let text = ["qps", "rps", "ops", "req"]
        .iter()
        .fold(text, |text, unit| text.trim_end_matches(unit))
        .trim();
    if text.split_once('.').is_some_and(|(whole, rest)| {
        whole != "0" && rest.len() == 3 && rest.ends_with(char::is_numeric)
    }) {
        return Err("a number whose point cannot separate thousands, such as 5000 or 5.5k".into());
    }
    number(text)
        .map(|count| count / period_s)
        .map_err(|_| "requests per second, such as 500 or 5k".into())
}

/// A unit is required, because `20` more likely means gigabytes than bytes.
pub(crate) fn gigabytes(text: &str) -> Parsed<f64> {
    let bytes =
        units::size(text).filter(|bytes| *bytes == 0 || text.ends_with(char::is_alphabetic));
    bytes
        .map(|bytes| bytes as f64 / GB)
        .ok_or_else(|| "a size with a unit, such as 20gb or 1.5tb".into())
}

pub(crate) fn bytes(text: &str) -> Parsed<f64> {
    units::size(text)
        .filter(|bytes| *bytes <= VALUE_BYTES_MAX as u64)
        .map(|bytes| bytes as f64)
        .ok_or_else(|| "a size up to 512mb, such as 200 or 4kb".into())
}

pub(crate) fn milliseconds(text: &str) -> Parsed<f64> {
    if text == "0" {
        return Ok(0.0);
    }
    let us =
        units::duration_us(text).map_err(|_| "a duration with a unit, such as 5ms, 10s or 30m")?;
    Ok(us as f64 / 1e3)
}

pub(crate) fn seconds(text: &str) -> Parsed<f64> {
    if text.eq_ignore_ascii_case("none") { Ok(0.0) } else { Ok(milliseconds(text)? / 1e3) }
}

/// Parses a time per year, or an availability, into seconds per year.
pub(crate) fn downtime(text: &str) -> Parsed<f64> {
    let is_nines = text.parse().is_ok_and(|it| (99.0..100.0).contains(&it));
    let (amount, period_s) = per(text, YEAR_S);
    let seconds = match text.strip_suffix('%').or(is_nines.then_some(text)) {
        Some(percent) => number(&percent.replace(',', "."))
            .ok()
            .filter(|percent| (50.0..=100.0).contains(percent))
            .map(|percent| (100.0 - percent) / 100.0 * YEAR_S),
        None => seconds(amount).ok().map(|it| it * (YEAR_S / period_s)),
    };
    seconds.ok_or_else(|| "a time per year, such as 4h, or an availability, such as 99.95%".into())
}

pub(crate) fn boolean(text: &str) -> Parsed<bool> {
    units::boolean(text).ok_or_else(|| "true or false".into())
}

/// Reads `any` as no limit.
pub(crate) fn limit<T>(text: &str, parse: impl Fn(&str) -> Parsed<T>) -> Parsed<Option<T>> {
    if text.eq_ignore_ascii_case("any") { Ok(None) } else { parse(text).map(Some) }
}
