//! Stores the operator's confirmation that a `*` in a prefix is part of the key names. The node that
//! receives the command has checked it.

use super::layout::AlteredSpace;
use super::{Change, ClusterMap};
use crate::Feature;

impl Change {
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
