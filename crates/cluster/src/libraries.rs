//! The stored form of function libraries and their changes. No Lua runs here: the worker that loads
//! a library determines which functions it registers.
//!
//! ```text
//! libraries  format u8 = 1 │ library …
//! library    name │ code │ count varint × ( name │ described u8 │ description │ flags u8 )
//! change     1 │ policy u8 │ libraries      load, or restore
//!            2 │ name                       delete
//!            3                              flush
//! ```
//!
//! Texts are byte strings with a varint length.

use quorate_base::codec::{Reader, put_bytes, put_varint};
use quorate_base::script_flags::Flags;
use quorate_resp::{ErrorReply, Reply, error_reply};
use std::collections::BTreeMap;

const FORMAT: u8 = 1;

/// The reply to the deletion of a library that does not exist.
pub const NOT_FOUND: &str = "ERR Library not found";

/// Total bytes of library code, which every change sends to all nodes.
/// At the bound: an error reply.
pub(crate) const LIBRARIES_BYTES_MAX: usize = 1 << 20;

/// A library of functions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Library {
    /// Its code, first line included.
    pub code: Vec<u8>,
    pub functions: Vec<Function>,
}

/// A function as its library registers it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Function {
    pub name: Vec<u8>,
    pub description: Option<Vec<u8>>,
    pub flags: Flags,
}

/// All libraries by name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Libraries(pub BTreeMap<Vec<u8>, Library>);

/// How a load treats existing libraries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Policy {
    /// A duplicate name is an error.
    Load,
    /// Like [`Policy::Load`], but accepts an identical library: cluster clients load it on every
    /// node.
    LoadAgain,
    /// Replaces a library of the same name.
    LoadReplace,
    /// [`Policy::Load`] with the replies of FUNCTION RESTORE.
    Append,
    /// [`Policy::LoadReplace`] with the replies of FUNCTION RESTORE.
    Replace,
    /// Deletes all existing libraries.
    Flush,
}

const POLICIES: [Policy; 6] = [
    Policy::Load,
    Policy::LoadAgain,
    Policy::LoadReplace,
    Policy::Append,
    Policy::Replace,
    Policy::Flush,
];

/// A change to the libraries, effective once committed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    Load(Policy, Libraries),
    Delete(Vec<u8>),
    Flush,
}

fn show(name: &[u8]) -> std::borrow::Cow<'_, str> {
    String::from_utf8_lossy(name)
}

impl Libraries {
    /// Looks up a function, ignoring case, and its library's name.
    pub fn function(&self, name: &[u8]) -> Option<(&[u8], &Function)> {
        self.0.iter().find_map(|(library, all)| {
            let mut functions = all.functions.iter();
            let found = functions.find(|function| function.name.eq_ignore_ascii_case(name))?;
            Some((&library[..], found))
        })
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut out = vec![FORMAT];
        for (name, library) in &self.0 {
            put_bytes(&mut out, name);
            put_bytes(&mut out, &library.code);
            put_varint(&mut out, library.functions.len() as u64);
            for function in &library.functions {
                put_bytes(&mut out, &function.name);
                out.push(u8::from(function.description.is_some()));
                put_bytes(&mut out, function.description.as_deref().unwrap_or_default());
                out.push(function.flags.bits());
            }
        }
        out
    }

    /// Decodes the output of [`Libraries::encode`]; empty input means no libraries.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = Reader::new(bytes);
        let mut all = Self::default();
        if bytes.is_empty() {
            return Some(all);
        }
        if reader.u8()? != FORMAT {
            return None;
        }
        while !reader.is_empty() {
            let (name, code) = (reader.bytes()?.to_vec(), reader.bytes()?.to_vec());
            let mut functions = Vec::new();
            for _ in 0..reader.varint()? {
                let name = reader.bytes()?.to_vec();
                let described = reader.u8()? == 1;
                let description = Some(reader.bytes()?.to_vec()).filter(|_| described);
                functions.push(Function { name, description, flags: Flags::of(reader.u8()?) });
            }
            all.0.insert(name, Library { code, functions });
        }
        Some(all)
    }
}

impl Change {
    pub fn encode(&self) -> Vec<u8> {
        match self {
            Self::Load(policy, libraries) => {
                let at = POLICIES.iter().position(|other| other == policy);
                let mut out = vec![1, at.expect("all policies are listed") as u8];
                out.extend(libraries.encode());
                out
            }
            Self::Delete(name) => [&[2], &name[..]].concat(),
            Self::Flush => vec![3],
        }
    }

    pub fn decode(bytes: &[u8]) -> Option<Self> {
        Some(match bytes {
            [1, policy, rest @ ..] => {
                Self::Load(*POLICIES.get(usize::from(*policy))?, Libraries::decode(rest)?)
            }
            [2, name @ ..] => Self::Delete(name.to_vec()),
            [3] => Self::Flush,
            _ => return None,
        })
    }

    /// Returns the libraries that the change brings, also those that exist already.
    pub(crate) fn names(&self) -> Vec<Vec<u8>> {
        self.loaded_names(&Libraries::default())
    }

