//! The summary of imported and skipped keys, and the progress text.

use serde_json::json;

use super::parts::Commands;
use crate::terminal::{age, bytes, count, short};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufWriter, Write as _};
use std::path::Path;
use std::time::Duration;

/// Skipped keys named per reason.
/// At the bound: the rest are only counted, and written to `--list`.
const NAMES_SHOWN_MAX: usize = 20;

/// Distinct reasons for skipping keys.
/// At the bound: further ones are counted together.
const REASONS_MAX: usize = 100;

/// The outcome of an import.
#[derive(Default)]
pub struct Report {
    pub(super) taken: u64,
    pub(super) libraries: u64,
    pub(super) expired: u64,
    /// Keys whose members lost their TTLs.
    lasting: u64,
    last_lasting: Vec<u8>,
    /// Consumers of streams that were written in parts.
    consumers: usize,
    left: BTreeMap<String, Left>,
    list: Option<BufWriter<File>>,
    /// Appended to a truncated list of names.
    hint: &'static str,
}

/// The keys skipped for one reason.
#[derive(Default)]
struct Left {
    count: u64,
    names: Vec<String>,
}

impl Report {
    /// Creates a report that also writes every skipped key to `list`.
    pub(super) fn new(list: Option<&Path>) -> Result<Self, String> {
        let list = list.map(|path| {
            File::create(path)
                .map(BufWriter::new)
                .map_err(|error| format!("cannot write {}: {error}", path.display()))
        });
        let hint = " (--list FILE lists all)";
        Ok(Self { list: list.transpose()?, hint, ..Self::default() })
    }

    /// Records a key that was written in parts.
    pub(super) fn take_parts(&mut self, commands: &Commands) {
        self.taken += 1;
        self.consumers +=
            commands.iter().filter(|it| it[0] == b"XGROUP" && it[1] == b"CREATECONSUMER").count();
    }

    /// Records a skipped key.
    pub(super) fn leave(&mut self, why: &str, name: &[u8], database: u64) {
        let name = String::from_utf8_lossy(name);
        let name = name.escape_debug();
        let name = if database == 0 { name.to_string() } else { format!("{name} (db {database})") };
        if let Some(list) = &mut self.list {
            // `finish` reports a failing file.
            let _ = writeln!(list, "{name}\t{why}");
        }
        let is_known = self.left.contains_key(why) || self.left.len() < REASONS_MAX;
        let left =
            self.left.entry(if is_known { why } else { "other reasons" }.into()).or_default();
        left.count += 1;
        if left.names.len() < NAMES_SHOWN_MAX {
            left.names.push(name);
        }
    }

    /// Records that a member of `key` lost its TTL.
    pub(super) fn member_expires(&mut self, key: &[u8]) {
        // A key's members are consecutive.
        if !key.is_empty() && self.last_lasting != key {
            self.lasting += 1;
            self.last_lasting = key.to_vec();
        }
    }

    /// Whether anything was skipped.
    pub fn has_left(&self) -> bool {
        !self.left.is_empty() || self.lasting > 0
    }

    /// Returns the number of keys processed.
    pub(super) fn seen(&self) -> u64 {
        self.taken + self.expired + self.left.values().map(|left| left.count).sum::<u64>()
    }

    /// Flushes the list of skipped keys.
    pub(super) fn finish(&mut self) -> Result<(), String> {
        let done = self.list.as_mut().map_or(Ok(()), std::io::Write::flush);
        done.map_err(|error| format!("cannot write the list of skipped keys: {error}"))
    }

    /// Returns the summary as data.
    pub fn json(&self) -> serde_json::Value {
        let left = self.left.iter().map(
            |(why, left)| json!({ "reason": why, "count": left.count, "examples": left.names }),
        );
        json!({
            "keys": self.taken,
            "libraries": self.libraries,
            "expired": self.expired,
            "lost_member_ttls": self.lasting,
            "restarted_idle_times": self.consumers,
            "left_out": Vec::from_iter(left),
        })
    }

    /// Returns the summary; `only_read` marks a dry run.
    pub fn text(&self, only_read: bool) -> String {
        let mut text = format!(
            "{}: {}",
            if only_read { "can be imported" } else { "imported" },
            count(self.taken as usize, "key")
        );
        if self.libraries > 0 {
            let noun = if self.libraries == 1 { "library" } else { "libraries" };
            text += &format!(", {} function {noun}", self.libraries);
        }
        if self.expired > 0 {
            text += &format!("; skipped as expired: {}", self.expired);
        }
        text.push('\n');
        if self.lasting > 0 {
            text += &format!(
                "imported without member TTLs (KeyDB's EXPIREMEMBER): {}\n",
                count(self.lasting as usize, "key")
            );
        }
        if self.consumers > 0 {
            text += &format!(
                "idle time restarted, in streams over 1 MiB: {}\n",
                count(self.consumers, "consumer")
            );
        }
        if !self.left.is_empty() {
            text += "NOT imported:\n";
        }
        for (why, left) in &self.left {
            text += &format!("  {why}: {}\n", left.count);
            left.names.iter().for_each(|name| text += &format!("    {name}\n"));
            let more = left.count - left.names.len() as u64;
            if more > 0 {
                text += &format!("    and {more} more{}\n", self.hint);
            }
        }
        text
    }
}

/// Formats the progress of a pass over a file of `total` bytes.
pub(super) fn progress_text(
    doing: &str,
    position: u64,
    total: Option<u64>,
    keys: u64,
    took: Duration,
) -> String {
    let rate = keys as f64 / took.as_secs_f64().max(0.001);
    let far = match total {
        Some(total @ 1..) => {
            let done = (position as f64 / total as f64).min(1.0);
            let left = took.as_secs_f64() * (1.0 - done) / done.max(1e-6);
            format!("{:.0}%, {} left", done * 100.0, age((left * 1e3) as u64))
        }
        _ => bytes(position),
    };
    format!("{doing}: {far}, {} keys, {} keys/s", short(keys as f64), short(rate))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_left_out_is_told_by_reason_and_name() {
        let report = Report::new(None).expect("it writes no file");
        let mut report = Report { taken: 5, libraries: 1, expired: 2, ..report };
        assert!(!report.has_left());
        for n in 0..25 {
            report.leave("an array", format!("a{n}\n").as_bytes(), 0);
        }
        report.leave("too long", b"x", 3);
        assert!(report.has_left());
        let text = report.text(false);
        for line in [
            "imported: 5 keys, 1 function library; skipped as expired: 2\n",
            "  an array: 25\n    a0\\n\n",
            "    and 5 more (--list FILE lists all)\n",
            "  too long: 1\n    x (db 3)\n",
        ] {
            assert!(text.contains(line), "{text}");
        }
    }

    #[test]
    fn reasons_are_bounded() {
        let mut report = Report::default();
        (0..2 * REASONS_MAX).for_each(|n| report.leave(&format!("reason {n}"), b"k", 0));
        assert_eq!(report.left.len(), REASONS_MAX + 1);
        assert_eq!(report.seen(), 2 * REASONS_MAX as u64);
    }

    #[test]
    fn progress_estimates_the_remaining_time() {
        let took = Duration::from_secs(30);
        assert_eq!(
            progress_text("writing", 250, Some(1000), 60_000, took),
            "writing: 25%, 90 s left, 60.0k keys, 2.0k keys/s"
        );
        assert_eq!(
            progress_text("writing", 2048, None, 60, took),
            "writing: 2.0 KiB, 60 keys, 2 keys/s"
        );
    }
}
