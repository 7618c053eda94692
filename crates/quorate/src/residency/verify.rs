//! `quorate residency verify`: checks a report without a cluster.

use super::{html, text};
use quorate_base::text::printable;
use quorate_client::args::seconds_flag;
use quorate_client::output;
use quorate_client::terminal::count;
use quorate_client::text_file::{Content, read_or_stdin};
use quorate_cluster::regions;
use quorate_ledger::{Expected, FORMAT, Report};
use serde_json::json;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// The exit code for an intact report with gaps.
const HAS_GAPS: u8 = 3;

/// Bytes of a residency report.
/// At the bound: `quorate residency verify` rejects the file.
const REPORT_BYTES_MAX: u64 = 1 << 30;

/// What the auditor requires beyond an intact report.
#[derive(Debug, clap::Args)]
pub(super) struct ExpectedArgs {
    /// Require that a space has been confined to these regions ever since the head; repeatable
    #[arg(long, value_name = "SPACE=REGIONS", value_parser = rule_flag)]
    expect: Vec<(String, Vec<String>)>,
    /// Require signatures that are at most this old, such as 7d
    #[arg(long, value_name = "TIME", value_parser = seconds_flag)]
    max_age: Option<u64>,
    /// Require that each member signs with a key from this file: an earlier report, or a list
    #[arg(long, value_name = "FILE")]
    keys: Option<PathBuf>,
}

impl ExpectedArgs {
    fn resolve(&self) -> Result<Expected, String> {
        let now_ms = jiff::Timestamp::now().as_millisecond().unsigned_abs();
        let keys = self.keys.as_ref().map(|file| {
            // Names and comments may have another encoding, and a report's hashes cover its text.
            let text = read_or_stdin(file, REPORT_BYTES_MAX, Content::Ascii);
            let keys = text.map_err(|error| error.to_string()).and_then(|text| parse_keys(&text));
            keys.map_err(|why| format!("cannot read the keys in {}: {why}", file.display()))
        });
        Ok(Expected {
            rules: self.expect.clone(),
            signed_since_ms: self
                .max_age
                .map(|age| now_ms.saturating_sub(age.saturating_mul(1_000))),
            keys: keys.transpose()?,
        })
    }
}

fn rule_flag(text: &str) -> Result<(String, Vec<String>), &'static str> {
    const FORM: &str = "expected a space and its regions, such as people=eu,ch";
    let (space, names) = text.rsplit_once('=').ok_or(FORM)?;
    let names = regions::parse(names)?;
    if names.is_empty() { Err(FORM) } else { Ok((space.trim().into(), names)) }
}

fn parse_keys(text: &str) -> Result<Vec<String>, String> {
    let mut keys = Vec::new();
    if text.contains("\"records\"") || text.contains("\"hash\"") || text.contains("</") {
        let report = parse(text)?;
        report.verify(&report.head)?;
        keys.extend(
            report
                .summary
                .nodes
                .into_iter()
                .filter(|node| node.until_ms.is_none())
                .filter_map(|node| node.key),
        );
    } else {
        for (number, line) in (1..).zip(text.lines()) {
            let words = line
                .split('#')
                .take(1)
                .flat_map(|it| it.split(|it: char| !it.is_ascii_alphanumeric()));
            for word in words.filter(|word| word.len() > 48) {
                let key = hash_flag(word.trim_start_matches("0x")).map_err(|_| {
                    format!("the key in line {number} does not have 64 hexadecimal digits")
                })?;
                keys.push(key.to_lowercase());
            }
        }
    }
    if keys.is_empty() { Err("it has no key of 64 hexadecimal digits".into()) } else { Ok(keys) }
}

pub(super) fn hash_flag(text: &str) -> Result<String, &'static str> {
    let hash = text.trim().trim_start_matches('\u{feff}');
    if hash.len() != 64 || !hash.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Err("expected the 64 hexadecimal digits that `quorate residency report` printed");
    }
    Ok(hash.into())
}

