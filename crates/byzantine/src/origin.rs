//! The export with which a space begins, if it resumes another.

use crate::charter::Charter;
use crate::state_machine::StateMachine;
use quorate_base::Millis;
use quorate_data::rdb::{Item, RdbError, RdbReader};
use quorate_data::table::NoTable;
use quorate_data::value::Value;
use ring::digest::{SHA256, digest};

/// What a charter says about the space that it resumes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Origin {
    /// The id of that space.
    pub space: [u8; 32],
    /// The SHA-256 of its export.
    pub sha256: [u8; 32],
}

/// Why a space cannot begin with a file.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum OriginError {
    /// The charter names another file.
    #[error("its SHA-256 is not the one in the charter")]
    OtherFile,
    /// It is damaged.
    #[error(transparent)]
    Rdb(#[from] RdbError),
    /// It ends early, or holds more than keys.
    #[error("it is not a complete export of a byzantine space")]
    NoExport,
    /// A key does not belong in the space.
    #[error("its key '{}' lacks the prefix, or is not valid in a byzantine space", .0.escape_ascii())]
    Key(Vec<u8>),
}

/// Returns the digest that `sha256sum` prints.
pub fn sha256(file: &[u8]) -> [u8; 32] {
    digest(&SHA256, file).as_ref().try_into().expect("SHA-256 has 32 bytes")
}

/// Checks that the charter's space can begin with `export`.
pub fn check(charter: &Charter, export: &[u8]) -> Result<(), OriginError> {
    StateMachine::genesis(charter, Box::new(NoTable), export).map(drop)
}

/// Passes the first keys of the space to `add`, which may refuse one.
pub(crate) fn load(
    charter: &Charter,
    export: &[u8],
    mut add: impl FnMut(&[u8], Value, Option<Millis>) -> bool,
) -> Result<(), OriginError> {
    let Some(origin) = charter.origin else { return Ok(()) };
    if sha256(export) != origin.sha256 {
        return Err(OriginError::OtherFile);
    }
    let mut reader = RdbReader::new(usize::MAX);
    reader.feed(export);
    loop {
        match reader.next_item()? {
            Some(Item::About(..)) => {}
            Some(Item::Key { database: 0, name, expiry, value, .. }) => {
                if !name.starts_with(&charter.prefix)
                    || !value.decode_plain().is_some_and(|value| add(name, value, expiry))
                {
                    return Err(OriginError::Key(name.into()));
                }
            }
            Some(Item::End) => return Ok(()),
            Some(_) | None => return Err(OriginError::NoExport),
        }
    }
}
