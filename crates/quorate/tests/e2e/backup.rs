//! `quorate backup` under load: transactions stay atomic, whichever process is killed.

use crate::support::disk::SmallDisk;
use crate::support::members::{Place, run, token, wait_until_healthy};
use crate::support::node::{Launch, quorate, run_to_end};
use crate::support::{Client, Node, Redis, eventually, free_address};
use quorate_base::Prng;
use quorate_rig::Signal;
use quorate_rig::{Process, Start as _};
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

const ACCOUNTS: u64 = 10;

/// A load of transfers between accounts, mostly across shards.
struct Transfers {
    stop: Arc<AtomicBool>,
    done: Arc<AtomicU64>,
    threads: Vec<JoinHandle<()>>,
}

impl Transfers {
    fn begin(addresses: &[SocketAddr]) -> Self {
        let (stop, done) = (Arc::<AtomicBool>::default(), Arc::<AtomicU64>::default());
        let begin = |(number, &address): (usize, &SocketAddr)| {
            let (stop, done) = (Arc::clone(&stop), Arc::clone(&done));
            std::thread::spawn(move || {
                let mut turn = number as u64;
                while !stop.load(Ordering::Relaxed) {
                    // Its node may be down.
                    let Ok(mut client) = Client::connect(address, Duration::from_secs(5)) else {
                        std::thread::sleep(Duration::from_millis(20));
                        continue;
                    };
                    while !stop.load(Ordering::Relaxed) && transfer(&mut client, turn).is_ok() {
                        turn += 3;
                        done.fetch_add(1, Ordering::Relaxed);
                    }
                }
            })
        };
        let threads = addresses.iter().enumerate().map(begin).collect();
        Self { stop, done, threads }
    }

    fn wait_for(&self, more: u64) {
        let wanted = self.done.load(Ordering::Relaxed) + more;
        eventually("transfers go on", || {
            (self.done.load(Ordering::Relaxed) >= wanted).then_some(())
        });
    }

    fn end(self) {
        self.stop.store(true, Ordering::Relaxed);
        self.threads.into_iter().for_each(|thread| thread.join().expect("it does not panic"));
    }
}

fn transfer(client: &mut Client, turn: u64) -> std::io::Result<()> {
    let (from, to) = (turn % ACCOUNTS, (turn + 1 + turn / ACCOUNTS % 7) % ACCOUNTS);
    client.try_call(&["MULTI"])?;
    client.try_call(&["DECRBY", &format!("account:{from}"), "5"])?;
    client.try_call(&["INCRBY", &format!("account:{to}"), "5"])?;
    client.try_call(&["EXEC"]).map(drop)
}

fn follow(node: &Node, url: &Path) -> Process {
    let at = node.address.to_string();
    let mut command = quorate();
    command.args(["backup", "follow"]).arg(url).args(["--at", &at]);
    command.stderr(Stdio::null()).start().expect("the binary runs")
}

/// Returns the restore points, parsed from the names of the log objects.
fn moments(url: &Path) -> Vec<u64> {
    let mut moments = Vec::new();
    for series in std::fs::read_dir(url).into_iter().flatten().flatten() {
        for object in std::fs::read_dir(series.path()).into_iter().flatten().flatten() {
            let name = object.file_name().to_string_lossy().into_owned();
            let parts: Vec<&str> = name.split('-').collect();
            if let ["log", _, first, _] = parts[..] {
                moments.push(first.parse().expect("a time"));
            }
        }
    }
    moments.sort_unstable();
    moments
}

