//! An empty node of a described cluster probes the listed nodes until it may join or found.
//!
//! It joins any member that answers. Only the first listed node founds, and only if every listed node
//! says that it is empty and has the same list. So a node that lost its directory cannot found a second
//! cluster, whichever others are down.

use super::probe::{self, ProbeState};
use crate::admission::responder::Responder;
use crate::config::described::Description;
use crate::error::ServeError;
use crate::lobby::Lobby;
use std::collections::BTreeSet;
use std::net::TcpListener;
use std::time::Duration;

const ROUND_PAUSE: Duration = Duration::from_millis(300);

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step {
    Found,
    Join { address: String, token: Vec<u8> },
}

/// Waits for the next step. Also returns this node's entry in the list, which it recognizes by probing
/// itself. A node that `has_identity` from its settings need not find that entry to join.
pub(super) fn discover(
    description: &Description,
    listener: &TcpListener,
    directory: u64,
    has_identity: bool,
    lobby: &Lobby,
) -> Result<(Step, Option<String>), ServeError> {
    let own = description.clone();
    let answer = move |probe: &_| probe::answer(Some(&own), probe, directory, Description::empty);
    let _responder = Responder::start(listener, answer)?;
    loop {
        let ask = |it: &String| description.probe_as(it, None).map_err(|error| error.to_string());
        let answers = Vec::from_iter(description.members.iter().map(ask));
        match decide(description, &answers, directory, has_identity) {
            Ok(decided) => return Ok(decided),
            Err(reason) => {
                lobby.wait(&format!(
                    "this empty node cannot join or found its cluster yet: {reason}"
                ));
            }
        }
        std::thread::sleep(ROUND_PAUSE);
    }
}

/// Decides on one answer per listed node, or returns the reason to wait.
fn decide(
    description: &Description,
    answers: &[Result<(u64, ProbeState), String>],
    directory: u64,
    has_identity: bool,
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
            Ok((_, ProbeState::Member)) => {
                "a member, whose cluster needs a majority to admit nodes"
            }
            Ok((_, empty)) if *empty != description.empty() => "it has another list of members",
            Ok((id, _)) if !directories.insert(id) => "it is listed under two names",
            Ok(_) => continue,
            Err(error) => error,
        };
        obstacles.push(format!("{address} ({obstacle})"));
    }
    match &description.members[0] {
        _ if !obstacles.is_empty() => Err(obstacles.join(", ")),
        first if own.as_ref() == Some(first) => Ok((Step::Found, own)),
        first => Err(format!("{first} is about to found it")),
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
        let empty = |id| Ok((id, description.empty()));
        let step = |own, last| {
            decide(&description, &[empty(1), empty(2), last], own, false).ok().map(|it| it.0)
        };
        assert_eq!(step(1, empty(3)), Some(Step::Found));
        assert_eq!(step(2, empty(3)), None);
        for last in [
            Err("down".into()),
            empty(2),
            Ok((3, ProbeState::Member)),
            Ok((3, ProbeState::Empty(vec![]))),
        ] {
            assert_eq!(step(1, last), None);
        }
        assert!(matches!(step(1, Ok((3, ProbeState::Admitting(vec![])))), Some(Step::Join { .. })));
    }
}
