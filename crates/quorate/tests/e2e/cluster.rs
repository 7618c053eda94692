//! A static cluster of three processes under crashes, pauses, partitions and corruption.
//!
//! Clients write continuously and record each outcome. Every acknowledged write must be applied
//! exactly once. Outage durations depend on the machine, so they are only printed.
//!
//! `QUORATE_KILLS`: how often a node is killed (5). `QUORATE_SEED`: repeats the choices of a run,
//! though not its timing.

use crate::support::journal::{self, BODY_AT, flip};
use crate::support::load::Load;
use crate::support::network::Network;
use crate::support::node::run_to_end;
use crate::support::nodes::{Cluster, NODES, ask};
use crate::support::{Client, Node, Value, alone, eventually, free_address, number_from_env, seed};
use quorate_base::Prng;
use rustix::process::Signal;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// How often a node is killed unless the environment says otherwise.
const KILLS: u64 = 5;

/// Acknowledged writes between two faults.
const CALM_WRITES: u64 = 300;

/// The longest time a killed node stays away, in milliseconds.
const ABSENCE_MS_MAX: u64 = 1_500;

/// Keys that lie in many shards.
const KEYS: u64 = 64;

/// How long a frozen node is frozen.
const FROZEN: Duration = Duration::from_secs(3);

#[test]
#[ignore = "long"]
fn any_node_serves_any_key() {
    let _turn = alone();
    let cluster = Cluster::start(&["--workers", "2"]);
    let mut clients: Vec<_> = (0..NODES).map(|at| cluster.client(at)).collect();
    for key in 0..60 {
        let name = format!("key:{key}");
        let value = format!("value {key}");
        let set = clients[key % NODES].call(&["SET", &name, &value]);
        assert_eq!(set.bytes(), b"OK", "{set:?}");
        for client in &mut clients {
            assert_eq!(client.call(&["GET", &name]).text(), value);
        }
    }
    for client in &mut clients {
        assert_eq!(client.line("DBSIZE").number(), Some(60));
    }
}

/// Mimics a job queue: key names contain job ids, and the backlog is long.
#[test]
#[ignore = "long"]
fn scripts_make_up_the_names_of_their_keys() {
    const WORK: &str = "local id = redis.call('INCR', KEYS[1]) redis.call('HSET', 'job:' .. id, 'id', id) \
                        redis.call('LPUSH', 'wait', id) local last = redis.call('LMOVE', 'wait', 'active', \
                        'LEFT', 'RIGHT') redis.call('HINCRBY', 'job:' .. last, 'taken', 1) return id";
    const WAITING: usize = 50_000;
    const CALLS: usize = 30;
    let _turn = alone();
    let cluster = Cluster::start(&["--workers", "2"]);
    let mut clients: Vec<_> = (0..NODES).map(|at| cluster.client(at)).collect();
    for from in (0..WAITING).step_by(5_000) {
        let jobs: Vec<String> = (from..from + 5_000).map(|job| format!("old{job}")).collect();
        let all = ["RPUSH", "wait"].into_iter().chain(jobs.iter().map(String::as_str));
        clients[0].call(&all.collect::<Vec<_>>());
    }
    let work = |mut client: Client| {
        let id = |_| client.call(&["EVAL", WORK, "1", "id"]).number().expect("a job's number");
        (0..CALLS).map(id).collect::<Vec<_>>()
    };
    let mut ids: Vec<_> = std::thread::scope(|scope| {
        let at_work: Vec<_> =
            clients.drain(..).map(|client| scope.spawn(|| work(client))).collect();
        at_work.into_iter().flat_map(|one| one.join().expect("it is answered")).collect()
    });
    ids.sort_unstable();
    let all = NODES * CALLS;
    assert_eq!(ids, (1..=all as i64).collect::<Vec<_>>());
    let mut client = cluster.client(0);
    assert_eq!(client.line("LLEN wait").number(), Some(WAITING as i64));
    assert_eq!(client.line("LLEN active").number(), Some(all as i64));
    for id in ids {
        assert_eq!(client.line(&format!("HGET job:{id} taken")).text(), "1");
    }
}