#[test]
#[ignore = "needs redis-server"]
fn backups_of_a_busy_cluster_have_whole_transactions() {
    let place = Place::new();
    let url = place.data("backup");
    let first = place.start("n1", &["--workers", "2"]);
    let second = place.join("n2", &token(&first, ""), &["--workers", "1"]);
    let mut third = place.join("n3", &token(&first, ""), &["--workers", "2"]);
    wait_until_healthy(&first);
    let transfers = Transfers::begin(&[first.address, second.address, third.address]);
    transfers.wait_for(50);

    let create = |node: &Node| {
        let done = run(node, &["backup", "create", url.to_str().expect("a plain name")]);
        assert!(done.status.success(), "{done:?}");
    };
    create(&first);
    // The next archiver continues the work of a killed one.
    let mut killed = follow(&second, &url);
    eventually("the backup goes on", || (moments(&url).len() > 1).then_some(()));
    killed.kill().and_then(|()| killed.wait()).expect("it ran until now");
    transfers.wait_for(50);
    third.kill();
    create(&second);
    transfers.wait_for(50);
    third.start_again();
    let mut followed = follow(&first, &url);
    let before = moments(&url).len();
    eventually("another one goes on", || (moments(&url).len() > before).then_some(()));
    followed.kill().and_then(|()| followed.wait()).expect("it ran until now");
    transfers.end();

    let found = moments(&url);
    assert!(found.len() >= 4, "{found:?}");
    let mut moved = 0;
    for (number, moment) in found.iter().enumerate() {
        let data = place.data(&format!("restored{number}"));
        let mut command = quorate();
        command.arg("restore").arg(&url).arg("--data").arg(&data);
        // Selects the last restore point at or before this second.
        let to = moment.div_ceil(1_000).to_string();
        let done = command.args(["--to", &to]).output().expect("the binary runs");
        assert!(done.status.success(), "{done:?}");
        let node = place.start(&format!("restored{number}"), &[]);
        let mut client = node.client();
        let amounts = eventually("what was in doubt is settled", || {
            let keys: Vec<String> = (0..ACCOUNTS).map(|key| format!("account:{key}")).collect();
            let reply = client.line(&format!("MGET {}", keys.join(" ")));
            (!reply.is_error()).then(|| reply.items().to_vec())
        });
        let amounts = amounts.iter().filter_map(|amount| amount.text().parse::<i64>().ok());
        let amounts: Vec<i64> = amounts.collect();
        assert_eq!(amounts.iter().sum::<i64>(), 0, "moment {moment}: {amounts:?}");
        moved += amounts.iter().filter(|amount| **amount != 0).count();
    }
    assert!(moved > 0, "no backup has any transfer");

    let file = place.data("dump.rdb");
    let done = quorate().arg("restore").arg(&url).arg("--rdb").arg(&file).output();
    let done = done.expect("the binary runs");
    assert!(done.status.success(), "{done:?}");
    let redis = Redis::start();
    let redis = redis.restart_with(&file);
    assert_eq!(redis.client().line("DBSIZE").number(), Some(ACCOUNTS as i64));
}

#[test]
#[ignore = "needs redis-server and redis-cli"]
fn rdb_files_of_a_busy_cluster_have_whole_transactions() {
    let place = Place::new();
    let first = place.start("n1", &["--workers", "2"]);
    let second = place.join("n2", &token(&first, ""), &["--workers", "1"]);
    wait_until_healthy(&first);
    let transfers = Transfers::begin(&[first.address, second.address]);
    transfers.wait_for(100);

    let mut client = second.client();
    let info = |client: &mut Client| client.line("INFO persistence").text();
    assert_eq!(client.line("BGSAVE").text(), "Background saving started");
    eventually("the file is complete", || {
        info(&mut client).contains("rdb_bgsave_in_progress:0").then_some(())
    });
    assert!(info(&mut client).contains("rdb_last_bgsave_status:ok"));
    assert!(!place.data("n2").join("rdb.tmp").exists());
    let mut redis = Redis::start();
    let (port, fetched) = (first.address.port().to_string(), place.data("fetched.rdb"));
    let done = Command::new("redis-cli").args(["-p", &port, "--rdb"]).arg(&fetched).output();
    assert!(done.as_ref().is_ok_and(|done| done.status.success()), "{done:?}");
    transfers.end();

    for file in [place.data("n2").join("dump.rdb"), fetched] {
        redis = redis.restart_with(&file);
        let amount = |key| redis.client().line(&format!("INCRBY account:{key} 0")).number();
        assert_eq!(redis.client().line("DBSIZE").number(), Some(ACCOUNTS as i64));
        assert_eq!((0..ACCOUNTS).map(amount).sum::<Option<i64>>(), Some(0), "{}", file.display());
    }

    let status = run(&first, &["status"]);
    assert!(
        !String::from_utf8_lossy(&status.stdout).contains("backup"),
        "none is kept: {status:?}"
    );
    // The node needs no password of its own.
    assert_eq!(client.line("ACL SETUSER default resetpass >secret").text(), "OK");
    assert_eq!(client.line("AUTH secret").text(), "OK");
    assert_eq!(client.line("SAVE").text(), "OK");
}

