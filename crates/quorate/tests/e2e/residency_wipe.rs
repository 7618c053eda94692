//! Once a rule is enforced, no file of an outside node holds the space's keys or values.

use crate::support::load::Load;
use crate::support::members::{
    Place, output, token, wait_for, wait_until_empty, wait_until_healthy,
};
use crate::support::{Node, eventually, seed};
use std::fs;
use std::path::Path;
use std::process::Command;

const MARK: &str = "XMARKX";
const KEYS: usize = 60;

#[test]
#[ignore = "long"]
fn a_new_strict_space_is_wiped_from_its_strong_parent_under_load() {
    let mut cluster = Regions::start();
    cluster.fill();
    let (us, mut client) = (cluster.place.data("us"), cluster.us.client());
    assert!(!client.line("BGSAVE").is_error());
    eventually("the file is saved", || us.join("dump.rdb").exists().then_some(()));
    for aside in ["journal.damaged-1", "store/0.damaged-2"] {
        fs::create_dir(us.join(aside)).unwrap();
        fs::write(us.join(aside).join("file"), MARK).unwrap();
    }
    assert!(marked_files(&us).contains("dump.rdb"));
    let load = Load::start(&[cluster.eu.address, cluster.us.address], seed());
    cluster.enforce("create people --prefix app:user: --shards 2 --replicas 1");
    load.wait_for(50);
    load.stop().check(&mut client);
    cluster.check_restart_and_join();
}

#[test]
#[ignore = "long"]
fn a_new_strict_space_is_wiped_from_its_eventual_parent() {
    let mut cluster = Regions::start();
    cluster.create("app", "--prefix app: --consistency eventual");
    cluster.us.terminate();
    assert!(!cluster.eu.client().line(&format!("SET app:user:both {MARK}1")).is_error());
    cluster.eu.terminate();
    cluster.ap.terminate();
    cluster.us.start_again();
    eventually("the lone replica accepts a conflicting write", || {
        (!cluster.us.client().line(&format!("SET app:user:both {MARK}2")).is_error()).then_some(())
    });
    cluster.eu.start_again();
    cluster.ap.start_again();
    wait_until_healthy(&cluster.eu);
    cluster.fill();
    cluster.enforce("create people --prefix app:user: --shards 2 --replicas 1");
    cluster.check_restart_and_join();
}

#[test]
#[ignore = "long"]
fn an_altered_space_is_wiped_with_the_replies_that_other_shards_recorded() {
    let mut cluster = Regions::start();
    cluster.create("people", "--prefix app:user:");
    cluster.fill();
    let script = "redis.call('INCR', KEYS[1]) return redis.call('GET', KEYS[2])";
    let reply = cluster.eu.client().call(&["EVAL", script, "2", "visits", &key(0)]);
    assert_eq!(reply.text(), MARK);
    let foreign = cluster.place.data("ap").join("dump.rdb");
    fs::write(&foreign, "another program's file").unwrap();
    cluster.enforce("alter people --replicas 1");
    fs::remove_file(foreign).expect("a wipe keeps the files of other programs");
    cluster.check_restart_and_join();
}

#[test]
#[ignore = "needs Celery"]
#[cfg(target_os = "linux")]
fn celery_leaves_no_byte_of_a_strict_database_outside() {
    let cluster = Regions::start();
    let mut client = cluster.eu.client();
    eventually("the database exists", || (!client.line("SELECT 2").is_error()).then_some(()));
    assert!(!client.line("CONFIG SET notify-keyspace-events KEA").is_error());
    cluster.enforce("alter database-2 --replicas 1");
    let mut listener = cluster.us.client();
    listener.line("PSUBSCRIBE *");
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/clients/celery_results.py");
    let url = format!("redis://{}/2", cluster.eu.address);
    let ran = Command::new("python3").arg(script).args([&url, MARK]).output().unwrap();
    assert!(ran.status.success(), "{}", String::from_utf8_lossy(&ran.stderr));
    assert_eq!(listener.line("PING").items()[0].text(), "pong");
    assert_eq!(
        [&cluster.eu, &cluster.us, &cluster.ap].map(has_mark_in_memory),
        [true, false, false]
    );
    cluster.assert_clean(&["us", "ap"]);
    let tested = output(&cluster.eu, "residency test database-2");
    assert!(tested.contains(" passed: "), "{tested}");
    assert!(client.line("KEYS residency-test*").items().is_empty());
}

