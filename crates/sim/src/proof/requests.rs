//! Times reads and writes from each region of users, one at a time.

use super::{ROTATION_WAITS_MAX, Trial, is_byzantine};
use crate::manual::Conn;
use crate::queue::{MILLISECOND, Micros};
use quorate_plan::{Latency, LatencyProof, Space};
use quorate_resp::Value;
use std::collections::BTreeMap;

impl Trial<'_> {
    pub(super) fn latency(&mut self) -> Result<Vec<LatencyProof>, String> {
        let mut all = Vec::new();
        for at in self.spaces.clone() {
            let space = &self.plan.spaces[at];
            let timing = self.timing(space, &[]);
            for region in self.report.users(at) {
                let (gateways, client_ms) = timing.gateways(region);
                let mut samples = Vec::new();
                for node in gateways {
                    samples.extend(self.samples(space, node)?);
                }
                let Latency { read_ms, write_ms } = Latency::mean(&samples);
                let measured =
                    Latency { read_ms: client_ms + read_ms, write_ms: client_ms + write_ms };
                all.push(LatencyProof {
                    space: space.name.clone(),
                    region: region.clone(),
                    predicted: timing.from(region),
                    measured,
                });
            }
        }
        Ok(all)
    }

    /// Returns one sample for each shard, or for each leader of a byzantine space.
    fn samples(&mut self, space: &Space, node: usize) -> Result<Vec<Latency>, String> {
        let (conn, mut samples) = (self.cluster.connect(0, node), Vec::new());
        for key in self.keys(space).into_values() {
            // The first requests open a session.
            self.sample(conn, &key)?;
            if is_byzantine(space) {
                samples = self.sample_each_leader(conn, &key, &space.groups[0].voters)?;
            } else {
                samples.push(self.sample(conn, &key)?);
            }
        }
        self.cluster.close(conn);
        Ok(samples)
    }

    fn sample_each_leader(
        &mut self,
        conn: Conn,
        key: &str,
        replicas: &[usize],
    ) -> Result<Vec<Latency>, String> {
        let mut by_leader = BTreeMap::new();
        for _ in 0..ROTATION_WAITS_MAX {
            let leader = self.cluster.byzantine_leader(replicas[0]);
            let sample = self.sample(conn, key)?;
            if leader.is_some() && leader == self.cluster.byzantine_leader(replicas[0]) {
                by_leader.entry(leader).or_insert(sample);
            }
            if by_leader.len() == replicas.len() {
                return Ok(by_leader.into_values().collect());
            }
            self.cluster.run_for(500 * MILLISECOND);
        }
        Err("some byzantine replica never led".into())
    }

    /// Each pause lets a command's messages reach all replicas.
    fn sample(&mut self, conn: Conn, key: &str) -> Result<Latency, String> {
        let write_ms = self.time(conn, &["SET", key, "1"])?;
        self.cluster.run_for(2 * self.slowest_step_us());
        let read_ms = self.time(conn, &["GET", key])?;
        self.cluster.run_for(2 * self.slowest_step_us());
        Ok(Latency { read_ms, write_ms })
    }

    fn time(&mut self, conn: Conn, command: &[&str]) -> Result<f64, String> {
        let start = self.cluster.now();
        match self.cluster.call(conn, command) {
            Some(Value::Error(why)) => return Err(format!("{} failed: {why}", command[0])),
            None => return Err(format!("{} got no reply", command[0])),
            Some(_) => {}
        }
        Ok((self.cluster.now() - start) as f64 / 1e3)
    }

    /// The longest round trip, and a sync.
    pub(super) fn slowest_step_us(&self) -> Micros {
        let (regions, it) = (self.plan.regions(), &self.report.assumptions);
        let round_trips = regions.iter().flat_map(|a| regions.iter().map(|b| it.between_ms(a, b)));
        ((round_trips.fold(it.other_zone_ms, f64::max) + it.sync_ms) * 1e3) as Micros
    }
}
