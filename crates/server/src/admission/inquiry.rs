//! Asks other processes who they are, without linking to them.
//!
//! | question | answered by | tells |
//! |---|---|---|
//! | knock | a process that has not started | its *card*: token u64 │ cluster u64 │ is blank u8 |
//! | the start of a link | a running node | its cluster, id and directory |
//! | the call `Here`, without an address | a running member | whether it has a link with this node |
//! | probe (`membership/probe.rs`) | a node with the same secret | its cluster |

use super::former::FormerAddresses;
use super::rules::{Listed, Occupant, Peer};
use crate::call::{self, Answer, Call};
use crate::config::described::Description;
use crate::error::ServeError;
use crate::membership::probe::{PROBE_BYTES, PROBE_TIMEOUT, Probe, ProbeState};
use crate::tls::Tls;
use quorate_base::ids::NodeId;
use quorate_client::os::random;
use quorate_cluster::ClusterMap;
use quorate_protocol::peer_session::{Hello, LINK_VERSION, Link};
use std::io::{self, ErrorKind, Read, Write as _};
use std::net::SocketAddr;
use std::sync::mpsc::{Receiver, channel};
use std::time::Instant;

/// No TLS record, link or probe begins like this.
pub(super) const KNOCK: Probe = [b'W'; PROBE_BYTES];
const TOKEN_BYTES: usize = 8;
const CARD_BYTES: usize = TOKEN_BYTES + 9;

/// The process that asks.
#[derive(Clone)]
pub(crate) struct Inquirer {
    pub(super) cluster: u64,
    node: NodeId,
    pub(super) directory: u64,
    /// Tells this process from others on copies of its directory.
    token: u64,
    /// `None` for plain text.
    tls: Option<Tls>,
}

/// The answers to questions that are asked in parallel.
pub(crate) struct Answers<T>(Receiver<T>);

impl<T> Answers<T> {
    /// Returns those that arrive in time.
    pub(crate) fn until(self, deadline: Instant) -> Vec<T> {
        let next = || self.0.recv_timeout(deadline.saturating_duration_since(Instant::now())).ok();
        std::iter::from_fn(next).collect()
    }
}

impl Inquirer {
    pub(crate) fn new(
        (cluster, node, directory): (u64, NodeId, u64),
        tls: Option<Tls>,
    ) -> Result<Self, ServeError> {
        Ok(Self { cluster, node, directory, token: random().map_err(ServeError::Thread)?, tls })
    }

    /// Returns the answer to a knock. A *blank* node has `--replace`, and has not run yet.
    pub(super) fn card(&self, is_blank: bool) -> Vec<u8> {
        [&self.token.to_le_bytes()[..], &self.cluster.to_le_bytes(), &[is_blank.into()]].concat()
    }

    /// Finds out what is at this node's recorded address.
    pub(super) fn ask_address(&self, address: &str) -> Answers<Occupant> {
        self.ask_each([address.to_owned()], |me, address| me.occupant(&address))
    }

    /// Finds the peers that run at their recorded addresses, and which have the secret in `description`.
    pub(super) fn ask_peers(
        &self,
        map: &ClusterMap,
        former: &FormerAddresses,
        description: Option<Description>,
    ) -> Answers<Peer> {
        let peers = map
            .nodes
            .iter()
            .map(|(node, it)| (*node, it.peer_address.clone(), it.weight > 0, it.directory));
        let peers = peers.filter(|it| it.0 != self.node && !former.contains(&it.1));
        self.ask_each(peers, move |me, (node, address, has_data, directory)| {
            let has_rival = me.call(&address).ok()? == Answer::Elsewhere;
            let shares_secret =
                description.as_ref().is_some_and(|it| it.probe_as(&address, Some(me.node)).is_ok());
            Some(Peer { node, directory, has_rival, shares_secret, has_data })
        })
    }

    /// Finds out what is at each listed address.
    pub(crate) fn ask_listed(&self, description: &Description) -> Answers<(String, Listed)> {
        let description = description.clone();
        self.ask_each(description.members.clone(), move |me, address| {
            let listed = me.listed(&description, &address);
            Some((address, listed))
        })
    }

    /// Runs `ask` on one thread per item. Each ends by the timeouts of its sockets.
    pub(super) fn ask_each<I: Send + 'static, T: Send + 'static>(
        &self,
        items: impl IntoIterator<Item = I>,
        ask: impl Fn(&Self, I) -> Option<T> + Clone + Send + 'static,
    ) -> Answers<T> {
        let (sender, answers) = channel();
        for item in items {
            let (me, ask, sender) = (self.clone(), ask.clone(), sender.clone());
            std::thread::spawn(move || ask(&me, item).map(|answer| sender.send(answer)));
        }
        Answers(answers)
    }