#[test]
#[ignore = "long"]
fn commands_have_keys_of_several_shards_together() {
    let _turn = alone();
    let cluster = Cluster::start(&["--workers", "2"]);
    let mut clients: Vec<_> = (0..NODES).map(|at| cluster.client(at)).collect();
    let elements = 12;
    for element in 0..elements {
        clients[0].call(&["RPUSH", "list:0", &element.to_string()]);
    }
    for step in 0..60 {
        let (from, to) = (format!("list:{}", step % 5), format!("list:{}", (step + 1) % 5));
        let moved = clients[step % NODES].call(&["LMOVE", &from, &to, "LEFT", "RIGHT"]);
        assert!(!moved.text().contains("ERR"), "{moved:?}");
    }
    let script = "local n = 0; for _, key in ipairs(KEYS) do n = n + redis.call('LLEN', key) end; \
                  return n";
    let lists = ["list:0", "list:1", "list:2", "list:3", "list:4"];
    for client in &mut clients {
        let sum = client.call(&[&["EVAL", script, "5"], &lists[..]].concat());
        assert_eq!(sum.number(), Some(elements));
        let from = client.call(&["RENAME", "list:0", "list:5"]);
        assert_eq!(from.bytes(), b"OK");
        assert_eq!(client.call(&["RENAME", "list:5", "list:0"]).bytes(), b"OK");
    }
}

#[test]
#[ignore = "long"]
fn data_and_nodes_of_another_cluster_are_refused() {
    let _turn = alone();
    let mut cluster = Cluster::start(&["--workers", "1"]);
    assert_eq!(cluster.client(0).line("SET k 1").bytes(), b"OK");
    cluster.terminate(2);
    let three = cluster.peers();
    let two = three.split(',').skip(1).collect::<Vec<_>>().join(",");
    let without_own = three.split(',').take(2).collect::<Vec<_>>().join(",");
    for (args, words) in [
        (vec![], "belongs to node 3 of the cluster 'quorate' (nodes 1, 2, 3)"),
        (vec!["--node", "3", "--peers", &two], "cannot be changed"),
        (vec!["--node", "3", "--peers", &three, "--cluster", "other"], "cannot be changed"),
        (vec!["--node", "3", "--peers", &without_own], "not among the peers (1, 2)"),
        (vec!["--peers", &three], "--node"),
        (vec!["--node", "3"], "--peers"),
    ] {
        let exit = cluster.run_to_end(2, &args);
        assert_eq!(exit.status.code(), Some(1), "{exit:?}");
        assert!(exit.stderr.contains(words), "'{words}' is missing: {exit:?}");
    }
    // These settings are valid for an empty directory, but name a different cluster.
    std::fs::rename(cluster.data(2), cluster.data(2).with_extension("old")).expect("ours");
    cluster.restart_with(2, &["--cluster", "other"]);
    for (at, words) in [(0, "belongs to another cluster"), (2, "belongs to another cluster")] {
        eventually("strangers are told apart", || cluster.log(at).contains(words).then_some(()));
    }
    assert!(cluster.client(2).line("GET k").text().starts_with("NOQUORUM"));
    assert_eq!(cluster.client(1).line("GET k").text(), "1");
}

#[test]
fn a_standalone_node_cannot_join_a_static_cluster() {
    let data = tempfile::TempDir::new().expect("a temporary directory");
    let mut node = Node::start(data.path(), &[]);
    node.terminate();
    let peers = "1=127.0.0.1:20001,2=127.0.0.1:20002,3=127.0.0.1:20003";
    let exit = run_to_end(free_address(), data.path(), &["--node", "1", "--peers", peers]);
    assert_eq!(exit.status.code(), Some(1), "{exit:?}");
    assert!(exit.stderr.contains("belongs to a standalone node"), "{exit:?}");
    drop(node.restart());
}

