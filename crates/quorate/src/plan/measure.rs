//! `quorate plan --measure`: the CPU time of requests, on temporary nodes of this machine.

use crate::scratch::{Process, Scratch, free_addresses, serve_command};
use quorate_client::args::{At, Secured};
use quorate_client::health::problems;
use quorate_client::login::Login;
use quorate_client::os::random;
use quorate_client::survey::Survey;
use quorate_connection::Connection;
use quorate_plan::CpuSample;
use quorate_resp::Value;
use std::fs::{self, File};
use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

/// Each size of value, and the writes of each client.
const SIZES: [(usize, usize); 3] = [(200, 3_000), (10 << 10, 300), (100 << 10, 30)];
const CLIENTS: usize = 50;

/// A slow machine ends its writes early.
const WRITE_TIME: Duration = Duration::from_secs(6);
const READ_TIME: Duration = Duration::from_millis(1_500);

/// The wait for background work: leader balancing after the start, and the flushes that writes cause.
const SETTLE_TIME: Duration = Duration::from_secs(2);

/// Values are cut from random bytes, of which there are too many to compress.
const NOISE_BYTES: usize = 8 << 20;

/// How long `plan --measure` waits for its nodes to become healthy, or to reply.
/// At the bound: it fails.
const TIMEOUT: Duration = Duration::from_secs(60);

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Measures one node, and then three.
pub(super) fn cpu_samples() -> Result<Vec<CpuSample>, String> {
    let scratch = Scratch::temporary("measure")?;
    let hasher = RandomState::new();
    let noise = Vec::from_iter((0..NOISE_BYTES / 8).flat_map(|n| hasher.hash_one(n).to_le_bytes()));
    let mut samples = Vec::new();
    for (count, name) in [(1, "one node"), (3, "three nodes")] {
        eprintln!("Measuring {name} in {}", scratch.path().display());
        let dir = scratch.path().join(count.to_string());
        let failed = |error: io::Error| format!("{name}: {error}");
        let mut nodes = Nodes::start(&dir, count).map_err(failed)?;
        for (value_bytes, writes) in SIZES {
            let load = Load { hasher: &hasher, noise: &noise, value_bytes, writes };
            let sample = nodes.sample(&load);
            samples.push(nodes.check_running().and(sample).map_err(failed)?);
        }
        drop(nodes);
        fs::remove_dir_all(dir).map_err(failed)?;
    }
    Ok(samples)
}

type Client = Connection<TcpStream>;

/// Clients store new keys and read them, without pipelining.
struct Load<'a> {
    hasher: &'a RandomState,
    noise: &'a [u8],
    value_bytes: usize,
    writes: usize,
}

impl Load<'_> {
    fn pair(&self, client: usize, index: usize) -> (String, &[u8]) {
        let hash = self.hasher.hash_one((self.value_bytes, client, index));
        let offset = hash as usize % (self.noise.len() - self.value_bytes);
        (format!("key:{hash:016x}"), &self.noise[offset..][..self.value_bytes])
    }

    /// Returns the number of keys written.
    fn write(&self, number: usize, client: &mut Client) -> io::Result<usize> {
        repeat(self.writes, WRITE_TIME, |index| {
            let (key, value) = self.pair(number, index);
            call(client, &[b"SET", key.as_bytes(), value])
        })
    }

    /// Returns the number of reads.
    fn read(&self, number: usize, client: &mut Client, written: usize) -> io::Result<usize> {
        repeat(usize::MAX, READ_TIME, |index| {
            call(client, &[b"GET", self.pair(number, index % written).0.as_bytes()])
        })
    }
}

/// Makes a request at least once, until either limit is reached. Returns how often.
fn repeat(
    count: usize,
    time: Duration,
    mut request: impl FnMut(usize) -> io::Result<Value>,
) -> io::Result<usize> {
    let (began, mut done) = (Instant::now(), 0);
    while done == 0 || done < count && began.elapsed() < time {
        request(done)?;
        done += 1;
    }
    Ok(done)
}

fn connect(address: &SocketAddr) -> io::Result<Client> {
    let stream = TcpStream::connect(address)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.set_write_timeout(Some(TIMEOUT))?;
    Ok(Connection::new(stream))
}

fn call(client: &mut Client, args: &[&[u8]]) -> io::Result<Value> {
    match client.call(args)? {
        Value::Error(error) => Err(io::Error::other(format!("a request failed: {error}"))),
        reply => Ok(reply),
    }
}

fn last_line(log: &Path) -> String {
    fs::read_to_string(log).unwrap_or_default().lines().last().unwrap_or_default().to_owned()
}

/// Nodes that are killed on drop.
struct Nodes {
    addresses: Vec<SocketAddr>,
    /// Each with its log.
    processes: Vec<(Process, PathBuf)>,
}

