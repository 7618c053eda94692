//! The keys that a script reads, for client-side caching.

use quorate_protocol::message::UnnamedReads;
use std::collections::BTreeSet;

/// The keys that one run of a script reads.
#[derive(Debug)]
pub(crate) struct ScriptReads {
    named: BTreeSet<Vec<u8>>,
    unnamed: BTreeSet<Vec<u8>>,
}

impl ScriptReads {
    pub(crate) fn new(named: Vec<Vec<u8>>) -> Self {
        Self { named: named.into_iter().collect(), unnamed: BTreeSet::new() }
    }

    pub(crate) fn note(&mut self, keys: Vec<Vec<u8>>) {
        self.unnamed.extend(keys.into_iter().filter(|key| !self.named.contains(key)));
    }

    pub(crate) fn finish(self, may_be_stale: bool) -> UnnamedReads {
        UnnamedReads { keys: self.unnamed.into_iter().collect(), may_be_stale }
    }
}
