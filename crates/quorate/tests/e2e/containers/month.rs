//! A month in the life of a StatefulSet: the manual's procedures and the usual accidents, under a load
//! whose acknowledged writes must all survive.

use super::engine::poll;
use super::kubernetes::Kubernetes;
use super::{PAGE, SECRET};
use crate::procedures::pages::{blocks, commands};
use crate::support::load::Load;
use crate::support::{Client, seed};
use std::collections::BTreeSet;

const PODS_MAX: usize = 5;

/// Acknowledged writes that show that the cluster serves.
const WRITES: u64 = 150;

const ALL_READY: &str = "kubectl rollout status statefulset quorate";

struct Operator {
    cluster: Kubernetes,
    /// The headings of the procedures that have not run yet.
    unused: BTreeSet<String>,
}

#[test]
#[ignore = "needs root and kubernetes-validate"]
fn a_month_of_operations_loses_no_acknowledged_write() {
    let procedures = blocks(PAGE).into_iter().filter(|it| it.language == "sh");
    let unused = procedures.map(|it| it.heading).collect();
    let mut operator = Operator { cluster: Kubernetes::new(PODS_MAX), unused };
    operator.cluster.kubectl("kubectl apply -f packaging/kubernetes");
    operator.expect_health();
    assert_eq!(operator.client(0).line("ACL SETUSER app on >pw ~* +@all").text(), "OK");
    let places = operator.cluster.engine.network.places();
    let addresses = Vec::from_iter(places[..PODS_MAX].iter().map(|it| it.client));
    let load = Load::light(&addresses, seed(), ["app", "pw"]);

    let weeks: [fn(&mut Operator, &Load); 4] = [
        Operator::rotate_secrets,
        Operator::suffer_failures,
        Operator::replace_disks,
        Operator::scale,
    ];
    for week in weeks {
        load.wait_for(WRITES);
        week(&mut operator, &load);
        operator.expect_health();
        operator.follow("Back up");
    }
    let mut books = load.stop();
    books.check(&mut operator.client(4));

    operator.follow("Back up");
    operator.cluster.kubectl("kubectl scale statefulset quorate --replicas 0");
    (0..PODS_MAX)
        .for_each(|at| operator.cluster.engine.replace_volume(&format!("data-quorate-{at}")));
    operator.cluster.secret["password"] = "not that of the backup".into();
    operator.follow("Found a set from a backup");
    // Readiness says that the restored pod is no longer needed.
    operator.cluster.engine.kill(0);
    books.check(&mut operator.client(2));
    operator.cluster.start(0);
    operator.expect_health();
    assert_eq!(operator.unused, BTreeSet::new());
}

impl Operator {
    fn rotate_secrets(&mut self, _: &Load) {
        self.cluster.secret["password"] = "another password".into();
        self.cluster.secret["cluster-secret"] = "fedcba9876543210".into();
        self.follow("Change a secret");
        for at in 0..3 {
            assert!(self.client(at).call(&["AUTH", SECRET]).is_error());
        }
    }

    /// A host crashes, one is cut off, and then all lose power.
    fn suffer_failures(&mut self, load: &Load) {
        self.cluster.engine.kill(0);
        self.expect_service_without(0, load);
        self.cluster.start(0);
        self.cluster.kubectl(ALL_READY);

        let ([_, live, ready], engine) = (self.cluster.probes(), &self.cluster.engine);
        engine.network.cut(1);
        poll(|| engine.probe(1, &ready).err().ok_or("a pod that is cut off is ready".into()));
        poll(|| engine.probe(1, &live));
        self.expect_service_without(1, load);
        self.cluster.engine.network.heal(1);
        self.cluster.kubectl(ALL_READY);

        (0..3).for_each(|at| self.cluster.engine.kill(at));
        (0..3).for_each(|at| self.cluster.start(at));
    }

    /// Each disk goes as soon as the probes allow it.
    fn replace_disks(&mut self, _: &Load) {
        self.follow("Replace a volume");
        for pod in ["quorate-0", "quorate-2"] {
            for line in commands(PAGE, "Replace a volume") {
                self.cluster.kubectl(&line.replace("quorate-1", pod));
            }
        }
    }

    /// Scales down by mistake and then properly, and each time up again on the kept volumes.
    fn scale(&mut self, load: &Load) {
        self.follow("Scale up");
        self.expect_health();
        self.cluster.kubectl("kubectl scale statefulset quorate --replicas 3");
        self.follow("Scale up");
        self.follow("Scale down");
        self.expect_health();
        load.wait_for(WRITES);
        self.follow("Scale up");
    }

    fn follow(&mut self, heading: &str) {
        self.unused.remove(heading);
        commands(PAGE, heading).iter().for_each(|line| self.cluster.kubectl(line));
    }

    fn expect_health(&mut self) {
        self.cluster.kubectl(ALL_READY);
        self.cluster.engine.wait_until_healthy(0, self.cluster.replicas);
    }

    fn expect_service_without(&mut self, lost: usize, load: &Load) {
        load.wait_for(WRITES);
        (0..3).filter(|at| *at != lost).for_each(|at| self.cluster.wait_until_ready(at));
    }

    /// Logs in with the Secret's password.
    fn client(&self, at: usize) -> Client {
        let mut client = self.cluster.engine.client(at);
        let password = self.cluster.secret["password"].as_str().expect("a password");
        assert_eq!(client.call(&["AUTH", password]).text(), "OK");
        client
    }
}
