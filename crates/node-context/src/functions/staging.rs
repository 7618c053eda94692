//! Uncommitted changes of users, functions and settings, which only their own transaction sees.
//!
//! While its commands execute, the worker's definitions are replaced by a copy with those changes.
//! Staging ends within the same step. `node-session/src/transaction/definition_changes.rs` explains how they commit.

use crate::functions::Functions;
use quorate_cluster::definitions::Definitions;
use quorate_cluster::layout::NewSize;
use quorate_cluster::{Change, definitions};
use quorate_resp::ErrorReply;

pub const UNREADABLE: &str = "ERR The libraries and users were written by a newer release";

/// What a command has staged.
#[derive(Debug, Default)]
pub struct Staged {
    pub change: Option<Change>,
    /// The node's own settings, from a `CONFIG SET` that also changes a persistent one.
    pub node_settings: Vec<(String, String)>,
}

#[derive(Debug)]
pub struct Staging {
    committed: Definitions,
    /// The changes to the size limit of a cluster's default space.
    size: NewSize,
    last: Staged,
}

impl Functions {
    pub fn begin_staging(&mut self, base: Definitions) {
        assert!(!self.is_staging(), "one transaction executes at a time");
        let committed = self.replace_definitions(base);
        self.staging =
            Some(Staging { committed, size: NewSize::default(), last: Staged::default() });
    }

    pub fn is_staging(&self) -> bool {
        self.staging.is_some()
    }

    /// Shows a change to the transaction's later commands. An error changes nothing.
    pub fn stage(&mut self, change: Change) -> Result<(), ErrorReply> {
        if let Change::Functions(bytes) = &change {
            self.change_in_place(definitions::Change::decode(bytes).ok_or(UNREADABLE)?)?;
        }
        let Staging { size, last, .. } = self.staging.as_mut().expect("staging has begun");
        if let Change::SizeDefault(new) = change {
            *size = NewSize {
                bytes: new.bytes.or(size.bytes),
                eviction: new.eviction.or(size.eviction),
            };
        }
        last.change = Some(change);
        Ok(())
    }

    /// Returns what the current command has staged.
    pub fn staged(&mut self) -> &mut Staged {
        &mut self.staging.as_mut().expect("staging has begun").last
    }

    pub fn staged_size(&self) -> NewSize {
        self.staging.as_ref().map_or_else(NewSize::default, |staging| staging.size)
    }

    /// Returns to the committed definitions, and returns the staged ones.
    pub fn end_staging(&mut self) -> Definitions {
        let staging = self.staging.take().expect("staging has begun");
        self.replace_definitions(staging.committed)
    }
}