pub(super) fn verify(file: &Path, head: &str, expected: &ExpectedArgs) -> Result<ExitCode, String> {
    let expected = expected.resolve()?;
    let text = read_or_stdin(file, REPORT_BYTES_MAX, Content::Text)
        .map_err(|error| format!("cannot read {}: {error}", file.display()))?;
    let failed = |why| format!("{} does NOT verify: {why}", file.display());
    let report = parse(&text).map_err(failed)?;
    let kept = report.verify(head).map_err(failed)?;
    println!("intact up to your head: record {}, of {}", kept.index, text::time(kept.time_ms));
    let later = report.records.iter().filter(|it| it.index > kept.index).count();
    if later > 0 {
        println!(
            "not covered by your head, but consistent and summarized too: {}, ending in {}",
            count(later, "later record"),
            report.head
        );
    }
    let current = report.in_format(FORMAT).map_err(failed)?;
    let mut missed = expected.missed(&current, kept);
    let mut summary = &current.summary;
    // An archived report keeps its verdict, unless it was extended or more is asked of it.
    if report.format < FORMAT && expected == Expected::default() && !report.outlasts(summary) {
        if summary.gaps.len() + missed.len() > report.summary.gaps.len() {
            eprintln!(
                "warning: this report has an older format, which omits gaps; --expect or --max-age shows them"
            );
        }
        (summary, missed) = (&report.summary, Vec::new());
    }
    output::fields(json!({
        "head": report.head,
        "later_records": later,
        "summary": summary,
        "missed": missed,
    }));
    println!("{}", text::summary(summary));
    missed.iter().for_each(|what| println!("NOT AS EXPECTED: {}", printable(what)));
    Ok(if summary.gaps.is_empty() && missed.is_empty() {
        ExitCode::SUCCESS
    } else {
        HAS_GAPS.into()
    })
}

fn parse(text: &str) -> Result<Report, String> {
    let text = text.trim();
    if !text.starts_with('<') {
        return Report::from_json(text);
    }
    let report =
        Report::from_json(html::embedded_json(text).ok_or("the page contains no ledger")?)?;
    if !html::page(&report).lines().eq(text.lines()) {
        return Err(
            "the page differs from its ledger: it was edited, or saved from a browser".into()
        );
    }
    Ok(report)
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_ledger::{Record, Rule, RuleState, View, Writer};

    fn report() -> Report {
        let rule = Rule {
            prefix: "</script><img src=é>".into(),
            regions: vec!["eu".into()],
            state: RuleState::Enforced,
            ..Rule::default()
        };
        let mut writer = Writer::default();
        writer.observe(&View { rules: vec![rule], ..View::default() }, 1);
        Report::from_records(writer.appended.iter().map(Record::encode)).unwrap()
    }

    #[test]
    fn encodings_and_json_layout_do_not_matter() {
        let read = |mut bytes: &[u8]| {
            let text = quorate_client::text_file::read_from(&mut bytes, 1 << 20, Content::Text);
            parse(&text.map_err(|error| error.to_string())?)
        };
        let report = report();
        let sorted = serde_json::to_value(&report).unwrap().to_string();
        for text in [report.to_json(), html::page(&report), sorted] {
            let windows = format!("\u{feff}{}\r\n", text.replace('\n', "\r\n"));
            let little = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
            let big = windows.encode_utf16().flat_map(u16::to_be_bytes).collect();
            for bytes in [text.into_bytes(), windows.into_bytes(), little, big] {
                assert_eq!(read(&bytes).as_ref(), Ok(&report));
                assert!(read(&bytes[..bytes.len() - 9]).is_err());
            }
        }
    }

    #[test]
    fn archived_pages_stay_valid() {
        let hash = |format| {
            quorate_base::hash::hash64(
                0,
                html::page(&report().in_format(format).unwrap()).as_bytes(),
            )
        };
        assert_eq!(
            [1, FORMAT].map(hash),
            [2_590_938_777_652_998_367, 15_371_633_481_780_018_007],
            "see html.rs"
        );
    }

    #[test]
    fn pinned_keys_may_have_names_quotes_and_comments() {
        let text = format!("\u{feff}eu1,\"{}\"\r\n# {}\r\n", "AB".repeat(32), "cd".repeat(32));
        assert_eq!(parse_keys(&text), Ok(vec!["ab".repeat(32)]));
        assert!(parse_keys("abcd").is_err());
    }

    #[test]
    fn a_page_escapes_names_and_cannot_be_edited() {
        let page = html::page(&report());
        assert!(page.is_ascii() && !page.contains("<img"));
        for edited in [page.replace("only in eu", "only in ch"), format!("{page}<p>approved")] {
            assert!(parse(&edited).unwrap_err().contains("differs from its ledger"));
        }
    }
}
