//! The lease under which a member of a cluster applies its source's writes.
//!
//! The worker checks it at each write, by its own clock. It starts before the meta group confirms that
//! this node holds the links, so it has ended once that much time has passed after a cutover.

use crate::redis_sync::target::current_definitions;
use crate::redis_sync::trusted::Trusted;
use quorate_cluster::source_record::LEASE_MS;
use quorate_resp::Value;
use std::time::{Duration, Instant};

const RENEW_AFTER: Duration = Duration::from_millis(LEASE_MS / 3);

/// The lease of one connection.
#[derive(Default)]
pub(in crate::redis_sync) struct Lease {
    since: Option<Instant>,
}

impl Lease {
    pub(super) fn renew_if_due(&mut self, node: &mut Trusted) -> Result<(), String> {
        if self.since.is_some_and(|since| since.elapsed() < RENEW_AFTER) {
            return Ok(());
        }
        let (since, clock) = (Instant::now(), node.ask(&["REPLCONF", "CLOCK"])?);
        let (Value::Int(clock), Some(definitions)) = (clock, current_definitions(node)?) else {
            return Err("the cluster map is unreadable".into());
        };
        let authority = definitions.authority().number;
        node.ask(&["REPLCONF", "LEASE", &authority.to_string(), &clock.to_string()])?;
        self.since = Some(since);
        Ok(())
    }
}