/// Links are encrypted, so this is where a message that has arrived can be seen.
#[cfg(target_os = "linux")]
fn has_mark_in_memory(node: &Node) -> bool {
    use std::os::unix::fs::FileExt as _;
    let info = node.client().line("INFO server").text();
    let pid = info.lines().find_map(|it| it.strip_prefix("process_id:")).expect("a process id");
    let process = Path::new("/proc").join(pid);
    let memory = fs::File::open(process.join("mem")).expect("it is a child of this process");
    let maps = fs::read_to_string(process.join("maps")).expect("it is running");
    let (zeros, mut piece) = ([0; 4096], [0; 4096]);
    maps.lines().filter(|line| line.contains(" rw")).any(|line| {
        let mut bounds = line.split(['-', ' ']).flat_map(|it| u64::from_str_radix(it, 16));
        let range = bounds.next().expect("a start")..bounds.next().expect("an end");
        range.step_by(zeros.len()).any(|at| {
            memory.read_exact_at(&mut piece, at).is_ok()
                && piece != zeros
                && String::from_utf8_lossy(&piece).contains(MARK)
        })
    })
}

/// One node in each of three regions.
struct Regions {
    eu: Node,
    us: Node,
    ap: Node,
    place: Place,
}

impl Regions {
    fn start() -> Self {
        let place = Place::new();
        let eu = place.start("eu", &["--region", "eu"]);
        let [us, ap] = [("us", "2"), ("ap", "1")].map(|(name, workers)| {
            place.join(name, &token(&eu, ""), &["--region", name, "--workers", workers])
        });
        wait_for(&eu, "status", "Any one region may fail.");
        Self { eu, us, ap, place }
    }

    fn create(&self, name: &str, flags: &str) {
        println!("{}", output(&self.eu, &format!("space create {name} --shards 2 {flags}")));
        wait_for(&self.eu, &format!("space show {name}"), "state settled");
        wait_until_healthy(&self.eu);
    }

    /// Leaves marks in the tables, journal and recorded replies of `us`, among keys that stay.
    fn fill(&mut self) {
        let mut client = self.us.client();
        for n in 0..KEYS {
            for line in [
                format!("SET app:other:{n} stays"),
                format!("HSET app:user:hash{n} {MARK} {MARK}"),
                format!("SET {} {MARK}", key(n)),
                format!("SET {} {MARK} GET", key(n)),
            ] {
                let reply = client.line(&line);
                assert!(!reply.is_error(), "{line}: {reply:?}");
            }
        }
        self.us.terminate();
        self.us.start_again();
        wait_until_healthy(&self.eu);
        let files = marked_files(&self.place.data("us"));
        assert!(files.contains("/tables/") && files.contains("/journal/"), "{files}");
    }

    fn enforce(&self, change: &str) {
        let said = output(&self.eu, &format!("space {change} --regions eu --strict"));
        println!("{said}");
        assert!(said.contains("enforced"), "{said}");
        self.assert_clean(&["us", "ap"]);
    }

    /// Crashes all nodes, and replaces `ap` with a node that gets its replicas from the others.
    fn check_restart_and_join(&mut self) {
        for node in [&mut self.eu, &mut self.us, &mut self.ap] {
            node.kill();
            node.start_again();
        }
        wait_until_healthy(&self.eu);
        let _late = self.place.join("late", &token(&self.eu, ""), &["--region", "ap"]);
        println!("{}", output(&self.eu, "node drain ap"));
        wait_until_empty(&self.ap);
        self.assert_clean(&["us", "ap", "late"]);
        let mut client = self.eu.client();
        for n in 0..KEYS {
            assert_eq!(client.call(&["GET", &key(n)]).text(), MARK);
            assert_eq!(client.line(&format!("GET app:other:{n}")).text(), "stays");
        }
    }

    fn assert_clean(&self, names: &[&str]) {
        for name in names {
            assert_eq!(marked_files(&self.place.data(name)), "");
        }
    }
}

fn key(n: usize) -> String {
    format!("app:user:{n}{MARK}")
}

/// Lists the files with a mark. A running node may delete files meanwhile, so errors are ignored.
fn marked_files(dir: &Path) -> String {
    assert!(dir.is_dir());
    let found = Command::new("grep").args(["-rlaF", MARK]).arg(dir).output().expect("grep runs");
    String::from_utf8_lossy(&found.stdout).into_owned()
}
