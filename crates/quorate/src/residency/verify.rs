//! `quorate residency verify`: checks a report without a cluster.

use super::{html, text};
use quorate_base::text::decode_file;
use quorate_client::terminal::count;
use quorate_ledger::Report;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;
use std::process::ExitCode;

/// The exit code for an intact report with gaps.
const HAS_GAPS: u8 = 3;

/// Bytes of a residency report.
/// At the bound: `quorate residency verify` rejects the file.
const REPORT_BYTES_MAX: u64 = 1 << 30;

pub(super) fn hash_flag(text: &str) -> Result<String, &'static str> {
    let hash = text.trim().trim_start_matches('\u{feff}');
    if hash.len() != 64 || !hash.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Err("expected the 64 hexadecimal digits that `quorate residency report` printed");
    }
    Ok(hash.into())
}

pub(super) fn verify(file: &Path, head: &str) -> Result<ExitCode, String> {
    let bytes = read(file).map_err(|error| format!("cannot read {}: {error}", file.display()))?;
    let failed = |why| format!("{} does NOT verify: {why}", file.display());
    let report = parse(&bytes).map_err(failed)?;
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
    println!("{}", text::summary(&report.summary));
    Ok(if report.summary.gaps.is_empty() { ExitCode::SUCCESS } else { HAS_GAPS.into() })
}

fn read(file: &Path) -> io::Result<Vec<u8>> {
    let source: Box<dyn Read> =
        if file == Path::new("-") { Box::new(io::stdin()) } else { Box::new(File::open(file)?) };
    let mut bytes = Vec::new();
    if source.take(REPORT_BYTES_MAX + 1).read_to_end(&mut bytes)? as u64 > REPORT_BYTES_MAX {
        return Err(io::Error::other(format!("a report has at most {REPORT_BYTES_MAX} bytes")));
    }
    Ok(bytes)
}

fn parse(bytes: &[u8]) -> Result<Report, String> {
    let text = decode_file(bytes).ok_or("it is neither UTF-8 nor UTF-16 text")?;
    let text = text.trim_start_matches('\u{feff}').trim();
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
        let report = report();
        let sorted = serde_json::to_value(&report).unwrap().to_string();
        for text in [report.to_json(), html::page(&report), sorted] {
            let windows = format!("\u{feff}{}\r\n", text.replace('\n', "\r\n"));
            let little = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
            let big = windows.encode_utf16().flat_map(u16::to_be_bytes).collect();
            for bytes in [text.into_bytes(), windows.into_bytes(), little, big] {
                assert_eq!(parse(&bytes).as_ref(), Ok(&report));
                assert!(parse(&bytes[..bytes.len() - 9]).is_err());
            }
        }
    }

    #[test]
    fn archived_pages_stay_valid() {
        let hash = quorate_base::hash::hash64(0, html::page(&report()).as_bytes());
        assert_eq!((quorate_ledger::FORMAT, hash), (1, 2_590_938_777_652_998_367), "see html.rs");
    }

    #[test]
    fn a_page_escapes_names_and_cannot_be_edited() {
        let page = html::page(&report());
        assert!(page.is_ascii() && !page.contains("<img"));
        for edited in [page.replace("only in eu", "only in ch"), format!("{page}<p>approved")] {
            assert!(parse(edited.as_bytes()).unwrap_err().contains("differs from its ledger"));
        }
    }
}
