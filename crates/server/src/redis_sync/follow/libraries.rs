//! The libraries that one primary of a Redis Cluster has.
//!
//! Primaries can have different libraries, so a full sync of one deletes only those that it has lost and no
//! other has.

use quorate_data::commands::read_libraries;
use quorate_data::parse::is_word;
use quorate_node::library_header;
use std::collections::BTreeSet;

#[derive(Default)]
pub(super) struct Libraries {
    names: BTreeSet<Vec<u8>>,
}

impl Libraries {
    pub(super) fn contains(&self, name: &[u8]) -> bool {
        self.names.contains(name)
    }

    /// Notes a `FUNCTION` command of the primary's stream.
    pub(super) fn note_command(&mut self, args: &[&[u8]]) {
        match *args {
            [_, sub, .., code] if is_word(sub, "load") => self.add(code),
            [_, sub, name] if is_word(sub, "delete") => drop(self.names.remove(name)),
            [_, sub, ..] if is_word(sub, "flush") => self.names.clear(),
            [_, sub, payload, ref policy @ ..] if is_word(sub, "restore") => {
                if policy.iter().any(|it| is_word(it, "flush")) {
                    self.names.clear();
                }
                read_libraries(payload).iter().flatten().for_each(|code| self.add(code));
            }
            _ => {}
        }
    }

    /// Notes the libraries of a snapshot. Returns the names of the previous ones.
    pub(super) fn replace(&mut self, codes: &[Vec<u8>]) -> BTreeSet<Vec<u8>> {
        let previous = std::mem::take(&mut self.names);
        codes.iter().for_each(|code| self.add(code));
        previous
    }

    fn add(&mut self, code: &[u8]) {
        self.names.extend(library_header(code).ok().map(|(name, _)| name));
    }
}
