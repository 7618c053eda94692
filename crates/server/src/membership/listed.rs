//! Stops a running member whose `--members` turn out to belong mostly to other clusters.

use super::probe::PROBE_TIMEOUT;
use crate::admission::inquiry::Inquirer;
use crate::admission::rules::{Evidence, Listed};
use crate::config::described::Description;
use crate::observed::Observed;
use crate::peers::Roster;
use crate::restart::restart;
use std::time::{Duration, Instant};

const ROUND_PAUSE: Duration = Duration::from_secs(1);

/// Asks the listed members while this node has fewer links than the list implies.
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
        if links + 1 >= unknown.len() {
            continue;
        }
        let mut evidence = Evidence {
            nodes: roster.borrow().len(),
            listed: unknown.clone(),
            ..Evidence::default()
        };
        let deadline = Instant::now() + PROBE_TIMEOUT;
        evidence.note_listed(&inquirer.ask_listed(description).until(deadline));
        if let Some(doubt) = evidence.minority() {
            // The new process waits until that is resolved.
            restart(&doubt.to_string());
        }
    }
}
