//! Connections to the nodes, and the check that they still have the history that a series archived.

use crate::Contents;
use crate::archiving::now;
use quorate_archive::Cut;
use quorate_archive::{About, Ask, History};
use quorate_base::Millis;
use quorate_client::args::At;
use quorate_client::connection::Session;
use quorate_client::host::Host;
use quorate_resp::{ErrorCode, Value, write_request};
use std::time::Duration;

/// The reply timeout, after which another node is tried.
pub(crate) const REPLY_TIMEOUT: Duration = Duration::from_secs(20);

/// Who started the archiver.
#[derive(Clone, Copy)]
pub(crate) enum Caller<'a> {
    /// The command line, with the addresses of nodes and the backup's region.
    Command(&'a At, Option<&'a str>),
    /// A node that needs a temporary export. This is not reported as a backup.
    Node(&'a dyn Host),
}

impl<'a> Caller<'a> {
    pub(crate) fn region(self) -> Option<&'a str> {
        match self {
            Self::Command(_, region) => region,
            Self::Node(_) => None,
        }
    }

    /// Describes the cluster, through a node that may serve this backup.
    pub(crate) fn about(self) -> Result<About, String> {
        let ask = |mut session| {
            declare_region(&mut session, self.region())?;
            about(&mut session)
        };
        match (ask(self.session()?), self) {
            (Err(why), Self::Command(at, _)) if ErrorCode::of(&why) == ErrorCode::Residency => {
                let connect = |node: &String| Session::connect(at, node, REPLY_TIMEOUT);
                at.nodes.iter().find_map(|node| ask(connect(node).ok()?).ok()).ok_or(why)
            }
            (answer, _) => answer,
        }
    }

    pub(crate) fn session(self) -> Result<Session, String> {
        match self {
            Self::Command(at, _) => Ok(Session::open(at, REPLY_TIMEOUT)?),
            Self::Node(host) => Session::over(host.connect()?, REPLY_TIMEOUT),
        }
    }

    /// Connects to a node of `cluster`, if possible to one that knows `marker`.
    pub(crate) fn find(self, cluster: u64, marker: Millis) -> Result<Found, String> {
        let examine = |mut session| {
            declare_region(&mut session, self.region())?;
            let about = match about(&mut session) {
                Err(why) if ErrorCode::of(&why) == ErrorCode::Residency => {
                    return Ok(Found::Forbidden(why));
                }
                answer => answer?,
            };
            Ok(match about.cluster {
                other if other != cluster => Found::OtherCluster(other),
                _ if knows(&mut session, marker)? => Found::Same(session),
                _ => Found::OtherHistory(None),
            })
        };
        let Self::Command(at, _) = self else { return examine(self.session()?) };
        let (mut other_cluster, mut is_other_history, mut failures) = (None, false, Vec::new());
        let mut refusals = 0;
        for address in &at.nodes {
            match Session::connect(at, address, REPLY_TIMEOUT)
                .map_err(String::from)
                .and_then(examine)
            {
                Ok(Found::OtherCluster(other)) => other_cluster = other_cluster.or(Some(other)),
                Ok(Found::OtherHistory(_)) => is_other_history = true,
                Ok(Found::Forbidden(why)) if refusals + 1 < at.nodes.len() => {
                    refusals += 1;
                    failures.push(format!("{address} refuses: {why}"));
                }
                Ok(found) => return Ok(found),
                Err(why) => failures.push(format!("no answer from {address}: {why}")),
            }
        }
        match other_cluster {
            _ if is_other_history => {
                Ok(Found::OtherHistory((failures.len() > refusals).then(|| failures.join("; "))))
            }
            // One wiped node must not end the backup of a cluster whose other nodes are down.
            Some(other) if failures.is_empty() => Ok(Found::OtherCluster(other)),
            _ => Err(failures.join("; ")),
        }
    }
}

