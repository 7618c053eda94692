//! The directives with stored effects that this node has seen: a line each, with a name and a digest,
//! after a line with their checksum.
//!
//! That shows which were changed or removed since its last start.

use crate::datadir::write_file;
use quorate_cluster::users::digest;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

pub(crate) const FILE: &str = "declared-directives";

pub(super) struct Record {
    path: PathBuf,
    digests: BTreeMap<String, String>,
    is_new: bool,
}

impl Record {
    pub(super) fn read(dir: &Path) -> Self {
        let path = dir.join(FILE);
        let file = std::fs::read_to_string(&path).ok();
        // A damaged digest would pass for a changed line.
        let text = file.as_deref().and_then(verified);
        if file.is_some() && text.is_none() {
            tracing::warn!(path = %path.display(), "ignoring the corrupt record of Redis directives");
        }
        let lines = text.iter().flat_map(|it| it.lines()).filter_map(|it| it.rsplit_once(' '));
        Self {
            path,
            digests: lines.map(|(name, sum)| (name.into(), sum.into())).collect(),
            is_new: text.is_none(),
        }
    }

    /// Whether there was none at this start, so that the directives may be of any age.
    pub(super) fn is_new(&self) -> bool {
        self.is_new
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.digests.keys().map(String::as_str)
    }

    pub(super) fn has(&self, name: &str, value: &str) -> bool {
        self.digests.get(name) == Some(&digest(value.as_bytes()))
    }

    pub(super) fn insert(&mut self, name: &str, value: &str) {
        self.digests.insert(name.into(), digest(value.as_bytes()));
    }

    pub(super) fn remove(&mut self, name: &str) {
        self.digests.remove(name);
    }

    pub(super) fn save(&self) -> Result<(), String> {
        let text =
            String::from_iter(self.digests.iter().map(|(name, sum)| format!("{name} {sum}\n")));
        let text = format!("{}\n{text}", digest(text.as_bytes()));
        // An unchanged node must start on a full disk.
        if std::fs::read_to_string(&self.path).is_ok_and(|it| it == text) {
            return Ok(());
        }
        write_file(&self.path, text.as_bytes())
            .map_err(|error| format!("cannot write {}: {error}", self.path.display()))
    }
}

fn verified(file: &str) -> Option<&str> {
    let (sum, text) = file.split_once('\n')?;
    (sum == digest(text.as_bytes())).then_some(text)
}

/// Describes the damage of a directory's record, for `quorate check`.
pub(crate) fn fault(dir: &Path) -> Option<String> {
    let file = std::fs::read(dir.join(FILE)).ok()?;
    verified(&String::from_utf8_lossy(&file)).is_none().then(|| {
        format!("{FILE} is corrupt; the next start cannot tell which directives have changed")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_corrupt_record_counts_as_none() {
        let dir = tempfile::tempdir().unwrap();
        let mut record = Record::read(dir.path());
        record.insert("user app", "on");
        record.save().unwrap();
        assert!(Record::read(dir.path()).has("user app", "on") && fault(dir.path()).is_none());
        let text = std::fs::read_to_string(&record.path).unwrap();
        std::fs::write(&record.path, text.replace("app", "apq")).unwrap();
        assert!(Record::read(dir.path()).is_new() && fault(dir.path()).is_some());
    }
}
