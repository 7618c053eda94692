//! The libraries that one primary of a Redis Cluster has.
//!
//! Primaries can have different libraries, so a full sync of one may delete only those that it has lost.

use quorate_data::commands::read_libraries;
use quorate_data::parse::is_word;
use quorate_node::library_header;
use std::collections::BTreeSet;

#[derive(Default)]
pub(super) struct Libraries {
    names: BTreeSet<Vec<u8>>,
    /// Those that no snapshot has confirmed since a full sync began.
    unconfirmed: BTreeSet<Vec<u8>>,
}

impl Libraries {
    /// Notes a `FUNCTION` command of the primary's stream.
    pub(super) fn note_command(&mut self, args: &[&[u8]]) {
        match *args {
            [_, sub, .., code] if is_word(sub, "load") => self.note_code(code),
            [_, sub, name] if is_word(sub, "delete") => drop(self.names.remove(name)),
            [_, sub, ..] if is_word(sub, "flush") => self.names.clear(),
            [_, sub, payload, ref policy @ ..] if is_word(sub, "restore") => {
                if policy.iter().any(|it| is_word(it, "flush")) {
                    self.names.clear();
                }
                read_libraries(payload).iter().flatten().for_each(|code| self.note_code(code));
            }
            _ => {}
        }
    }

    pub(super) fn note_code(&mut self, code: &[u8]) {
        if let Ok((name, _)) = library_header(code) {
            self.unconfirmed.remove(&name);
            self.names.insert(name);
        }
    }

    pub(super) fn begin_full_sync(&mut self) {
        self.unconfirmed.append(&mut self.names);
    }

    /// Returns the libraries that the snapshot lacks.
    pub(super) fn lost(&self) -> Vec<Vec<u8>> {
        self.unconfirmed.iter().cloned().collect()
    }

    pub(super) fn end_full_sync(&mut self) {
        self.unconfirmed.clear();
    }
}
