//! Uncommitted changes of users, functions and settings, which only their own transaction sees.
//!
//! While its commands execute, the worker's definitions are replaced by a copy with those changes.
//! Staging ends within the same step. `clients/definition_changes.rs` explains how they commit.

use super::functions::Functions;
use quorate_cluster::Change;
use quorate_cluster::definitions::{self, Definitions};
use quorate_resp::ErrorReply;

pub(crate) const UNREADABLE: &str = "ERR The libraries and users were written by a newer release";

/// What commands have staged.
#[derive(Debug, Default)]
pub(crate) struct Staged {
    pub(crate) changes: Vec<Change>,
    /// The node's own settings, from a `CONFIG SET` that also changes a persistent one.
    pub(crate) node_settings: Vec<(String, String)>,
}

#[derive(Debug)]
pub(super) struct Staging {
    committed: Definitions,
    staged: Staged,
}

/// Applies a change, if it is one of the definitions.
pub(crate) fn apply(change: &Change, definitions: &mut Definitions) -> Result<(), ErrorReply> {
    match change {
        Change::Functions(bytes) => {
            definitions::Change::decode(bytes).ok_or(UNREADABLE)?.apply(definitions)
        }
        _ => Ok(()),
    }
}

impl Functions {
    pub(crate) fn begin_staging(&mut self, base: Definitions) {
        assert!(!self.is_staging(), "one transaction executes at a time");
        let committed = self.replace_definitions(base);
        self.staging = Some(Staging { committed, staged: Staged::default() });
    }

    pub(crate) fn is_staging(&self) -> bool {
        self.staging.is_some()
    }

    /// Shows a change to the transaction's later commands. An error changes nothing.
    pub(crate) fn stage(&mut self, change: Change) -> Result<(), ErrorReply> {
        let mut definitions = self.known.definitions.clone();
        apply(&change, &mut definitions)?;
        self.replace_definitions(definitions);
        self.staged().changes.push(change);
        Ok(())
    }

    pub(crate) fn staged(&mut self) -> &mut Staged {
        &mut self.staging.as_mut().expect("staging has begun").staged
    }

    /// Returns to the committed definitions, and returns the staged ones.
    pub(crate) fn end_staging(&mut self) -> Definitions {
        let staging = self.staging.take().expect("staging has begun");
        self.replace_definitions(staging.committed)
    }
}
