//! Decides whether a member's directory may run here, before any replica or link starts.
//!
//! A copy of a directory has the node's credentials and its peers' addresses, and once the original
//! stops, the peers cannot tell the copy from a restart. So a starting process first asks around.
//!
//! ```text
//! inquiry.rs    asks the node's recorded address, its peers and the listed members
//! rules.rs      decides on their answers
//! responder.rs  answers on the peer port meanwhile
//! rejection.rs  records that the directory is a copy, which only an operator undoes
//! former.rs     keeps a node that has moved away from the addresses that it knew
//! fixed.rs      the same for a static cluster
//! ```

pub(crate) mod fixed;
pub(crate) mod former;
pub(crate) mod inquiry;
pub(crate) mod rejection;
pub(crate) mod responder;
pub(crate) mod rules;

use crate::cluster_identity::ClusterMembership;
use crate::config::Config;
use crate::datadir::DataDir;
use crate::error::ServeError;
use crate::identity_files::STARTS;
use crate::lobby::Lobby;
use crate::membership::UNREPORTED;
use crate::observed::Observed;
use crate::tls::Tls;
use former::FormerAddresses;
use inquiry::Inquirer;
use quorate_base::ids::NodeId;
use rejection::Rivals;
use responder::Responder;
use rules::{Decision, Evidence, Listed, Occupant};
use std::net::TcpListener;
use std::time::{Duration, Instant};

const ROUND_PAUSE: Duration = Duration::from_millis(300);
const LINK_POLL: Duration = Duration::from_millis(10);

/// How long a starting node waits for answers; three times as long if its address has changed.
/// At the bound: the others count as unreachable in this round.
const INQUIRY_TIMEOUT: Duration = Duration::from_secs(1);

/// How long the clients of a starting node wait for its links with the peers that run.
/// At the bound: it serves them, as in a partition unless a peer has rejected it.
const FIRST_LINKS_TIMEOUT: Duration = Duration::from_secs(4);

/// What a member that may run has found out.
#[derive(Default)]
pub(crate) struct Admitted {
    /// The peers that run.
    pub(crate) peers: Vec<NodeId>,
    /// The node's recorded peer address, if it now has another.
    pub(crate) moved_from: Option<String>,
}

/// Waits until the member may run. Returns `None` if it was removed, and is to join again.
pub(crate) fn admit(
    config: &mut Config,
    (dir, belongs): (&DataDir, &ClusterMembership),
    brought: Option<&Tls>,
    listener: &TcpListener,
    lobby: &Lobby,
) -> Result<Option<Admitted>, ServeError> {
    let (map, directory) = (&belongs.map, dir.identity.node);
    let known = &map.nodes[&belongs.node];
    let tls = brought.cloned().map_or_else(|| Tls::issued(map, &belongs.pass), Ok)?;
    let inquirer = Inquirer::new((map.link_id(), belongs.node, directory), Some(tls))?;
    let description = config.description.clone();
    let _responder = Responder::of_member(listener, &inquirer, description.clone())?;
    let mut former = FormerAddresses::read(&dir.path, config);
    let members = description.as_ref().map_or(&[][..], |it| &it.members);
    let own = config.member(directory, Some(known), None).map_err(ServeError::Config)?;
    let recorded = &known.peer_address;
    let mut evidence = Evidence {
        has_moved: own.peer_address != *recorded && !recorded.is_empty(),
        was_listed: members.contains(recorded),
        is_restored: map.nodes.len() == 1 && !dir.path.join(STARTS).exists(),
        nodes: map.nodes.len(),
        listed: Vec::from_iter(members.iter().map(|it| (it.clone(), Listed::Silent))),
        ..Evidence::default()
    };
    let (mut began, mut rivals) = (Instant::now(), Rivals::default());
    loop {
        if rejection::wait_for_override(&dir.path, lobby) {
            (began, rivals) = (Instant::now(), Rivals::default());
        }
        let deadline = Instant::now() + INQUIRY_TIMEOUT * if evidence.has_moved { 3 } else { 1 };
        // The address that a restore records is only a placeholder.
        let occupant = (!evidence.is_restored).then(|| inquirer.ask_address(recorded));
        let peers =
            inquirer.ask_peers(map, &former, description.clone().filter(|_| evidence.has_moved));
        let listed = description.as_ref().map(|it| inquirer.ask_listed(it));
        evidence.occupant = occupant.and_then(|it| it.until(deadline).pop()).unwrap_or_default();
        evidence.peers = peers.until(deadline);
        evidence.note_listed(&listed.map(|it| it.until(deadline)).unwrap_or_default());
        evidence.lasting_rivals = rivals.note(evidence.rivals());
        if let Some(entry) = evidence.own_entry()
            && config.advertise.is_empty()
            && evidence.occupant != Occupant::ThisProcess
        {
            config.advertise = entry.to_owned();
            evidence.has_moved = !recorded.is_empty();
        }
        match evidence.decide(began.elapsed()) {
            Decision::Run => break,
            Decision::Rejoin => {
                // An earlier process may have accepted messages after the removal.
                if !inquirer.report_left(&evidence.listed) {
                    tracing::warn!("{UNREPORTED}");
                }
                return Ok(None);
            }
            Decision::Wait(why) => lobby.wait(&why.to_string()),
            Decision::Reject(proof) => rejection::record(&dir.path, proof)?,
        }
        std::thread::sleep(ROUND_PAUSE);
    }
    if evidence.has_moved {
        tracing::info!("this node's peer address is no longer {recorded}");
        if description.is_some() && !evidence.is_apart() {
            let addresses = map.nodes.values().map(|it| it.peer_address.clone());
            former.replace(addresses.filter(|it| !it.is_empty()))?;
        }
    }
    let peers = evidence.peers.iter().map(|it| it.node).collect();
    Ok(Some(Admitted { peers, moved_from: evidence.has_moved.then(|| recorded.clone()) }))
}

/// Waits until `peers` have accepted this process. If it runs on an old copy of its directory, writes that
/// it acknowledged before their verdict could be lost.
pub(crate) fn wait_for_links(peers: &[NodeId], observed: &Observed) {
    let began = Instant::now();
    while !peers.iter().all(|it| observed.is_linked(*it)) && began.elapsed() < FIRST_LINKS_TIMEOUT {
        std::thread::sleep(LINK_POLL);
    }
}
