//! Second copies of a shard's own small records, which the manifest keeps.
//!
//! Those records share the last block of a file, and a shard can be neither opened nor merged without them.
//!
//! ```text
//! count × ( key u8 │ is present u8 │ [value] )
//! ```

use super::snapshot::{Extent, View};
use quorate_base::codec::{Reader, put_bytes, put_varint};
use quorate_data::table::DUPLICATED_KEYS;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The size of a record of which the manifest has a second copy.
/// At the bound: it is stored only once.
const DUPLICATE_BYTES_MAX: usize = 16 << 10;

/// The value of each key, or `None` if the table lacks it. Nothing is known of other keys.
#[derive(Clone, Default)]
pub(super) struct Duplicates(BTreeMap<u8, Option<Arc<[u8]>>>);

impl Duplicates {
    pub(super) fn of_empty_table() -> Self {
        Self(DUPLICATED_KEYS.map(|key| (key, None)).collect())
    }

    /// Returns what the table has for `key`, if that is known.
    pub(super) fn get(&self, key: &[u8]) -> Option<Option<&[u8]>> {
        let [key] = key else { return None };
        self.0.get(key).map(Option::as_deref)
    }

    /// Reads those of `view`'s records again that may have changed.
    pub(super) fn update(&mut self, view: &View, has_changed: impl Fn(&[u8]) -> bool) {
        for key in DUPLICATED_KEYS.filter(|key| has_changed(&[*key])) {
            self.0.remove(&key);
            let is_small =
                |(head, len): &(Vec<u8>, usize)| head.len() == *len && *len <= DUPLICATE_BYTES_MAX;
            if let Ok(found) = view.get(&[key], Extent::Head)
                && found.as_ref().is_none_or(is_small)
            {
                self.0.insert(key, found.map(|(value, _)| value.into()));
            }
        }
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        put_varint(&mut out, self.0.len() as u64);
        for (key, value) in &self.0 {
            out.extend([*key, value.is_some().into()]);
            value.iter().for_each(|value| put_bytes(&mut out, value));
        }
        out
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Option<Self> {
        let records = (0..reader.varint()?).map(|_| {
            let (key, is_present) = (reader.u8()?, reader.u8()? != 0);
            Some((key, if is_present { Some(reader.bytes()?.into()) } else { None }))
        });
        records.collect::<Option<_>>().map(Self)
    }
}
