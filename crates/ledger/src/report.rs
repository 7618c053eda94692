//! A ledger with its summary, as an auditor gets it.

use crate::replay::{GRACE_MS, replay};
use crate::{Event, GapKind, Record, Summary, first_retained};
use serde::{Deserialize, Serialize};
use std::fmt::Write as _;

/// The version of reports. It covers the summary's wording, which verification reproduces.
pub const FORMAT: u64 = 2;

/// Records, and what follows from them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Report {
    /// See [`FORMAT`].
    pub format: u64,
    /// The hash of the last record.
    pub head: String,
    /// The result of replaying the records.
    pub summary: Summary,
    /// All records that have not expired.
    pub records: Vec<Record>,
}

impl Report {
    /// Checks the chain and signatures of stored records, and summarizes them.
    pub fn from_records(stored: impl IntoIterator<Item: AsRef<[u8]>>) -> Result<Self, String> {
        let records = stored.into_iter().map(|bytes| serde_json::from_slice(bytes.as_ref()));
        let records: Vec<Record> =
            records.collect::<Result<_, _>>().map_err(|why| format!("invalid record: {why}"))?;
        let head = check_chain(&records)?.hash.clone();
        Ok(Self { format: FORMAT, head, summary: replay(&records, FORMAT)?, records })
    }

    /// Returns the same records with the summary of another format.
    pub fn in_format(&self, format: u64) -> Result<Self, String> {
        Ok(Self { format, summary: replay(&self.records, format)?, ..self.clone() })
    }

    /// Whether an older report claims a longer time than its signatures and its making explain.
    pub fn outlasts(&self, signed: &Summary) -> bool {
        self.summary.until_ms > signed.until_ms.saturating_add(GRACE_MS)
            && signed.gaps.iter().any(|it| it.kind == GapKind::Unsigned)
    }

    /// Parses a report without verifying it.
    pub fn from_json(text: &str) -> Result<Self, String> {
        #[derive(Deserialize)]
        struct Version {
            format: u64,
        }
        let invalid = |why| format!("not a valid residency report: {why}");
        match serde_json::from_str::<Version>(text).map_err(invalid)?.format {
            1..=FORMAT => serde_json::from_str(text).map_err(invalid),
            other => {
                Err(format!("the report has format {other}, but this release reads up to {FORMAT}"))
            }
        }
    }

    /// Returns ASCII JSON without `<`, which survives any code page and can be embedded in HTML.
    pub fn to_json(&self) -> String {
        let json = serde_json::to_string_pretty(self).expect("a report has no maps");
        let mut out = String::with_capacity(json.len());
        for unit in json.encode_utf16() {
            match u8::try_from(unit) {
                Ok(byte @ ..0x7f) if byte != b'<' => out.push(byte.into()),
                _ => _ = write!(out, "\\u{unit:04x}"),
            }
        }
        out
    }

    /// Checks the whole report, and that it has every record up to the `head` that an auditor kept.
    /// Returns the record with that hash. Later ones are consistent, but could have been rewritten.
    pub fn verify(&self, head: &str) -> Result<&Record, String> {
        let last = check_chain(&self.records)?;
        if last.hash != self.head {
            return Err(format!("the last record, {}, is not the report's head", last.index));
        } else if replay(&self.records, self.format)? != self.summary {
            return Err("the summary does not follow from the records".into());
        }
        let Some(kept) = self.records.iter().find(|it| it.hash.eq_ignore_ascii_case(head)) else {
            let has_loss = self.records.iter().any(|it| matches!(it.event, Event::Lost { .. }));
            return Err(format!(
                "no record has the hash {head}: the ledger was rewritten or truncated, or the head \
                 is from a later time or another cluster{}",
                if has_loss { ". The report also says that records were lost" } else { "" }
            ));
        };
        let first = self.records[0].index;
        if first_retained(kept.index.saturating_add(1)) < first {
            return Err(format!(
                "this head covers records before {first}, which the report says have expired; it \
                 verifies only older reports"
            ));
        }
        Ok(kept)
    }
}

/// Returns the last record of a complete, intact chain.
fn check_chain(records: &[Record]) -> Result<&Record, String> {
    let last = records.last().ok_or("the ledger has no records")?;
    let mut previous: Option<&Record> = None;
    for record in records {
        let index = record.index;
        let expected = match previous {
            Some(previous) => previous.index.saturating_add(1),
            None => first_retained(last.index.saturating_add(1)),
        };
        if record.hash != record.computed_hash() {
            return Err(format!("record {index} was changed: it does not match its hash"));
        } else if index != expected {
            return Err(format!("record {expected} is missing or out of order: found {index}"));
        } else if previous.is_some_and(|it| it.hash != record.previous) {
            return Err(format!("record {index} does not follow from the record before it"));
        }
        previous = Some(record);
    }
    Ok(last)
}
