//! `quorate dev`: runs three nodes on loopback as child processes.

use crate::scratch::serve_command;
use clap::Args;
use quorate_client::address::CLIENT_PORT;
use quorate_client::args::{At, seconds_flag};
use quorate_client::connection::Cause;
use quorate_client::health::problems;
use quorate_client::os::{random, stop_on_signal};
use quorate_client::output;
use quorate_client::survey::Survey;
use rustix::process::{Pid, Signal, kill_process};
use std::fs::{self, File};
use std::io;
use std::net::{Ipv4Addr, TcpListener};
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Child, Command, ExitCode, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

const NODES: u16 = 3;
const TO_PEER_PORT: u16 = 1_000;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How long `quorate dev` waits for a healthy cluster.
/// At the bound: it says so, and leaves the nodes running.
const START_TIMEOUT: Duration = Duration::from_secs(60);

const HELP: &str = "\
Each node is a real process with its own directory, log and pid file. Kill one to watch a failover:

  kill -9 $(cat quorate-dev/n2.pid)

Ctrl-C stops all three. The data stays for the next start; delete the directory to start afresh. \
The nodes ignore QUORATE_ variables.";

/// The options of `quorate dev`.
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub(crate) struct DevArgs {
    /// First of three client ports; the peer ports are 1000 higher [default: as before, or 6379]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..=64_533))]
    port: Option<u16>,
    /// First of three dashboard ports
    #[arg(long, value_name = "PORT", default_value_t = 9121, value_parser = clap::value_parser!(u16).range(1..=65_533))]
    http: u16,
    /// Directory of the nodes
    #[arg(long, value_name = "DIR", default_value = "quorate-dev")]
    data: PathBuf,
    /// How long a node that has ended stays down
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = seconds_flag)]
    restart_after: u64,
}

/// Runs `quorate dev`.
pub(crate) fn dev(args: &DevArgs) -> ExitCode {
    quorate_server::restrict_new_files();
    output::end(run(args).map(|()| format!("Stopped. The data is in {}.", args.data.display())))
}

