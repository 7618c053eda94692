//! The systems that the `applications` family compares, started and loaded.

use std::thread;
use std::time::{Duration, Instant};

use quorate_resp::Value;

use super::clients::Target;
use super::mixes::{GROUP, KEYS, SCRIPTS, STREAM};
use crate::Outcome;
use crate::bench::client::{Client, load};
use crate::bench::cluster::GUARANTEE;
use crate::bench::families::Plan;
use crate::bench::growth::{Nodes, Shards};
use crate::bench::nodes::NODES;
use crate::bench::regions::admin::{led_of, shard_count};
use crate::bench::report::Competitor;
use crate::bench::servers::{Guarantee, Program, Server, System};

/// Longest wait until a cluster that holds all its replicas has made them voters.
const VOTERS_TIMEOUT: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(100);

/// A running system.
pub(super) struct Deployment<'a> {
    pub(super) name: &'static str,
    processes: Processes<'a>,
    /// The ports that clients use.
    ports: Vec<u16>,
    loaded: u64,
}

enum Processes<'a> {
    /// The first serves clients, and any others are its replicas.
    Servers(Vec<Server>),
    Cluster(Nodes<'a>),
}

impl<'a> Deployment<'a> {
    /// Starts a server and its `replicas`, all of which sync every write.
    pub(super) fn server(
        plan: &Plan<'_>,
        name: &'static str,
        program: &Program,
        replicas: usize,
    ) -> Outcome<Self> {
        plan.progress(super::ID, &format!("starting {name}"));
        let system = System::steady(program, Guarantee::Synced);
        let start = |_| Server::start(&system, plan.run_directory);
        let servers = (0..=replicas).map(start).collect::<Outcome<Vec<_>>>()?;
        if replicas > 0 {
            replicate(servers[0].port, &servers[1..])?;
        }
        Self::loaded(plan, name, vec![servers[0].port], Processes::Servers(servers))
    }

    /// Forms a cluster from an empty node.
    pub(super) fn cluster(plan: &Plan<'a>, name: &'static str, shards: Shards) -> Outcome<Self> {
        plan.progress(super::ID, &format!("starting {name}"));
        let directory = plan.run_directory.join(name.replace(' ', "-"));
        let mut nodes = Nodes::start_with(&plan.programs.subject, directory, shards, None)?;
        nodes.grow_to(NODES)?;
        wait_for_voters(&nodes.ports()).map_err(|e| format!("{name}: {e}"))?;
        Self::loaded(plan, name, nodes.ports(), Processes::Cluster(nodes))
    }

    fn loaded(
        plan: &Plan<'_>,
        name: &'static str,
        ports: Vec<u16>,
        processes: Processes<'a>,
    ) -> Outcome<Self> {
        let loaded = plan.scaled(KEYS);
        load(ports[0], loaded).map_err(|e| format!("{name}: {e}"))?;
        let mut client = connect(ports[0])?;
        client.demand(&["XGROUP", "CREATE", STREAM, GROUP, "$", "MKSTREAM"])?;
        for (source, sha) in SCRIPTS {
            let reply = client.demand(&["SCRIPT", "LOAD", source])?;
            if reply != Value::bulk(sha) {
                return Err(format!("{name}: SCRIPT LOAD answered {reply:?} instead of {sha}"));
            }
        }
        Ok(Self { name, processes, ports, loaded })
    }

    pub(super) fn target(&self) -> Target<'_> {
        let waits = matches!(&self.processes, Processes::Servers(servers) if servers.len() > 1);
        Target { ports: &self.ports, loaded: self.loaded, waits }
    }

    pub(super) fn pids(&self) -> Vec<u32> {
        match &self.processes {
            Processes::Servers(servers) => servers.iter().map(Server::pid).collect(),
            Processes::Cluster(nodes) => nodes.pids().collect(),
        }
    }

    pub(super) fn competitor(&self) -> Competitor {
        let guarantee = match &self.processes {
            Processes::Servers(servers) if servers.len() == 1 => Guarantee::Synced.words(),
            Processes::Servers(_) => {
                "a write is on two of three disks before WAITAOF returns; job queues do not wait"
            }
            Processes::Cluster(_) => GUARANTEE,
        };
        Competitor { name: self.name.into(), guarantee, equal: true }
    }

    /// Returns the number of shards in a cluster's default space.
    pub(super) fn shards(&self) -> Outcome<usize> {
        shard_count(self.ports[0])
    }

    pub(super) fn flush(&self) -> Outcome<()> {
        connect(self.ports[0])?.demand(&["FLUSHALL", "SYNC"]).map(drop)
    }
}

/// Waits until every shard has three voters: with fewer, a write would be cheaper than Valkey's.
fn wait_for_voters(ports: &[u16]) -> Outcome<()> {
    let deadline = Instant::now() + VOTERS_TIMEOUT;
    loop {
        match led_of(shard_count(ports[0])?, ports, 0) {
            Err(_) if Instant::now() < deadline => thread::sleep(POLL),
            led => return led.map(drop),
        }
    }
}

/// Makes `replicas` follow the server at `port`, and waits until they sync its writes.
fn replicate(port: u16, replicas: &[Server]) -> Outcome<()> {
    let mut primary = connect(port)?;
    primary.demand(&["CONFIG", "SET", "repl-diskless-sync-delay", "0"])?;
    for replica in replicas {
        connect(replica.port)?.demand(&["REPLICAOF", "127.0.0.1", &port.to_string()])?;
    }
    primary.demand(&["SET", "replicated", "yes"])?;
    match primary.demand(&["WAITAOF", "1", &replicas.len().to_string(), "30000"])? {
        Value::Array(synced) if synced == [1, replicas.len() as i64].map(Value::Int) => Ok(()),
        other => Err(format!("the replicas do not follow: WAITAOF answered {other:?}")),
    }
}

fn connect(port: u16) -> Outcome<Client> {
    Client::connect(port).map_err(|e| format!("cannot connect: {e}"))
}
