//! An empty node of a described cluster probes the listed nodes until it may join or found.
//!
//! It joins any member that answers. Only the first listed node founds, and only if every listed node
//! says that it is empty and has the same list. So a node that lost its directory cannot found a second
//! cluster, whichever others are down. Nor can all listed nodes together while an unlisted member runs:
//! that member probes them (`listed.rs`), and the first one listens for such probes before it founds.

use super::listed::PROBE_INTERVAL_MAX;
use super::probe::{self, ProbeState};
use crate::admission::responder::Responder;
use crate::config::described::Description;
use crate::error::ServeError;
use crate::lobby::Lobby;
use quorate_base::ids::NodeId;
use std::collections::BTreeSet;
use std::net::TcpListener;
use std::sync::mpsc::sync_channel;
use std::time::{Duration, Instant};

const ROUND_PAUSE: Duration = Duration::from_millis(300);

/// How long all listed nodes must be empty before the first one founds. An unlisted member probes meanwhile.
const LISTENING: Duration = PROBE_INTERVAL_MAX.saturating_add(Duration::from_millis(500));

/// How long a member's probe prevents a founding, so that its restart does not allow one.
const MEMBER_SILENCE: Duration = Duration::from_secs(30);

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step {
    Found { data_nodes: usize },
    Join { address: String, token: Vec<u8> },
}

/// Waits for the next step. Also returns this node's entry in the list, which it recognizes by probing
/// itself. A node that `has_identity` from its settings need not find that entry to join.
pub(super) fn discover(
    description: &Description,
    listener: &TcpListener,
    directory: u64,
    (has_identity, is_gateway): (bool, bool),
    lobby: &Lobby,
) -> Result<(Step, Option<String>), ServeError> {
    let (own, (heard, askers)) = (description.clone(), sync_channel(1));
    let answer = move |probe: &_| {
        probe::answer(Some(&own), probe, directory, |own| {
            // One member per round is enough.
            let _ = probe::asker(probe).map(|member| heard.try_send(member));
            ProbeState::Empty { list: own.digest(), is_gateway }
        })
    };
    let _responder = Responder::start(listener, answer)?;
    let (mut member, mut empty_since): (Option<(NodeId, Instant)>, _) = (None, None);
    loop {
        let ask = |it: &String| description.probe_as(it, None).map_err(|error| error.to_string());
        let answers = Vec::from_iter(description.members.iter().map(ask));
        member = askers.try_recv().ok().map(|node| (node, Instant::now())).or(member);
        member.take_if(|(_, at)| at.elapsed() >= MEMBER_SILENCE);
        match decide(description, &answers, directory, has_identity, member.map(|it| it.0)) {
            Ok((Step::Found { .. }, _))
                if empty_since.get_or_insert_with(Instant::now).elapsed() < LISTENING => {}
            Ok(decided) => return Ok(decided),
            Err(reason) => {
                empty_since = None;
                lobby.wait(&format!(
                    "this empty node cannot join or found its cluster yet: {reason}"
                ));
            }
        }
        std::thread::sleep(ROUND_PAUSE);
    }
}

/// Decides on one answer per listed node, or returns the reason to wait. `member` has probed this node.
fn decide(
    description: &Description,
    answers: &[Result<(u64, ProbeState), String>],
    directory: u64,
    has_identity: bool,
    member: Option<NodeId>,
) -> Result<(Step, Option<String>), String> {
    let listed = || description.members.iter().zip(answers);
    let own = listed()
        .find(|(_, it)| it.as_ref().is_ok_and(|it| it.0 == directory))
        .map(|it| it.0.clone());
    let knows_itself = has_identity || own.is_some() || answers.iter().all(Result::is_ok);
    let (mut obstacles, mut directories) = (Vec::new(), BTreeSet::new());
    for (address, answer) in listed() {
        let obstacle = match answer {
            Ok((_, ProbeState::Admitting(fingerprint))) if knows_itself => {
                let token = [&description.token_secret()[..], fingerprint].concat();
                return Ok((Step::Join { address: address.clone(), token }, own));
            }
            Ok((_, ProbeState::Admitting(_))) => {
                "a member; to join without being listed, give --name and --advertise"
            }
            Ok((_, ProbeState::Member | ProbeState::Of { .. })) => {
                "a member, whose cluster needs a majority to admit nodes"
            }
            Ok((_, ProbeState::Empty { list, .. })) if *list != description.digest() => {
                "it has another list of members"
            }
            Ok((id, _)) if !directories.insert(id) => "it is listed under two names",
            Ok(_) => continue,
            Err(error) => error,
        };
        obstacles.push(format!("{address} ({obstacle})"));
    }
    let holds_data = |it: &&_| matches!(it, Ok((_, ProbeState::Empty { is_gateway: false, .. })));
    let data_nodes = answers.iter().filter(holds_data).count();
    match (&description.members[0], member) {
        _ if !obstacles.is_empty() => Err(obstacles.join(", ")),
        (_, Some(node)) => Err(format!(
            "all listed nodes are empty, but node {node} of their cluster still runs. Add it to \
             --members and see `quorate recover --help`, or stop it to found an empty cluster"
        )),
        (first, _) if own.as_ref() == Some(first) => Ok((Step::Found { data_nodes }, own)),
        (first, _) => Err(format!("{first} is about to found it")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ring::hmac;

    #[test]
    fn only_the_first_node_founds_and_only_if_all_are_empty() {
        let members = ["a:1", "b:1", "c:1"].map(String::from).into();
        let description = Description { members, key: hmac::Key::new(hmac::HMAC_SHA256, b"") };
        let state = |is_gateway| ProbeState::Empty { list: description.digest(), is_gateway };
        let empty = |id| Ok((id, state(false)));
        let step = |own, last| {
            decide(&description, &[empty(1), empty(2), last], own, false, None).ok().map(|it| it.0)
        };
        assert_eq!(step(1, empty(3)), Some(Step::Found { data_nodes: 3 }));
        assert_eq!(step(1, Ok((3, state(true)))), Some(Step::Found { data_nodes: 2 }));
        let refusal = decide(&description, &[1, 2, 3].map(empty), 1, false, Some(4)).unwrap_err();
        assert!(refusal.contains("node 4 of their cluster still runs"), "{refusal}");
        assert_eq!(step(2, empty(3)), None);
        for last in [
            Err("down".into()),
            empty(2),
            Ok((3, ProbeState::Member)),
            Ok((3, ProbeState::Empty { list: vec![], is_gateway: false })),
        ] {
            assert_eq!(step(1, last), None);
        }
        assert!(matches!(step(1, Ok((3, ProbeState::Admitting(vec![])))), Some(Step::Join { .. })));
    }
}
