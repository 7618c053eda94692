//! Compares the data here with the source's, before a cutover or after a failover.

use super::libraries::Libraries;
use super::login::Login;
use super::probe::{PROBE_TIMEOUT, Probe};
use super::server::{Server, in_parallel};
use super::topology::find_successors;
use super::watch::check_replicas;
use crate::inbox::Inboxes;

use crate::redis_sync::target::{LIST_LIBRARIES, library_codes};
use crate::redis_sync::trusted::Trusted;
use quorate_cluster::source_record::{PrimaryFacts, SourceRecord};
use quorate_resp::Value;
use std::time::{Duration, Instant};

/// How long a cutover waits for a link that may be reconnecting.
const RECONNECT_WAIT: Duration = Duration::from_secs(2);

/// How long a cutover waits for the writes that the source has at its start.
/// At the bound: it fails.
pub(super) const CATCH_UP_MAX: Duration = Duration::from_secs(10);

/// How often a cutover compares the libraries, since a change may be on its way.
/// At the bound: it fails.
const COMPARISONS_MAX: usize = 10;
const COMPARISON_PAUSE: Duration = Duration::from_millis(200);

pub(in crate::redis_sync) const POLL_PAUSE: Duration = Duration::from_millis(20);

/// Returns the offset that a link must reach to have all writes of this server, or why that is unknown.
fn goal(probe: &Probe) -> Result<u64, String> {
    match (probe, probe.primary(), probe.offset()) {
        (Probe::Info(_), None, Some(offset)) => Ok(offset),
        (Probe::Info(_), Some(primary), _) => {
            Err(format!("is a replica, and cannot be compared with its primary {primary}"))
        }
        (Probe::Info(_), ..) => Err("does not state its offset".into()),
        (Probe::Refused(why), ..) => Err(format!("answers, but not with its offset ({why})")),
        (Probe::CutOff(primary), ..) => Err(format!("has no link to its primary {primary}")),
        (Probe::Unreachable, ..) => {
            Err("is unreachable, so its last writes cannot be checked".into())
        }
    }
}

/// Says what a link lacks, or may lack, of the server at `address`.
fn lack(address: &str, probe: &Probe, link: &PrimaryFacts) -> Option<String> {
    // A link to the server's predecessor may still be up.
    let (is_up, PrimaryFacts { offset, id, .. }) = (link.is_up && link.address == address, link);
    let has_diverged = !id.is_empty()
        && probe
            .field("master_replid")
            .is_some_and(|own| own != id && !probe.contains(id, *offset));
    // Without a backlog, writes do not advance the offset.
    let is_comparable = probe.field("repl_backlog_active") != Some("0") && !has_diverged;
    let why = match goal(probe) {
        Err(why) => why,
        Ok(theirs) if is_up && !has_diverged && theirs <= *offset => return None,
        Ok(theirs) if is_comparable && theirs == *offset => return None,
        Ok(theirs) if is_comparable => {
            format!("is at offset {theirs}, but only {offset} is known to be applied")
        }
        Ok(_) => "has another replication history now".into(),
    };
    Some(format!("{address} {why}{}", if is_up { "" } else { ", and the link is down" }))
}

/// The primaries of a source, which have all answered a probe.
pub(in crate::redis_sync) struct Reachable {
    addresses: Vec<String>,
    login: Login,
}

impl Reachable {
    /// Compares the libraries at a node that has not seen the replication stream.
    pub(in crate::redis_sync) fn check_libraries(&self, inboxes: &Inboxes) -> Result<(), String> {
        let ask = |address: &str| {
            let mut server = Server::connect(address, &self.login, PROBE_TIMEOUT).ok()?;
            let reply = server.log_in(&self.login).and_then(|()| server.call(&LIST_LIBRARIES));
            reply
                .ok()
                .filter(|it| !matches!(it, Value::Error(_)))
                .map(|it| Libraries::of(library_codes(&it)))
        };
        check_libraries(inboxes, || {
            let all = in_parallel(self.addresses.iter().map(String::as_str), ask);
            all.into_iter().collect::<Option<_>>().or_else(|| {
                tracing::warn!("libraries are unchecked, since the source does not list them");
                None
            })
        })
    }
}

