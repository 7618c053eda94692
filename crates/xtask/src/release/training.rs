//! The training workload for profile-guided optimisation.
//!
//! Code that does not run here is treated as cold, so every common use belongs here: clustered and
//! standalone, both durabilities, with and without pipelining, and TLS.

use std::fs;
use std::path::Path;
use std::time::Duration;

use crate::Outcome;
use crate::bench::client::Client;
use crate::bench::drive::{Action, Driver, Verb};
use crate::bench::load::{Generator, Run, Traffic};
use crate::bench::nodes::{Cluster, Product};
use crate::bench::servers::{Guarantee, Program, Server, System, quorate_at};
use crate::bench::session::Protocol;
use quorate_resp::write_request;

/// Concurrent clients, and the keys that they use.
const CLIENTS: usize = 64;
const KEYS: u64 = 50_000;

/// Rounds of [`COMMANDS`], with `#` replaced by the round number, and rounds per batch.
const ROUNDS: u64 = 8_000;
const PIPELINE: u64 = 16;

/// Commands of all types.
const COMMANDS: &[&str] = &[
    "SET key:# value#",
    "GET key:#",
    "SETEX short:# 10 x",
    "INCR counter:#",
    "MSET a:# 1 b:# 2",
    "MGET a:# b:#",
    "DEL a:# b:#",
    "EXPIRE key:# 100",
    "HSET hash:# field 1 other 2",
    "HSET wide field:# #",
    "HGETALL hash:#",
    "LPUSH list x y",
    "RPOP list",
    "LRANGE list 0 9",
    "SADD set:# a b c",
    "SMEMBERS set:#",
    "ZADD board # member:#",
    "ZRANGE board 0 9 WITHSCORES",
    "ZRANK board member:#",
    "XADD log:# * field #",
    "XRANGE log:# - +",
    "EVAL return(redis.call('INCR',KEYS[1])) 1 counter:#",
    "EVAL return(redis.call('GET',KEYS[1])) 1 key:#",
    "EVALSHA bfef805d9dcd9d3857da9372933ef22c17736f58 1 key:#",
];

/// Runs the workload on `program`, with temporary data below `target`.
pub(super) fn train(program: &Path, target: &Path) -> Outcome<()> {
    let directory = &target.join("data");
    let _ = fs::remove_dir_all(directory);
    let program = quorate_at(program.to_owned(), None);
    use_cluster(&program, directory)?;
    use_standalone(&System::steady(&program, Guarantee::Synced), directory)?;
    let relaxed = System::steady(&program, Guarantee::WithinSecond);
    use_standalone(&relaxed, directory)?;
    match Generator::find() {
        Ok(generator) => use_tls(&System { tls: true, ..relaxed }, &generator, directory)?,
        Err(why) => eprintln!("TLS is not optimised: {why}"),
    }
    fs::remove_dir_all(directory).map_err(|e| format!("{}: {e}", directory.display()))
}

fn use_cluster(program: &Program, directory: &Path) -> Outcome<()> {
    let cluster = Cluster::start(Product::Quorate(program), directory, None)?;
    let ports = cluster.ports();
    write_and_read(Protocol::Resp, &ports, 8)?;
    write_and_read(Protocol::SharedResp, &ports, 4)?;
    let mut driver = Driver::connect(Protocol::Resp, &ports, CLIENTS)?;
    for verb in [Verb::Mset, Verb::Exec] {
        driver.run(Action::Both(verb), KEYS, Duration::from_secs(1))?;
    }
    exercise(ports[0]).map_err(|e| e.to_string())?;
    // A process writes its profile only on a clean exit.
    for port in ports {
        let _ = Client::connect(port).and_then(|mut client| client.ask(&["SHUTDOWN"]));
    }
    cluster.wait_until_ended()
}

fn use_standalone(system: &System<'_>, directory: &Path) -> Outcome<()> {
    let server = Server::start(system, directory)?;
    write_and_read(Protocol::Resp, &[server.port], 2)?;
    exercise(server.port).map_err(|e| e.to_string())?;
    // A start reads tables and the journal.
    let mut server = server.terminate()?.start(system)?;
    server.wait_until_it_answers(system)?;
    server.terminate().map(drop)
}

fn use_tls(system: &System<'_>, generator: &Generator, directory: &Path) -> Outcome<()> {
    let mut server = Server::start(system, directory)?;
    for test in ["set", "get"] {
        for (pipeline, requests) in [(1, 40_000), (PIPELINE, 500_000)] {
            let run = Run { traffic: Traffic::Test(test, 64), requests, clients: 50, pipeline };
            generator.run(&mut server, &run, true)?;
        }
    }
    server.terminate().map(drop)
}

/// Writes for `seconds`, then reads for half as long.
fn write_and_read(protocol: Protocol, ports: &[u16], seconds: u64) -> Outcome<()> {
    let mut driver = Driver::connect(protocol, ports, CLIENTS)?;
    driver.fill(KEYS)?;
    driver.run(Action::Put, KEYS, Duration::from_secs(seconds))?;
    driver.run(Action::Get, KEYS, Duration::from_secs(seconds / 2)).map(drop)
}

/// Executes [`COMMANDS`].
fn exercise(port: u16) -> std::io::Result<()> {
    let mut client = Client::connect(port)?;
    for first in (0..ROUNDS).step_by(PIPELINE as usize) {
        let mut batch = Vec::new();
        for round in first..first + PIPELINE {
            for command in COMMANDS {
                let command = command.replace('#', &round.to_string());
                let words: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
                write_request(&mut batch, &words);
            }
        }
        client.send(&batch)?;
        for _ in 0..PIPELINE * COMMANDS.len() as u64 {
            client.receive()?;
        }
    }
    Ok(())
}
