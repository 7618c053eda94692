//! The libraries that one primary has.
//!
//! Primaries of a Redis Cluster can have different libraries, so a full sync of one deletes only those that
//! it has lost and no other has. One primary can still undo another's library here, which counts as missing
//! data.

use quorate_data::commands::read_libraries;
use quorate_data::parse::is_word;
use quorate_node::library_header;
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hasher as _};

#[derive(Clone, Default)]
pub(super) struct Libraries {
    /// A hash of the code, by name.
    codes: BTreeMap<Vec<u8>, u64>,
}

impl Libraries {
    pub(super) fn of(codes: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Self {
        let mut all = Self::default();
        codes.into_iter().for_each(|code| all.add(code.as_ref()));
        all
    }

    pub(super) fn contains(&self, name: &[u8]) -> bool {
        self.codes.contains_key(name)
    }

    pub(super) fn into_names(self) -> impl Iterator<Item = Vec<u8>> {
        self.codes.into_keys()
    }

    /// Notes a `FUNCTION` command of the primary's stream.
    pub(super) fn note_command(&mut self, args: &[&[u8]]) {
        match *args {
            [_, sub, .., code] if is_word(sub, "load") => self.add(code),
            [_, sub, name] if is_word(sub, "delete") => self.remove(name),
            [_, sub, ..] if is_word(sub, "flush") => self.codes.clear(),
            [_, sub, payload, ref policy @ ..] if is_word(sub, "restore") => {
                if policy.iter().any(|it| is_word(it, "flush")) {
                    self.codes.clear();
                }
                read_libraries(payload).iter().flatten().for_each(|code| self.add(code));
            }
            _ => {}
        }
    }

    pub(super) fn remove(&mut self, name: &[u8]) {
        self.codes.remove(name);
    }

    pub(super) fn add(&mut self, code: &[u8]) {
        let mut hasher = DefaultHasher::new();
        hasher.write(code);
        self.codes.extend(library_header(code).ok().map(|(name, _)| (name, hasher.finish())));
    }

    /// Fails if some primary has a library that is not among these with the code of any primary.
    pub(super) fn check(&self, primaries: &[&Self]) -> Result<(), String> {
        let is_here = |name: &[u8]| {
            self.contains(name)
                && primaries.iter().any(|it| it.codes.get(name) == self.codes.get(name))
        };
        let missing = primaries.iter().flat_map(|it| it.codes.keys()).find(|it| !is_here(it));
        missing.map_or(Ok(()), |name| {
            Err(format!(
                "the source's library '{}' is missing or has other code; at the source, finish any \
                 change that only some primaries have, or else load the library again",
                String::from_utf8_lossy(name)
            ))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn libraries(all: &[(&str, u8)]) -> Libraries {
        Libraries::of(
            all.iter().map(|(name, result)| format!("#!lua name={name}\nreturn {result}")),
        )
    }

    #[test]
    fn each_library_needs_the_code_of_some_primary() {
        let primaries = [libraries(&[("a", 1)]), libraries(&[("a", 2), ("b", 1)])];
        let check = |here| libraries(here).check(&primaries.each_ref());
        assert_eq!(check(&[("a", 1), ("b", 1), ("own", 1)]), Ok(()));
        assert_eq!(check(&[("a", 2), ("b", 1)]), Ok(()));
        assert!(check(&[("a", 3), ("b", 1)]).unwrap_err().contains("'a'"));
        assert!(check(&[("a", 1), ("b", 2)]).unwrap_err().contains("'b'"));
        assert!(check(&[("a", 1)]).unwrap_err().contains("'b'"));
    }
}
