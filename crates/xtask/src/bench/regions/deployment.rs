//! The processes of a Quorate or etcd cluster across regions.

use quorate_rig::Process;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use super::admin::{self, ask};
use super::network::{EU, Network, REGIONS, RoundTrips};
use crate::Outcome;
use crate::bench::nodes::Product;
use crate::bench::servers::{Program, launch_sharded, log_tail};
use quorate_rig::Relay;

/// The longest wait for a node or a placement. At the bound: the scenario fails.
const READY_TIMEOUT: Duration = Duration::from_secs(120);
const POLL: Duration = Duration::from_millis(250);
/// The least election timeout that etcd's tuning guide advises, in round trips.
pub(super) const ETCD_ELECTION_ROUND_TRIPS: u32 = 10;

/// A running cluster. The first three nodes have their region's index; any others are in eu.
pub(super) struct Deployment<'a> {
    pub(super) product: Product<'a>,
    pub(super) network: Arc<Network>,
    nodes: Vec<Node>,
}

struct Node {
    region: usize,
    port: u16,
    peer_port: u16,
    relay: Relay,
    home: PathBuf,
    child: Option<Process>,
}

impl<'a> Deployment<'a> {
    /// Starts a node for each two `ports`.
    pub(super) fn start(
        product: Product<'a>,
        round_trips: RoundTrips,
        ports: &[u16],
        directory: &Path,
    ) -> Outcome<Self> {
        let mut this = Self { product, network: Network::new(round_trips), nodes: Vec::new() };
        for (at, pair) in ports.chunks(2).enumerate() {
            let (port, peer_port) = (pair[0], pair[1]);
            let region = if at < REGIONS.len() { at } else { EU };
            let home = directory.join(format!("regions-{port}"));
            fs::create_dir_all(&home)
                .map_err(|e| format!("cannot create {}: {e}", home.display()))?;
            let relay = this.network.relay(region, peer_port)?;
            this.nodes.push(Node { region, port, peer_port, relay, home, child: None });
        }
        this.spawn(EU, &[])?;
        let join = if this.is_quorate() {
            this.until(|ports| admin::join_arguments(ports[EU]))?
        } else {
            Vec::new()
        };
        (1..this.nodes.len()).try_for_each(|at| this.spawn(at, &join))?;
        Ok(this)
    }

    pub(super) fn is_quorate(&self) -> bool {
        matches!(self.product, Product::Quorate(_))
    }

    /// Returns the client ports.
    pub(super) fn ports(&self) -> Vec<u16> {
        self.nodes.iter().map(|node| node.port).collect()
    }

    /// Ends a node as a crash would (SIGKILL).
    pub(super) fn kill(&mut self, at: usize) {
        if let Some(mut child) = self.nodes[at].child.take() {
            // The process may already be gone.
            let _ = child.crash();
        }
    }

    /// Reconnects a region, and restarts its node if it was killed.
    pub(super) fn restore(&mut self, region: usize) -> Outcome<()> {
        self.network.set_cut(region, false);
        if self.nodes[region].child.is_none() { self.spawn(region, &[]) } else { Ok(()) }
    }

    /// Changes Quorate's default space, once all nodes have joined.
    pub(super) fn alter(&mut self, settings: &str) -> Outcome<()> {
        self.until(|ports| ports.iter().try_for_each(|port| ask(*port, "PING").map(drop)))?;
        let command = format!("QUORATE SPACE ALTER default {settings}");
        self.until(|ports| ask(ports[EU], &command).map(drop))
    }

    /// Moves all leaders to eu, and waits until each has two followers.
    pub(super) fn lead_from_eu(&mut self) -> Outcome<()> {
        if !self.is_quorate() {
            return self.until(admin::move_etcd_leader_to_first);
        }
        self.alter("LEADERS eu")?;
        self.until(|ports| admin::led_shards(&ports[..=EU], 0).map(drop))
    }

    /// Waits until Quorate has spread its leaders evenly over the regions.
    pub(super) fn wait_until_balanced(&mut self) -> Outcome<()> {
        self.until(|ports| {
            let led = admin::led_shards(ports, 0)?;
            let is_even = led.iter().all(|a| led.iter().all(|b| a.abs_diff(*b) <= 2));
            if is_even { Ok(()) } else { Err(format!("the nodes lead {led:?} shards")) }
        })
    }

    /// Retries `attempt` with the client ports. Fails on timeout or if a node exits.
    pub(super) fn until<T>(&mut self, attempt: impl Fn(&[u16]) -> Outcome<T>) -> Outcome<T> {
        let deadline = Instant::now() + READY_TIMEOUT;
        loop {
            for node in &mut self.nodes {
                if let Some(Ok(Some(status))) = node.child.as_mut().map(|it| it.try_wait()) {
                    return Err(format!("a node exited: {status}{}", log_tail(&node.home)));
                }
            }
            match attempt(&self.ports()) {
                Err(_) if Instant::now() < deadline => thread::sleep(POLL),
                outcome => return outcome.map_err(|why| format!("timed out: {why}")),
            }
        }
    }

    fn spawn(&mut self, at: usize, more: &[String]) -> Outcome<()> {
        let (path, line, data_flag) = match self.product {
            Product::Quorate(program) => (&program.path, self.quorate_line(at, program), "--data"),
            Product::Etcd(etcd) => (&etcd.path, self.etcd_line(at), "--data-dir"),
        };
        let node = &mut self.nodes[at];
        let mut arguments: Vec<String> = line.split(' ').map(str::to_owned).collect();
        arguments.extend([data_flag.to_owned(), node.home.join("data").display().to_string()]);
        arguments.extend_from_slice(more);
        let child = launch_sharded(path, &arguments, &node.home)?;
        self.network.register(child.id(), node.region);
        node.child = Some(child);
        Ok(())
    }

    fn quorate_line(&self, at: usize, program: &Program) -> String {
        let Node { region, port, peer_port, relay, .. } = &self.nodes[at];
        format!(
            "serve --name n{at} --region {} --listen 127.0.0.1:{port} --peer-listen \
             127.0.0.1:{peer_port} --advertise 127.0.0.1:{} --memory 256mb --workers {}",
            REGIONS[*region],
            relay.address.port(),
            program.workers.unwrap_or(1)
        )
    }

    fn etcd_line(&self, at: usize) -> String {
        let url = |port: u16| format!("http://127.0.0.1:{port}");
        let member =
            |(at, node): (usize, &Node)| format!("n{at}={}", url(node.relay.address.port()));
        let members: Vec<_> = self.nodes.iter().enumerate().map(member).collect();
        let node = &self.nodes[at];
        let [client, peer, relay] = [node.port, node.peer_port, node.relay.address.port()].map(url);
        let round_trip = self.network.longest_round_trip();
        format!(
            "--name n{at} --listen-client-urls {client} --advertise-client-urls {client} \
             --listen-peer-urls {peer} --initial-advertise-peer-urls {relay} --initial-cluster {} \
             --pre-vote --heartbeat-interval {} --election-timeout {}",
            members.join(","),
            round_trip.as_millis(),
            (round_trip * ETCD_ELECTION_ROUND_TRIPS).as_millis()
        )
    }
}

impl Drop for Deployment<'_> {
    fn drop(&mut self) {
        for at in 0..self.nodes.len() {
            self.kill(at);
            // Lets the relays' threads end.
            self.network.set_cut(self.nodes[at].region, false);
            let _ = fs::remove_dir_all(&self.nodes[at].home);
        }
    }
}
