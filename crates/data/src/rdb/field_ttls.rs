//! Rewrites a hash with field TTLs as a plain one, for servers that cannot read those.

use crate::commands::dump::{Source, put_string};
use quorate_base::Millis;

const OURS: &str = "this crate has encoded the hash";

pub(super) struct Stripper {
    now: Millis,
    /// The time to which the TTLs are relative; `None` before the header.
    earliest: Option<Millis>,
    fields: u64,
    dropped: u64,
}

impl Stripper {
    pub(super) fn new(now: Millis) -> Self {
        Self { now, earliest: None, fields: 0, dropped: 0 }
    }

    /// Appends the live fields of the next piece, which must end with a whole one.
    pub(super) fn feed(&mut self, piece: &[u8], out: &mut Vec<u8>) {
        let mut source = Source::new(piece);
        let earliest = *self.earliest.get_or_insert_with(|| {
            let (_tag, earliest, _len) = (source.take(1), source.u64(), source.len());
            earliest.expect(OURS)
        });
        while let Some(offset) = source.len() {
            let pair = [(); 2].map(|()| source.string().expect(OURS));
            if offset == 0 || earliest + offset - 1 > self.now {
                pair.iter().for_each(|it| put_string(out, it));
                self.fields += 1;
                self.dropped += u64::from(offset > 0);
            }
        }
    }

    /// Returns the number of live fields, and of those that had a TTL.
    pub(super) fn counts(&self) -> (u64, u64) {
        (self.fields, self.dropped)
    }
}