#[test]
#[ignore = "long"]
fn killing_leaders_loses_no_acknowledged_write() {
    let _turn = alone();
    let seed = seed();
    let mut random = Prng::new(seed);
    let mut cluster = Cluster::start(&["--workers", "2"]);
    let load = Load::start(&cluster.addresses(), seed);
    for round in 1..=number_from_env("QUORATE_KILLS").unwrap_or(KILLS) {
        load.wait_for(CALM_WRITES);
        load.take_gap_ms();
        let victim = cluster.leader_of_most().expect("some node leads");
        cluster.kill(victim);
        load.wait_for(CALM_WRITES);
        println!("round {round}: node {} killed, outage {} ms", victim + 1, load.take_gap_ms());
        std::thread::sleep(Duration::from_millis(random.below(ABSENCE_MS_MAX)));
        cluster.restart(victim);
        load.wait_for(CALM_WRITES);
        println!("round {round}: it is back, longest pause {} ms", load.take_gap_ms());
    }
    let mut books = load.stop();
    cluster.settle();
    books.check(&mut cluster.client(0));
    // The data must also be durable.
    for at in 0..NODES {
        cluster.kill(at);
    }
    for at in 0..NODES {
        cluster.restart(at);
    }
    cluster.settle();
    books.check(&mut cluster.client(1));
}

#[test]
#[ignore = "long"]
fn slow_scripts_cause_no_failover() {
    const ENDLESS: &str = "redis.call('SET', KEYS[1], 'lost') while true do end";
    let _turn = alone();
    for workers in ["1", "2"] {
        let cluster = Cluster::start(&["--workers", workers, "--shards", "1"]);
        // If another node wins the first election, balancing starts a new term a few seconds later.
        eventually("the first node leads", || (cluster.leads(0) == 1).then_some(()));
        cluster.settle();
        let mut client = cluster.client(1);
        assert_eq!(client.line("CONFIG SET script-time-limit 2500").bytes(), b"OK");
        let term = |client: &mut Client| {
            let shard = client.line("QUORATE SHARDS").items()[0].text();
            shard.split(' ').find(|field| field.starts_with("term=")).expect("a term").to_owned()
        };
        let before = term(&mut client);
        for _ in 0..4 {
            let reply = format!("{:?}", client.call(&["EVAL", ENDLESS, "1", "key"]));
            assert!(reply.contains("at the limit of 2500 ms"), "{reply}");
        }
        assert_eq!(client.line("INCR key").number(), Some(1));
        assert_eq!(term(&mut client), before, "{workers} workers");
        assert!((0..NODES).all(|at| !cluster.log(at).contains("broke")), "{workers} workers");
    }
}

#[test]
#[ignore = "long"]
fn a_frozen_leader_is_replaced_and_comes_back() {
    let _turn = alone();
    let seed = seed();
    let cluster = Cluster::start(&["--workers", "2"]);
    let load = Load::start(&cluster.addresses(), seed);
    for round in 1..=2 {
        load.wait_for(CALM_WRITES);
        load.take_gap_ms();
        let victim = cluster.leader_of_most().expect("some node leads");
        let mut writer = cluster.client((victim + 1) % NODES);
        let mut reader = cluster.client(victim);
        set_all(&mut writer, 2 * round);
        get_all(&mut reader, 2 * round);
        cluster.signal(victim, Signal::STOP);
        let frozen = Instant::now();
        set_all(&mut writer, 2 * round + 1);
        // These reads are pending when the node resumes, and must not return stale values.
        for key in 0..KEYS {
            reader.queue(&["GET", &format!("fresh:{key}")]);
        }
        reader.flush().expect("the socket takes them");
        std::thread::sleep(FROZEN.saturating_sub(frozen.elapsed()));
        cluster.signal(victim, Signal::CONT);
        for _ in 0..KEYS {
            expect_fresh(&reader.read().expect("a reply"), 2 * round + 1);
        }
        get_all(&mut reader, 2 * round + 1);
        load.wait_for(CALM_WRITES);
        println!("round {round}: node {} frozen, outage {} ms", victim + 1, load.take_gap_ms());
    }
    let mut books = load.stop();
    cluster.settle();
    books.check(&mut cluster.client(2));
}

