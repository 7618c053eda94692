//! Powers off each node, zone and region, and sees whether and when every shard accepts a write.

use super::{ROTATION_WAITS_MAX, Trial, is_byzantine};
use crate::manual::Conn;
use crate::queue::{MILLISECOND, Micros, SECOND};
use quorate_plan::{Domain, Failure, FailureProof};
use quorate_resp::Value;

/// Writes that have not resumed after this time, and [`TIMEOUT_STEPS`], count as stopped.
const TIMEOUT_US: Micros = 8 * SECOND;
const TIMEOUT_STEPS: u64 = 60;

const POLL_US: Micros = 20 * MILLISECOND;

/// A write that is repeated until it succeeds.
struct Probe {
    /// The index of its result.
    result: usize,
    conn: Conn,
    command: Vec<String>,
}

impl Trial<'_> {
    pub(super) fn failures(&mut self) -> Result<Vec<FailureProof>, String> {
        let all = Vec::from_iter(Domain::ALL.iter().flat_map(|it| self.plan.failures(*it)));
        let mut results = Vec::new();
        for (at, failure) in all.iter().enumerate() {
            // A zone with one node is tested once, as a zone.
            if all[at + 1..].iter().all(|larger| larger.nodes != failure.nodes) {
                results.extend(self.fail(failure)?);
            }
        }
        Ok(results)
    }

    fn fail(
        &mut self,
        Failure { domain, name, nodes: down, .. }: &Failure,
    ) -> Result<Vec<FailureProof>, String> {
        let (mut results, mut probes) = (Vec::new(), Vec::new());
        let result = |space, predicted_pause_s| FailureProof {
            failure: format!("{} {name}", domain.name()),
            space,
            predicted_pause_s,
            measured_pause_s: None,
        };
        let survivor = (0..self.cluster.nodes()).find(|node| !down.contains(node)).unwrap_or(0);
        for space in self.measured() {
            for (shard, key) in self.keys(space) {
                // Asking at a replica keeps the client's distance out of the pause.
                let holds =
                    |node: &usize| self.cluster.replicas(*node).iter().any(|it| it.shard == shard);
                let planned = space
                    .groups
                    .iter()
                    .flat_map(|it| &it.voters)
                    .copied()
                    .filter(|it| !down.contains(it));
                let node = planned
                    .min_by_key(|node| (self.cluster.leader(shard) != Some(*node), !holds(node)));
                let serves = |node: &usize| space.settings.is_served_by(&self.plan.nodes[*node]);
                let other =
                    (0..self.cluster.nodes()).filter(serves).min_by_key(|node| down.contains(node));
                let conn = self.cluster.connect(0, node.or(other).unwrap_or(survivor));
                probes.push(Probe {
                    result: results.len(),
                    conn,
                    command: vec!["SET".into(), key, "1".into()],
                });
            }
            let pause_s = (!space.stops_without(down)).then(|| self.timing(space, down).pause_s());
            results.push(result(Some(space.name.clone()), pause_s));
        }
        self.write(&probes);
        self.await_byzantine_leader(down, &probes);
        if let Some(map) = self.plan.map.as_ref().filter(|_| self.has_map) {
            let command =
                vec!["ACL".into(), "SETUSER".into(), format!("probe-{}", self.cluster.now())];
            probes.push(Probe {
                result: results.len(),
                conn: self.cluster.connect(0, survivor),
                command,
            });
            results.push(result(None, (!map.stops_without(down)).then_some(0.0)));
        }
        down.iter().for_each(|node| self.cluster.power_off(*node));
        let first = self.write(&probes);
        // The pause is what the first write takes longer than the next.
        let pauses = Vec::from_iter(probes.iter().zip(first).map(|(probe, first)| {
            (
                probe.result,
                first.and_then(|us| {
                    Some(us.saturating_sub(self.write(std::slice::from_ref(probe))[0]?))
                }),
            )
        }));
        for (at, result) in results.iter_mut().enumerate() {
            let longest = pauses
                .iter()
                .filter(|it| it.0 == at)
                .try_fold(0, |longest, it| Some(it.1?.max(longest)));
            result.measured_pause_s = longest.map(|us| us as f64 / 1e6);
        }
        probes.iter().for_each(|probe| self.cluster.close(probe.conn));
        down.iter().for_each(|node| self.cluster.start(*node));
        self.rest().map(|()| results)
    }

    /// Writes until a replica that is about to fail leads, which is the worst case.
    fn await_byzantine_leader(&mut self, down: &[usize], probes: &[Probe]) {
        let space = self.measured().into_iter().find(|it| is_byzantine(it));
        let replica = space.and_then(|it| it.groups[0].voters.iter().find(|it| down.contains(it)));
        let Some(&replica) = replica else { return };
        for _ in 0..ROTATION_WAITS_MAX {
            // The replica may not have executed the last block yet.
            self.cluster.run_for(SECOND / 2 + self.slowest_step_us());
            if self.cluster.byzantine_leader(replica).as_deref() == Some(self.cluster.name(replica))
            {
                return;
            }
            self.write(probes);
        }
    }

    /// Returns how long each probe took to succeed.
    fn write(&mut self, probes: &[Probe]) -> Vec<Option<Micros>> {
        let start = self.cluster.now();
        let end = start + TIMEOUT_US + TIMEOUT_STEPS * self.slowest_step_us();
        let mut times = vec![None; probes.len()];
        probes.iter().for_each(|probe| self.cluster.send(probe.conn, &probe.command));
        while times.contains(&None) && self.cluster.now() < end {
            self.cluster.run_for(POLL_US);
            for (probe, time) in probes.iter().zip(&mut times) {
                match self.cluster.reply(probe.conn) {
                    Some(reply) if matches!(reply.value, Value::Error(_)) => {
                        self.cluster.send(probe.conn, &probe.command);
                    }
                    Some(reply) => *time = Some(reply.at - start),
                    None => {}
                }
            }
        }
        times
    }
}