    /// Returns the libraries that start afresh if the change is applied to `all`.
    pub(crate) fn loaded_names(&self, all: &Libraries) -> Vec<Vec<u8>> {
        let Self::Load(policy, new) = self else { return Vec::new() };
        let is_loaded =
            |name: &&Vec<u8>| *policy != Policy::LoadAgain || !all.0.contains_key(*name);
        new.0.keys().filter(is_loaded).cloned().collect()
    }

    /// Applies the change atomically, or returns the error reply.
    pub fn apply(self, all: &mut Libraries) -> Result<(), ErrorReply> {
        match self {
            Self::Flush => all.0.clear(),
            Self::Delete(name) => {
                all.0.remove(&name).ok_or(NOT_FOUND)?;
            }
            Self::Load(policy, new) => {
                let mut next =
                    if policy == Policy::Flush { Libraries::default() } else { all.clone() };
                for (name, library) in new.0 {
                    next.add(policy, name, library)?;
                }
                let bytes: usize = next.0.values().map(|library| library.code.len()).sum();
                if bytes > LIBRARIES_BYTES_MAX {
                    return Err(error_reply!(
                        "ERR The libraries would total {bytes} bytes; the limit is \
                         {LIBRARIES_BYTES_MAX}"
                    ));
                }
                *all = next;
            }
        }
        Ok(())
    }
}

impl Libraries {
    fn add(&mut self, policy: Policy, name: Vec<u8>, library: Library) -> Result<(), ErrorReply> {
        if let Some(old) = self.0.get(&name) {
            match policy {
                Policy::LoadReplace | Policy::Replace => {}
                Policy::LoadAgain if *old == library => return Ok(()),
                Policy::Load | Policy::LoadAgain => {
                    return Err(error_reply!("ERR Library '{}' already exists", show(&name)));
                }
                Policy::Append | Policy::Flush => {
                    return Err(error_reply!("ERR Library {} already exists", show(&name)));
                }
            }
            self.0.remove(&name);
        }
        let taken = |function: &&Function| self.function(&function.name).is_some();
        if let Some(function) = library.functions.iter().find(taken) {
            return Err(error_reply!("ERR Function {} already exists", show(&function.name)));
        }
        self.0.insert(name, library);
        Ok(())
    }
}

impl Change {
    /// Writes the client's reply for a successful change.
    pub fn reply(&self, reply: &mut Reply<'_>) {
        match self {
            Self::Load(Policy::Load | Policy::LoadAgain | Policy::LoadReplace, libraries) => {
                libraries.0.keys().for_each(|name| reply.bulk(name));
            }
            _ => reply.ok(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn library(code: &str, functions: &[&str]) -> Library {
        let function = |name: &&str| Function {
            name: name.as_bytes().to_vec(),
            description: name.starts_with('d').then(|| b"text".to_vec()),
            flags: Flags::NO_WRITES,
        };
        Library { code: code.into(), functions: functions.iter().map(function).collect() }
    }

    fn load(policy: Policy, name: &str, functions: &[&str]) -> Change {
        let library = library(&functions.concat(), functions);
        Change::Load(policy, Libraries([(name.as_bytes().to_vec(), library)].into()))
    }

    #[test]
    fn changes_apply_whole_or_not_at_all() {
        let mut all = Libraries::default();
        load(Policy::Load, "a", &["one", "d"]).apply(&mut all).unwrap();
        load(Policy::LoadAgain, "a", &["one", "d"]).apply(&mut all).unwrap();
        load(Policy::Load, "b", &["two"]).apply(&mut all).unwrap();
        let before = all.clone();
        for (change, error) in [
            (load(Policy::Load, "a", &["x"]), "ERR Library 'a' already exists"),
            (load(Policy::LoadAgain, "a", &["x"]), "ERR Library 'a' already exists"),
            (load(Policy::Append, "a", &["x"]), "ERR Library a already exists"),
            (load(Policy::Load, "c", &["ONE"]), "ERR Function ONE already exists"),
            (load(Policy::Replace, "a", &["two"]), "ERR Function two already exists"),
            (Change::Delete(b"A".to_vec()), "ERR Library not found"),
        ] {
            assert_eq!(Change::decode(&change.encode()).as_ref(), Some(&change));
            assert_eq!(change.apply(&mut all), Err(error.into()));
            assert_eq!(all, before);
        }
        assert_eq!(Libraries::decode(&all.encode()), Some(all.clone()));
        assert_eq!(all.function(b"Two").unwrap().0, b"b");
        load(Policy::Replace, "a", &["three"]).apply(&mut all).unwrap();
        assert!(all.function(b"one").is_none() && all.function(b"three").is_some());
        Change::Delete(b"a".to_vec()).apply(&mut all).unwrap();
        load(Policy::Flush, "c", &["four"]).apply(&mut all).unwrap();
        assert_eq!(all.0.len(), 1);
        let long = Library { code: vec![b'x'; LIBRARIES_BYTES_MAX + 1], functions: Vec::new() };
        let long = Change::Load(Policy::Load, Libraries([(b"l".to_vec(), long)].into()));
        assert!(long.apply(&mut all).is_err());
        Change::Flush.apply(&mut all).unwrap();
        assert_eq!(all, Libraries::default());
        assert_eq!(Libraries::decode(b""), Some(all));
    }
}
