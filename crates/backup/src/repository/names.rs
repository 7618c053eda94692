//! Names of series and objects. Names that do not parse are foreign and ignored.

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::Offset;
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

const SERIES_TIME: &str = "%Y%m%dT%H%M%SZ";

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
        let time = Offset::UTC.to_timestamp(DateTime::strptime(SERIES_TIME, time).ok()?).ok()?;
        let name = Self {
            began: time.as_millisecond().try_into().ok()?,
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
        write!(f, "{}-{:016x}", timestamp(self.began).strftime(SERIES_TIME), self.cluster)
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
    timestamp(time).strftime("%Y-%m-%d %H:%M:%S UTC").to_string()
}

/// Saturates in the year 9999.
fn timestamp(time: Millis) -> Timestamp {
    let time = time.try_into().ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
    time.unwrap_or(Timestamp::MAX)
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
