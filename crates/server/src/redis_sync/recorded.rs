//! Checks a cutover at a node without the links, by the record and the reports of the one that had them.

use super::follow::cutover::{POLL_PAUSE, catch_up};
use super::target::{Target, current_definitions, source, source_address};
use super::trusted::Trusted;
use crate::inbox::Inboxes;
use quorate_resp::ErrorCode;
use std::time::{Duration, Instant};

/// How long a cutover waits for the record of the cluster's last `REPLICAOF`.
/// At the bound: it fails, unless the cluster has never stored a record.
const RECORD_WAIT: Duration = Duration::from_secs(5);

/// Returns the data that is missing. Fails if the check needs a majority that does not answer.
pub(super) fn missing(inboxes: &Inboxes, node: &mut Trusted) -> Result<Option<String>, String> {
    let in_cluster = Target::query(node)?.in_cluster;
    if in_cluster && let Some(why) = await_current_record(node)? {
        return Ok(Some(why));
    }
    let seed = source_address(node)?;
    Ok(match catch_up(inboxes, seed.as_deref(), || Ok(source(node)?.record)) {
        // The clients of a restarted standalone node may have changed anything.
        Ok(Some(primaries)) if in_cluster => primaries.check_libraries(inboxes).err(),
        outcome => outcome.err(),
    })
}

/// Waits until this node has the record of the last `REPLICAOF`: it may have been away, and the record
/// follows the command's reply. Otherwise returns why the data may be incomplete.
fn await_current_record(node: &mut Trusted) -> Result<Option<String>, String> {
    let current = match current_definitions(node) {
        Err(why) if ErrorCode::of(&why).is_transient() && source_address(node)?.is_some() => {
            return Err(why);
        }
        answer => answer.unwrap_or_default(),
    };
    let Some(current) = current.filter(|it| it.authority().server.is_some()) else {
        return Ok(None);
    };
    let (number, stored) = (current.authority().number, current.source_record());
    if let Some(record) = stored.as_ref().filter(|it| it.is_partial && !it.missing.is_empty()) {
        return Ok(Some(record.missing.clone()));
    }
    let begun = Instant::now();
    loop {
        let known = source(node)?;
        if known.authority >= number && !known.is_outdated {
            return Ok(None);
        } else if begun.elapsed() >= RECORD_WAIT {
            let is_unknown = known.authority < number || stored.is_some();
            return Ok(
                is_unknown.then(|| "nothing is known of the last REPLICAOF's progress".into())
            );
        }
        std::thread::sleep(POLL_PAUSE);
    }
}
