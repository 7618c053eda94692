//! What a removed node does.
//!
//! It exits. With `--members`, its next start joins as a new node, because a StatefulSet keeps the volumes
//! of the pods that it scales away. A container would be restarted at once, and so undo its removal.
//! There the process stays, and serves nothing.

use super::{MembershipThread, State};
use crate::config::Config;
use crate::datadir::{DataDir, PREVIOUS};
use crate::error::ServeError;
use crate::lobby::Lobby;
use crate::restart::restart;

/// The file that makes the next process wait instead of joining.
const JUST_REMOVED: &str = "just-removed";

impl MembershipThread {
    /// Ends the process after this node's removal. Other nodes have its data.
    pub(super) fn leave(&mut self) {
        let State::Member(member) = &self.state else { return };
        let mut belongs = member.belongs(member.driver.map());
        let was_replaced = belongs.map.lost().any(|it| it.directory == self.identity.node);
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
        eprintln!("quorate: {said}");
        std::process::exit(0);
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