fn set_all(client: &mut Client, value: u64) {
    for key in 0..KEYS {
        ask(client, &["SET", &format!("fresh:{key}"), &value.to_string()]);
    }
}

fn get_all(client: &mut Client, value: u64) {
    for key in 0..KEYS {
        expect_fresh(&client.call(&["GET", &format!("fresh:{key}")]), value);
    }
}

/// Asserts that a read returned the latest value or `NOQUORUM`.
fn expect_fresh(reply: &Value, value: u64) {
    let fresh = reply.number() == Some(value as i64) || reply.text().starts_with("NOQUORUM");
    assert!(fresh, "{reply:?} was read where {value} was written");
}

#[test]
#[ignore = "long"]
fn all_killed_at_once_come_back_with_everything() {
    let _turn = alone();
    let seed = seed();
    let mut cluster = Cluster::start(&["--workers", "2"]);
    let load = Load::start(&cluster.addresses(), seed);
    for round in 1..=2 {
        load.wait_for(CALM_WRITES);
        load.take_gap_ms();
        (0..NODES).for_each(|at| cluster.kill(at));
        (0..NODES).for_each(|at| cluster.restart(at));
        load.wait_for(CALM_WRITES);
        println!("round {round}: all killed, outage {} ms", load.take_gap_ms());
    }
    let mut books = load.stop();
    cluster.settle();
    books.check(&mut cluster.client(1));
}

#[test]
#[ignore = "long"]
fn a_rolling_restart_is_not_noticed_by_clients_of_the_other_nodes() {
    let _turn = alone();
    let seed = seed();
    let mut cluster = Cluster::start(&["--workers", "1"]);
    let addresses = cluster.addresses();
    let mut all = Vec::new();
    for at in 0..NODES {
        let others: Vec<_> = (0..NODES).filter(|n| *n != at).map(|n| addresses[n]).collect();
        let load = Load::named(&format!("roll{at}"), &others, seed);
        load.wait_for(CALM_WRITES);
        load.take_gap_ms();
        let started = Instant::now();
        cluster.terminate(at);
        let stopped = started.elapsed();
        load.wait_for(CALM_WRITES);
        cluster.restart(at);
        cluster.wait_until_whole(at);
        load.wait_for(CALM_WRITES);
        println!(
            "node {} stopped in {} ms, longest pause of the others' clients {} ms",
            at + 1,
            stopped.as_millis(),
            load.take_gap_ms()
        );
        let books = load.stop();
        assert_eq!(books.failures(), Vec::<String>::new());
        all.push(books);
    }
    cluster.settle();
    for books in &mut all {
        books.check(&mut cluster.client(0));
    }
}

#[test]
#[ignore = "long"]
fn a_node_that_comes_back_leads_its_share_again() {
    let _turn = alone();
    let mut cluster = Cluster::start(&["--workers", "1"]);
    cluster.kill(1);
    cluster.settle();
    cluster.restart(1);
    let share = |at| matches!(cluster.leads(at), 5 | 6);
    eventually("each node leads a third of 16 shards", || (0..NODES).all(share).then_some(()));
}

