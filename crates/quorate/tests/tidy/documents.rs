//! The documents are true to the tree: their links lead somewhere, the source files that they name
//! exist, and the program has the messages that `docs/messages.md` explains.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Component, Path, PathBuf};

pub(crate) fn root() -> PathBuf {
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    here.ancestors().nth(2).expect("the repository is two directories above").to_owned()
}

pub(crate) fn read(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap_or_else(|e| panic!("{}: {e}", path.display()))
}

/// The files below a directory whose names end like this.
pub(crate) fn files(directory: &Path, end: &str) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(directory).expect("a directory of the repository");
    let paths = entries.map(|entry| entry.expect("a readable directory").path());
    // Build output under a fuzz target is not part of the tree.
    let paths = paths.filter(|path| !path.ends_with("target"));
    let (directories, files): (Vec<_>, Vec<_>) = paths.partition(|path| path.is_dir());
    let files = files.into_iter().filter(|file| file.to_string_lossy().ends_with(end));
    files.chain(directories.iter().flat_map(|directory| self::files(directory, end))).collect()
}

/// The documents with their lines outside of code blocks.
fn documents() -> BTreeMap<PathBuf, Vec<String>> {
    let root = root();
    let top = ["README.md", "ARCHITECTURE.md", "CONTRIBUTING.md", "CHANGELOG.md"]
        .map(|name| root.join(name));
    let text = |path: PathBuf| {
        let mut in_code = false;
        let lines = read(&path).lines().map(str::to_owned).collect::<Vec<_>>().into_iter();
        let lines = lines.filter(|line| {
            let is_fence = line.trim_start().starts_with("```");
            in_code ^= is_fence;
            !in_code && !is_fence
        });
        (path, lines.collect())
    };
    top.into_iter().chain(files(&root.join("docs"), ".md")).map(text).collect()
}

/// Returns the spans between backticks in `line`.
fn code(line: &str) -> impl Iterator<Item = &str> {
    line.split('`').skip(1).step_by(2)
}

/// The anchors that a page has for its headings.
fn anchors(lines: &[String]) -> BTreeSet<String> {
    let headings = lines.iter().filter_map(|line| line.strip_prefix('#'));
    let anchor = |heading: &str| {
        let text = heading.trim_start_matches('#').trim().to_lowercase();
        let kept = text.chars().filter(|c| c.is_alphanumeric() || " -_".contains(*c));
        kept.map(|c| if c == ' ' { '-' } else { c }).collect()
    };
    headings.map(anchor).collect()
}

/// The path without `..`.
fn normal(path: &Path) -> PathBuf {
    let mut out = PathBuf::new();
    for part in path.components() {
        match part {
            Component::ParentDir => drop(out.pop()),
            part => out.push(part),
        }
    }
    out
}

#[test]
fn links_lead_to_files_and_headings() {
    let documents = documents();
    let mut broken = Vec::new();
    for (path, lines) in &documents {
        let links = lines.iter().flat_map(|line| line.split("](").skip(1));
        let targets = links.filter_map(|rest| rest.split(')').next());
        for target in targets.filter(|target| !target.starts_with("http")) {
            let (file, anchor) = target.split_once('#').unwrap_or((target, ""));
            let directory = path.parent().expect("a file is in a directory");
            let file = if file.is_empty() { path.clone() } else { normal(&directory.join(file)) };
            let has_anchor = || documents.get(&file).is_some_and(|l| anchors(l).contains(anchor));
            if !file.exists() || !anchor.is_empty() && !has_anchor() {
                broken.push(format!("{}: {target}", path.display()));
            }
        }
    }
    assert!(broken.is_empty(), "links that lead nowhere:\n{}", broken.join("\n"));
}

#[test]
fn source_files_that_are_named_exist() {
    let sources = files(&root().join("crates"), ".rs");
    let mut missing = Vec::new();
    let comments = sources.iter().map(|file| {
        let text = read(file);
        let lines = text.lines().filter(|line| line.trim_start().starts_with("//"));
        (file.clone(), Vec::from_iter(lines.map(str::to_owned)))
    });
    for (path, lines) in documents().into_iter().chain(comments) {
        let names = lines.iter().flat_map(|line| code(line)).filter(|name| name.ends_with(".rs"));
        let unknown = names.filter(|name| !sources.iter().any(|source| source.ends_with(name)));
        missing.extend(unknown.map(|name| format!("{}: {name}", path.display())));
    }
    assert!(missing.is_empty(), "files that do not exist:\n{}", missing.join("\n"));
}

#[test]
fn messages_that_are_explained_exist() {
    let mut sources = String::new();
    for file in files(&root().join("crates"), ".rs") {
        for line in read(&file).lines() {
            // A string continues on the next line.
            match line.trim_start().strip_suffix('\\') {
                Some(text) => sources.push_str(text),
                None => sources.extend([line.trim_start(), "\n"]),
            }
        }
    }
    let page = read(&root().join("docs/messages.md"));
    let rows = page.lines().filter_map(|line| line.strip_prefix('|')?.split('|').next());
    let parts = rows.flat_map(code).flat_map(|message| message.split('…'));
    let parts = parts.map(|part| part.trim_matches([' ', ',']));
    let missing: Vec<_> = parts.filter(|part| !sources.contains(part)).collect();
    assert!(missing.is_empty(), "no message has this: {missing:#?}");
}
