//! Checks a cutover against the cluster's record of the source. A node may have been away, and one without
//! the links has only that record and the holder's reports.

use super::follow::cutover::{POLL_PAUSE, catch_up};
use super::target::{KnownSource, Target, current_definitions, followed, source};
use super::trusted::Trusted;
use crate::inbox::Inboxes;
use quorate_cluster::source_record::{SourceRecord, address_of};
use quorate_resp::ErrorCode;
use std::time::{Duration, Instant};

/// How long a cutover waits for the cluster's last `REPLICAOF`, and then for its first record.
/// At the bound: it fails, unless the cluster has never stored a record.
const RECORD_WAIT: Duration = Duration::from_secs(5);

/// Waits until this node knows of the cluster's last `REPLICAOF`, and returns the meta group's record.
/// Fails without a majority.
pub(super) fn await_last_replicaof(node: &mut Trusted) -> Result<Option<SourceRecord>, String> {
    let current = match current_definitions(node) {
        Ok(Some(current)) => current,
        Err(why) if ErrorCode::of(&why).is_transient() => return Err(why),
        Ok(None) | Err(_) => return Ok(None),
    };
    if !wait_until(node, |known| known.authority >= current.authority().number)? {
        return Err("This node has not received the cluster's last REPLICAOF yet".into());
    }
    Ok(current.source_record())
}

/// Returns the data that is missing at a node without the links. `stored` is the meta group's record.
pub(super) fn missing(
    inboxes: &Inboxes,
    node: &mut Trusted,
    stored: Option<&SourceRecord>,
) -> Result<Option<String>, String> {
    let in_cluster = Target::query(node)?.in_cluster;
    let seed = followed(node)?.map(|it| address_of(&it.host, it.port));
    if let Some(record) = stored.filter(|it| it.is_partial && !it.missing.is_empty()) {
        return Ok(Some(record.missing.clone()));
    }
    // The first record follows the reply to REPLICAOF.
    if in_cluster
        && seed.is_some()
        && !wait_until(node, |known| !known.is_outdated)?
        && stored.is_some()
    {
        return Ok(Some("nothing is known of the last REPLICAOF's progress".into()));
    }
    Ok(match catch_up(inboxes, seed.as_deref(), || Ok(source(node)?.record)) {
        Ok(Some(primaries)) if in_cluster => primaries.check_libraries(inboxes).err(),
        outcome => outcome.err(),
    })
}

/// Returns whether the condition was met in time.
fn wait_until(node: &mut Trusted, is_met: impl Fn(&KnownSource) -> bool) -> Result<bool, String> {
    let begun = Instant::now();
    while !is_met(&source(node)?) {
        if begun.elapsed() >= RECORD_WAIT {
            return Ok(false);
        }
        std::thread::sleep(POLL_PAUSE);
    }
    Ok(true)
}