#[test]
#[ignore = "long"]
fn a_wiped_node_is_rejected_without_replace() {
    let _turn = alone();
    let seed = seed();
    let mut cluster = Cluster::start(&["--workers", "1"]);
    let load = Load::start(&cluster.addresses()[..2], seed);
    load.wait_for(3 * CALM_WRITES);
    let victim = 2;
    let (data, old) = (cluster.data(victim), cluster.data(victim).with_extension("old"));
    cluster.kill(victim);
    std::fs::rename(&data, &old).expect("a directory of ours");

    // Start with an empty directory, without `--replace`.
    cluster.restart(victim);
    let turned_away = |cluster: &Cluster| {
        for (at, words) in [
            (0, "node 3 is rejected because its data directory has changed"),
            (victim, "see its log"),
        ] {
            eventually("it is said", || cluster.log(at).contains(words).then_some(()));
        }
        let reply = cluster.client(victim).line("GET k");
        assert!(reply.text().starts_with("NOQUORUM"), "{reply:?}");
    };
    turned_away(&cluster);
    cluster.kill(victim);
    let exit =
        cluster.run_to_end(victim, &["--node", "3", "--peers", &cluster.peers(), "--replace"]);
    assert_eq!(exit.status.code(), Some(1), "{exit:?}");
    assert!(exit.stderr.contains("is not empty"), "{exit:?}");

    std::fs::remove_dir_all(&data).expect("a directory of ours");
    let started = Instant::now();
    cluster.restart_with(victim, &["--replace"]);
    load.wait_for(CALM_WRITES);
    let mut books = load.stop();
    cluster.wait_until_whole(victim);
    println!("replaced after {} ms", started.elapsed().as_millis());
    cluster.kill(0);
    cluster.settle();
    books.check(&mut cluster.client(victim));
    // A service manager restarts the node with the same flags.
    cluster.kill(victim);
    cluster.restart_with(victim, &["--replace"]);
    cluster.settle();
    books.check(&mut cluster.client(victim));

    // The old directory is now rejected. The new one is accepted, even without its journal.
    cluster.restart(0);
    cluster.kill(victim);
    let new = data.with_extension("new");
    std::fs::rename(&data, &new).expect("a directory of ours");
    std::fs::rename(&old, &data).expect("a directory of ours");
    cluster.restart(victim);
    turned_away(&cluster);
    cluster.kill(victim);
    std::fs::remove_dir_all(&data).expect("a directory of ours");
    std::fs::rename(&new, &data).expect("a directory of ours");
    std::fs::remove_dir_all(data.join("journal")).expect("a directory of ours");
    cluster.restart(victim);
    cluster.wait_until_whole(victim);
    assert!(cluster.log(victim).contains("the journal is missing"));
    cluster.kill(0);
    cluster.settle();
    books.check(&mut cluster.client(victim));
}

#[test]
#[ignore = "needs root and ip"]
fn a_node_that_is_cut_off_says_so_and_the_others_go_on() {
    let _turn = alone();
    let network = Network::new();
    let seed = seed();
    let cluster = Cluster::start_in(&network, &["--workers", "2"]);
    let load = Load::start(&cluster.addresses(), seed);
    for round in 1..=2 {
        load.wait_for(CALM_WRITES);
        load.take_gap_ms();
        let alone = cluster.leader_of_most().expect("some node leads");
        network.cut(alone);
        // The node disconnects a client that it has not served for five seconds.
        let client = || cluster.client(alone);
        let noticed = Instant::now();
        eventually("the minority refuses", || {
            let reply = client().line("SET cut:off 1");
            let text = reply.text();
            assert!(
                !reply.is_error() || text.starts_with("NOQUORUM") || text.starts_with("UNKNOWN"),
                "{reply:?}"
            );
            text.starts_with("NOQUORUM").then_some(())
        });
        let noticed = noticed.elapsed();
        // Each request waits for its timeout, so they are sent side by side.
        std::thread::scope(|scope| {
            for key in 0..16 {
                for line in [format!("SET cut:{key} 1"), format!("GET cut:{key}")] {
                    let mut client = client();
                    scope.spawn(move || {
                        let reply = client.line(&line);
                        assert!(reply.text().starts_with("NOQUORUM"), "{line}: {reply:?}");
                    });
                }
            }
        });
        println!(
            "round {round}: node {} cut off, noticed after {} ms",
            alone + 1,
            noticed.as_millis()
        );
        load.wait_for(CALM_WRITES);
        println!("round {round}: outage of the others {} ms", load.take_gap_ms());
        network.heal(alone);
        let healed = Instant::now();
        ask(&mut client(), &["SET", "healed", "1"]);
        println!("round {round}: healed after {} ms", healed.elapsed().as_millis());
    }
    let mut books = load.stop();
    cluster.settle();
    for at in 0..NODES {
        books.check(&mut cluster.client(at));
    }
}

