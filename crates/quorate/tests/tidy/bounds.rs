//! `docs/internals/bounds.md` lists the bounds of all queues, buffers and retries: constants whose
//! documentation says what happens "At the bound:". To regenerate the list: `QUORATE_BLESS=1 cargo
//! test --test tidy bounds`.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};

const BEGIN: &str = "<!-- bounds:begin -->\n";
const END: &str = "<!-- bounds:end -->";
const AT: &str = "At the bound: ";

struct Bound {
    name: String,
    value: String,
    what: String,
    then: String,
}

pub(crate) fn sources(dir: &Path, found: &mut Vec<PathBuf>) {
    for entry in std::fs::read_dir(dir).expect("a directory of sources") {
        let path = entry.expect("an entry of it").path();
        if path.is_dir() {
            sources(&path, found);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            found.push(path);
        }
    }
}

/// The documented constants of a file that say what happens at the bound.
fn bounds(source: &str) -> Vec<Bound> {
    let (mut bounds, mut about) = (Vec::new(), String::new());
    let mut lines = source.lines().map(str::trim);
    while let Some(line) = lines.next() {
        if let Some(text) = line.strip_prefix("///") {
            about += text;
            continue;
        }
        let about = std::mem::take(&mut about);
        let Some((what, then)) = about.split_once(AT) else { continue };
        let (_, constant) = line.split_once("const ").expect("a bound is a constant");
        let mut constant = constant.to_owned();
        while !constant.ends_with(';') {
            constant = constant + " " + lines.next().expect("a constant ends");
        }
        let (name, rest) = constant.split_once(':').expect("a constant has a type");
        let (_, value) = rest.split_once(" = ").expect("a constant has a value");
        bounds.push(Bound {
            name: name.to_owned(),
            value: value_of(value.trim_end_matches(';'), name.contains("BYTES")),
            what: what.trim().to_owned(),
            then: then.trim().to_owned(),
        });
    }
    bounds
}

/// A value as people write it; what is not a plain number stays as the source has it.
fn value_of(source: &str, is_bytes: bool) -> String {
    // Some are smaller in tests.
    let source =
        source.rsplit_once("else {").map_or(source, |(_, value)| value.trim_matches([' ', '}']));
    if let Some((unit, number)) =
        source.strip_prefix("Duration::from_").and_then(|duration| duration.split_once('('))
    {
        let unit = if unit == "millis" { "ms" } else { "s" };
        return format!("{} {unit}", number.trim_end_matches(')'));
    }
    for (constant, unit) in [("MILLISECOND", "ms"), ("SECOND", "s")] {
        if let Some(number) = source.strip_suffix(constant) {
            let number = if number.is_empty() { "1" } else { number.trim_end_matches(" * ") };
            return format!("{number} {unit}");
        }
    }
    match number(source) {
        Some(number) => {
            let units = [(1 << 30, " Gi"), (1 << 20, " Mi"), (1 << 10, " Ki")];
            let unit = units.into_iter().find(|(unit, _)| is_bytes && number.is_multiple_of(*unit));
            unit.map_or_else(|| grouped(number), |(unit, name)| grouped(number / unit) + name)
        }
        None => format!("`{source}`"),
    }
}

/// `4 << 20`, `64 * 1024` or `10_000`.
fn number(source: &str) -> Option<u64> {
    if let Some((left, right)) = source.split_once(" << ") {
        return Some(number(left)? << number(right)?);
    }
    source.split(" * ").map(|factor| factor.replace('_', "").parse::<u64>().ok()).product()
}

fn grouped(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::new();
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

#[test]
fn the_list_of_bounds_is_that_of_the_sources() {
    let crates = Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("a directory of crates");
    let mut files = Vec::new();
    for entry in std::fs::read_dir(crates).expect("a directory of crates") {
        let src = entry.expect("an entry of it").path().join("src");
        if src.is_dir() {
            sources(&src, &mut files);
        }
    }
    files.sort();
    let mut list =
        String::from("| bound | value | of what | at the bound | where |\n|---|---|---|---|---|\n");
    for file in files {
        let source = std::fs::read_to_string(&file).expect("a source is text");
        let place = file.strip_prefix(crates).expect("a source of a crate").display().to_string();
        for Bound { name, value, what, then } in bounds(&source) {
            let (what, then) = (what.replace('|', "\\|"), then.replace('|', "\\|"));
            writeln!(list, "| `{name}` | {value} | {what} | {then} | `{place}` |").unwrap();
        }
    }
    let page = crates.join("../docs/internals/bounds.md");
    let text = std::fs::read_to_string(&page).expect("the page is there");
    let (before, rest) = text.split_once(BEGIN).expect("the page has a list");
    let (found, after) = rest.split_once(END).expect("the list ends");
    if std::env::var_os("QUORATE_BLESS").is_some() {
        std::fs::write(&page, format!("{before}{BEGIN}{list}{END}{after}")).unwrap();
    } else {
        assert!(found == list, "regenerate it with QUORATE_BLESS=1");
    }
}

#[test]
fn values_are_told_as_people_write_them() {
    for (source, text) in [
        ("4 << 20", "4 Mi"),
        ("300 * MILLISECOND", "300 ms"),
        ("SECOND", "1 s"),
        ("3 * 1024 * 1024 * 1024", "3 Gi"),
        ("10_000", "10,000"),
        ("Duration::from_secs(5)", "5 s"),
        ("if cfg!(test) { 1 << 20 } else { 64 << 20 }", "64 Mi"),
        ("OTHER as usize", "`OTHER as usize`"),
    ] {
        assert_eq!(value_of(source, true), text);
    }
    assert_eq!(value_of("1 << 10", false), "1,024");
}