#[test]
#[ignore = "long"]
fn a_backup_continues_after_a_restart_and_beside_an_archiver() {
    let place = Place::new();
    let url = place.data("backup");
    let create = |node: &Node| {
        let done = run(node, &["backup", "create", url.to_str().expect("a plain name")]);
        assert!(done.status.success(), "{done:?}");
        String::from_utf8(done.stdout).expect("text")
    };
    let mut node = Node::start(&place.data("n1"), &[]);
    (0..50).for_each(|key| assert!(!node.client().line(&format!("SET key:{key} 1")).is_error()));
    assert!(!create(&node).contains(": 0 B copied"));
    for _ in 0..2 {
        node.terminate();
        node.start_again();
        // No shard has changed.
        let said = create(&node);
        assert!(said.contains(": 0 B copied"), "{said}");
    }

    let mut followed = follow(&node, &url);
    let before = moments(&url).len();
    eventually("changes follow", || (moments(&url).len() > before).then_some(()));
    let said = create(&node);
    assert!(said.contains("archived by the running archiver"), "{said}");
    node.client().line("SET last 1");
    // The archiver stores that write before it exits.
    followed.signal(Signal::TERM).expect("it runs");
    assert!(followed.wait().expect("it ran until now").success());
    node.kill();
    let data = place.data("restored");
    let done = quorate().arg("restore").arg(&url).arg("--data").arg(&data).output();
    assert!(done.expect("the binary runs").status.success());
    assert_eq!(place.start("restored", &[]).client().line("DBSIZE").number(), Some(51));
}

/// Starts a node with 8 MB of incompressible data.
fn filled(place: &Place) -> Node {
    let node = Node::start(&place.data("n1"), &[]);
    let (mut client, mut prng) = (node.client(), Prng::new(1));
    for key in 0..100 {
        let value: Vec<u8> = (0..10_000).flat_map(|_| prng.next_u64().to_le_bytes()).collect();
        assert!(!client.call(&[b"SET", format!("key:{key}").as_bytes(), &value]).is_error());
    }
    node
}

fn restore(url: &Path, data: &Path) -> Command {
    let mut command = quorate();
    command.arg("restore").arg(url).arg("--data").arg(data);
    command
}

#[track_caller]
fn assert_not_served(data: &Path) {
    let exit = run_to_end(free_address(), data, &[]);
    assert!(exit.stderr.contains("repeat `quorate restore`"), "{exit:?}");
}

#[test]
#[ignore = "needs root"]
fn a_disk_that_fills_ends_a_backup_or_a_restore_with_the_cause() {
    let disk = SmallDisk::mount(4);
    let place = Place::new();
    let node = filled(&place);
    let create =
        |url: &Path| run(&node, &["backup", "create", url.to_str().expect("a plain name")]);
    let (small, url) = (disk.path().join("backup"), place.data("backup"));
    let failed = create(&small);
    assert!(String::from_utf8_lossy(&failed.stderr).contains("No space left"), "{failed:?}");
    let failed = restore(&small, &place.data("none")).output().expect("the binary runs");
    assert!(String::from_utf8_lossy(&failed.stderr).contains("nothing that can be"), "{failed:?}");
    std::fs::remove_dir_all(&small).expect("it is ours");

    assert!(create(&url).status.success());
    let data = disk.path().join("restored");
    let failed = restore(&url, &data).output().expect("the binary runs");
    assert!(
        String::from_utf8_lossy(&failed.stderr).contains("not enough disk space"),
        "{failed:?}"
    );
    assert_not_served(&data);
}

