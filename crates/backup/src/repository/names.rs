//! Names of series and objects. Names that do not parse are foreign and ignored.

use quorate_base::{Index, Millis, ShardId};
use std::fmt::{Display, Formatter, Result};

/// `20261224T201130Z-<cluster, 16 hex digits>`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SeriesName {
    /// In whole seconds.
    pub(super) began: Millis,
    pub(super) cluster: u64,
}

/// See `repository.rs`. Log objects are ordered by their numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Name {
    Table { shard: ShardId, copy: u64, number: u64, applied: Index, log: u64, last: bool },
    Log { number: u64, cuts: Option<(Millis, Millis)> },
    Since { time: Millis, log: u64 },
    Writer,
    State,
}

const DAY_SECONDS: u64 = 24 * 60 * 60;

impl SeriesName {
    pub(super) fn new(now: Millis, cluster: u64) -> Self {
        Self { began: now / 1000 * 1000, cluster }
    }

    /// Returns the name of a series that begins a second later.
    pub(super) fn next(self) -> Self {
        Self { began: self.began + 1000, ..self }
    }

    pub(super) fn parse(text: &str) -> Option<Self> {
        let (time, cluster) = text.split_once('-')?;
        let digits = time.strip_suffix('Z')?.replacen('T', "", 1);
        let part = |from, to| digits.get(from..to)?.parse::<u64>().ok();
        let days = days(part(0, 4)?, part(4, 6)?, part(6, 8)?)?;
        let seconds = (part(8, 10)? * 60 + part(10, 12)?) * 60 + part(12, 14)?;
        let name = Self {
            began: (days * DAY_SECONDS + seconds) * 1000,
            cluster: u64::from_str_radix(cluster, 16).ok()?,
        };
        (name.to_string() == text).then_some(name)
    }

    pub(super) fn path(self, name: &Name) -> String {
        format!("{self}/{name}")
    }
}

impl Display for SeriesName {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        let (year, month, day, [hour, minute, second]) = civil(self.began);
        let cluster = self.cluster;
        write!(f, "{year:04}{month:02}{day:02}T{hour:02}{minute:02}{second:02}Z-{cluster:016x}")
    }
}

impl Name {
    /// Whether this is the last piece of a table copy.
    pub(super) fn is_end(&self) -> bool {
        matches!(self, Self::Table { last: true, .. })
    }

    pub(super) fn parse(text: &str) -> Option<Self> {
        let mut parts = text.split('-');
        let kind = parts.next()?;
        let last = kind == "table" && text.ends_with("-end");
        let numbers = parts.filter(|part| *part != "end").map(|part| part.parse::<u64>().ok());
        let numbers = numbers.collect::<Option<Vec<_>>>()?;
        let name = match (kind, &numbers[..]) {
            ("table", &[shard, copy, number, applied, log]) => {
                Self::Table { shard: shard.try_into().ok()?, copy, number, applied, log, last }
            }
            ("log", &[number]) => Self::Log { number, cuts: None },
            ("log", &[number, first, last]) => Self::Log { number, cuts: Some((first, last)) },
            ("since", &[time, log]) => Self::Since { time, log },
            ("writer", []) => Self::Writer,
            ("state", []) => Self::State,
            _ => return None,
        };
        // Accept only the canonical spelling.
        (name.to_string() == text).then_some(name)
    }
}

impl Display for Name {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            Self::Table { shard, copy, number, applied, log, last } => {
                let end = if *last { "-end" } else { "" };
                write!(f, "table-{shard:05}-{copy:04}-{number:06}-{applied}-{log}{end}")
            }
            Self::Log { number, cuts: None } => write!(f, "log-{number:010}"),
            Self::Log { number, cuts: Some((first, last)) } => {
                write!(f, "log-{number:010}-{first}-{last}")
            }
            Self::Since { time, log } => write!(f, "since-{time}-{log}"),
            Self::Writer => write!(f, "writer"),
            Self::State => write!(f, "state"),
        }
    }
}

