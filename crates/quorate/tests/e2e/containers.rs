//! The files for Compose and Kubernetes. Their commands and environments run in network namespaces.

use crate::support::network::Network;
use crate::support::node::{quorate, without_settings};
use crate::support::{Client, TIMEOUT, alone, eventually, http};
use quorate_rig::Start as _;
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::process::{Command, Stdio};
use tempfile::TempDir;

const SECRET: &str = "0123456789abcdef";

struct Container {
    /// The first is the node's name, and the last is announced to clients.
    hosts: Vec<String>,
    args: Vec<String>,
    environment: BTreeMap<String, String>,
}

#[test]
#[ignore = "needs root and docker-compose"]
fn the_compose_file_forms_one_cluster() {
    let config: Value =
        serde_json::from_slice(&shell("docker-compose config --format json")).unwrap();
    let containers =
        config["services"].as_object().unwrap().iter().map(|(name, service)| Container {
            hosts: vec![name.clone()],
            args: serde_json::from_value(service["command"].clone()).unwrap(),
            environment: serde_json::from_value(service["environment"].clone()).unwrap(),
        });
    survives_a_lost_volume(&Vec::from_iter(containers), &[]);
}

#[test]
#[ignore = "needs root and kubernetes-validate"]
fn the_kubernetes_manifests_form_one_cluster() {
    shell("kubernetes-validate --strict kubernetes/*.yaml");
    let to_json = "import json, sys, yaml; print(json.dumps(list(yaml.safe_load_all(sys.stdin))))";
    let json = shell(&format!(
        "(cat kubernetes/secret.yaml; echo ---; cat kubernetes/quorate.yaml) | python3 -c '{to_json}'"
    ));
    let objects: Vec<Value> = serde_json::from_slice(&json).unwrap();
    let (secret, set, text) =
        (&objects[0], objects.last().unwrap(), |it: &Value| it.as_str().unwrap().to_owned());
    let container = &set["spec"]["template"]["spec"]["containers"][0];
    let pods = (0..set["spec"]["replicas"].as_u64().unwrap()).map(|n| {
        let pod = format!("{}-{n}", text(&set["metadata"]["name"]));
        let mut environment = BTreeMap::<String, String>::new();
        for variable in container["env"].as_array().unwrap() {
            let from = &variable["valueFrom"];
            let value = match (
                from["fieldRef"]["fieldPath"].as_str(),
                from["secretKeyRef"]["key"].as_str(),
            ) {
                (Some("metadata.name"), _) => pod.clone(),
                (Some("metadata.namespace"), _) => "default".into(),
                (_, Some(key)) if secret["stringData"][key].is_string() => SECRET.into(),
                _ => environment.iter().fold(text(&variable["value"]), |it, (name, value)| {
                    it.replace(&format!("$({name})"), value)
                }),
            };
            environment.insert(text(&variable["name"]), value);
        }
        let host = format!("{pod}.{}", text(&set["spec"]["serviceName"]));
        let args = serde_json::from_value(container["args"].clone()).unwrap();
        Container { hosts: vec![pod, host.clone(), host + ".default.svc"], args, environment }
    });
    let probes = ["startupProbe", "livenessProbe", "readinessProbe"]
        .map(|it| text(&container[it]["httpGet"]["path"]));
    survives_a_lost_volume(&Vec::from_iter(pods), &probes);
}

fn survives_a_lost_volume(containers: &[Container], probes: &[String]) {
    let (_turn, network, dir) =
        (alone(), Network::new(), TempDir::new().expect("a temporary directory"));
    let (places, path) =
        (network.places(), |name: &str, at: usize| dir.path().join(format!("{name}{at}")));
    let hosts = places
        .iter()
        .zip(containers)
        .map(|(place, it)| format!("{} {}\n", place.peer.ip(), it.hosts.join(" ")));
    fs::write(path("hosts", 0), String::from_iter(hosts)).expect("a hosts file");
    let quorate_in = |at: usize| {
        let mut command = Command::new("ip");
        without_settings(&mut command)
            .args([
                "netns",
                "exec",
                places[at].namespace.as_ref().expect("a namespace"),
                "unshare",
                "--mount",
            ])
            .args(["sh", "-c", r#"mount --bind "$0" /etc/hosts && exec "$@""#])
            .arg(path("hosts", 0))
            .arg(quorate().get_program())
            .env("QUORATE_DATA", path("volume", at))
            .envs(&containers[at].environment);
        command
    };
    let start = |at: usize| {
        quorate_in(at)
            .args(&containers[at].args)
            .stdout(Stdio::null())
            .stderr(fs::File::create(path("log", at)).expect("a log file"))
            .start()
            .expect("the node starts")
    };
    let waits = |at| {
        eventually("it waits", || {
            fs::read_to_string(path("log", at)).ok()?.find("cannot join or found")
        })
    };
    let client = |at: usize| {
        eventually("three nodes are healthy", || {
            let status = quorate_in(at).arg("status").output().expect("the command starts");
            let page = String::from_utf8_lossy(&status.stdout);
            (status.status.success()
                && containers.iter().all(|it| page.contains(&it.hosts[0]))
                && !page.contains("-lost-"))
            .then_some(())
        });
        let mut client = Client::connect(places[at].client, TIMEOUT).expect("the node listens");
        assert!(client.line("GET k").text().starts_with("NOAUTH"));
        assert_eq!(
            [client.call(&["AUTH", SECRET]).text(), client.line("SELECT 1").text()],
            ["OK"; 2]
        );
        client
    };

    let early = [start(2), start(0)];
    waits(0);
    let last = start(1);
    assert_eq!(client(1).line("SET k v").text(), "OK");
    let master = client(2).line("SENTINEL get-master-addr-by-name mymaster");
    assert_eq!(Some(&master.items()[0].text()), containers[0].hosts.last());
    for probe in probes {
        assert_eq!(http::get(SocketAddr::new(places[0].client.ip(), 9121), probe).0, 200);
    }

    drop((early, last));
    fs::remove_dir_all(path("volume", 0)).expect("the volume exists");
    let _founder = start(0);
    waits(0);
    let _others = [start(1), start(2)];
    assert_eq!(client(0).line("GET k").text(), "v");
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
