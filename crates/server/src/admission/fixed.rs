//! Admits a node of a static cluster.
//!
//! A node with `--replace` does not vote until it has copied the others' data. If all nodes are such
//! *blank* ones, there is no data and no vote to respect, so they start as a new cluster.

use super::inquiry::{Inquirer, KNOCK};
use super::responder::Responder;
use super::rules::{Occupant, Proof};
use super::{INQUIRY_TIMEOUT, ROUND_PAUSE, rejection};
use crate::config::Cluster;
use crate::damage;
use crate::datadir::DataDir;
use crate::error::ServeError;
use crate::lobby::Lobby;
use crate::tls::Tls;
use quorate_base::ids::NodeId;
use std::net::TcpListener;
use std::time::Instant;

/// Waits until the node may run. Returns the peers whose verdict its clients must wait for.
pub(crate) fn admit(
    cluster: &Cluster,
    dir: &DataDir,
    tls: Option<&Tls>,
    listener: &TcpListener,
    lobby: &Lobby,
) -> Result<Vec<NodeId>, ServeError> {
    let identity = &dir.identity;
    let inquirer =
        Inquirer::new((identity.cluster_id(), cluster.node, identity.node), tls.cloned())?;
    let has_journal = damage::find(dir.journal()).exists();
    let is_blank = identity.replaced_at > 0 && !dir.was_used() && !has_journal;
    let card = inquirer.card(is_blank);
    let answer = move |first: &_| if *first == KNOCK { card.clone() } else { Vec::new() };
    let _responder = Responder::start(listener, answer)?;
    let deadline = || Instant::now() + INQUIRY_TIMEOUT;
    loop {
        rejection::wait_for_override(&dir.path, lobby);
        if inquirer.ask_address(&cluster.peers[&cluster.node]).until(deadline())
            != [Occupant::Original]
        {
            break;
        }
        rejection::record(&dir.path, Proof::Address)?;
    }
    // Strong spaces acknowledge nothing without a majority.
    if !is_blank && !identity.spaces.iter().any(|space| space.eventual) {
        return Ok(Vec::new());
    }
    let peers = || cluster.peers.clone().into_iter().filter(|it| it.0 != cluster.node);
    loop {
        let running =
            inquirer.ask_each(peers(), |me, it| me.directory_at(&it.1, it.0).and(Some(it.0)));
        let running = running.until(deadline());
        if !is_blank || !running.is_empty() {
            return Ok(running);
        }
        let blank = inquirer.ask_each(peers(), |me, it| me.is_blank(&it.1).then_some(()));
        if blank.until(deadline()).len() == peers().count() {
            tracing::warn!("all nodes are empty and have --replace: they start as a new cluster");
            // The others need up to two rounds to find the same.
            std::thread::sleep(2 * (2 * INQUIRY_TIMEOUT + ROUND_PAUSE));
            return damage::prepare_journal(&dir.path, identity.journal).map(|()| Vec::new());
        }
        lobby.wait("this node has --replace, and waits for another node to copy the data from");
        std::thread::sleep(ROUND_PAUSE);
    }
}