/// See [`Caller::find`].
pub(crate) enum Found {
    /// The series can continue with this node.
    Same(Session),
    /// The cluster may have been rolled back. The text names nodes that did not answer, and may know better.
    OtherHistory(Option<String>),
    /// The addresses now belong to the cluster or standalone node with this id.
    OtherCluster(u64),
    /// A residency rule lets none of the nodes serve this backup.
    Forbidden(String),
}

/// Records in the residency ledger where a backup is.
pub(crate) fn record_target(
    caller: Caller<'_>,
    region: &str,
    location: &str,
) -> Result<(), String> {
    record(caller, ["BACKUP", region, location])
}

/// Records in the residency ledger that `place` may hold keys of a space.
pub(crate) fn record_copy(caller: Caller<'_>, space: &str, place: &str) -> Result<(), String> {
    record(caller, ["COPIED", space, place])
}

fn record(caller: Caller<'_>, [verb, what, place]: [&str; 3]) -> Result<(), String> {
    match call(&mut caller.session()?, &["QUORATE", "RESIDENCY", verb, what, place])? {
        Value::Error(error) => Err(error),
        _ => Ok(()),
    }
}

/// Tells a node where the backup is, for the rest of the connection.
pub(crate) fn declare_region(session: &mut Session, region: Option<&str>) -> Result<(), String> {
    region.map_or(Ok(()), |it| call(session, &["QUORATE", "ARCHIVE", "REGION", it]).map(drop))
}

/// Whether the node's data descends from what it was at a marker; 0 stands for an empty series.
fn knows(session: &mut Session, marker: Millis) -> Result<bool, String> {
    if marker == 0 {
        return Ok(true);
    }
    match call(session, &["QUORATE", "ARCHIVE", "HISTORY"])? {
        Value::Bulk(bytes) => Ok(History::decode(&bytes).is_some_and(|it| it.contains(marker))),
        other => Err(unexpected(other)),
    }
}

/// Makes a marker and returns it: `time`, unless the node has seen a later one.
pub(crate) fn send_marker(session: &mut Session, time: Millis) -> Result<Millis, String> {
    match call(session, &Ask::Moment { time, backed_up: 0 }.command(0))? {
        Value::Int(marker) => Ok(marker.unsigned_abs()),
        other => Err(unexpected(other)),
    }
}

/// Reports the times of the last backup and verification to the nodes; 0 means no update.
pub(crate) fn report_to_nodes(session: &mut Session, backed_up: Millis, verified: Millis) {
    let times = [now(), backed_up, verified].map(|time| time.to_string());
    // Best effort: the next run reports again.
    let _ = call(session, &["QUORATE", "ARCHIVE", "MOMENT", &times[0], &times[1], &times[2]]);
}

/// Tells the cluster which strict spaces a stored cut holds, if it is complete. Errors are ignored, since
/// the next run reports again.
pub(crate) fn report_spaces(caller: Caller<'_>, cut: &Cut) {
    let ids = Vec::from_iter(Contents::of(&cut.about).held().map(|space| space.id.to_string()));
    if !ids.is_empty()
        && cut.about.shortfalls.is_empty()
        && let Ok(mut session) = caller.session()
    {
        let start = ["QUORATE", "ARCHIVE", "STORED", &cut.time.to_string()].map(String::from);
        let _ = call(&mut session, &[&start[..], &ids].concat());
    }
}

/// Requests the cluster's id, spaces and shards.
pub(crate) fn about(session: &mut Session) -> Result<About, String> {
    match call(session, &Ask::About.command(0))? {
        Value::Bulk(bytes) => {
            About::decode(&bytes).ok_or_else(|| "malformed reply from the node".into())
        }
        other => Err(unexpected(other)),
    }
}

/// Sends a command and waits for its reply.
pub fn call<A: AsRef<[u8]>>(session: &mut Session, command: &[A]) -> Result<Value, String> {
    let mut request = Vec::new();
    write_request(&mut request, command);
    session.send(&request)?;
    Ok(session.receive_value()?)
}

fn unexpected(reply: Value) -> String {
    match reply {
        Value::Error(error) => error.trim_start_matches("ERR ").to_owned(),
        other => format!("unexpected reply from the node: {other:?}"),
    }
}
