//! Which scripts a shard's leader has had from this node (`script_digests.rs`).

use std::collections::BTreeSet;

/// Scripts that a gateway remembers having sent.
/// At the bound: it forgets them, and sends each text again.
const SENT_MAX: usize = 1_024;

/// The digests of the scripts that one shard's gateway has sent in a round.
#[derive(Debug, Default)]
pub(crate) struct SentScripts {
    round: u64,
    digests: BTreeSet<String>,
}

impl SentScripts {
    /// Records that a script is sent, and returns whether it was before.
    pub(crate) fn note(&mut self, round: u64, digest: &str) -> bool {
        if self.round != round || self.digests.len() >= SENT_MAX {
            *self = Self { round, digests: BTreeSet::new() };
        }
        self.digests.contains(digest) || !self.digests.insert(digest.to_owned())
    }
}
