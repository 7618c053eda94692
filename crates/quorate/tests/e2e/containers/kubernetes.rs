//! Emulates the controllers of StatefulSets and jobs, and the manual's `kubectl` commands.
//!
//! `minReadySeconds` and the `preStop` delay are left out, so that safety rests on the probes alone.

use super::engine::{Container, Engine, poll};
use super::{SECRET, shell};
use serde_json::Value;
use std::collections::BTreeMap;

pub(super) struct Kubernetes {
    pub(super) engine: Engine,
    /// The values of the Secret.
    pub(super) secret: Value,
    pub(super) replicas: usize,
    set: Value,
    /// The namespace of jobs, after those of the pods.
    job: usize,
    /// A claim that is deleted once its pod is.
    deleted_claim: Option<String>,
}

impl Kubernetes {
    pub(super) fn new(pods_max: usize) -> Self {
        let mut secret = last_object("kubernetes/secret.yaml")["stringData"].take();
        secret.as_object_mut().expect("a map").values_mut().for_each(|it| *it = SECRET.into());
        let (engine, set) = (Engine::new(pods_max + 1), last_object("kubernetes/quorate.yaml"));
        Self { engine, secret, replicas: 0, set, job: pods_max, deleted_claim: None }
    }

    pub(super) fn kubectl(&mut self, line: &str) {
        println!("{line}");
        let number = |word: &str| word.trim_start_matches("quorate-").parse().expect("a number");
        match Vec::from_iter(line.split(' '))[1..] {
            ["apply", "-f", "packaging/kubernetes"] => {
                self.set = last_object("kubernetes/quorate.yaml");
                self.scale(number(&self.set["spec"]["replicas"].to_string()));
            }
            ["apply", "-f", file] if file.contains("/jobs/") => self.run_job(file),
            ["scale", "statefulset", "quorate", "--replicas", count] => self.scale(number(count)),
            ["rollout", "status", "statefulset", "quorate"] => {
                (0..self.replicas).for_each(|at| self.wait_until_ready(at));
            }
            ["rollout", "restart", "statefulset", "quorate"] => self.restart(),
            ["set", "env", "statefulset/quorate", assignment] => self.set_variable(assignment),
            ["delete", "pvc", claim, "--wait=false"] => self.deleted_claim = Some(claim.into()),
            ["delete", "pod", pod] => self.delete_pod(number(pod)),
            ["exec", pod, "--", ref words @ ..] => {
                self.engine.exec(number(pod), words).unwrap_or_else(|said| panic!("{said}"));
            }
            // The other commands are synchronous here.
            ["wait", ..]
            | ["delete", "job", _]
            | ["apply", "-f", "packaging/kubernetes/secret.yaml"] => {}
            _ => panic!("not emulated: {line}"),
        }
    }

    pub(super) fn start(&mut self, at: usize) {
        self.engine.start(at, self.pod(at));
    }

    pub(super) fn wait_until_ready(&mut self, at: usize) {
        poll(|| {
            assert!(!self.engine.has_exited(at), "pod {at} has exited");
            self.probes().iter().try_for_each(|path| self.engine.probe(at, path))
        });
    }

    /// Returns the paths of the startup, liveness and readiness probes.
    pub(super) fn probes(&self) -> [String; 3] {
        let container = &self.set["spec"]["template"]["spec"]["containers"][0];
        ["startupProbe", "livenessProbe", "readinessProbe"]
            .map(|it| text(&container[it]["httpGet"]["path"]))
    }

    pub(super) fn pod(&self, at: usize) -> Container {
        let name = format!("{}-{at}", text(&self.set["metadata"]["name"]));
        let host = format!("{name}.{}", text(&self.set["spec"]["serviceName"]));
        let mut container = self.container(&name, &self.set["spec"]["template"]["spec"]);
        container.hosts.extend([host.clone(), host + ".default.svc"]);
        container
    }

    fn scale(&mut self, replicas: usize) {
        (replicas..self.replicas).for_each(|at| self.engine.stop(at));
        (self.replicas..replicas).for_each(|at| self.start(at));
        self.replicas = replicas;
    }

    fn restart(&mut self) {
        for at in (0..self.replicas).rev() {
            self.delete_pod(at);
            self.wait_until_ready(at);
        }
    }

    fn set_variable(&mut self, assignment: &str) {
        let (name, value) = assignment.split_once('=').expect("NAME=VALUE");
        let all = self.set["spec"]["template"]["spec"]["containers"][0]["env"].as_array_mut();
        let variable = all.into_iter().flatten().find(|it| it["name"] == name);
        let variable = variable.expect("the manifest has this variable");
        if variable["value"] != value {
            variable["value"] = value.into();
            self.restart();
        }
    }

    fn delete_pod(&mut self, at: usize) {
        self.engine.stop(at);
        if let Some(claim) = self.deleted_claim.take() {
            self.engine.replace_volume(&claim);
        }
        self.start(at);
    }

    /// Runs a Job, or a CronJob once.
    fn run_job(&mut self, file: &str) {
        let object = last_object(&format!("../{file}"));
        let job = object["spec"].get("jobTemplate").unwrap_or(&object);
        self.engine.start(self.job, self.container("job", &job["spec"]["template"]["spec"]));
        self.engine.wait_for_success(self.job);
    }

    fn container(&self, name: &str, pod: &Value) -> Container {
        let container = &pod["containers"][0];
        let mount = |mount: &Value| {
            let volume = items(&pod["volumes"]).find(|it| it["name"] == mount["name"]);
            let volume = volume.unwrap_or(&Value::Null);
            let own = format!("{}-{name}", text(&mount["name"]));
            let path = self
                .engine
                .volume(volume["persistentVolumeClaim"]["claimName"].as_str().unwrap_or(&own));
            for item in items(&volume["secret"]["items"]) {
                let value = text(&self.secret[text(&item["key"])]);
                std::fs::write(path.join(text(&item["path"])), value).expect("a directory of ours");
            }
            (text(&mount["mountPath"]), path)
        };
        Container {
            hosts: vec![name.into()],
            args: items(&container["args"]).map(text).collect(),
            environment: self.environment(name, container),
            mounts: items(&container["volumeMounts"]).map(mount).collect(),
        }
    }

    fn environment(&self, name: &str, container: &Value) -> BTreeMap<String, String> {
        let mut all = BTreeMap::<String, String>::new();
        for variable in items(&container["env"]) {
            let from = &variable["valueFrom"];
            let field = from["fieldRef"]["fieldPath"]
                .as_str()
                .or(from["resourceFieldRef"]["resource"].as_str());
            let value = match (field, from["secretKeyRef"]["key"].as_str()) {
                (Some("metadata.name"), _) => name.into(),
                (Some("metadata.namespace"), _) => "default".into(),
                (Some("requests.cpu"), _) => text(&container["resources"]["requests"]["cpu"]),
                (_, Some(key)) => text(&self.secret[key]),
                _ => all.iter().fold(text(&variable["value"]), |it, (name, value)| {
                    it.replace(&format!("$({name})"), value)
                }),
            };
            all.insert(text(&variable["name"]), value);
        }
        all
    }
}

fn last_object(file: &str) -> Value {
    let to_json =
        "import json, sys, yaml; print(json.dumps(list(yaml.safe_load_all(sys.stdin))[-1]))";
    serde_json::from_slice(&shell(&format!("python3 -c '{to_json}' < {file}"))).expect("JSON")
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn text(value: &Value) -> String {
    value.as_str().expect("the manifest has this text").to_owned()
}
