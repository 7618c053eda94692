//! Compares the data here with the source's, before a cutover or after a failover.

use super::libraries::Libraries;
use super::login::Login;
use super::server::{Server, in_parallel, refusal};
use super::topology::find_successors;
use crate::inbox::Inboxes;
use crate::redis_sync::now_s;
use crate::redis_sync::target::{LIST_LIBRARIES, library_codes};
use crate::redis_sync::trusted::Trusted;
use quorate_cluster::source_record::{PrimaryFacts, SourceRecord, address_of};
use quorate_resp::Value;
use std::time::{Duration, Instant};

/// How long a source may take to state its offset.
/// At the bound: it counts as unreachable.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// Replicas between a source and its primary.
/// At the bound: the cutover compares with the last one, and logs that it is unchecked.
const CHAIN_MAX: usize = 16;

/// How long a cutover waits for a link that may be reconnecting.
const RECONNECT_WAIT: Duration = Duration::from_secs(2);

/// Without the offset of its source, a link must have been idle for this long.
const IDLE_WAIT: Duration = Duration::from_millis(500);

/// How long a cutover waits for the writes that the source has at its start.
/// At the bound: it fails.
pub(super) const CATCH_UP_MAX: Duration = Duration::from_secs(10);

/// How often a cutover compares the libraries, since a change may be on its way.
/// At the bound: it fails.
const COMPARISONS_MAX: usize = 10;
const COMPARISON_PAUSE: Duration = Duration::from_millis(200);

pub(in crate::redis_sync) const POLL_PAUSE: Duration = Duration::from_millis(20);

/// A source's answer to `INFO replication`.
pub(super) enum Probe {
    Info(String),
    /// It runs, but does not say.
    Refused(String),
    /// It is a replica without a link to this primary, which runs but cannot be compared with it.
    CutOff(String),
    Unreachable,
}

impl Probe {
    pub(super) fn of(address: &str, login: &Login) -> Self {
        let Ok(mut server) = Server::connect(address, login, PROBE_TIMEOUT) else {
            return Self::Unreachable;
        };
        match server.log_in(login).and_then(|()| server.call(&["INFO", "replication"])) {
            Ok(Value::Bulk(text)) => Self::Info(String::from_utf8_lossy(&text).into_owned()),
            Ok(Value::Error(why)) => Self::Refused(refusal(&why)),
            Ok(_) => Self::Refused("its reply to INFO is malformed".into()),
            Err(why) if server.has_answered => Self::Refused(why),
            Err(_) => Self::Unreachable,
        }
    }

    /// If the server is a replica, asks the primary at the top of its chain, which may be ahead.
    fn of_primary(address: &str, login: &Login) -> Self {
        let mut own = Self::of(address, login);
        for _ in 0..CHAIN_MAX {
            let Some((host, Ok(port))) =
                own.field("master_host").zip(own.field("master_port").map(str::parse))
            else {
                break;
            };
            let address = address_of(host, port);
            let primary = Self::of(&address, login);
            if own.field("master_replid").is_some_and(|id| primary.continues(id)) {
                own = primary;
                continue;
            }
            let why = match primary {
                // The address may lead elsewhere from here.
                _ if own.field("master_link_status") != Some("down") => break,
                Self::Refused(why) => format!("does not state its offset ({why})"),
                Self::Info(_) => "has another replication history now".into(),
                Self::CutOff(_) | Self::Unreachable => break,
            };
            return Self::CutOff(format!("{address}, which {why}"));
        }
        own
    }

    /// Whether the server has all that was applied up to an offset of this history.
    pub(super) fn contains(&self, id: &str, offset: u64) -> bool {
        let forked_at = || self.field("second_repl_offset")?.parse::<u64>().ok()?.checked_sub(1);
        let end = if self.field("master_replid") == Some(id) { self.offset() } else { forked_at() };
        self.continues(id) && end >= Some(offset)
    }

    fn has_answered(&self) -> bool {
        !matches!(self, Self::Unreachable)
    }

    fn is_conclusive(&self) -> bool {
        self.offset().is_some() && self.field("master_host").is_none()
    }