fn run(args: &DevArgs) -> Result<(), String> {
    let failed = |error: io::Error| format!("cannot run nodes in {}: {error}", args.data.display());
    let port = choose_port(args)?;
    let stop = Arc::<AtomicBool>::default();
    stop_on_signal(Arc::clone(&stop)).map_err(failed)?;
    let mut cluster = Cluster::start(args, port).map_err(failed)?;
    let at = At { nodes: (port..port + NODES).map(local).collect(), secured: Default::default() };
    eprintln!("Waiting for the nodes; `quorate status --at {}` shows their state.", at.nodes[0]);
    let (began, mut is_announced) = (Instant::now(), false);
    while !stop.load(Ordering::Relaxed) {
        for node in &mut cluster.0 {
            node.supervise(Duration::from_secs(args.restart_after.max(1))).map_err(failed)?;
            if node.child.is_none() && !is_announced {
                let log = fs::read_to_string(node.file("log")).unwrap_or_default();
                return Err(format!(
                    "{} did not start: {}",
                    node.name,
                    log.lines().last().unwrap_or_default()
                ));
            }
        }
        if !is_announced && let Some(state) = state(&at, began) {
            announce(args, &at, port, state);
            is_announced = true;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

fn local(port: u16) -> String {
    format!("127.0.0.1:{port}")
}

/// Returns the first client port, having checked that no other program has any of the ports.
fn choose_port(args: &DevArgs) -> Result<u16, String> {
    let stored =
        fs::read_to_string(args.data.join("port")).ok().and_then(|it| it.trim().parse().ok());
    let stored = stored.filter(|port| *port <= u16::MAX - TO_PEER_PORT - (NODES - 1));
    let port = args.port.or(stored).unwrap_or(CLIENT_PORT);
    if let Some(stored) = stored.filter(|it| *it != port) {
        return Err(format!(
            "the cluster in {} has --port {stored}; for another port, use another --data",
            args.data.display()
        ));
    }
    if [port, port + TO_PEER_PORT].iter().any(|first| first.abs_diff(args.http) < NODES) {
        return Err(format!(
            "the nodes' ports overlap the dashboards', which begin at {}; choose another --port or --http",
            args.http
        ));
    }
    let mut held = Vec::new();
    for (first, flag) in [(port, "--port"), (port + TO_PEER_PORT, "--port"), (args.http, "--http")]
    {
        for port in (0..NODES).map(|n| first + n) {
            held.push(TcpListener::bind((Ipv4Addr::LOCALHOST, port)).map_err(|error| {
                format!("cannot use port {port}: {error}; stop what listens there, or choose another {flag}")
            })?);
        }
    }
    Ok(port)
}

/// Describes the cluster, once there is no reason to wait for it any longer.
fn state(at: &At, began: Instant) -> Option<&'static str> {
    let survey = Survey::take(at);
    if survey.members().len() >= NODES.into() && problems(&survey).is_empty() {
        Some("healthy")
    } else if survey
        .nodes
        .iter()
        .any(|it| it.answer.as_ref().is_err_and(|it| it.cause == Cause::LoginRejected))
    {
        Some("protected by a password")
    } else {
        (began.elapsed() > START_TIMEOUT).then_some("not healthy; `quorate status` says why")
    }
}

fn announce(args: &DevArgs, at: &At, port: u16, state: &str) {
    let flag = if port == CLIENT_PORT { String::new() } else { format!(" -p {port}") };
    println!("\n  Three nodes, {state}\n");
    println!("  clients     {}", at.nodes.join(", "));
    println!("  dashboard   http://{}/ (also on the next two ports)", local(args.http));
    println!("  data, logs  {}\n", args.data.display());
    println!("  Try it:     quorate cli{flag} set greeting hello\n  Stop it:    Ctrl-C\n");
}

/// The nodes, which stop when this is dropped.
struct Cluster(Vec<Node>);

impl Cluster {
    fn start(args: &DevArgs, port: u16) -> io::Result<Self> {
        fs::create_dir_all(&args.data)?;
        let secret = args.data.join("secret");
        if !secret.exists() {
            fs::write(&secret, format!("{:016x}{:016x}\n", random()?, random()?))?;
            fs::write(args.data.join("port"), format!("{port}\n"))?;
        }
        let peers = Vec::from_iter((0..NODES).map(|n| local(port + TO_PEER_PORT + n)));
        let mut cluster = Self(Vec::new());
        for (n, peer) in (0..NODES).zip(&peers) {
            let name = format!("n{}", n + 1);
            let data = args.data.join(&name);
            let mut command = serve_command(&std::env::current_exe()?);
            command
                .args([
                    "--stop-with-parent",
                    "--name",
                    &name,
                    "--workers",
                    "1",
                    "--memory",
                    "512mb",
                ])
                .args(["--listen", &(port + n).to_string(), "--http", &local(args.http + n)])
                .args(["--peer-listen", peer, "--members", &peers.join(",")])
                .arg("--cluster-secret-file")
                .arg(&secret)
                .arg("--data")
                .arg(&data)
                .stdin(Stdio::null())
                // Ctrl-C must not reach it too, since a second signal interrupts its shutdown.
                .process_group(0);
            let mut node = Node { name, data, command, child: None, ended: Instant::now() };
            node.start()?;
            cluster.0.push(node);
        }
        Ok(cluster)
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for child in self.0.iter().flat_map(|node| &node.child) {
            // The user may have paused it.
            let _ = [Signal::TERM, Signal::CONT].map(|it| kill_process(Pid::from_child(child), it));
        }
        for node in &mut self.0 {
            let _ = node.child.as_mut().map(Child::wait);
            let _ = fs::remove_file(node.file("pid"));
        }
    }
}

struct Node {
    name: String,
    data: PathBuf,
    command: Command,
    child: Option<Child>,
    ended: Instant,
}

impl Node {
    fn file(&self, extension: &str) -> PathBuf {
        self.data.with_extension(extension)
    }

    fn start(&mut self) -> io::Result<()> {
        let log = File::options().create(true).append(true).open(self.file("log"))?;
        let pid =
            self.child.insert(self.command.stdout(log.try_clone()?).stderr(log).spawn()?).id();
        fs::write(self.file("pid"), format!("{pid}\n"))
    }

    fn supervise(&mut self, pause: Duration) -> io::Result<()> {
        if let Some(child) = &mut self.child {
            if let Some(status) = child.try_wait()? {
                (self.child, self.ended) = (None, Instant::now());
                let _ = fs::remove_file(self.file("pid"));
                println!(
                    "{} has ended ({status}); its log is {}",
                    self.name,
                    self.file("log").display()
                );
            }
        } else if self.ended.elapsed() >= pause {
            println!("restarting {}", self.name);
            self.start()?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlapping_ports_are_not_blamed_on_another_program() {
        for port in [9_119, 9_123, 8_121] {
            let args =
                DevArgs { port: Some(port), http: 9_121, data: "missing".into(), restart_after: 0 };
            assert!(choose_port(&args).unwrap_err().contains("overlap"));
        }
    }
}
