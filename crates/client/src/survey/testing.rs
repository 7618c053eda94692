//! Sample statuses and surveys, shared with the tests of other crates.

use super::{Answer, Survey, SurveyedNode};
use crate::connection::{Cause, StatusError};
use quorate_cluster::status::NodeStatus;
use serde::Deserialize as _;
use serde_json::{Value, json};

/// Builds a survey from the statuses of nodes 1, 2, …; a string is a reason for not answering.
pub fn survey(answers: &[Value]) -> Survey {
    let asked = |(node, raw): (u64, &Value)| {
        let answer = match raw.as_str() {
            Some(why) if why.starts_with("it ") => Err(StatusError::new(Cause::Refused, why)),
            Some(why) => Err(StatusError::new(Cause::Unreachable, why)),
            None => Ok(Answer {
                facts: NodeStatus::deserialize(raw).expect("a valid status"),
                raw: raw.clone(),
            }),
        };
        SurveyedNode { node, address: Some(format!("host{node}:6379")), answer }
    };
    Survey { nodes: (1..).zip(answers).map(asked).collect(), by: None }
}

/// Returns three healthy nodes with two shards, led by the first two nodes.
pub fn cluster() -> Vec<Value> {
    let node = |node: u64| {
        let peers = (1..=3).filter(|peer| *peer != node);
        let shard = |shard: u64| {
            let leads = shard + 1 == node;
            let others = (1..=3).filter(|peer| *peer != node);
            let lag: Vec<_> = others.map(|n| json!({"node": n, "entries": 0})).collect();
            json!({
                "shard": shard, "space": 0, "first_slot": shard * 8_192,
                "last_slot": shard * 8_192 + 8_191, "state": "serving", "leader": shard + 1,
                "role": if leads { "leader" } else { "follower" }, "term": 2,
                "lag": if leads { lag } else { Vec::new() },
                "voters": 2, "voters_wanted": null,
                "keys": 1_000 * (shard + 1), "memory_bytes": 1 << 20, "commands": 0,
            })
        };
        json!({
            "node": node, "version": "1.0.0", "run_id": "a", "uptime_ms": 60_000,
            "time_ms": 100_000, "quorum": true, "stopping": false, "turned_away": false,
            "peers": peers
                .map(|peer| json!({"node": peer, "up": true, "round_trip_us": 250}))
                .collect::<Vec<_>>(),
            "spaces": [{"name": "default", "prefix": "", "durability": "sync"}],
            "shards": [shard(0), shard(1)],
            "load": {"clients": 5, "commands": 0, "recent_latency": {"p50_us": 90, "p99_us": 1_500}},
            "memory": {"data_bytes": 3 << 20, "data_bytes_max": 1 << 30, "process_bytes": 50 << 20},
            "journal": {"bytes": 16 << 20, "recent_sync_latency": {"p99_us": 4_000}},
            "disk": {"full": false, "throttled": false}, "certificates": [],
        })
    };
    (1..=3).map(node).collect()
}

/// Extends [`cluster`] with a cluster map and eventual shard 2, replicated on every node.
pub fn with_eventual() -> Vec<Value> {
    let serving = |node: u64| json!({"id": node, "node": node, "state": "serving", "linked": true});
    let members =
        [(1, "a"), (2, "b"), (3, "c")].map(|(node, name)| json!({"node": node, "name": name}));
    let listed = json!({"shard": 2, "space": 1, "copies": [serving(1), serving(2), serving(3)]});
    let mut nodes = cluster();
    for (id, node) in (1..).zip(&mut nodes) {
        let others: Vec<_> = (1..=3).filter(|other| *other != id).map(serving).collect();
        node["cluster"] = json!({
            "version": 1, "shards": 3, "voters": 3, "replica": "serving", "nodes": members, "eventual": [listed],
        });
        let space = json!({"id": 1, "name": "likes", "prefix": "like:", "consistency": "eventual"});
        node["spaces"].as_array_mut().expect("an array").push(space);
        node["shards"].as_array_mut().expect("an array").push(json!({
            "shard": 2, "space": 1, "role": "copy", "state": "serving", "term": id,
            "voters": 3, "voters_wanted": 3,
            "copy": {"id": id, "state": "serving", "backlog_bytes_max": 1 << 20, "others": others},
        }));
    }
    nodes
}

/// Extends [`cluster`] with regions: nodes 1 to 3 vote in `eu`, and node 4 reads in `us`.
pub fn with_reader() -> Vec<Value> {
    let members = [(1, "eu", "a"), (2, "eu", "b"), (3, "eu", "c"), (4, "us", "a")]
        .map(|(node, region, zone)| json!({"node": node, "region": region, "zone": zone}));
    let mut nodes = cluster();
    nodes.push(nodes[2].clone());
    for (id, node) in (1..).zip(&mut nodes) {
        node["node"] = json!(id);
        node["peers"] =
            (1..=4).filter(|it| *it != id).map(|it| json!({"node": it, "up": true})).collect();
        node["cluster"] =
            json!({"shards": 2, "voter_nodes": [1, 2, 4], "replica": "serving", "nodes": members});
        node["spaces"][0]["id"] = json!(0);
        node["spaces"][0]["locality"] =
            json!({"leaders": "eu", "voters": ["eu"], "readers": ["us"]});
        for shard in node["shards"].as_array_mut().expect("an array") {
            shard["voter_nodes"] = json!([1, 2, 3]);
            if shard["role"] == "leader" {
                shard["lag"]
                    .as_array_mut()
                    .expect("an array")
                    .push(json!({"node": 4, "reader": true}));
            }
        }
    }
    nodes
}