    /// Whether a blank node of this cluster is at `address`.
    pub(super) fn is_blank(&self, address: &str) -> bool {
        knock(address).is_ok_and(|card| card[TOKEN_BYTES..] == self.card(true)[TOKEN_BYTES..])
    }

    /// Returns the directory id of `node`, if it runs at `address`.
    pub(super) fn directory_at(&self, address: &str, node: NodeId) -> Option<u64> {
        let nobody =
            Hello { cluster: self.cluster, node: NodeId::MAX, version: LINK_VERSION, nonce: 0 };
        let (mut link, mut byte) = (Link::new(nobody, Some(node), 0), [0]);
        let hello = link.start(0);
        let mut stream = call::connect(address).ok()?;
        stream.set_read_timeout(Some(PROBE_TIMEOUT)).ok()?;
        let mut stream: Box<dyn Read> = match self.tls.as_ref().map(|tls| tls.dial(node)) {
            None => {
                // The node sends its hello once the first byte has shown that this is no tunnel.
                stream.write_all(&hello[..1]).ok()?;
                Box::new(stream)
            }
            Some(Ok(rustls::Connection::Client(tls))) => {
                Box::new(rustls::StreamOwned::new(tls, stream))
            }
            Some(_) => return None,
        };

        while link.peer().is_none() {
            stream.read_exact(&mut byte).ok()?;
            link.received(0, &byte, &mut Vec::new()).ok()?;
        }
        link.peer_incarnation().map(|it| it.id)
    }

    fn occupant(&self, address: &str) -> Option<Occupant> {
        let own = self.card(false);
        match knock(address).map_err(|error| error.kind()) {
            Ok(card) if card[..TOKEN_BYTES] == own[..TOKEN_BYTES] => Some(Occupant::ThisProcess),
            Ok(card) if card[TOKEN_BYTES..] == own[TOKEN_BYTES..] => Some(Occupant::Unidentified),
            Err(ErrorKind::WouldBlock) => Some(Occupant::Unidentified),
            // A name may still have the address of an earlier container.
            Err(ErrorKind::ConnectionRefused) => {
                address.parse::<SocketAddr>().ok().map(|_| Occupant::Vacant)
            }
            Err(ErrorKind::TimedOut) => None,
            _ => (self.directory_at(address, self.node)? == self.directory)
                .then_some(Occupant::Original),
        }
    }

    fn listed(&self, description: &Description, address: &str) -> Listed {
        let if_ours = match description.probe_as(address, Some(self.node)) {
            Ok((directory, _)) if directory == self.directory => return Listed::ThisNode,
            Ok((_, ProbeState::Empty { .. })) => return Listed::Empty,
            Ok((_, ProbeState::Of { cluster, .. })) if cluster != self.cluster => {
                return Listed::Foreign;
            }
            Ok((_, ProbeState::Of { has_removed_asker: true, .. })) => return Listed::Remover,
            Ok((_, ProbeState::Of { is_running: true, .. })) => return Listed::Running,
            Ok((directory, ProbeState::Of { .. })) => return Listed::Starting(directory),
            // It names its cluster only to members.
            Ok(_) => Listed::Running,
            Err(error) if error.kind() == ErrorKind::PermissionDenied => Listed::OtherSecret,
            Err(_) => return Listed::Silent,
        };
        match self.call(address) {
            Ok(_) => if_ours,
            Err(error) if call::is_stranger(&error) => Listed::Foreign,
            Err(_) => Listed::Silent,
        }
    }

    /// Sends [`Call::Left`] to a member that knows of this node's removal. Returns whether one answered.
    pub(super) fn report_left(&self, listed: &[(String, Listed)]) -> bool {
        let left = Call::Left { node: self.node, cluster: self.cluster };
        let mut removers = listed.iter().filter(|(_, listed)| *listed == Listed::Remover);
        removers.any(|(address, _)| self.ask(address, &left).is_ok())
    }

    /// Announces no address, so the member does not dial this process.
    fn call(&self, address: &str) -> io::Result<Answer> {
        let here = Call::Here {
            node: self.node,
            address: String::new(),
            cluster: self.cluster,
            directory: self.directory,
        };
        self.ask(address, &here)
    }

    fn ask(&self, address: &str, call: &Call) -> io::Result<Answer> {
        let tls = self.tls.as_ref().expect("a cluster with a map has TLS");
        call::ask(call::connect(address)?, tls.call().map_err(io::Error::other)?, call)
    }
}

fn knock(address: &str) -> io::Result<[u8; CARD_BYTES]> {
    let (mut stream, mut card) = (call::connect(address)?, [0; CARD_BYTES]);
    stream.set_read_timeout(Some(PROBE_TIMEOUT))?;
    stream.write_all(&KNOCK)?;
    stream.read_exact(&mut card)?;
    Ok(card)
}
