//! Starts, moves, resumes and ends following, as `REPLICAOF` and the stored setting ask.

use super::follow::{self, Follower, Inheritance};
use super::target::{self, KnownSource, Target};
use super::trusted::Trusted;
use super::{RedisSyncThread, recorded};
use quorate_base::text::printable;
use quorate_cluster::source_record::{LEASE_MS, SourceRecord, address_of};
use quorate_node::Source;
use std::time::Duration;

/// How long a node retries a write, which an eventual replica may accept without knowing of a cutover.
const IN_FLIGHT: Duration = Duration::from_secs(5);

impl RedisSyncThread {
    /// `is_elected` says that Sentinel has made it the primary. Its data then counts, whatever is here.
    pub(super) fn follow(
        &mut self,
        source: Source,
        is_elected: bool,
    ) -> Result<&'static str, String> {
        let mut node = Trusted::connect(&self.inboxes)?;
        recorded::await_last_replicaof(&mut node)?;
        // The checks below hold only under this authority, so the change depends on it.
        let known = target::source(&mut node)?;
        // A former holder has its links until it hears of the change.
        if !target::is_holder(&mut node) {
            self.state.follower = None;
        }
        let links = self.state.follower.as_ref();
        if links.is_some_and(|it| it.follows(&source)) {
            return Ok("OK Already connected to specified master");
        }
        let followed = target::followed(&mut node)?;
        if is_elected && followed.is_none() {
            return Err("the cutover has come first".into());
        }
        let is_same = !known.is_outdated
            && followed
                .as_ref()
                .is_some_and(|it| (&it.host, it.port) == (&source.host, source.port));
        let is_successor = || match links {
            // The server then decides whether a partial resync is enough.
            Some(links) if is_elected => links.has_one_link(),
            Some(links) => links.may_continue_at(&source),
            None => follow::may_continue_at(&self.inboxes, &known.record, &source),
        };
        let keeps_position = !source.replaces && (links.is_none() && is_same || is_successor());
        if !(keeps_position || is_same || is_elected) {
            check_empty(&mut node, &source)?;
        }
        let handed_over = self.state.follower.take().map(|it| it.hand_over(keeps_position));
        // If the change fails, the last source is still the one to follow.
        self.state.must_reconcile = true;
        let (checked, port) = (known.authority.to_string(), source.port.to_string());
        if source.replaces {
            node.ask(&["REPLICAOF", &source.host, &port])?;
        } else {
            node.ask(&["REPLCONF", "FOLLOW", &checked, &source.host, &port])?;
        }
        let current = target::source(&mut node)?;
        // Clients could write until now.
        if followed.is_none()
            && let Err(why) = check_empty(&mut node, &source)
        {
            if !current.is_elsewhere {
                target::cut_over(&mut node, current.authority)?;
            }
            return Err(why);
        }
        // Another REPLICAOF in between may have had a holder of its own.
        let takes_over = known.is_elsewhere || current.authority > known.authority + 1;
        if takes_over {
            outwait_lease(&mut node);
        }
        let mut inheritance = match handed_over {
            Some(inheritance) => inheritance,
            None => {
                let mut record = confirmed(&mut node)?.record;
                // The last holder's eventual writes may not have left it.
                if !keeps_position || takes_over && Target::query(&mut node)?.has_eventual() {
                    record.position = None;
                }
                Inheritance::of(record, is_same)
            }
        };
        if source.replaces || !(keeps_position || is_same) {
            inheritance.forget_replicas();
        }
        self.start(source, inheritance).map(|()| "OK")
    }

    /// Follows the primary that Sentinel names. Until this node does, Sentinel does not demote the old one.
    pub(super) fn move_source(&mut self, source: Source) {
        let address = address_of(&source.host, source.port);
        if let Err(why) = self.follow(source, true) {
            tracing::warn!("cannot follow the new primary {}: {why}", printable(&address));
        }
    }

    /// Ends or resumes following, so that it matches the stored setting.
    pub(super) fn reconcile(&mut self) -> Result<(), String> {
        let mut node = Trusted::connect(&self.inboxes)?;
        if !target::is_holder(&mut node) {
            self.state.follower = None;
        } else if self.state.follower.is_none() {
            let known = confirmed(&mut node)?;
            let Some(source) = target::followed(&mut node)?.filter(|_| !known.is_elsewhere) else {
                return Ok(());
            };
            // Without a record of its own, that REPLICAOF may not have checked that the node is empty.
            if known.is_outdated {
                let Source { host, port, .. } = source;
                tracing::warn!("REPLICAOF {} {port} was interrupted; repeat it", printable(&host));
            } else {
                self.start(source, Inheritance::of(known.record, true))?;
            }
        }
        Ok(())
    }

    fn start(&mut self, source: Source, inheritance: Inheritance) -> Result<(), String> {
        let (own, bytes_max) = ((self.id.clone(), self.port), self.write_bytes_max);
        self.state.follower =
            Some(Follower::start(source, &self.inboxes, own, bytes_max, inheritance)?);
        Ok(())
    }

    pub(super) fn stop_following(&mut self, force: bool) -> Result<&'static str, String> {
        let mut node = Trusted::connect(&self.inboxes)?;
        let current = match recorded::await_last_replicaof(&mut node) {
            Err(why) if !force && target::followed(&mut node)?.is_some() => return Err(why),
            outcome => outcome.unwrap_or_default(),
        };
        let known = target::source(&mut node)?;
        if known.is_elsewhere {
            self.state.follower = None;
        } else if self.state.follower.is_none()
            && known.record == SourceRecord::default()
            && Target::query(&mut node)?.in_cluster
            && target::followed(&mut node)?.is_none()
        {
            // The cluster follows nothing.
            return Ok("OK");
        }
        let missing = match &self.state.follower {
            Some(follower) if force => follower.missing(),
            Some(follower) => follower.finish().err(),
            None if force => Some(known.record.missing).filter(|it| !it.is_empty()),
            None => recorded::missing(&self.inboxes, &mut node, current.as_ref())?,
        };
        match missing.as_deref().map(printable) {
            Some(why) if force => tracing::warn!("following was ended by force: {why}"),
            Some(why) => {
                return Err(format!(
                    "The data here is incomplete: {why}. To accept writes anyway: REPLICAOF NO ONE FORCE"
                ));
            }
            None => {}
        }
        self.state.follower = None;
        // If the cutover fails, following resumes.
        self.state.must_reconcile = true;
        if !force {
            // The checks below must not rest on an outdated view.
            recorded::await_last_replicaof(&mut node)?;
        }
        let is_elsewhere = known.is_elsewhere || target::source(&mut node)?.is_elsewhere;
        if force {
            node.ask(&["REPLICAOF", "NO", "ONE"])?;
        } else {
            target::cut_over(&mut node, known.authority)?;
        }
        if is_elsewhere {
            outwait_lease(&mut node);
        }
        Ok("OK")
    }
}