/// Fails unless this node has the libraries of the `primaries`, if those are known.
pub(super) fn check_libraries(
    inboxes: &Inboxes,
    primaries: impl Fn() -> Option<Vec<Libraries>>,
) -> Result<(), String> {
    let (mut node, mut outcome) = (Trusted::connect(inboxes)?, Ok(()));
    for _ in 0..COMPARISONS_MAX {
        let Some(primaries) = primaries() else { return Ok(()) };
        outcome = Libraries::of(library_codes(&node.ask(&LIST_LIBRARIES)?))
            .check(&Vec::from_iter(&primaries));
        if outcome.is_ok() {
            break;
        }
        std::thread::sleep(COMPARISON_PAUSE);
    }
    outcome
}

/// Probes the current primary of each link, and returns its address too. In a Redis Cluster, the link
/// may not have moved to it yet.
fn probe_primaries(
    links: &[PrimaryFacts],
    seed: Option<&str>,
    login: &Login,
) -> Result<Vec<(String, Probe)>, String> {
    let followed = Vec::from_iter(links.iter().map(|it| it.address.as_str()));
    let probe = |address: &str| (address.to_owned(), Probe::of(address, login).top(login));
    let mut probes = in_parallel(followed.iter().copied(), probe);
    let successors = find_successors(&followed, |at| probes[at].1.has_answered(), seed, login)?;
    for (own, successor) in probes.iter_mut().zip(successors) {
        if let Some(answer) = successor.as_deref().map(probe).filter(|it| it.1.has_answered()) {
            *own = answer;
        }
    }
    Ok(probes)
}

/// Waits until `current` has what the source has now. Otherwise returns what is missing. The `seed` is
/// asked if none of the followed primaries answers.
pub(in crate::redis_sync) fn catch_up(
    inboxes: &Inboxes,
    seed: Option<&str>,
    mut current: impl FnMut() -> Result<SourceRecord, String>,
) -> Result<Option<Reachable>, String> {
    let mut complete =
        || current().and_then(|it| if it.missing.is_empty() { Ok(it) } else { Err(it.missing) });
    let first = complete()?;
    if first.heard_s == 0 {
        // REPLICAOF has never connected, and is cancelled.
        return Ok(None);
    }
    let login = Login::query(inboxes, first.uses_tls)?;
    // A bad certificate file must not pass for an unreachable source.
    quorate_client::connection::tls(&login.tls, "localhost:0")?;
    let probes = probe_primaries(&first.links, seed, &login)?;
    for (address, probe) in &probes {
        goal(probe).map_err(|why| format!("{address} {why}"))?;
    }
    let begun = Instant::now();
    loop {
        let record = complete()?;
        let Some((why, link)) = probes
            .iter()
            .zip(&record.links)
            .find_map(|((address, probe), link)| Some((lack(address, probe, link)?, link)))
        else {
            if let [(_, primary)] = &probes[..] {
                check_replicas(primary, &record.replicas, &login)?;
            }
            let addresses = probes.into_iter().map(|(address, _)| address).collect();
            return Ok(Some(Reachable { addresses, login }));
        };
        // A link may be reconnecting.
        if begun.elapsed()
            >= if link.is_up || record.is_behind { CATCH_UP_MAX } else { RECONNECT_WAIT }
        {
            return Err(why);
        }
        std::thread::sleep(POLL_PAUSE);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn link() -> PrimaryFacts {
        PrimaryFacts { address: "source".into(), is_up: true, offset: 100, id: "a".into() }
    }

    #[test]
    fn a_server_without_an_offset_of_its_own_is_not_taken_to_be_level() {
        let replica = Probe::Info("master_host:top\nmaster_port:1\nmaster_repl_offset:100".into());
        for probe in [Probe::Refused("NOPERM".into()), Probe::Unreachable, replica] {
            assert!(lack("source", &probe, &link()).is_some());
        }
    }

    #[test]
    fn only_offsets_of_one_history_are_compared() {
        // The link has applied history `a` up to 100.
        for (id, parent, forked_at, offset, is_level) in [
            ("a", "none", -2, 100, true),
            ("a", "none", -2, 101, false),
            ("b", "a", 100, 100, true),
            ("b", "a", 100, 101, false),
            ("b", "a", 80, 100, false),
            ("b", "a", 80, 90, false),
            ("b", "none", -2, 100, false),
        ] {
            let info = format!(
                "master_replid:{id}\nmaster_replid2:{parent}\nsecond_repl_offset:{}\n\
                 master_repl_offset:{offset}",
                forked_at + 1
            );
            for is_up in [true, false] {
                let link = PrimaryFacts { is_up, ..link() };
                let lack = lack("source", &Probe::Info(info.clone()), &link);
                assert_eq!(lack.is_none(), is_level, "{info}\n{lack:?}");
            }
        }
    }
}
