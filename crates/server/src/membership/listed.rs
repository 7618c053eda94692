//! Probes the nodes in `--members` while a running member lacks links.
//!
//! That keeps listed nodes that are all empty from founding a second cluster (`discovery.rs`), and stops
//! this member if they turn out to belong mostly to other clusters.

use crate::admission::inquiry::Inquirer;
use crate::admission::rules::{Evidence, Listed};
use crate::config::described::Description;
use crate::observed::Observed;
use crate::peers::Roster;
use crate::restart::restart;
use std::time::{Duration, Instant};

const ROUND_PAUSE: Duration = Duration::from_millis(500);

/// How long a round waits for answers.
/// At the bound: the others count as unreachable in this round.
const ROUND_TIMEOUT: Duration = Duration::from_secs(1);

/// The longest time between two probes of a member that lacks links.
pub(super) const PROBE_INTERVAL_MAX: Duration = ROUND_PAUSE.saturating_add(ROUND_TIMEOUT);

/// Asks the listed members while this node has fewer links than the list or the cluster map implies.
pub(super) fn watch(
    description: &Description,
    inquirer: &Inquirer,
    observed: &Observed,
    roster: &Roster,
) {
    let unknown = Vec::from_iter(description.members.iter().map(|it| (it.clone(), Listed::Silent)));
    loop {
        std::thread::sleep(ROUND_PAUSE);
        let links = observed.ever_linked().into_iter().filter(|it| observed.is_linked(*it)).count();
        let nodes = roster.borrow().len();
        if links + 1 >= unknown.len().max(nodes) {
            continue;
        }
        let mut evidence = Evidence { nodes, listed: unknown.clone(), ..Evidence::default() };
        let deadline = Instant::now() + ROUND_TIMEOUT;
        evidence.note_listed(&inquirer.ask_listed(description).until(deadline));
        if let Some(doubt) = evidence.minority().filter(|_| links + 1 < unknown.len()) {
            // The new process waits until that is resolved.
            restart(&doubt.to_string());
        }
    }
}
