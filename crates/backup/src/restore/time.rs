//! Parses and formats points in time.

use jiff::civil::{DateTime, Time};
use jiff::tz::TimeZone;
use jiff::{Timestamp, ToSpan as _, ZonedDateTime};
use quorate_base::Millis;
use quorate_base::units::{DurationError, duration_ms};

/// The accepted forms, for error messages.
const EXPECTED: &str = "a time such as 20:15, \"2026-12-24 20:15\", 2026-12-24T20:15:00Z, \"10 minutes \
                        ago\", -10m, or seconds or milliseconds since 1970";

/// Numbers from here on are milliseconds: as seconds they would be after the year 5000.
const MILLIS_MIN: u64 = 100_000_000_000;

/// Parses a point in time. The zone defaults to local time; a time without a date means its last
/// occurrence up to `now`.
pub fn parse(text: &str, now: Millis) -> Result<Millis, String> {
    parse_in(text, now, &TimeZone::system()).ok_or_else(|| match time_ago(text) {
        Some(Err(why @ DurationError::AmbiguousUnit)) => format!("invalid time '{text}': {why}"),
        _ => format!("invalid time '{text}': expected {EXPECTED}"),
    })
}

/// The duration in `10 minutes ago` or `-1h30m`; `None` for a text of another form.
fn time_ago(text: &str) -> Option<Result<Millis, DurationError>> {
    let text = text.trim();
    let before_ago = text.to_ascii_lowercase().strip_suffix("ago").map(str::len);
    let duration = before_ago.map(|end| &text[..end]).or_else(|| text.strip_prefix('-'))?;
    Some(duration_ms(duration, None))
}

fn parse_in(text: &str, now: Millis, zone: &TimeZone) -> Option<Millis> {
    let text = text.trim();
    if let Some(ago) = time_ago(text) {
        return now.checked_sub(ago.ok()?);
    }
    if text.eq_ignore_ascii_case("now") {
        return Some(now);
    }
    if let Some(time) = since_1970(text.trim_start_matches('@')) {
        return Some(time);
    }
    // Accept the output of `show`, which has a space before the zone.
    let text = match text.rsplit_once(' ') {
        Some((time, "UTC" | "Z")) => format!("{time}Z"),
        Some((time, offset)) if offset.starts_with(['+', '-']) => format!("{time}{offset}"),
        _ => text.to_owned(),
    };
    let text = pad_hour(text);
    if let Ok(timestamp) = text.parse::<Timestamp>() {
        return millis(timestamp);
    }
    let here = |time: DateTime| millis(time.to_zoned_datetime(zone.clone()).ok()?.timestamp());
    if let Ok(time) = text.parse::<DateTime>() {
        return here(time);
    }
    let time = text.parse::<Time>().ok()?;
    let today = timestamp(now)?.to_zoned_datetime(zone.clone()).date();
    let at = here(today.to_datetime(time))?;
    if at <= now { Some(at) } else { here(today.checked_sub(1.day()).ok()?.to_datetime(time)) }
}

/// `8:15` becomes `08:15`, also after a date.
fn pad_hour(mut text: String) -> String {
    if let Some((before, _)) = text.split_once(':') {
        let hour_at = before.trim_end_matches(|c: char| c.is_ascii_digit()).len();
        if before.len() == hour_at + 1 {
            text.insert(hour_at, '0');
        }
    }
    text
}

/// Seconds, maybe with a fraction, or milliseconds.
fn since_1970(text: &str) -> Option<Millis> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, "0"));
    if !fraction.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let whole: u64 = whole.parse().ok()?;
    if whole >= MILLIS_MIN && !text.contains('.') {
        return Some(whole);
    }
    let millis: u64 = format!("{fraction:0<3}")[..3].parse().ok()?;
    whole.checked_mul(1_000)?.checked_add(millis)
}

/// Formats a time in the local zone, in whole seconds.
pub fn show(time: Millis) -> String {
    let zoned = timestamp(time).map(|time| time.to_zoned_datetime(TimeZone::system()));
    zoned.map_or_else(
        || time.to_string(),
        |time: ZonedDateTime| time.strftime("%F %T %:z").to_string(),
    )
}

fn timestamp(time: Millis) -> Option<Timestamp> {
    Timestamp::from_millisecond(time.try_into().ok()?).ok()
}

fn millis(time: Timestamp) -> Option<Millis> {
    time.as_millisecond().try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn people_write_times_in_many_ways() {
        let zone = TimeZone::fixed(jiff::tz::offset(1));
        // 2026-12-24 21:00:30 in that zone.
        let now = 1_798_142_430_000;
        let parse = |text| parse_in(text, now, &zone);
        for (text, before) in [
            ("now", 0),
            ("2026-12-24T20:00:30Z", 0),
            ("2026-12-24 21:00:30 +01:00", 0),
            ("2026-12-24 20:00:30 UTC", 0),
            ("2026-12-24T21:00:30", 0),
            ("2026-12-24 21:00", 30),
            ("2026-12-24", 21 * 3_600 + 30),
            ("21:00", 30),
            ("8:00", 13 * 3_600 + 30),
            ("2026-12-24 8:00:30", 13 * 3_600),
            ("21:00:31", 86_400 - 1),
            ("10 minutes ago", 600),
            ("-10m", 600),
            ("-1h 30m", 5_400),
            ("1 day ago", 86_400),
            ("1798142400", 30),
            ("@1798142400", 30),
            ("1798142400.0", 30),
            ("1798142400000", 30),
        ] {
            assert_eq!(parse(text), Some(now - before * 1_000), "{text}");
        }
        assert_eq!(parse("1798142429.7509"), Some(now - 250));
        for text in [
            "",
            "soon",
            "1.é",
            "1.-5",
            "-",
            "ago",
            "10",
            "25:00",
            "-10",
            "10 parsecs ago",
            "2026-13-01",
            "-é",
        ] {
            let is_number = text.parse::<u64>().is_ok();
            assert_eq!(parse(text).is_some(), is_number, "{text}");
        }
        assert_eq!(parse_in(&show(now), now, &zone), Some(now));
    }
}
