//! The files for Compose and Kubernetes. Their commands, environments and probes run in network
//! namespaces.

mod engine;
mod kubernetes;
mod month;

use crate::support::eventually;
use engine::{Container, Engine};
use kubernetes::Kubernetes;
use serde_json::{Value, from_value};
use std::process::Command;

pub(crate) const PAGE: &str = "docs/containers.md";

const SECRET: &str = "0123456789abcdef";

#[test]
#[ignore = "needs root and docker-compose"]
fn the_compose_file_forms_one_cluster() {
    let config: Value =
        serde_json::from_slice(&shell("docker-compose config --format json")).unwrap();
    let mut engine = Engine::new(3);
    let containers =
        config["services"].as_object().unwrap().iter().map(|(name, service)| Container {
            hosts: vec![name.clone()],
            args: from_value(service["command"].clone()).unwrap(),
            environment: from_value(service["environment"].clone()).unwrap(),
            mounts: vec![("/data".into(), engine.volume(&format!("data-{name}")))],
        });
    let containers = Vec::from_iter(containers);
    let check: Vec<String> =
        from_value(config["services"]["quorate-1"]["healthcheck"]["test"].clone()).unwrap();
    survives_a_lost_volume(&mut engine, &containers, |engine, at| {
        engine.exec(at, &check[1..]).is_ok()
    });
}

#[test]
#[ignore = "needs root and kubernetes-validate"]
fn the_kubernetes_manifests_form_one_cluster() {
    shell("kubernetes-validate --strict kubernetes/*.yaml kubernetes/jobs/*.yaml");
    three_pods(Kubernetes::new(3));
}

#[test]
#[ignore = "needs root, IPv6 and kubernetes-validate"]
fn pods_with_only_ipv6_addresses_form_one_cluster() {
    let mut cluster = Kubernetes::new(3);
    cluster.engine.has_ipv6 = true;
    three_pods(cluster);
}

#[test]
#[ignore = "needs root and kubernetes-validate"]
fn a_pod_does_not_start_with_an_empty_password() {
    let mut cluster = Kubernetes::new(1);
    cluster.secret["password"] = "".into();
    cluster.start(0);
    eventually("it exits", || cluster.engine.has_exited(0).then_some(()));
    assert!(cluster.engine.log(0).contains("the file is empty"));
}

fn three_pods(mut cluster: Kubernetes) {
    let (pods, probes) = ([0, 1, 2].map(|at| cluster.pod(at)), cluster.probes());
    survives_a_lost_volume(&mut cluster.engine, &pods, |engine, at| {
        probes.iter().all(|path| engine.passes(at, path))
    });
}

fn survives_a_lost_volume(
    engine: &mut Engine,
    containers: &[Container],
    is_ready: impl Fn(&Engine, usize) -> bool,
) {
    let start = |engine: &mut Engine, at: usize| engine.start(at, containers[at].clone());
    let start_founder = |engine: &mut Engine| {
        let before = engine.log(0).len();
        start(engine, 0);
        eventually("it waits", || engine.log(0)[before..].find("cannot join or found"));
        assert!(!is_ready(engine, 0));
    };
    let client = |engine: &Engine, at: usize| {
        let page = engine.wait_until_healthy(at, 3);
        assert!(
            containers.iter().all(|it| page.contains(&it.hosts[0])) && !page.contains("-lost-"),
            "{page}"
        );
        eventually("it is ready", || is_ready(engine, at).then_some(()));
        let mut client = engine.client(at);
        assert!(client.line("GET k").text().starts_with("NOAUTH"));
        assert_eq!(
            [client.call(&["AUTH", SECRET]).text(), client.line("SELECT 1").text()],
            ["OK"; 2]
        );
        assert!(client.line("CLIENT INFO").text().contains(" addr=198.18."));
        client
    };

    start(engine, 2);
    start_founder(engine);
    start(engine, 1);
    assert_eq!(client(engine, 1).line("SET k v").text(), "OK");
    let master = client(engine, 2).line("SENTINEL get-master-addr-by-name mymaster");
    assert_eq!(Some(&master.items()[0].text()), containers[0].hosts.last());

    (0..3).for_each(|at| engine.kill(at));
    engine.replace_volume(&format!("data-{}", containers[0].hosts[0]));
    start_founder(engine);
    (1..3).for_each(|at| start(engine, at));
    assert_eq!(client(engine, 0).line("GET k").text(), "v");
    let token = engine.exec(0, &["quorate", "cluster", "token"]).expect("a token");
    assert!(token.contains("add: --listen") && token.contains(&containers[0].args[2]), "{token}");
    assert!(!engine.log(1).contains("chmod"));
}

/// Runs a command in `packaging/`.
fn shell(line: &str) -> Vec<u8> {
    let output = Command::new("sh")
        .args(["-c", line])
        .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../../packaging"))
        .envs([("CLUSTER_SECRET", SECRET), ("PASSWORD", SECRET)])
        .output()
        .expect("the shell starts");
    assert!(output.status.success(), "{line}: {output:?}");
    output.stdout
}
