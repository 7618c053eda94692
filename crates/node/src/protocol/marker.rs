//! What travels in front of everything that workers tell each other while backups are made; see
//! `archive.rs`.

use quorate_base::Millis;

/// A moment for backups, and what archivers have told of them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Moment {
    /// Its number: when it was, by an archiver's clock.
    pub time: Millis,
    /// Up to when a backup has everything, by the same clock; 0 if nobody has said so.
    pub backed_up: Millis,
    /// When somebody last tried whether a backup can be restored; 0 if nobody has said so.
    pub verified: Millis,
}

impl Moment {
    /// Learns what `other` knows.
    pub(crate) fn learn(&mut self, other: Self) {
        self.time = self.time.max(other.time);
        self.backed_up = self.backed_up.max(other.backed_up);
        self.verified = self.verified.max(other.verified);
    }
}
