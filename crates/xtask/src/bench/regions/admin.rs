//! Administrative requests to Quorate and etcd: placement, terms and counters.

use std::collections::BTreeMap;

use quorate_resp::Value;
use serde_json::Value as Json;

use crate::Outcome;
use crate::bench::client::{Client, info_field};
use crate::bench::etcd::EtcdSession;
use crate::bench::failover::RANGES;
use crate::bench::session::{Failure, Protocol, Session, block_on};

use super::traffic::within_timeout;

/// Sends a command to Quorate, and returns the reply as JSON for easy indexing.
pub(super) fn ask(port: u16, command: &str) -> Outcome<Json> {
    let reply = Client::connect(port).and_then(|mut client| {
        client.ask(&["HELLO", "3"])?;
        client.ask(&Vec::from_iter(command.split(' ')))
    });
    match reply.map_err(|error| format!("{command}: {error}"))? {
        Value::Error(error) => Err(format!("{command}: {error}")),
        reply => Ok(json(reply)),
    }
}

fn json(value: Value) -> Json {
    match value {
        Value::Simple(text) => text.into(),
        Value::Bulk(bytes) => String::from_utf8_lossy(&bytes).into(),
        Value::Int(number) => number.into(),
        Value::Bool(flag) => flag.into(),
        Value::Array(items) => items.into_iter().map(json).collect(),
        Value::Map(pairs) => pairs.into_iter().map(|(k, v)| (text(&json(k)), json(v))).collect(),
        _ => Json::Null,
    }
}

fn text(value: &Json) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

fn items(list: &Json) -> impl Iterator<Item = &Json> {
    list.as_array().into_iter().flatten()
}

/// Returns the arguments with which a node joins the cluster at `port`.
pub(super) fn join_arguments(port: u16) -> Outcome<Vec<String>> {
    let reply = ask(port, "QUORATE CLUSTER TOKEN")?;
    Ok(vec!["--join".into(), text(&reply[0]), "--token".into(), text(&reply[1])])
}

/// Returns the number of shards in the default space.
pub(crate) fn shard_count(port: u16) -> Outcome<usize> {
    let status = ask(port, "QUORATE STATUS")?;
    let count = default_space(&status).and_then(|space| space["shards"].as_u64());
    count.map(|count| count as usize).ok_or_else(|| "QUORATE STATUS has no default space".into())
}

fn default_space(status: &Json) -> Option<&Json> {
    items(&status["spaces"]).find(|space| space["name"] == "default")
}

/// Like [`led_of`], for a default space of [`RANGES`] shards.
pub(super) fn led_shards(ports: &[u16], readers: usize) -> Outcome<Vec<usize>> {
    led_of(RANGES, ports, readers)
}

/// Counts the default space's shards that each node leads. Fails unless these nodes lead all
/// `shards`, each with three voters and `readers` other replicas. With readers, the voters must be
/// these nodes.
pub(crate) fn led_of(shards: usize, ports: &[u16], readers: usize) -> Outcome<Vec<usize>> {
    let statuses = ports.iter().map(|port| ask(*port, "QUORATE STATUS"));
    let statuses = statuses.collect::<Outcome<Vec<_>>>()?;
    let is_asked = |node: &Json| statuses.iter().any(|status| status["node"] == *node);
    let count = |status: &Json| {
        let space = default_space(status);
        let is_placed = |shard: &&Json| {
            space.is_some_and(|space| space["id"] == shard["space"])
                && shard["role"] == "leader"
                && shard["voters"] == 3
                && items(&shard["lag"]).count() == 2 + readers
                && (readers == 0 || items(&shard["voter_nodes"]).all(is_asked))
        };
        items(&status["shards"]).filter(is_placed).count()
    };
    let led: Vec<usize> = statuses.iter().map(count).collect();
    match led.iter().sum::<usize>() {
        placed if placed == shards => Ok(led),
        placed => Err(format!("{placed} of {shards} shards have their replicas and leader")),
    }
}

/// Returns the sum of all Raft groups' terms, which each election raises.
pub(super) fn terms(protocol: Protocol, ports: &[u16]) -> Outcome<u64> {
    let mut terms = BTreeMap::new();
    let mut note = |group: Option<u64>, term: u64| {
        let highest = terms.entry(group).or_insert(term);
        *highest = term.max(*highest);
    };
    for &port in ports {
        if protocol == Protocol::Etcd {
            note(None, ask_etcd(port, EtcdSession::status)?.term);
            continue;
        }
        for shard in items(&ask(port, "QUORATE STATUS")?["shards"]) {
            note(shard["shard"].as_u64(), shard["term"].as_u64().ok_or("a shard has no term")?);
        }
    }
    Ok(terms.values().sum())
}

/// Returns how many bounded reads a node has answered without waiting for another.
pub(super) fn local_reads(port: u16) -> Outcome<u64> {
    let info = text(&ask(port, "INFO stats")?);
    let count = info_field(&info, "stale_reads_local").and_then(|count| count.parse().ok());
    count.ok_or_else(|| "INFO has no stale_reads_local".into())
}

/// Succeeds if all members follow the first. Otherwise requests the transfer and fails.
pub(super) fn move_etcd_leader_to_first(ports: &[u16]) -> Outcome<()> {
    let statuses = ports.iter().map(|port| ask_etcd(*port, EtcdSession::status));
    let statuses = statuses.collect::<Outcome<Vec<_>>>()?;
    let first = statuses[0].member;
    if statuses.iter().all(|status| status.leader == first) {
        return Ok(());
    }
    if let Some(at @ 1..) = statuses.iter().position(|status| status.leader == status.member) {
        ask_etcd(ports[at], async |session| session.move_leader(first).await)?;
    }
    Err("the first member does not lead".into())
}

fn ask_etcd<T>(
    port: u16,
    call: impl AsyncFnOnce(&mut EtcdSession) -> Result<T, Failure>,
) -> Outcome<T> {
    block_on(within_timeout(async {
        match Session::connect(Protocol::Etcd, port).await? {
            Session::Etcd(mut session) => call(&mut session).await,
            Session::Resp(_) | Session::Shared(_) => unreachable!("the protocol is etcd's"),
        }
    }))
}