/// Stops a node, applies `damage` and restarts it. Checks that it logs `said` and recovers the lost
/// data from its peers.
fn repair(damage: impl FnOnce(&Cluster, usize), said: &[&str]) -> Cluster {
    let seed = seed();
    let mut cluster = Cluster::start(&["--workers", "1"]);
    let load = Load::start(&cluster.addresses(), seed);
    load.wait_for(3 * CALM_WRITES);
    let victim = 2;
    cluster.terminate(victim);
    load.wait_for(CALM_WRITES);
    damage(&cluster, victim);
    let started = Instant::now();
    cluster.restart(victim);
    load.wait_for(CALM_WRITES);
    let mut books = load.stop();
    cluster.wait_until_whole(victim);
    println!("whole again after {} ms", started.elapsed().as_millis());
    let log = cluster.log(victim);
    for words in said {
        assert!(log.contains(words), "'{words}' is missing");
    }
    // Every quorum now needs the repaired node.
    cluster.kill(0);
    cluster.settle();
    books.check(&mut cluster.client(victim));
    // The repair survives a restart.
    cluster.kill(victim);
    cluster.restart(victim);
    cluster.settle();
    books.check(&mut cluster.client(victim));
    cluster
}

#[test]
#[ignore = "long"]
fn a_damaged_journal_is_repaired_from_the_others() {
    let _turn = alone();
    let rot = |cluster: &Cluster, victim: usize| {
        let frames = journal::frames(&cluster.data(victim));
        let durable = frames.iter().map(|frame| frame.mark).max().expect("there are frames");
        let below = frames.iter().filter(|f| f.body_bytes > 8 && f.sequence <= durable);
        let below: Vec<_> = below.collect();
        flip(below[below.len() / 2], BODY_AT as u64 + 2);
    };
    let mut cluster = repair(rot, &["the journal is corrupt", "It was moved to"]);
    // Simulate a crash while the journal is being replaced.
    let journal = cluster.data(2).join("journal");
    let unfinished = journal.with_extension("new");
    cluster.kill(2);
    std::fs::rename(&journal, &unfinished).expect("a directory of ours");
    cluster.restart(2);
    assert!(!unfinished.exists());
    cluster.kill(2);
    std::fs::create_dir(&unfinished).expect("a directory of ours");
    cluster.restart(2);
    assert!(!unfinished.exists());
    cluster.settle();
}

#[test]
#[ignore = "long"]
fn tables_that_cannot_be_opened_are_repaired_from_the_others() {
    let _turn = alone();
    let rot = |cluster: &Cluster, victim: usize| {
        for generation in generations(cluster, victim).iter().step_by(2) {
            // Either copy of the manifest would do.
            for file in std::fs::read_dir(generation)
                .unwrap()
                .map(|it| it.unwrap().path())
                .filter(|it| it.is_file())
            {
                std::fs::write(file, "rot").unwrap();
            }
        }
    };
    drop(repair(rot, &["the table of shard", "It was moved to"]));
}