/// `2026-12-24 20:11:30 UTC`.
pub(super) fn time_text(time: Millis) -> String {
    let (year, month, day, [hour, minute, second]) = civil(time);
    format!("{year:04}-{month:02}-{day:02} {hour:02}:{minute:02}:{second:02} UTC")
}

/// Year, month, day, and the time of the day.
pub(super) fn civil(time: Millis) -> (u64, u64, u64, [u64; 3]) {
    let (days, seconds) = (time / 1000 / DAY_SECONDS, time / 1000 % DAY_SECONDS);
    // Years that begin in March, in eras of 400 years (Howard Hinnant, "chrono-Compatible Low-Level
    // Date Algorithms").
    let shifted = days + 719_468;
    let (era, day) = (shifted / 146_097, shifted % 146_097);
    let year = (day - day / 1460 + day / 36_524 - day / 146_096) / 365;
    let day = day - (365 * year + year / 4 - year / 100);
    let month = (5 * day + 2) / 153;
    let day = day - (153 * month + 2) / 5 + 1;
    let month = if month < 10 { month + 3 } else { month - 9 };
    let year = era * 400 + year + u64::from(month <= 2);
    (year, month, day, [seconds / 3600, seconds / 60 % 60, seconds % 60])
}

/// Returns the days since the Unix epoch.
fn days(year: u64, month: u64, day: u64) -> Option<u64> {
    if !(1..=12).contains(&month) || !(1..=31).contains(&day) {
        return None;
    }
    let year = year.checked_sub(u64::from(month <= 2))?;
    let (era, of_era) = (year / 400, year % 400);
    let of_year = (153 * (if month > 2 { month - 3 } else { month + 9 }) + 2) / 5 + day - 1;
    let of_era = of_era * 365 + of_era / 4 - of_era / 100 + of_year;
    (era * 146_097 + of_era).checked_sub(719_468)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_of_series_are_times() {
        for (seconds, text) in [
            (0, "19700101T000000Z-0000000000000007"),
            (951_782_400, "20000229T000000Z-0000000000000007"),
            (1_798_142_400 - 1, "20261224T195959Z-0000000000000007"),
            (4_102_444_799, "20991231T235959Z-0000000000000007"),
        ] {
            let name = SeriesName::new(seconds * 1000 + 999, 7);
            assert_eq!(name.to_string(), text);
            assert_eq!(SeriesName::parse(text), Some(name));
        }
        for text in ["", "20261324T195959Z-07", "lost+found", "20261224T195959Z", "é-1", "T-Z"] {
            assert_eq!(SeriesName::parse(text), None, "{text}");
        }
        assert_eq!(time_text(1_798_142_399_000), "2026-12-24 19:59:59 UTC");
    }

    #[test]
    fn names_say_what_they_are() {
        let table = Name::Table { shard: 3, copy: 1, number: 2, applied: 99, log: 4, last: false };
        let Name::Table { shard, copy, number, applied, log, .. } = table else { unreachable!() };
        for (name, text) in [
            (table, "table-00003-0001-000002-99-4"),
            (
                Name::Table { shard, copy, number, applied, log, last: true },
                "table-00003-0001-000002-99-4-end",
            ),
            (Name::Log { number: 17, cuts: None }, "log-0000000017"),
            (Name::Log { number: 17, cuts: Some((5, 60)) }, "log-0000000017-5-60"),
            (Name::Since { time: 5, log: 2 }, "since-5-2"),
            (Name::Writer, "writer"),
        ] {
            assert_eq!(name.to_string(), text);
            assert_eq!(Name::parse(text), Some(name));
        }
        for text in ["", "log-17", "log", "log-0000000017-5", "log-0000000017-end", "writer-1"] {
            assert_eq!(Name::parse(text), None, "{text}");
        }
    }
}
