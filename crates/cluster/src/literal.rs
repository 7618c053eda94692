//! Keeps residency rules off prefixes that were written as patterns.
//!
//! The node that receives a change checks it against its own map, which may not have the space yet.
//! From [`crate::Feature::LiteralPrefix`] on, the operator's confirmation travels with the change and is
//! stored, so the meta group checks again.

use super::layout::AlteredSpace;
use super::{Change, ClusterMap, Space};
use crate::Feature;
use quorate_base::prefix::{self, Wildcard};
use quorate_resp::{ErrorReply, error_reply};

impl Space {
    /// Fails if the prefix looks like a pattern, unless the operator has confirmed it.
    pub fn check_prefix(&self) -> Result<(), Wildcard> {
        if self.has_literal_prefix { Ok(()) } else { prefix::check(&self.prefix) }
    }
}

impl Change {
    /// Rejects a change that sets or narrows a rule on an unconfirmed pattern. A rule that exists can
    /// still be inherited, widened and lifted.
    pub fn check_rule_prefix(&self, map: &ClusterMap) -> Result<(), ErrorReply> {
        let (checked, previous, is_strict, regions) = match self {
            _ if self.confirms_prefix() => return Ok(()),
            Self::CreateSpace(new) => {
                let parent = map.space_covering(&new.prefix);
                (prefix::check(&new.prefix), parent, new.residency.is_strict, &new.regions[..])
            }
            Self::AlterSpace(altered) => {
                let space = map.spaces.iter().find(|space| space.name == altered.name);
                let regions = altered.regions.as_deref().unwrap_or_default();
                (
                    space.map_or(Ok(()), Space::check_prefix),
                    space,
                    altered.residency.is_strict,
                    regions,
                )
            }
            _ => return Ok(()),
        };
        let narrows = |it: &Space| it.residency.is_some() && !it.is_confined_to(regions);
        if is_strict.unwrap_or(!regions.is_empty() && previous.is_some_and(narrows)) {
            checked.map_err(|wildcard| error_reply!("ERR {}", wildcard.refusal()))?;
        }
        Ok(())
    }

    /// Whether the operator has confirmed that a `*` in the prefix is part of the key names.
    pub(super) fn confirms_prefix(&self) -> bool {
        match self {
            Self::CreateSpace(new) => new.has_literal_prefix,
            Self::AlterSpace(altered) => altered.has_literal_prefix,
            _ => false,
        }
    }

    /// Removes the confirmation if some node of `map` could not decode it. A change that only
    /// confirms keeps it, and is refused for its level.
    pub fn omit_unknown_confirmation(&mut self, map: &ClusterMap) {
        let is_known = map.has(Feature::LiteralPrefix);
        match self {
            Self::CreateSpace(new) => new.has_literal_prefix &= is_known,
            Self::AlterSpace(altered) => {
                let name = altered.name.clone();
                let only =
                    AlteredSpace { name, has_literal_prefix: true, ..AlteredSpace::default() };
                altered.has_literal_prefix &= is_known || **altered == only;
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_that_only_confirms_is_not_emptied() {
        let map = ClusterMap { level: Feature::LiteralPrefix.level() - 1, ..ClusterMap::default() };
        for replicas in [None, Some(3)] {
            let altered = AlteredSpace { replicas, has_literal_prefix: true, ..Default::default() };
            let mut change = Change::AlterSpace(Box::new(altered));
            change.omit_unknown_confirmation(&map);
            assert_eq!(change.confirms_prefix(), replicas.is_none());
        }
    }
}
