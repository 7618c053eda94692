//! No request and no number of clients kills or stalls a node.

mod catalogue;
mod memory;
mod pages;

use crate::support::capped::Capped;
use crate::support::{Client, TIMEOUT, alone, eventually};
use std::io::Read as _;
use std::net::TcpStream;

const TOO_MANY: &str = "-ERR max number of clients reached\r\n";

#[test]
fn idle_clients_leave_file_descriptors_for_the_journal() {
    let node = Capped::after(&["ulimit -n 256".into()], &["--workers", "1"]);
    let (mut writer, address) = (node.client(0), node.nodes[0].address);
    assert_eq!(writer.line("CONFIG GET maxclients").items()[1].text(), "128");
    assert!(node.nodes[0].stderr().contains("maxclients is lowered from 10000 to 128"));
    let mut idle = Vec::from_iter((0..300).map(|_| TcpStream::connect(address).unwrap()));
    let mut refusal = String::new();
    idle.pop().unwrap().read_to_string(&mut refusal).unwrap();
    assert_eq!(refusal, TOO_MANY);
    for key in 0..8 {
        assert_eq!(writer.line(&format!("SETRANGE k{key} 1000000 x")).number(), Some(1_000_001));
    }
    drop(idle);
    eventually("a client is admitted", || {
        Client::connect(address, TIMEOUT).ok()?.try_call(&["INCR", "n"]).ok()?.number()
    });
}

#[test]
fn maxclients_is_a_setting() {
    let node = Capped::after(&[String::new()], &["--maxclients", "20"]);
    let address = node.nodes[0].address;
    // The connections that awaited the start may still count.
    let served = || {
        let mut client = Client::connect(address, TIMEOUT).ok()?;
        (client.try_call(&["PING"]).ok()?.text() == "PONG").then_some(client)
    };
    let _idle = Vec::from_iter((0..20).map(|_| eventually("a client is served", served)));
    let (mut surplus, mut refusal) = (TcpStream::connect(address).unwrap(), String::new());
    surplus.set_read_timeout(Some(TIMEOUT)).unwrap();
    surplus.read_to_string(&mut refusal).unwrap();
    assert_eq!(refusal, TOO_MANY);
}

#[test]
fn a_log_that_nobody_reads_stalls_nothing() {
    let node = Capped::after(&[r#"mkfifo "$0.log"; exec 2<>"$0.log""#.into()], &[]);
    let script =
        "for n = 1, 100 do redis.log(redis.LOG_WARNING, string.rep('x', 1000)) end return 1";
    let mut client = node.client(0);
    for _ in 0..30 {
        assert_eq!(client.call(&["EVAL", script, "0"]).number(), Some(1));
    }
}

#[test]
#[ignore = "long"]
fn a_backlog_of_similar_jobs_moves_in_one_script() {
    const JOBS: i64 = 100_000;
    let node = Capped::after(&[String::new()], &[]);
    let mut client = node.client(0);
    let fill = "for n = 1, ARGV[1] do \
        redis.call('ZADD', 'due', 1, string.format('%s%06d%s', ARGV[2], n, ARGV[3])) end";
    // Lua 5.1 as it comes hashes every 38th byte of these, from the last.
    let (start, end) = ("m".repeat(1_190), "m".repeat(4));
    assert!(client.call(&["EVAL", fill, "0", &JOBS.to_string(), &start, &end]).is_null());
    let promote = "local due = redis.call('ZRANGE', 'due', 0, -1) redis.call('DEL', 'due') \
        for _, job in ipairs(due) do redis.call('RPUSH', 'ready', job) end return #due";
    assert_eq!(client.call(&["EVAL", promote, "0"]).number(), Some(JOBS));
}

#[test]
#[ignore = "long"]
fn a_long_command_causes_no_election() {
    let _turn = alone();
    for workers in ["1", "2"] {
        let cluster =
            Capped::after(&vec![String::new(); 3], &["--workers", workers, "--shards", "1"]);
        let mut client = cluster.client(1);
        let shard = |client: &mut Client, name: &str| {
            let line = client.line("QUORATE SHARDS").items()[0].text();
            line.split(' ').find_map(|it| it.strip_prefix(name)).expect(name).to_owned()
        };
        eventually("balancing has ended", || (shard(&mut client, "leader=") == "1").then_some(()));
        let fill = "for n = 1, 50000 do redis.call('ZADD', KEYS[1], n, n) end";
        assert!(client.call(&["EVAL", fill, "1", "z"]).is_null());
        let term = shard(&mut client, "term=");
        let union = format!("ZUNIONSTORE all 200{}", " z".repeat(200));
        assert_eq!(client.line(&union).number(), Some(50_000));
        assert_eq!(shard(&mut client, "term="), term, "{workers} workers");
    }
}