    /// Whether the server continues the history with this replication id.
    fn continues(&self, id: &str) -> bool {
        ["master_replid", "master_replid2"].iter().any(|name| self.field(name) == Some(id))
    }

    fn field(&self, name: &str) -> Option<&str> {
        let Self::Info(text) = self else { return None };
        text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
    }

    /// Includes what a replica has received but not yet applied.
    fn offset(&self) -> Option<u64> {
        self.field("slave_read_repl_offset").or(self.field("master_repl_offset"))?.parse().ok()
    }

    /// Says what a link lacks, or may lack, of this server at `address`.
    fn lack(&self, address: &str, link: &PrimaryFacts, is_behind: bool) -> Option<String> {
        // A link to the server's predecessor may still be up.
        let (is_up, PrimaryFacts { offset, id, .. }) =
            (link.is_up && link.address == address, link);
        let has_diverged = !id.is_empty()
            && self
                .field("master_replid")
                .is_some_and(|own| own != id && !self.contains(id, *offset));
        // Without a backlog, writes do not advance the offset.
        let is_comparable = self.field("repl_backlog_active") != Some("0") && !has_diverged;
        let why = match (self, self.offset()) {
            (Self::CutOff(primary), _) => format!("has no link to its primary {primary}"),
            (_, None) if is_behind => {
                "does not state its offset, and its writes were still being applied".into()
            }
            (Self::Unreachable, _) => return None,
            (_, theirs) if is_up && !has_diverged && theirs.is_none_or(|it| it <= *offset) => {
                return None;
            }
            (_, Some(theirs)) if is_comparable && theirs == *offset => return None,
            (_, Some(theirs)) if is_comparable => {
                format!("is at offset {theirs}, but only {offset} is known to be applied")
            }
            (Self::Refused(why), _) => format!("answers, but not with its offset ({why})"),
            _ => "has another replication history now".into(),
        };
        Some(format!("{address} {why}{}", if is_up { "" } else { ", and the link is down" }))
    }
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
    let probe = |address: &str| (address.to_owned(), Probe::of_primary(address, login));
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
        for PrimaryFacts { address, .. } in &first.links {
            tracing::warn!(
                "the cutover is unchecked: no data is known to have arrived from {address}"
            );
        }
        return Ok(None);
    }
    let login = Login::query(inboxes, first.uses_tls)?;
    // A bad certificate file must not pass for an unreachable source.
    quorate_client::connection::tls(&login.tls, "localhost:0")?;
    let probes = probe_primaries(&first.links, seed, &login)?;
    let begun = Instant::now();
    let mut active = (first.links, begun);
    loop {
        let record = complete()?;
        if record.is_behind || record.links != active.0 {
            active = (record.links.clone(), Instant::now());
        }
        let is_idle = active.1.elapsed() >= IDLE_WAIT;
        let pairs = || probes.iter().zip(&record.links);
        let Some((why, link)) = pairs().find_map(|((address, probe), link)| {
            Some((probe.lack(address, link, record.is_behind || link.is_up && !is_idle)?, link))
        }) else {
            for ((address, _), PrimaryFacts { offset, .. }) in
                pairs().filter(|((_, probe), _)| !probe.is_conclusive())
            {
                let age_s = now_s().saturating_sub(record.heard_s);
                tracing::warn!(
                    "the cutover is unchecked, since {address} or its primary is unreachable, or \
                     does not state its offset: the last offset is at least {offset}, from \
                     {age_s} s ago"
                );
            }
            let addresses = probes.iter().map(|(address, _)| address.clone()).collect();
            let is_reachable = probes.iter().all(|(_, probe)| probe.has_answered());
            return Ok(is_reachable.then_some(Reachable { addresses, login }));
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
    fn a_link_vouches_only_for_its_own_server() {
        let probe = Probe::Refused("NOPERM".into());
        assert_eq!(probe.lack("source", &link(), false), None);
        assert!(probe.lack("successor", &link(), false).unwrap().contains("the link is down"));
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
                let lack = Probe::Info(info.clone()).lack("source", &link, false);
                assert_eq!(lack.is_none(), is_level, "{info}\n{lack:?}");
            }
        }
    }
}
