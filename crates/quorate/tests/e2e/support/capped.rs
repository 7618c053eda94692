//! Nodes that start under a limit of the operating system.

use super::node::Launch;
use super::{Client, Node, eventually, free_addresses};
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use tempfile::TempDir;

/// One node, or a cluster.
pub(crate) struct Capped {
    pub(crate) nodes: Vec<Node>,
    // Dropped after the nodes.
    groups: Vec<Group>,
    dir: TempDir,
}

/// A memory cgroup.
struct Group(PathBuf);

impl Capped {
    /// Starts nodes that the kernel kills if they use more than `mib`. That needs root.
    pub(crate) fn to_memory(count: usize, mib: u64, args: &[&str]) -> Self {
        let mut capped = Self::empty();
        let name = capped.dir.path().file_name().expect("it has a name").display().to_string();
        capped.groups =
            (0..count).map(|at| Group::new(&format!("quorate{name}-{at}"), mib)).collect();
        let join = |it: &Group| format!("echo $$ >{}/cgroup.procs", it.0.display());
        let preludes = Vec::from_iter(capped.groups.iter().map(join));
        capped.start(&preludes, args)
    }

    /// Starts nodes, each from a shell that has run its `prelude`.
    pub(crate) fn after(preludes: &[String], args: &[&str]) -> Self {
        Self::empty().start(preludes, args)
    }

    fn empty() -> Self {
        Self { nodes: Vec::new(), groups: Vec::new(), dir: TempDir::new().expect("a directory") }
    }

    fn start(mut self, preludes: &[String], args: &[&str]) -> Self {
        let addresses = free_addresses(2 * preludes.len());
        let (clients, peers) = addresses.split_at(preludes.len());
        let list =
            Vec::from_iter(peers.iter().zip(1..).map(|(it, id)| format!("{id}={it}"))).join(",");
        for (at, prelude) in preludes.iter().enumerate() {
            let mut launch = Launch::new(&self.dir.path().join(format!("data{at}")), args);
            let script = self.dir.path().join(format!("start{at}"));
            let text =
                format!("#!/bin/sh -e\n{prelude}\nexec {} \"$@\"\n", launch.program.display());
            fs::write(&script, text).expect("a file of ours");
            fs::set_permissions(&script, fs::Permissions::from_mode(0o700))
                .expect("a file of ours");
            launch.program = script;
            if preludes.len() > 1 {
                launch
                    .args
                    .extend(["--peers", &list, "--node", &(at + 1).to_string()].map(Into::into));
            }
            self.nodes.push(Node::launch(clients[at], launch));
        }
        self.assert_serves("the start");
        self
    }

    /// Connects to one of the nodes.
    pub(crate) fn client(&self, nth: usize) -> Client {
        self.nodes[nth % self.nodes.len()].client()
    }

    /// Asserts that every node is alive and takes a write.
    pub(crate) fn assert_serves(&self, after: &str) {
        for node in &self.nodes {
            assert!(
                super::node::answers(node.address),
                "a node has died of {after}: {}",
                node.stderr()
            );
            eventually(after, || node.client().line("INCR alive").number());
        }
    }
}

impl Group {
    fn new(name: &str, mib: u64) -> Self {
        let own = fs::read_to_string("/proc/self/cgroup").expect("this is Linux");
        let version_1 = own.lines().find_map(|line| Some(line.split_once(":memory:/")?.1));
        let top = Path::new("/sys/fs/cgroup");
        let (parent, limit) = match version_1 {
            Some(own) => (top.join("memory").join(own), "memory.limit_in_bytes"),
            None => (top.into(), "memory.max"),
        };
        let group = Self(parent.join(name));
        fs::create_dir(&group.0).expect("root may create a cgroup");
        fs::write(group.0.join(limit), (mib << 20).to_string()).expect("root may limit memory");
        // Only machines with swap have these.
        let _ = fs::write(group.0.join("memory.swap.max"), "0");
        let _ = fs::write(group.0.join("memory.swappiness"), "0");
        group
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        let _ = fs::remove_dir(&self.0);
    }
}