#[test]
#[ignore = "long"]
fn tables_that_cannot_be_read_are_repaired_from_the_others() {
    let _turn = alone();
    let rot = |cluster: &Cluster, victim: usize| {
        for generation in generations(cluster, victim).iter().step_by(2) {
            for table in std::fs::read_dir(generation.join("tables")).expect("tables") {
                flip_byte(&table.expect("a readable directory").path(), 100);
            }
        }
    };
    drop(repair(rot, &[]));
}

#[test]
#[ignore = "long"]
fn replicas_with_bad_blocks_in_different_places_repair_each_other() {
    let _turn = alone();
    let mut cluster = Cluster::start(&["--workers", "1", "--shards", "2"]);
    let value = |n: usize| format!("<{n}>{}", "-".repeat(5_000));
    let mut client = cluster.client(0);
    (0..200).for_each(|n| assert_eq!(client.line(&format!("SET k{n} {}", value(n))).text(), "OK"));
    (0..NODES).for_each(|at| cluster.wait_until_whole(at));
    (0..NODES).for_each(|at| cluster.terminate(at));
    for at in 0..NODES {
        let (tables, text) = (generations(&cluster, at), format!("<{}>", 50 * at));
        let files = tables.iter().flat_map(|it| std::fs::read_dir(it.join("tables")).unwrap());
        let found = files.map(|file| file.unwrap().path()).find_map(|path| {
            let bytes = std::fs::read(&path).unwrap();
            Some((bytes.windows(text.len()).position(|it| it == text.as_bytes())?, path))
        });
        let (offset, path) = found.expect("a table has the value");
        flip_byte(&path, offset as u64);
    }
    (0..NODES).for_each(|at| cluster.restart(at));
    for at in 0..NODES {
        eventually("a repair", || cluster.log(at).contains("is readable again").then_some(()));
        assert!(!cluster.log(at).contains("installed a snapshot"));
    }
    cluster.settle();
    let mut client = cluster.client(0);
    (0..200).for_each(|n| assert_eq!(client.line(&format!("GET k{n}")).text(), value(n)));
}

/// The directories of a stopped node's tables.
fn generations(cluster: &Cluster, at: usize) -> Vec<PathBuf> {
    let list = |path: PathBuf| {
        let entries = std::fs::read_dir(path).expect("a readable directory");
        entries.map(|entry| entry.expect("a readable directory").path())
    };
    let shards = list(cluster.data(at).join("store"));
    let mut generations: Vec<_> = shards.flat_map(list).filter(|path| path.is_dir()).collect();
    generations.sort();
    assert!(generations.len() > 1, "tables were written when the node stopped");
    generations
}

/// Flips a bit of the byte at `at`.
fn flip_byte(path: &Path, at: u64) {
    let file = std::fs::File::options().read(true).write(true).open(path).expect("a file");
    let mut byte = [0];
    file.read_exact_at(&mut byte, at).expect("it is inside");
    byte[0] ^= 0x10;
    file.write_all_at(&byte, at).expect("a file of ours");
}

#[test]
#[ignore = "long"]
fn invalidations_are_redirected_to_another_node_and_not_to_a_namesake() {
    let _turn = alone();
    let cluster = Cluster::start(&["--workers", "1"]);
    let mut listeners: Vec<_> = (0..20).map(|_| cluster.client(0)).collect();
    let _namesakes: Vec<_> = (0..100).map(|_| cluster.client(1)).collect();
    let id = listeners[19].line("CLIENT ID").number().expect("an id");
    let redirect = format!("CLIENT TRACKING ON REDIRECT {id}");
    listeners[19].line("SUBSCRIBE __redis__:invalidate");
    let mut reader = cluster.client(1);
    assert_eq!(reader.line(&redirect).text(), "OK");
    for line in ["GET k", "SET k v"] {
        assert!(!reader.line(line).is_error());
    }
    assert_eq!(listeners[19].read().unwrap().items()[0].text(), "message");
    assert_eq!(listeners[0].line(&redirect).text(), "OK");
}
