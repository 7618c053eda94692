//! Reads Redis directives from a `redis.conf` and from flags.
//!
//! `catalog.rs` classifies them, and `translation.rs` turns them into settings and commands.

mod catalog;
pub(crate) mod translation;

use super::given::text_of;
use crate::args::ServeArgs;
pub(super) use catalog::is_directive;
use clap::Args as _;
use quorate_data::parse::glob;
use quorate_resp::split_words;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

/// Files that a `redis.conf` may include, directly or not.
/// At the bound: the node does not start.
const INCLUDES_MAX: usize = 256;

#[derive(Clone)]
pub(super) struct Directive {
    name: String,
    values: Vec<String>,
    /// The file and line; `None` for a flag.
    line: Option<String>,
    /// Why the line, or the file that it names, is unreadable.
    error: Option<String>,
}

/// Removes the flags that only Redis has from the command line of `serve`, and returns them.
pub fn take_redis_flags(words: &mut Vec<OsString>) -> Vec<Vec<String>> {
    let own = ServeArgs::augment_args(clap::Command::new("serve"));
    let (mut flags, mut is_taking) = (Vec::<Vec<String>>::new(), false);
    words.retain(|word| {
        let word = word.to_string_lossy();
        if let Some(flag) = word.strip_prefix("--") {
            let parts = Vec::from_iter(flag.splitn(2, ['=', ' ']).map(str::to_owned));
            let is_own = own.get_arguments().any(|it| it.get_long() == Some(&parts[0]));
            // Only Redis takes a flag and its value as one word with a space.
            let has_space = flag[parts[0].len()..].starts_with(' ');
            is_taking = is_directive(&parts[0]) && (!is_own || has_space);
            flags.extend(is_taking.then_some(parts));
        } else if let Some(flag) = flags.last_mut().filter(|_| is_taking) {
            flag.push(word.into());
        }
        !is_taking
    });
    flags
}

/// Whether the text has more directives than TOML assignments.
pub(super) fn is_redis_conf(text: &str) -> bool {
    let (assignments, others): (Vec<_>, Vec<_>) =
        lines(text).map(|(_, line)| line).partition(|line| is_assignment(line));
    others.into_iter().filter(|line| is_directive(name_in(line))).count() > assignments.len()
}

fn name_in(line: &str) -> &str {
    line.split(|it: char| it == '=' || it.is_whitespace()).next().unwrap_or_default()
}

fn is_assignment(line: &str) -> bool {
    let rest = &line[name_in(line).len()..];
    rest.starts_with('=') || rest.trim_start().starts_with("= ")
}

/// Whether this is a `redis.conf` whose last directive was removed.
pub(super) fn is_emptied(path: &Path, text: &str) -> bool {
    path.extension().is_some_and(|it| it == "conf") && lines(text).next().is_none()
}

fn lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let end = if text.contains('\n') { '\n' } else { '\r' };
    (1..)
        .zip(text.split(end).map(str::trim))
        .filter(|(_, it)| !it.is_empty() && !it.starts_with('#'))
}

/// Directives in the order given, with those of included files in place.
#[derive(Default)]
pub(super) struct Directives {
    all: Vec<Directive>,
    includes: usize,
    has_file: bool,
}

impl Directives {
    pub(super) fn add_file(&mut self, path: &Path, text: &str) {
        self.has_file = true;
        for (number, line) in lines(text) {
            let place = Some(format!("{}, line {number}", path.display()));
            let words = split_words(line.as_bytes())
                .and_then(|words| words.into_iter().map(|it| String::from_utf8(it).ok()).collect());
            let error = match words {
                _ if is_assignment(line) => "a directive has no `=` before its value",
                None => "it has unbalanced quotes, or bytes that are not text",
                Some(words) => {
                    self.add(words, place, path);
                    continue;
                }
            };
            let (name, error) = (name_in(line).into(), Some(error.into()));
            self.all.push(Directive { name, values: Vec::new(), line: place, error });
        }
    }

    pub(super) fn add_flags(&mut self, flags: &[Vec<String>]) {
        flags.iter().for_each(|words| self.add(words.clone(), None, Path::new("")));
    }

    fn add(&mut self, mut values: Vec<String>, line: Option<String>, file: &Path) {
        let name = values.remove(0).to_ascii_lowercase();
        let error = match (&*name, &values[..]) {
            ("include", [pattern]) => self.include(pattern, file).err(),
            _ => None,
        };
        self.all.push(Directive { name, values, line, error });
    }

    fn include(&mut self, pattern: &str, from: &Path) -> Result<(), String> {
        let candidates = [self.resolve(pattern), from.with_file_name(pattern)];
        let found = candidates.iter().map(|it| matching(it)).find(|it| !it.is_empty());
        if found.is_none() && !pattern.contains(['*', '?', '[']) {
            return Err(format!("there is no file {pattern}"));
        }
        for path in found.unwrap_or_default() {
            self.includes += 1;
            if self.includes > INCLUDES_MAX {
                return Err(format!("over {INCLUDES_MAX} files are included, perhaps in a cycle"));
            }
            self.add_file(&path, &text_of(&path)?);
        }
        Ok(())
    }

    /// Returns the value of a directive's last occurrence.
    fn value(&self, name: &str) -> Option<&str> {
        self.all.iter().rfind(|it| it.name == name)?.values.first().map(String::as_str)
    }

    /// Redis resolves paths in `dir`.
    fn resolve(&self, path: &str) -> PathBuf {
        Path::new(self.value("dir").unwrap_or_default()).join(path)
    }
}

/// Returns the paths that match a pattern, sorted. One that cannot be searched is returned too, so that
/// reading it fails.
fn matching(pattern: &Path) -> Vec<PathBuf> {
    let mut paths = vec![PathBuf::from(".")];
    for part in pattern {
        let wanted = part.as_encoded_bytes();
        let expand = |parent: PathBuf| match std::fs::read_dir(&parent) {
            Ok(entries) if wanted.iter().any(|it| b"*?[".contains(it)) => {
                let names = entries.flatten().map(|it| it.file_name());
                names
                    .filter(|it| {
                        glob(wanted, it.as_encoded_bytes())
                            && !it.as_encoded_bytes().starts_with(b".")
                    })
                    .map(|it| parent.join(it))
                    .collect()
            }
            _ => vec![parent.join(part)],
        };
        paths = paths.into_iter().flat_map(expand).collect();
    }
    paths.retain(|it| it.try_exists().unwrap_or(true));
    paths.sort_unstable();
    paths
}
