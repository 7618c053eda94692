//! Watches a source that is not a Redis Cluster for what its failovers can do.
//!
//! A primary that Sentinel has replaced may not know that, and still states an offset. It only stops listing
//! the replica that was promoted. So its replicas are remembered, and a cutover asks those that have left.

use super::login::Login;
use super::probe::{PROBE_TIMEOUT, Probe};
use super::progress::Shared;
use super::server::{Server, in_parallel};
use crate::redis_sync::now_s;
use quorate_cluster::source_record::{SourceReplica, address_of};
use quorate_resp::Value;
use std::time::Duration;

const PAUSE: Duration = Duration::from_secs(1);

/// Replicas that are remembered.
/// At the bound: the one that has left first is forgotten.
const REPLICAS_MAX: usize = 64;

/// For how long a replica that has left prevents a cutover by not answering.
/// At the bound: it is taken to be gone.
const SILENCE_MAX_S: u64 = 300;

/// Learns the source's replicas, and this node's own address among them, before a link asks for data.
pub(super) fn begin(shared: &Shared, server: &mut Server) -> Result<(), String> {
    let Value::Bulk(info) = server.call(&["INFO", "replication"])? else { return Ok(()) };
    let source = Probe::Info(String::from_utf8_lossy(&info).into_owned());
    if source.field("min_slaves_good_slaves").is_some() {
        tracing::warn!(
            "the source counts this node for min-replicas-to-write and WAIT, although it cannot be \
             promoted; raise those numbers by one until the cutover"
        );
    }
    // There may be address translation in between.
    let host = match server.call(&["CLIENT", "INFO"])? {
        Value::Bulk(line) => String::from_utf8_lossy(&line).split(' ').find_map(|field| {
            Some(
                field
                    .strip_prefix("addr=")?
                    .rsplit_once(':')?
                    .0
                    .trim_matches(['[', ']'])
                    .to_owned(),
            )
        }),
        _ => server.channel.local_address().ok().map(|it| it.ip().to_string()),
    };
    let own = address_of(&host.unwrap_or_default(), shared.own.1);
    let mut state = shared.state();
    // It may have been a replica of the last source.
    state.replicas.retain(|it| it.address != server.address);
    if source.primary().is_none() {
        note_replicas(&mut state.replicas, &source, &own, now_s());
    }
    state.own_address = Some(own);
    Ok(())
}

/// Polls the source until following ends.
pub(super) fn run(shared: &Shared) {
    let source = address_of(&shared.source.host, shared.source.port);
    while shared.pause(PAUSE) {
        let Some(own) = shared.state().own_address.clone() else { continue };
        let Ok(login) = shared.login() else { continue };
        let probe = Probe::of(&source, &login);
        if probe.field("master_failover_state") == Some("failover-in-progress")
            && probe.primary().as_ref() == Some(&own)
        {
            abort_failover(&source, &login);
        }
        let primary = probe.top(&login);
        note_replicas(&mut shared.state().replicas, &primary, &own, now_s());
    }
}

/// `FAILOVER` may choose this node, which then refuses. But a source that cannot log in here never
/// hears that, and would hold its clients' writes forever.
fn abort_failover(source: &str, login: &Login) {
    let reply = Server::connect(source, login, PROBE_TIMEOUT).and_then(|mut server| {
        server.log_in(login)?;
        server.ask(&["FAILOVER", "ABORT"])
    });
    let reply = reply.unwrap_or_else(|why| why);
    tracing::warn!("{source} is failing over to this node; sent FAILOVER ABORT: {reply}");
}

fn note_replicas(known: &mut Vec<SourceReplica>, primary: &Probe, own: &str, now_s: u64) {
    if primary.offset().is_none() {
        return;
    }
    let listed = Vec::from_iter(primary.replicas().map(|it| it.0).filter(|it| it != own));
    known.retain(|it| !listed.contains(&it.address));
    known.iter_mut().filter(|it| it.absent_since_s == 0).for_each(|it| it.absent_since_s = now_s);
    known.extend(listed.into_iter().map(|address| SourceReplica { address, absent_since_s: 0 }));
    known.drain(..known.len().saturating_sub(REPLICAS_MAX));
}

/// Fails if one of the `known` replicas may have replaced the `primary`.
pub(super) fn check_replicas(
    primary: &Probe,
    known: &[SourceReplica],
    login: &Login,
) -> Result<(), String> {
    let is_away = |it: &&SourceReplica| {
        !primary.replicas().any(|(listed, acks)| acks && listed == it.address)
    };
    let away = Vec::from_iter(known.iter().filter(is_away));
    let probes = in_parallel(away.iter().map(|it| &*it.address), |it| Probe::of(it, login));
    let doubt = away.iter().zip(&probes).find_map(|(it, probe)| doubt(primary, it, probe, now_s()));
    doubt.map_or(Ok(()), Err)
}

fn doubt(primary: &Probe, replica: &SourceReplica, probe: &Probe, now_s: u64) -> Option<String> {
    let SourceReplica { address, absent_since_s } = replica;
    match probe {
        // A server that has restarted empty has no offset.
        Probe::Info(_) => {
            let has_forked = probe.field("master_replid").is_some_and(|id| !primary.continues(id));
            (has_forked && probe.offset() > Some(0)).then(|| {
                format!(
                    "the source's replica {address} has been promoted, or follows another primary"
                )
            })
        }
        _ if *absent_since_s > 0 && now_s > absent_since_s + SILENCE_MAX_S => None,
        _ => Some(format!(
            "the source's replica {address} has left it, and cannot be asked whether it was promoted"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn info(id: &str, offset: u64, more: &str) -> Probe {
        Probe::Info(format!("master_replid:{id}\nmaster_repl_offset:{offset}\n{more}"))
    }

    #[test]
    fn replicas_are_remembered_with_the_time_at_which_they_left() {
        let mut known = Vec::new();
        let listed = "slave0:ip=a,port=1,lag=0\nslave1:ip=own,port=1\nslave2:ip=cli,port=0\nslave3:ip=::1,port=1";
        note_replicas(&mut known, &info("x", 9, listed), "own:1", 10);
        note_replicas(&mut known, &Probe::Unreachable, "own:1", 20);
        for now_s in [30, 40] {
            note_replicas(&mut known, &info("x", 9, "slave0:ip=a,port=1"), "own:1", now_s);
        }
        let seen = Vec::from_iter(known.iter().map(|it| (&*it.address, it.absent_since_s)));
        assert_eq!(seen, [("[::1]:1", 30), ("a:1", 0)]);
    }

    #[test]
    fn only_a_replica_that_may_have_been_promoted_prevents_a_cutover() {
        let primary = info("x", 9, "master_replid2:before");
        for (probe, absent_since_s, prevents) in [
            (info("x", 5, ""), 1, false),
            (info("before", 5, ""), 1, false),
            (info("restarted", 0, ""), 1, false),
            (info("promoted", 9, "master_replid2:x"), 1, true),
            (Probe::Unreachable, 0, true),
            (Probe::Refused("NOAUTH".into()), 999, true),
            (Probe::Unreachable, 1, false),
        ] {
            let replica = SourceReplica { address: "a:1".into(), absent_since_s };
            assert_eq!(doubt(&primary, &replica, &probe, 1_000).is_some(), prevents);
        }
    }
}
