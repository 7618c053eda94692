//! Carries the rules that were made after a restore point into the restored cluster.

use super::NewResidency;
use crate::layout::{AlteredSpace, NewSpace};
use crate::{Change, ClusterMap, Space};
use quorate_base::Millis;
use quorate_resp::ErrorReply;

/// Nested spaces that the later rule did not cover stay exempt.
const STRICT: NewResidency = NewResidency { is_strict: Some(true), releases: true };

impl ClusterMap {
    /// Confines the keys of each later space to its regions. A shard has one migration at a time, so
    /// where the space cannot be created at once, the enclosing one gets the rule.
    pub fn adopt_rules<'a>(
        &mut self,
        later: impl Iterator<Item = &'a Space>,
        now: Millis,
    ) -> Result<(), ErrorReply> {
        for space in later {
            let creation = match space.database() {
                0 => Change::CreateSpace(Box::new(NewSpace {
                    name: space.name.clone(),
                    prefix: space.prefix.clone(),
                    shards: space.shards.max(1),
                    regions: space.regions.clone(),
                    residency: STRICT,
                    has_literal_prefix: space.has_literal_prefix,
                    ..NewSpace::default()
                })),
                number => Change::UseDatabase(number),
            };
            _ = self.apply(&creation, now);
            let holder =
                self.space_covering(&space.prefix).expect("the default space covers all keys");
            let regions = space.regions.iter().filter(|it| !holder.forbids(it)).cloned().collect();
            let altered = AlteredSpace {
                name: holder.name.clone(),
                regions: Some(regions),
                residency: STRICT,
                has_literal_prefix: space.has_literal_prefix,
                ..AlteredSpace::default()
            };
            // Its voters, readers or leaders may be outside.
            for holder in self.spaces.iter_mut().filter(|it| it.name == altered.name) {
                holder.locality.clone_from(&space.locality);
            }
            self.apply(&Change::AlterSpace(Box::new(altered)), now)?;
        }
        Ok(())
    }

    fn apply(&mut self, change: &Change, now: Millis) -> Result<(), ErrorReply> {
        let mut changed = Some(self.clone());
        change.apply(&mut changed, now)?;
        *self = changed.expect("no change removes the map");
        Ok(())
    }
}
