//! Rules and databases: `SWAPDB`, and strict prefixes in other databases.

use crate::definitions::{Definitions, Numbers};
use crate::{ClusterMap, Space};
use quorate_data::database::{self, DATABASES};
use quorate_resp::{ErrorReply, error_reply};
use std::collections::BTreeSet;

impl ClusterMap {
    /// Returns the numbers by which clients select the databases.
    pub fn database_numbers(&self) -> Numbers {
        Definitions::decode(&self.functions.1).unwrap_or_default().numbers()
    }

    /// Finds a space by its name, or as `database:N` by the number that clients select.
    pub fn select_space(&self, name: &str) -> Option<&Space> {
        self.spaces.iter().find(|it| it.name == name).or_else(|| {
            let number =
                name.strip_prefix("database:")?.parse().ok().filter(|it| *it < DATABASES)?;
            let marker = database::marker(self.database_numbers().inside(number));
            self.spaces.iter().find(|it| it.prefix == marker)
        })
    }

    /// Rejects a swap that would put the clients of a database under another rule.
    pub(crate) fn check_swaps(
        &self,
        old: &Definitions,
        new: &Definitions,
    ) -> Result<(), ErrorReply> {
        let (before, after, swaps) = (old.numbers(), new.numbers(), new.swaps());
        // A swap that has begun must be able to end.
        if swaps.ended != old.swaps().ended {
            return Ok(());
        }
        let begun = swaps.pending_numbers().skip(old.swaps().pending_numbers().count());
        let renumbered = (0..DATABASES).filter(|it| before.inside(*it) != after.inside(*it));
        // An unused database will inherit the default space's rule.
        let spaces = begun
            .chain(renumbered)
            .filter_map(|it| self.space_covering(database::marker(before.inside(it))));
        let spaces = Vec::from_iter(spaces);
        let is_left = |strict: &&&Space| {
            strict.residency.is_some()
                && spaces.iter().any(|it| {
                    !it.is_confined_to(&strict.regions) || strict.is_enforced() && !it.is_enforced()
                })
        };
        spaces.iter().find(is_left).map_or(Ok(()), |space| Err(error_reply!(
            "RESIDENCY {}, and SWAPDB would take its clients out of that rule; give both databases \
             the same rule first", space.describe_rule())))
    }

    /// Returns each database with the prefixes that it must not hold, because their rule does not cover it.
    pub fn forbidden_prefixes(&self) -> BTreeSet<(u8, Vec<u8>)> {
        let mut forbidden = BTreeSet::new();
        for (strict, _) in
            self.rules().filter(|(it, _)| it.database() == 0 && !it.prefix.is_empty())
        {
            let wider = self.spaces.iter().filter(|it| {
                it.database() > 0 && !it.preparing && !it.is_confined_to(&strict.regions)
            });
            forbidden.extend(wider.map(|it| (it.database(), strict.prefix.clone())));
        }
        forbidden
    }
}