/// Waits until the node that held the links can no longer write, even if it is cut off.
fn outwait_lease(node: &mut Trusted) {
    // The tenth is for clocks that differ in rate.
    std::thread::sleep(Duration::from_millis(LEASE_MS + LEASE_MS / 10));
    if Target::query(node).map_or(true, |it| it.has_eventual()) {
        tracing::warn!(
            "if the node that followed is cut off, the writes that it had already applied to eventual spaces merge when it returns"
        );
        std::thread::sleep(IN_FLIGHT);
    }
}

/// Fails if following would delete data without `REPLACE`.
fn check_empty(node: &mut Trusted, source: &Source) -> Result<(), String> {
    let Source { host, port, replaces: false } = source else { return Ok(()) };
    match target::count_contents(node)? {
        (0, 0) => Ok(()),
        (keys, libraries) => Err(format!(
            "There are {keys} keys and {libraries} function libraries here, which replication \
             would overwrite. To delete them: REPLICAOF {host} {port} REPLACE"
        )),
    }
}

/// Returns what the node knows of its source, with the position that the meta group has. The node's own
/// copy of the record may be older than the last write.
fn confirmed(node: &mut Trusted) -> Result<KnownSource, String> {
    let stored = recorded::await_last_replicaof(node)?;
    let mut known = target::source(node)?;
    if Target::query(node)?.in_cluster {
        known.is_outdated = stored.as_ref().is_none_or(|it| it.authority != known.authority);
        known.record.position = stored.and_then(|it| it.position);
    }
    Ok(known)
}