impl Nodes {
    fn start(dir: &Path, count: usize) -> io::Result<Self> {
        fs::create_dir(dir)?;
        let ports = free_addresses::<6>()?;
        let (addresses, peers) = (&ports[..count], &ports[count..2 * count]);
        let members = Vec::from_iter(peers.iter().map(SocketAddr::to_string)).join(",");
        let secret = format!("{:016x}{:016x}", random()?, random()?);
        let mut nodes = Self { addresses: addresses.to_vec(), processes: Vec::new() };
        for (number, (address, peer)) in addresses.iter().zip(peers).enumerate() {
            let (name, mut command) =
                (format!("n{number}"), serve_command(&std::env::current_exe()?));
            // The planner models spaces that have split.
            command.args([
                "--stop-with-parent",
                "--workers",
                "1",
                "--shards",
                "16",
                "--memory",
                "512mb",
            ]);
            command.args(["--name", &name, "--listen", &address.to_string()]);
            command.args(["--peer-listen", &peer.to_string(), "--data"]).arg(dir.join(&name));
            if count > 1 {
                command.args(["--members", &members]).env("QUORATE_CLUSTER_SECRET", &secret);
            }
            let path = dir.join(name).with_extension("log");
            let log = File::create(&path)?;
            command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
            nodes.processes.push((Process::spawn(&mut command)?, path));
        }
        nodes.wait_until_healthy().map(|()| nodes)
    }

    fn wait_until_healthy(&mut self) -> io::Result<()> {
        // Otherwise the login would come from variables that are meant for other nodes.
        let secured =
            Secured { login: Some(Login::new(None, String::new())), ..Secured::default() };
        let at = At { nodes: self.addresses.iter().map(SocketAddr::to_string).collect(), secured };
        let began = Instant::now();
        while began.elapsed() < TIMEOUT {
            self.check_running()?;
            let survey = Survey::take(&at);
            let is_formed = at.nodes.len() == 1 || survey.members().len() == at.nodes.len();
            if is_formed && survey.answers().next().is_some() && problems(&survey).is_empty() {
                std::thread::sleep(SETTLE_TIME);
                return Ok(());
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        let why = last_line(&self.processes[0].1);
        Err(io::Error::other(format!("not healthy after {} s: {why}", TIMEOUT.as_secs())))
    }

    fn check_running(&mut self) -> io::Result<()> {
        for (process, log) in &mut self.processes {
            if let Some(status) = process.exit_status()? {
                let why = last_line(log);
                return Err(io::Error::other(format!("a node has ended ({status}): {why}")));
            }
        }
        Ok(())
    }

    fn sample(&self, load: &Load<'_>) -> io::Result<CpuSample> {
        let before = self.cpu_us()?;
        let writes = self.run_clients(|number, client| load.write(number, client))?;
        std::thread::sleep(SETTLE_TIME);
        let written = self.cpu_us()?;
        let reads = self.run_clients(|number, client| load.read(number, client, writes[number]))?;
        let read = self.cpu_us()?;
        if before >= written || written >= read {
            return Err(io::Error::other("the nodes report no CPU time, which needs Linux"));
        }
        let (replicas, sum) =
            (self.addresses.len(), |all: &[usize]| all.iter().sum::<usize>() as f64);
        Ok(CpuSample {
            in_cluster: replicas > 1,
            value_bytes: load.value_bytes,
            read_us: (read - written) / sum(&reads),
            write_us: (written - before) / sum(&writes) / replicas as f64,
        })
    }

    /// Runs all clients at once, spread over the nodes, and returns their results in order.
    fn run_clients(
        &self,
        run: impl Fn(usize, &mut Client) -> io::Result<usize> + Sync,
    ) -> io::Result<Vec<usize>> {
        let run = &run;
        std::thread::scope(|scope| {
            let mut running = Vec::new();
            for (number, address) in (0..CLIENTS).zip(self.addresses.iter().cycle()) {
                let client = move || run(number, &mut connect(address)?);
                running.push(std::thread::Builder::new().spawn_scoped(scope, client)?);
            }
            running.into_iter().map(|it| it.join().expect("a client does not panic")).collect()
        })
    }

    /// Returns the CPU time that all nodes have used.
    fn cpu_us(&self) -> io::Result<f64> {
        let mut total_s = 0.0;
        for address in &self.addresses {
            if let Value::Bulk(info) = call(&mut connect(address)?, &[b"INFO", b"cpu"])? {
                let info = String::from_utf8_lossy(&info);
                let fields = info.lines().filter_map(|line| line.split_once(':'));
                let times = fields.filter(|it| matches!(it.0, "used_cpu_sys" | "used_cpu_user"));
                total_s += times.filter_map(|it| it.1.parse::<f64>().ok()).sum::<f64>();
            }
        }
        Ok(total_s * 1e6)
    }
}
