//! A Redis process, the oracle for replies.

use super::{Client, TIMEOUT, eventually, free_address};
use quorate_rig::{Process, Start as _};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use tempfile::TempDir;

/// A free port may be taken by another process before Redis has it.
const START_ATTEMPTS_MAX: usize = 10;

/// A running Redis; it is killed when this is dropped.
pub(crate) struct Redis {
    child: Process,
    pub(crate) address: SocketAddr,
    _dir: TempDir,
}

impl Redis {
    /// Starts Redis and waits until it answers. `QUORATE_REDIS_SERVER` names another binary than
    /// `redis-server`.
    pub(crate) fn start() -> Self {
        Self::start_args(&[])
    }

    /// Starts it with further options.
    pub(crate) fn start_args(args: &[&str]) -> Self {
        Self::start_with(&default_binary(), None, args)
    }

    /// Starts a version such as `valkey-9.1.0`, which `.ci/install-servers` has put below `QUORATE_SERVERS`.
    pub(crate) fn start_version(version: &str, args: &[&str]) -> Self {
        let servers = std::env::var_os("QUORATE_SERVERS")
            .expect("this test needs QUORATE_SERVERS: see .ci/install-servers");
        let (product, _) = version.split_once('-').expect("a product and its version");
        Self::start_with(
            &Path::new(&servers).join(format!("{version}/bin/{product}-server")),
            None,
            args,
        )
    }

    /// Starts a Sentinel that watches `primary` under the name `m`, and decides alone.
    pub(crate) fn sentinel(version: &str, primary: SocketAddr) -> Self {
        let sentinel = Self::start_version(version, &["--sentinel"]);
        let monitor = format!("SENTINEL MONITOR m 127.0.0.1 {} 1", primary.port());
        for line in [&monitor, "SENTINEL SET m down-after-milliseconds 3000 failover-timeout 5000"]
        {
            assert_eq!(sentinel.client().line(line).text(), "OK");
        }
        sentinel
    }

    /// Starts it again with an RDB file.
    pub(crate) fn restart_with(self, file: &Path) -> Self {
        drop(self);
        Self::start_with(&default_binary(), Some(file), &[])
    }

    fn start_with(binary: &Path, file: Option<&Path>, args: &[&str]) -> Self {
        for _ in 0..START_ATTEMPTS_MAX {
            let address = free_address();
            let dir = TempDir::new().expect("a temporary directory");
            if let Some(file) = file {
                std::fs::copy(file, dir.path().join("dump.rdb")).expect("a directory of ours");
            }
            // A Sentinel needs a file that it can rewrite.
            let config = args.contains(&"--sentinel").then(|| dir.path().join("sentinel.conf"));
            config.iter().for_each(|it| std::fs::write(it, "").expect("a directory of ours"));
            let child = Command::new(binary)
                .args(config)
                .args(["--port", &address.port().to_string(), "--bind", "127.0.0.1"])
                .args(["--save", "", "--appendonly", "no", "--dir"])
                .arg(dir.path())
                .args(args)
                // SORT … ALPHA depends on the locale.
                .env("LC_ALL", "C")
                .stdin(Stdio::null())
                .stdout(Stdio::null())
                .stderr(Stdio::null())
                .start()
                .unwrap_or_else(|error| panic!("this test needs {}: {error}", binary.display()));
            let mut redis = Self { child, address, _dir: dir };
            let ready = eventually("Redis answers PING", || {
                if redis.child.try_wait().expect("a child of ours").is_some() {
                    return Some(false);
                }
                let mut client = Client::connect(redis.address, TIMEOUT).ok()?;
                (client.try_call(&["PING"]).ok()?.bytes() == b"PONG").then_some(true)
            });
            if ready {
                return redis;
            }
        }
        panic!("Redis did not start");
    }

    /// A new connection.
    pub(crate) fn client(&self) -> Client {
        Client::connect(self.address, TIMEOUT).expect("Redis accepts connections")
    }
}

fn default_binary() -> PathBuf {
    std::env::var_os("QUORATE_REDIS_SERVER").unwrap_or_else(|| "redis-server".into()).into()
}
