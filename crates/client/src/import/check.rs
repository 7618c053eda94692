//! Reads a file without writing to a node.

use super::error::ImportError;
use super::writer::reason;
use super::{ImportArgs, Key, NO_DATABASE, Report, Sink};
use quorate_data::database::DATABASES;
use std::collections::HashSet;
use std::hash::BuildHasher as _;

/// Keys whose hashes `import --check --into` keeps to find names that occur in several databases.
/// At the bound: the check fails, and names the flags that avoid the search.
const MERGED_KEYS_MAX: usize = 50_000_000;

/// `--check`: reports what an import into an empty node would leave out.
pub(super) struct DryRun<'a> {
    report: &'a mut Report,
    /// Hashes of the names so far, if `--into` can make them collide.
    names: Option<HashSet<u64>>,
}

impl<'a> DryRun<'a> {
    pub(super) fn new(args: &ImportArgs, report: &'a mut Report) -> Self {
        let may_collide = args.into.is_some() && args.db.len() != 1 && !args.replace && !args.keep;
        Self { report, names: may_collide.then(HashSet::new) }
    }

    fn is_duplicate(&mut self, name: &[u8]) -> Result<bool, ImportError> {
        let Some(names) = &mut self.names else { return Ok(false) };
        if names.len() >= MERGED_KEYS_MAX {
            let why = "too many keys to check --into for duplicates: add --keep or --replace";
            return Err(ImportError::Input(why.into()));
        }
        Ok(!names.insert(names.hasher().hash_one(name)))
    }
}

impl Sink for DryRun<'_> {
    fn key(&mut self, database: u64, key: &Key<'_>) -> Result<(), ImportError> {
        if database >= DATABASES.into() {
            self.report.leave(NO_DATABASE, key.name, database);
        } else if let Some(error) = key.value.refusal() {
            self.report.leave(reason(&error), key.name, database);
        } else if self.is_duplicate(key.name)? {
            self.report.leave(
                "is in several of the databases that --into merges",
                key.name,
                database,
            );
        } else {
            self.report.taken += 1;
        }
        Ok(())
    }

    fn library(&mut self, _: &[u8]) -> Result<(), ImportError> {
        self.report.libraries += 1;
        Ok(())
    }

    fn report(&mut self) -> &mut Report {
        self.report
    }
}

/// The first pass of an import, which checks only the file's structure and checksum.
#[derive(Default)]
pub(super) struct Discard(Report);

impl Sink for Discard {
    fn key(&mut self, _: u64, _: &Key<'_>) -> Result<(), ImportError> {
        self.0.taken += 1;
        Ok(())
    }

    fn library(&mut self, _: &[u8]) -> Result<(), ImportError> {
        Ok(())
    }

    fn report(&mut self) -> &mut Report {
        &mut self.0
    }
}
