//! Serves an archiver from the journal, once its next entries have left memory.
//!
//! Any replica may lead when an archiver returns, and most do not know its position. So each node holds
//! all recent segments while it sees markers.

use quorate_base::{Index, Millis, Term};
use quorate_log::{Committed, Entry, Log};
use quorate_protocol::catch_up::CatchUpRequest;

/// How long the journal holds entries for an absent archiver.
/// At the bound: the archiver copies the changed shards again.
const HOLD_MS: Millis = 15 * 60_000;

/// The interval at which the held period advances.
const ADVANCE_MS: Millis = 10_000;

/// A read is repeated after this time, since its result is dropped while the shard is lent.
const REREAD_MS: Millis = 500;

/// Decides which period the journal holds.
#[derive(Debug, Default)]
pub(crate) struct Hold {
    until: Millis,
    due: Option<Millis>,
}

impl Hold {
    pub(crate) fn on_marker(&mut self, now: Millis) {
        self.until = now + HOLD_MS;
        self.due.get_or_insert(now);
    }

    pub(crate) fn deadline(&self) -> Option<Millis> {
        self.due
    }

    pub(crate) fn tick(&mut self, now: Millis) -> Option<CatchUpRequest> {
        self.due.filter(|due| now >= *due)?;
        self.due = (now < self.until).then_some(now + ADVANCE_MS);
        let since = if now < self.until { now.saturating_sub(HOLD_MS + ADVANCE_MS) } else { now };
        Some(CatchUpRequest::Hold { since, now })
    }
}

/// What the journal has supplied for one archiver.
#[derive(Default)]
pub(super) struct Cursor {
    /// The index before `entries`.
    after: Index,
    entries: Vec<Entry>,
    reads_at: Millis,
    is_exhausted: bool,
}

pub(super) enum Step {
    Done(Committed),
    /// Read the entries after this index.
    Read(Index),
    Wait,
}

impl Cursor {
    pub(super) fn step(
        &mut self,
        log: &dyn Log,
        (after, term): (Index, Term),
        now: Millis,
    ) -> Step {
        if self.after != after {
            *self = Self { after, ..Self::default() };
        }
        let done = match log.committed_among(after, term, &self.entries) {
            Committed::Here(entries) if !entries.is_empty() => Committed::Here(entries),
            Committed::Here(_) if self.is_exhausted => Committed::Gone,
            Committed::Here(_) if now < self.reads_at => return Step::Wait,
            Committed::Here(_) => {
                self.reads_at = now + REREAD_MS;
                return Step::Read(self.end());
            }
            other => other,
        };
        *self = Self::default();
        Step::Done(done)
    }

    pub(super) fn on_read(&mut self, after: Index, entries: &[Entry]) {
        if self.reads_at > 0 && after == self.end() {
            self.entries.extend_from_slice(entries);
            (self.reads_at, self.is_exhausted) = (0, entries.is_empty());
        }
    }

    fn end(&self) -> Index {
        self.after + self.entries.len() as Index
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hold_outlasts_ten_minutes_and_ends() {
        let mut hold = Hold::default();
        assert_eq!(hold.tick(1), None);
        hold.on_marker(1);
        assert_eq!(hold.tick(700_000), Some(CatchUpRequest::Hold { since: 0, now: 700_000 }));
        let now = HOLD_MS + 1;
        assert_eq!(
            (hold.tick(now), hold.deadline()),
            (Some(CatchUpRequest::Hold { since: now, now }), None)
        );
    }
}
