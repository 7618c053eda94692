//! The backup marker, which precedes later messages between workers; see `node-replica/src/archive.rs`.

use quorate_base::Millis;

/// A backup marker, together with the progress that archivers have reported.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Marker {
    /// Identifies the marker: a time on an archiver's clock.
    pub time: Millis,
    /// The time up to which a backup is complete, on the same clock; 0 if unknown.
    pub backed_up: Millis,
    /// When a backup was last verified; 0 if unknown.
    pub verified: Millis,
}

impl Marker {
    /// Keeps the later value of each field.
    pub fn learn(&mut self, other: Self) {
        self.time = self.time.max(other.time);
        self.backed_up = self.backed_up.max(other.backed_up);
        self.verified = self.verified.max(other.verified);
    }
}
