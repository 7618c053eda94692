//! Copies that no rule reaches: backups, the disks of former nodes, and released restores.
//!
//! A copy's number is the index of the record that made it known.

use crate::{Rule, State};
use quorate_base::SpaceId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The region of a backup that has declared none.
pub const UNKNOWN_REGION: &str = "(unknown)";

/// A copy whose region is outside a rule, or unknown.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KnownCopy {
    /// The name of the space.
    pub space: String,
    /// Where the copy is.
    pub place: String,
}

/// An operator's statement that a copy no longer has data outside its regions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Erasure {
    /// The copy's number.
    pub copy: u64,
    /// Who erased it, and how.
    pub note: String,
}

/// The copies in known regions, which become gaps when a rule excludes their region.
#[derive(Default)]
pub(crate) struct Holders(BTreeMap<u64, Holder>);

struct Holder {
    place: String,
    region: String,
    /// A backup target may be used again after an erasure.
    is_reusable: bool,
    /// The spaces that it cannot have, or for which it has a gap already.
    settled: Vec<SpaceId>,
}

impl Holders {
    /// Adds the disk of a former node, which will never have the spaces that it `lacks`.
    pub(crate) fn add_disk(
        &mut self,
        number: u64,
        place: String,
        region: &str,
        lacks: Vec<SpaceId>,
    ) {
        self.0.insert(
            number,
            Holder { place, region: region.into(), is_reusable: false, settled: lacks },
        );
    }

    pub(crate) fn add_target(&mut self, number: u64, place: String, region: &str) {
        if self.0.values().all(|it| it.place != place) {
            self.0.insert(
                number,
                Holder { place, region: region.into(), is_reusable: true, settled: Vec::new() },
            );
        }
    }

    /// Removes the copy at `place`, and returns its number.
    pub(crate) fn take(&mut self, place: &str) -> Option<u64> {
        self.0.extract_if(.., |_, it| it.place == place).next().map(|it| it.0)
    }

    /// Returns the place of the copy, if it was known.
    pub(crate) fn erase(&mut self, number: u64) -> Option<String> {
        let holder = self.0.remove(&number)?;
        if holder.is_reusable {
            self.add_target(number, holder.place.clone(), &holder.region);
        }
        Some(holder.place)
    }

    /// Returns the copies that may have had the keys of `rule` so far, and no longer may.
    pub(crate) fn excluded_by(&mut self, before: &State, rule: &Rule) -> Vec<(u64, String)> {
        let previous = before.rule(rule.space).or_else(|| enclosing(before, rule));
        let previous =
            previous.filter(|it| !it.exempt.iter().any(|nested| takes_over(rule, nested)));
        let mut excluded = Vec::new();
        for (number, holder) in &mut self.0 {
            if !rule.regions.contains(&holder.region)
                && previous.is_none_or(|it| it.regions.contains(&holder.region))
                && !holder.settled.contains(&rule.space)
            {
                holder.settled.push(rule.space);
                excluded.push((*number, holder.place.clone()));
            }
        }
        excluded
    }
}

/// Returns the rule that has covered the keys of a new one.
fn enclosing<'a>(state: &'a State, new: &Rule) -> Option<&'a Rule> {
    let around = state.rules.iter().filter(|it| new.prefix.starts_with(&it.prefix));
    around.max_by_key(|it| it.prefix.len())
}

/// Whether `rule` covers keys of a nested space that was exempt so far.
fn takes_over(rule: &Rule, nested: &String) -> bool {
    // The record's format has the prefix only in this description.
    let prefix =
        nested.split_once("' (prefix ").and_then(|it| it.1.strip_suffix(')')).unwrap_or_default();
    !rule.exempt.contains(nested)
        && (prefix.starts_with(&rule.prefix) || rule.prefix.starts_with(prefix))
}
