//! Checks a series and applies `--keep`. This reads and deletes objects, so `follow` runs it on a
//! thread of its own.

use super::archiving::now;
use super::vault::{Depth, Series, Vault, VaultError};
use crate::look::text::{age, bytes, count};
use quorate_base::{Millis, ShardId};

/// What a round of maintenance did.
#[derive(Default)]
pub(super) struct Maintained {
    /// What was deleted, for the user.
    pub(super) deleted: Option<String>,
    /// Shards whose old copies keep the log from being deleted.
    pub(super) stale: Vec<ShardId>,
}

/// Deletes nothing unless the series passes the check.
pub(super) fn maintain(
    vault: &Vault,
    series: &Series,
    depth: Depth<'_>,
    keep_ms: Option<Millis>,
) -> Result<Maintained, VaultError> {
    vault.check(series, depth)?;
    let Some(keep_ms) = keep_ms else { return Ok(Maintained::default()) };
    let since = now().saturating_sub(keep_ms);
    let stale = vault.stale_shards(series, since)?;
    let retired = vault.retire(series.cluster(), since, now())?;
    let deleted = (retired.objects > 0).then(|| {
        let (objects, size) = (count(retired.objects as usize, "object"), bytes(retired.bytes));
        let text =
            format!("deleted {objects} ({size}) not needed to restore the last {}", age(keep_ms));
        match &retired.series[..] {
            [] => text,
            names => format!("{text}, including the series {}", names.join(", ")),
        }
    });
    Ok(Maintained { deleted, stale })
}
