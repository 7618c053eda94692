//! What a removed node does.
//!
//! It stops its workers, so that its last messages reach the subscribers of other nodes. If they do not,
//! it tells a member, which disconnects all subscribers. That happens when a node is removed while it is
//! unreachable: it accepts messages until it learns of that, but gets no new links.
//!
//! Then it exits. With `--members`, its next start joins as a new node, because a StatefulSet keeps the
//! volumes of the pods that it scales away. A container would be restarted at once, and so undo its
//! removal. There the process stays, and serves nothing.

use super::{Membership, MembershipThread, Request};
use crate::call::{self, Answer, Call};
use crate::config::Config;
use crate::datadir::{DataDir, PREVIOUS};
use crate::error::ServeError;
use crate::inbox::Input;
use crate::lobby::Lobby;
use crate::restart::restart;
use quorate_cluster::ClusterMap;
use quorate_drivers::membership::{LEAVE_TIMEOUT, LEFT_CALL_TIMEOUT};
use std::time::{Duration, Instant};

/// The file that makes the next process wait instead of joining.
const JUST_REMOVED: &str = "just-removed";

/// The warning when no member has answered [`Call::Left`].
pub(crate) const UNREPORTED: &str =
    "no member has answered this removed node, so their subscribers may lack its last messages";

/// The pause after a member has not answered.
const CALL_AGAIN: Duration = Duration::from_millis(100);

impl MembershipThread {
    /// Ends the process after this node's removal. Other nodes have its data. `map` is the newest known
    /// one, and `informant` the address that has reported the removal.
    pub(super) fn leave(&self, member: &Membership, map: &ClusterMap, informant: Option<&str>) {
        tracing::info!("this node is no longer a member: shutting down");
        if !self.stop_workers() && !self.report_lost_messages(member, informant) {
            tracing::warn!("{UNREPORTED}");
        }
        let mut belongs = member.belongs(map);
        let was_replaced = belongs.map.is_lost(belongs.node);
        belongs.map.nodes.remove(&belongs.node);
        let removed = format!("this node was removed from the cluster '{}'", belongs.map.name);
        // If this fails, the peers report the removal again on the next start.
        if belongs.write(&self.dir).is_ok() && self.config.description.is_some() {
            let was_away = self.around.observed.ever_linked().is_empty();
            let may_wait =
                || is_container() && std::fs::write(self.dir.join(JUST_REMOVED), "").is_ok();
            if was_away || was_replaced || may_wait() {
                restart(&removed);
            }
        }
        let dir = self.dir.display();
        let said = format!("{removed} and is exiting; you can delete its data directory {dir}");
        tracing::info!("{said}");
        crate::logging::say(&said);
        crate::logging::exit(0);
    }

    /// Stops serving clients. Returns whether every member has all messages that were published here.
    fn stop_workers(&self) -> bool {
        self.around.inboxes.send_all(|| Input::Shutdown);
        let deadline = Instant::now() + Duration::from_micros(LEAVE_TIMEOUT);
        let remaining = || deadline.checked_duration_since(Instant::now());
        let requests = std::iter::from_fn(|| self.requests.recv_timeout(remaining()?).ok());
        let reports = requests.filter_map(|request| match request {
            Request::Stopped { has_delivered } => Some(has_delivered),
            _ => None,
        });
        let workers = usize::from(self.around.inboxes.len());
        reports.take(workers).filter(|has_delivered| *has_delivered).count() == workers
    }

    /// Calls one member after another, the likeliest first. Returns whether one has answered.
    fn report_lost_messages(&self, member: &Membership, informant: Option<&str>) -> bool {
        let (node, cluster) = (member.driver.node(), member.driver.link_id());
        let places = member.roster.borrow().clone();
        let mut peers = Vec::from_iter(places.iter().filter(|(peer, _)| **peer != node));
        peers.sort_by_key(|(peer, _)| !self.around.observed.is_linked(**peer));
        let known = peers.iter().flat_map(|(_, addresses)| *addresses).map(String::as_str);
        let addresses = informant.into_iter().chain(known);
        let ask = |address| {
            let left = Call::Left { node, cluster };
            call::ask(call::connect(address).ok()?, member.tls.call().ok()?, &left).ok()
        };
        let deadline = Instant::now() + Duration::from_micros(LEFT_CALL_TIMEOUT);
        for address in addresses.cycle().take_while(|_| Instant::now() < deadline) {
            if ask(address) == Some(Answer::Noted) {
                return true;
            }
            std::thread::sleep(CALL_AGAIN);
        }
        false
    }
}

/// Empties the directory of a removed node, unless this very process was removed.
pub(super) fn start_over(
    config: &Config,
    dir: &mut DataDir,
    lobby: &Lobby,
) -> Result<(), ServeError> {
    if std::fs::remove_file(dir.path.join(JUST_REMOVED)).is_ok() {
        lobby.wait(
            "this node was removed from its cluster, and can be stopped. If it is started again, it \
             joins as a new node",
        );
        loop {
            std::thread::park();
        }
    }
    let has_eventual = dir.belongs.as_ref().is_some_and(|it| it.map.copies_on(it.node) > 0);
    let advice = if has_eventual {
        "They may have eventual writes that the cluster lacks: see docs/containers.md, \"A lost volume\""
    } else {
        "You can delete them"
    };
    tracing::warn!(
        "this node was removed from its cluster, and joins as a new node. Its files are moved to {}. \
         {advice}",
        dir.path.join(PREVIOUS).display()
    );
    dir.renew(config)
}

fn is_container() -> bool {
    std::process::id() == 1 || std::env::var_os("KUBERNETES_SERVICE_HOST").is_some()
}
