//! Keeps a restore from taking strict spaces out of their regions, or from dropping a rule unnoticed.

use crate::cli::RestoreArgs;
use quorate_backup::Contents;
use quorate_backup::restore::RestorePoint;
use quorate_base::text::shell_quote;
use quorate_client::args::At;
use quorate_client::connection::ask_any;
use quorate_client::residency::Rules;
use quorate_cluster::Space;

/// The rules of a restore point, and those of the newest backup: an earlier time escapes no rule.
pub(super) struct Limits {
    restored: Contents,
    latest: Contents,
    /// The restored spaces that have since merged into a strict one, with its rule.
    merged: Vec<Space>,
}

impl Limits {
    pub(super) fn of(point: &RestorePoint) -> Result<Self, String> {
        let about = &point.cut().about;
        let latest = about.meta.map(|_| point.latest_contents()).transpose()?;
        let (restored, latest) = (Contents::of(about), latest.unwrap_or_default());
        let merged = Vec::from_iter(restored.map.spaces.iter().filter_map(|old| {
            let new = latest
                .map
                .space_covering(&old.prefix)
                .filter(|it| it.residency.is_some() && it.prefix != old.prefix)?;
            Some(Space { name: old.name.clone(), prefix: old.prefix.clone(), ..new.clone() })
        }));
        Ok(Self { restored, latest, merged })
    }

    /// Fails if the restore is not allowed. Otherwise returns lines to append to its summary.
    pub(super) fn check(&self, args: &RestoreArgs) -> Result<String, String> {
        let (Self { restored, .. }, destination) = (self, &args.destination);
        destination.check(restored.held().chain(self.later_rules()))?;
        let is_wanted = |space: &&Space| {
            let covering =
                args.prefix.as_ref().and_then(|it| restored.map.space_covering(it.as_bytes()));
            args.space.as_ref() == Some(&space.name) || covering == Some(*space)
        };
        if let Some(space) = restored.left_out().find(is_wanted) {
            return Err(format!("{}, and is not in this backup", space.describe_rule()));
        }
        let mut notes = restored.warnings();
        if args.rdb.is_some() {
            for space in restored.held().chain(self.later_rules()) {
                notes +=
                    &format!("\nwarning: {}, but the file carries no rule", space.describe_rule());
            }
        } else if args.data.is_some() {
            if let Some(name) = restored.map.spaces_elsewhere(destination.region()).first()
                && !destination.release
            {
                return Err(format!(
                    "RESIDENCY space '{name}' may be stored only in its regions: restore there and \
                     say so with --region, or let its data leave with --release"
                ));
            }
            for (space, _) in restored.map.rules() {
                if destination.releases(space) {
                    notes += &format!("\nRELEASED: space '{}' is no longer strict", space.name);
                } else if destination.region.is_none() {
                    let rule = space.describe_rule();
                    return Err(format!("RESIDENCY {rule}, so the restored node needs a --region"));
                }
            }
            for space in self.later_rules() {
                let rule = space.describe_rule();
                notes += &match destination.releases(space) {
                    true => {
                        format!("\nRULE NOT RESTORED: {rule} only in later backups; set it again")
                    }
                    false => format!(
                        "\nLATER RULE: {rule} in later backups, so the space with its keys is strict too; `quorate residency show` lists it"
                    ),
                };
            }
        }
        if args.rdb.is_some() || args.data.is_some() {
            restored
                .held()
                .chain(self.later_rules())
                .filter(|it| destination.releases(it))
                .for_each(advise_recording);
        }
        Ok(notes)
    }

    /// Tells the ledger that keys of `space` are about to leave its rule, if the target has that ledger.
    pub(super) fn record_release(
        &self,
        at: &At,
        target: &Rules,
        space: &Space,
    ) -> Result<(), String> {
        if target.map.id != self.restored.map.id {
            advise_recording(space);
            return Ok(());
        }
        let place =
            format!("another space, after a restore with --release at {}", jiff::Timestamp::now());
        let words = ["QUORATE", "RESIDENCY", "COPIED", &space.name, &place];
        ask_any(at, &words, super::into::TIMEOUT)
            .map(drop)
            .map_err(|why| format!("cannot record the release in the ledger: {why}"))
    }

    /// Returns the rules for the keys of the restored node, given its numbering of databases.
    pub(super) fn rules(&self, databases: &[u8]) -> [Rules; 2] {
        [&self.restored, &self.latest].map(|contents| Rules {
            map: contents.map.clone(),
            databases: databases.to_vec(),
            ..Rules::default()
        })
    }

    /// Returns the spaces that have restored keys, and became strict or narrower afterwards.
    pub(super) fn later_rules(&self) -> impl Iterator<Item = &Space> {
        self.merged.iter().chain(self.latest.map.rules().map(|(space, _)| space)).filter(|space| {
            let then = self.restored.map.space_covering(&space.prefix);
            self.restored.covers(&space.prefix)
                && !then.is_some_and(|then| then.is_confined_to(&space.regions))
        })
    }
}

fn advise_recording(space: &Space) {
    eprintln!(
        "warning: the ledger of the backup's cluster lacks this copy; run there: quorate residency copied {} PLACE",
        shell_quote(&space.name)
    );
}

/// Checks that a key of the strict space `source` is as confined in the space that receives it.
pub(super) fn check_copy(source: &Space, target: Option<&Space>) -> Result<(), String> {
    if target.is_some_and(|it| it.is_enforced() && it.is_confined_to(&source.regions)) {
        return Ok(());
    }
    Err(format!(
        "RESIDENCY {}, but the target shows no such enforced rule for its keys: create one (the user \
         must be allowed QUORATE ARCHIVE to see it), or use --release",
        source.describe_rule()
    ))
}