#[test]
fn a_restore_that_was_killed_is_not_served_and_can_be_repeated() {
    let place = Place::new();
    let (node, url, data) = (filled(&place), place.data("backup"), place.data("restored"));
    assert!(
        run(&node, &["backup", "create", url.to_str().expect("a plain name")]).status.success()
    );
    eventually("a restore is killed before its end", || {
        let _ = std::fs::remove_dir_all(&data);
        let mut child =
            restore(&url, &data).stdout(Stdio::null()).start().expect("the binary runs");
        while !data.join("store").exists() && child.try_wait().is_ok_and(|exit| exit.is_none()) {
            std::thread::yield_now();
        }
        child.kill().and_then(|()| child.wait()).expect("a child of ours");
        data.join("restoring").exists().then_some(())
    });
    assert_not_served(&data);
    assert!(restore(&url, &data).output().expect("the binary runs").status.success());
    assert_eq!(place.start("restored", &[]).client().line("DBSIZE").number(), Some(100));
}

#[test]
fn a_cluster_saves_after_its_binary_was_replaced() {
    let (place, bin) =
        (Place::new(), tempfile::TempDir::new_in(env!("CARGO_TARGET_TMPDIR")).unwrap());
    let peers = free_address().to_string();
    let mut launch = Launch::new(&place.data("a"), &["--workers", "1", "--peer-listen", &peers]);
    let program = bin.path().join("quorate");
    std::fs::hard_link(std::mem::replace(&mut launch.program, program.clone()), &program).unwrap();
    let node = Node::launch(free_address(), launch);
    token(&node, "");
    wait_until_healthy(&node);
    std::fs::remove_file(program).unwrap();
    assert_eq!(node.client().line("SAVE").text(), "OK");
}

#[test]
#[ignore = "long"]
fn a_save_works_right_after_cluster_init() {
    let place = Place::new();
    let node = filled(&place);
    let mut client = node.client();
    assert!(run(&node, &["cluster", "init"]).status.success());
    assert_eq!(client.line("SAVE").text(), "OK");
}

#[test]
#[ignore = "long"]
fn a_deep_verification_of_two_clusters_counts_both_and_leaves_no_data_at_sigterm() {
    let place = Place::new();
    let (url, temporary) = (place.data("backup"), tempfile::TempDir::new().unwrap());
    let node = filled(&place);
    let back_up = || run(&node, &["backup", "create", url.to_str().unwrap()]).status.success();
    assert!(back_up());
    // The node gets a new cluster id.
    assert!(run(&node, &["cluster", "init"]).status.success());
    assert!(back_up());
    let mut verify = quorate();
    verify.args(["backup", "verify", "--deep", "--json"]).arg(&url).env("TMPDIR", temporary.path());
    let report: serde_json::Value =
        serde_json::from_slice(&verify.output().unwrap().stdout).unwrap();
    assert_eq!(report["keys"], 200);

    let scratch =
        || std::fs::read_dir(temporary.path()).unwrap().next().map(|it| it.unwrap().path());
    for _ in 0..3 {
        let mut child = verify.stdout(Stdio::null()).start().unwrap();
        let first = eventually("the first restore begins", scratch);
        eventually("the second begins", || scratch().filter(|it| *it != first));
        child.signal(Signal::TERM).unwrap();
        assert_eq!((child.wait().unwrap().code(), scratch()), (Some(130), None));
    }
}
