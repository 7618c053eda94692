//! Full syncs with Redis: `REPLICAOF` against real and scripted servers, and RDB exports.

use crate::support::filled::{check, content, fill};
use crate::support::members::{Place, joined};
use crate::support::{Client, Node, Redis, TIMEOUT, eventually};
use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};
use tempfile::TempDir;

fn node() -> (TempDir, Node) {
    let data = TempDir::new().expect("a temporary directory");
    let node = Node::start(data.path(), &["--workers", "2"]);
    (data, node)
}

/// A line of `INFO replication` or `INFO persistence`.
pub(crate) fn info(client: &mut Client, name: &str) -> String {
    let text = client.line("INFO").text();
    let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    line.unwrap_or_else(|| panic!("no {name} in {text}")).trim().to_owned()
}

/// Waits until the node has caught up with its source.
pub(crate) fn catch_up(source: &mut Client, client: &mut Client) {
    eventually("the offsets are equal", || {
        let is_up = info(client, "master_link_status") == "up";
        let offset = "master_repl_offset";
        let (there, here) = (info(source, offset), info(client, offset));
        (is_up && there == here).then_some(())
    });
}

#[test]
#[ignore = "needs redis-server"]
fn a_real_redis_is_followed_and_left() {
    let redis = Redis::start();
    let mut source = redis.client();
    fill(&mut source);
    let (_data, node) = node();
    let mut client = node.client();
    let port = redis.address.port();
    assert_eq!(client.line(&format!("REPLICAOF 127.0.0.1 {port}")).bytes(), b"OK");
    catch_up(&mut source, &mut client);
    check(&mut client, &content(&mut source));

    assert!(client.line("SET mine 1").text().starts_with("READONLY"));
    for line in [
        "INCR counter",
        "MULTI",
        "LPUSH list new",
        "SPOP set",
        "EXEC",
        "SET short 1 PX 1",
        "HINCRBYFLOAT hash number 1.5",
        "XADD stream * field last",
        "ZPOPMIN sorted",
        "EXPIRE number 10000",
        "LMOVE list list LEFT RIGHT",
        "RENAME long renamed",
        "RENAME renamed long",
        "FUNCTION DELETE lib",
    ] {
        let reply = source.line(line);
        assert!(!reply.is_error(), "{line}: {reply:?}");
    }
    eventually("the source has deleted what expired", || {
        (source.line("EXISTS short").number() == Some(0)).then_some(())
    });
    catch_up(&mut source, &mut client);
    check(&mut client, &content(&mut source));
    assert_eq!(info(&mut client, "quorate_left_out"), "0");
    // The source knows this node's replication offset.
    eventually("the source is told", || {
        let told = info(&mut source, "slave0");
        let offset = info(&mut source, "master_repl_offset");
        told.contains(&format!("state=online,offset={offset}")).then_some(())
    });

    assert_eq!(client.line("REPLICAOF NO ONE").bytes(), b"OK");
    assert_eq!(client.line("ROLE").items()[0].bytes(), b"master");
    assert_eq!(client.line("SET mine 1").bytes(), b"OK");
    assert_eq!(client.line("GET counter").bytes(), b"1");

    // Existing data is deleted only with `REPLACE`.
    let refused = client.line(&format!("REPLICAOF 127.0.0.1 {port}")).text();
    assert!(refused.contains("To delete them: REPLICAOF"), "{refused}");
    assert_eq!(client.line("GET mine").bytes(), b"1");
    assert_eq!(client.line(&format!("REPLICAOF 127.0.0.1 {port} REPLACE")).bytes(), b"OK");
    catch_up(&mut source, &mut client);
    assert!(client.line("GET mine").is_null());
}

#[test]
#[ignore = "needs redis-server"]
fn a_cluster_follows_a_real_redis() {
    let redis = Redis::start();
    let mut source = redis.client();
    fill(&mut source);
    let place = Place::new();
    let mut nodes = joined(&place, &["--workers", "2"]);
    let follow = format!("REPLICAOF 127.0.0.1 {}", redis.address.port());
    let reply = nodes[1].client().line(&follow);
    assert_eq!(reply.bytes(), b"OK", "{reply:?}");
    // Every node reports the following node's offset.
    let mut client = nodes[2].client();
    catch_up(&mut source, &mut client);
    assert!(client.line("SET mine 1").text().starts_with("READONLY"));
    // Clients may change their own libraries, but not the source's.
    let library = |name: &str| {
        format!("#!lua name={name}\nredis.register_function('{name}', function() return 1 end)")
    };
    for server in [&mut client, &mut source] {
        assert_eq!(server.call(&["FUNCTION", "LOAD", &library("theirs")]).bytes(), b"theirs");
    }
    catch_up(&mut source, &mut client);
    assert_eq!(client.call(&["FUNCTION", "LOAD", "REPLACE", &library("own")]).bytes(), b"own");
    assert!(client.line("FUNCTION FLUSH").text().starts_with("READONLY"));
    assert_eq!(nodes[0].client().line("FUNCTION DELETE own").bytes(), b"OK");
    // Transactions over several shards, and keys whose expiry changes.
    for n in 0..300 {
        for line in ["MULTI", "INCR a", "INCR b", "SELECT 5", "INCR c", "EXEC", "SELECT 0"] {
            source.line(line);
        }
        source.line(&format!("SET short:{n} 1 PX 20"));
        source.line(&format!("PERSIST short:{n}"));
    }
    catch_up(&mut source, &mut client);
    let want = content(&mut source);
    let size = source.line("DBSIZE").number();
    for node in &nodes {
        let mut client = node.client();
        check(&mut client, &want);
        assert_eq!(client.line("MGET a b").items(), source.line("MGET a b").items());
        assert_eq!(client.line("DBSIZE").number(), size);
    }
    assert_eq!(info(&mut client, "quorate_left_out"), "0");

    // If the following node dies, the others stay read-only until one takes over.
    nodes[1].kill();
    eventually("the others notice", || {
        (info(&mut client, "master_link_status") == "down").then_some(())
    });
    let advice = format!("continue at another node with {follow}");
    eventually("the log says so", || nodes[2].stderr().contains(&advice).then_some(()));
    let at = nodes[2].address.to_string();
    let status = std::process::Command::new(env!("CARGO_BIN_EXE_quorate"))
        .args(["status", "--at", &at])
        .output()
        .expect("the binary runs");
    let status = String::from_utf8_lossy(&status.stdout);
    assert!(status.contains("all writes are refused") && status.contains("no one"), "{status}");
    source.line("INCR a");
    assert!(client.line("SET mine 1").text().starts_with("READONLY"));
    assert_eq!(client.line(&follow).bytes(), b"OK");
    catch_up(&mut source, &mut client);
    // Any node can stop the replication.
    let mut other = nodes[0].client();
    assert_eq!(other.line("REPLICAOF NO ONE").bytes(), b"OK");
    check(&mut other, &content(&mut source));
    assert_eq!(other.line("INCR a").number(), Some(302));
    eventually("the other node has heard of it", || {
        (client.line("INCR b").number() == Some(301)).then_some(())
    });
    // The workers of a restarted node agree on who may write.
    nodes[2].terminate();
    nodes[2].start_again();
    let mut clients = [(); 4].map(|()| nodes[2].client());
    for (key, at) in (0..40).zip((0..4).cycle()) {
        eventually("it writes", || {
            (clients[at].line(&format!("SET {key} 1")).text() == "OK").then_some(())
        });
    }
}

#[test]
#[ignore = "needs redis-server"]
fn a_password_counts_for_the_next_attempt() {
    let redis = Redis::start();
    let mut source = redis.client();
    source.line("SET k v");
    assert_eq!(source.line("CONFIG SET requirepass secret").bytes(), b"OK");
    let (_data, node) = node();
    let mut client = node.client();
    let port = redis.address.port();
    assert_eq!(client.line(&format!("REPLICAOF 127.0.0.1 {port}")).bytes(), b"OK");
    eventually("the node is told what is missing", || {
        node.stderr().contains("masterauth").then_some(())
    });
    // An unknown user fails authentication again.
    for line in ["masteruser nobody masterauth secret", "masteruser default"] {
        assert_eq!(client.line(&format!("CONFIG SET {line}")).bytes(), b"OK");
    }
    catch_up(&mut source, &mut client);
    assert_eq!(client.line("GET k").bytes(), b"v");
}

/// A scripted replication source.
struct Source {
    stream: BufReader<TcpStream>,
}

impl Source {
    /// Accepts a connection and runs the handshake up to `PSYNC`, whose arguments it returns.
    fn accept(listener: &TcpListener) -> (Self, Vec<String>) {
        let (stream, _) = listener.accept().expect("the node connects");
        stream.set_read_timeout(Some(TIMEOUT)).expect("a socket of ours");
        let mut source = Self { stream: BufReader::new(stream) };
        loop {
            let words = source.request();
            if words[0] == "PSYNC" {
                return (source, words);
            }
            source.say(b"+OK\r\n");
        }
    }

    fn request(&mut self) -> Vec<String> {
        let mut line = || {
            let mut line = String::new();
            self.stream.read_line(&mut line).expect("the node speaks");
            line.trim().to_owned()
        };
        let count: usize = line()[1..].parse().expect("an array");
        (0..count).map(|_| (line(), line()).1).collect()
    }

    fn say(&mut self, bytes: &[u8]) {
        self.stream.get_mut().write_all(bytes).expect("the node listens");
    }
}

fn command(line: &str) -> Vec<u8> {
    let words: Vec<&str> = line.split(' ').collect();
    let mut bytes = Vec::new();
    quorate_resp::write_request(&mut bytes, &words);
    bytes
}

#[test]
fn a_broken_connection_goes_on_where_it_was() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let port = listener.local_addr().expect("it is bound").port();
    let (_data, node) = node();
    let mut client = node.client();
    let library = "#!lua name=lib\nredis.register_function('one', function() return 1 end)";
    client.call(&["FUNCTION", "LOAD", library]);
    for line in ["SELECT 3", "SET mine 1", "SELECT 0"] {
        client.line(line);
    }
    let refused = client.line(&format!("REPLICAOF 127.0.0.1 {port}")).text();
    assert!(refused.contains("1 keys and 1 function libraries"), "{refused}");
    client.line("FUNCTION FLUSH");
    client.line("FLUSHALL");
    assert_eq!(client.line(&format!("REPLICAOF 127.0.0.1 {port}")).bytes(), b"OK");

    // A truncated file is discarded.
    let (mut source, words) = Source::accept(&listener);
    assert_eq!(words, ["PSYNC", "?", "-1"]);
    assert!(client.line("REPLICAOF NO ONE").is_error(), "nothing has arrived yet");
    let id = "a".repeat(40);
    source.say(format!("+FULLRESYNC {id} 1000\r\n\n\n$500\r\nREDIS0011\0\x01x\x01y").as_bytes());
    drop(source);

    // A complete file of unknown length, then half a transaction.
    let (mut source, words) = Source::accept(&listener);
    assert_eq!(words, ["PSYNC", "?", "-1"]);
    let refused = client.line("REPLICAOF NO ONE").text();
    assert!(refused.contains("the full sync has not finished"), "{refused}");
    assert!(client.line("GET x").text().starts_with("LOADING"));
    let mark = "m".repeat(40);
    source.say(format!("+FULLRESYNC {id} 1000\r\n\n$EOF:{mark}\r\n").as_bytes());
    // One key is past its expiry, but the source has not deleted it.
    source.say(
        b"REDIS0011\xfc\x01\0\0\0\0\0\0\0\0\x01a\x011\xfe\x40\x63\0\x01b\x012\xff\0\0\0\0\0\0\0\0",
    );
    source.say(mark.as_bytes());
    let first = [command("SELECT 0"), command("INCR a")].concat();
    let second = [command("MULTI"), command("INCR a")].concat();
    source.say(&[&first[..], &second].concat());
    eventually("the first part is executed", || {
        (info(&mut client, "master_repl_offset") == (1000 + first.len()).to_string()).then_some(())
    });
    assert!(client.line("GET a").is_null());
    drop(source);

    let at = 1000 + first.len();
    let (mut source, words) = Source::accept(&listener);
    assert_eq!(words, ["PSYNC", &id, &(at + 1).to_string()]);
    let new = "b".repeat(40);
    let rest = ["INCR a", "EXEC", "PERSIST a", "NOSUCH x", "PING"].map(command).concat();
    source.say(format!("+CONTINUE {new}\r\n").as_bytes());
    source.say(&[second, rest.clone()].concat());
    source.say(&command("REPLCONF GETACK *"));
    eventually("the transaction is executed", || {
        (client.line("GET a").bytes() == b"4").then_some(())
    });
    let end = at
        + command("MULTI").len()
        + command("INCR a").len()
        + rest.len()
        + command("REPLCONF GETACK *").len();
    eventually("the source is told", || (source.request()[2] == end.to_string()).then_some(()));
    eventually("INFO has the new id", || (info(&mut client, "master_replid") == new).then_some(()));
    // A key in database 99, and an unsupported command.
    eventually("both are counted", || (info(&mut client, "quorate_left_out") == "2").then_some(()));
    let refused = client.line("REPLICAOF NO ONE").text();
    assert!(refused.contains("2 keys or commands were left out"), "{refused}");
    drop(source);

    // The source no longer has the backlog.
    let (mut source, _) = Source::accept(&listener);
    source.say(format!("+FULLRESYNC {id} 7\r\n$23\r\n").as_bytes());
    source.say(b"REDIS0011\0\x01c\x013\xff\0\0\0\0\0\0\0\0");
    eventually("all is new", || (client.line("GET c").bytes() == b"3").then_some(()));
    assert!(client.line("GET a").is_null());
    eventually("the full sync has finished", || {
        (info(&mut client, "master_repl_offset") == "7"
            && info(&mut client, "master_link_status") == "up")
            .then_some(())
    });
    drop(listener);
    assert!(client.line("REPLICAOF NO ONE").text().contains("cannot be checked"));
    assert_eq!(client.line("REPLICAOF NO ONE FORCE").bytes(), b"OK");
    assert_eq!(client.line("INCR c").number(), Some(4));
}

#[test]
fn a_file_that_cannot_be_read_ends_following_and_says_why() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let port = listener.local_addr().expect("it is bound").port();
    let (_data, node) = node();
    let mut client = node.client();
    assert_eq!(client.line(&format!("REPLICAOF 127.0.0.1 {port}")).bytes(), b"OK");
    let (mut source, _) = Source::accept(&listener);
    source.say(format!("+FULLRESYNC {} 0\r\n$99\r\nREDIS0011\x7f\x01k", "a".repeat(40)).as_bytes());
    crate::support::members::wait_for(&node, "status", "the source's data is unreadable");
    eventually("it ends", || node.stderr().contains("has ended").then_some(()));
    assert!(client.line("DBSIZE").text().starts_with("LOADING"));
}

#[test]
fn fields_of_the_file_and_unusual_transactions_are_followed() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let port = listener.local_addr().expect("it is bound").port();
    let (_data, node) = node();
    let mut client = node.client();
    assert_eq!(client.line(&format!("REPLICAOF 127.0.0.1 {port}")).bytes(), b"OK");
    let (mut source, _) = Source::accept(&listener);
    let file = b"REDIS0011\xfa\x0erepl-stream-db\xc0\x03\xfa\x13keydb-subexpire-key\x01m\
                 \xf7\x01\x02\x02\x05\x01x\x00\xff\0\0\0\0\0\0\0\0";
    source.say(format!("+FULLRESYNC {} 0\r\n${}\r\n", "a".repeat(40), file.len()).as_bytes());
    source.say(file);
    let load = "FUNCTION LOAD #!lua\tname=lib\nredis.register_function('f',function()return(1)end)";
    let stream = [
        "MULTI",
        "HSETEX h KEEPTTL FIELDS 1 f 2.5",
        "SWAPDB 0 3",
        "EXEC",
        "MULTI",
        load,
        "INCR n",
        "EXEC",
    ];
    // The tab keeps the library in one word until it is encoded.
    let stream =
        String::from_utf8_lossy(&stream.map(command).concat()).replace('\t', " ").into_bytes();
    source.say(&stream);
    eventually("all is applied", || {
        (info(&mut client, "master_repl_offset") == stream.len().to_string()).then_some(())
    });
    // KeyDB's expiry and the module's data.
    assert_eq!(info(&mut client, "quorate_left_out"), "2");
    assert_eq!(client.line("REPLICAOF NO ONE FORCE").bytes(), b"OK");
    assert_eq!(client.line("HGET h f").bytes(), b"2.5");
    assert_eq!(client.line("FCALL f 0").number(), Some(1));
}

#[test]
#[ignore = "needs redis-server and redis-cli"]
fn a_real_redis_loads_what_is_saved() {
    let redis = Redis::start();
    let (_data, node) = node();
    let mut client = node.client();
    fill(&mut client);
    client.line("SET gone soon PX 1");
    let want = content(&mut client);
    let before = client.line("LASTSAVE").number();
    assert_eq!(client.line("BGSAVE").text(), "Background saving started");
    eventually("the file is complete", || {
        (info(&mut client, "rdb_bgsave_in_progress") == "0").then_some(())
    });
    assert_eq!(info(&mut client, "rdb_last_bgsave_status"), "ok");
    assert!(client.line("LASTSAVE").number() >= before);
    let mut setting = |name| client.call(&["CONFIG", "GET", name]).items()[1].text();
    let saved = std::path::Path::new(&setting("dir")).join(setting("dbfilename"));
    assert_eq!(client.line("SAVE").bytes(), b"OK");

    // Redis loads the data both at startup and as a replica.
    let loaded = redis.restart_with(&saved);
    check(&mut loaded.client(), &want);
    let other = Redis::start();
    let mut replica = other.client();
    let port = node.address.port();
    assert_eq!(replica.line(&format!("REPLICAOF 127.0.0.1 {port}")).bytes(), b"OK");
    eventually("it has everything", || {
        (info(&mut replica, "master_link_status") == "up").then_some(())
    });
    check(&mut replica, &want);
    crate::support::members::wait_for(&node, "status", "its link ends at the next write");
    let offset = info(&mut replica, "master_repl_offset");
    eventually("heartbeats keep its link", || {
        (info(&mut replica, "master_repl_offset") != offset).then_some(())
    });

    // Fetch the file as remote backup scripts do.
    let copy = saved.with_file_name("copy.rdb");
    let output = std::process::Command::new("redis-cli")
        .args(["-p", &port.to_string(), "--rdb"])
        .arg(&copy)
        .output()
        .expect("it is installed with the server");
    assert!(output.status.success(), "{output:?}");
    let [copied, saved] = [copy, saved].map(|path| fs::read(path).expect("it was written"));
    assert_eq!(copied.len(), saved.len());
}

#[test]
#[ignore = "needs redis-server"]
fn the_link_of_a_redis_replica_ends_at_the_first_write_and_stays_down() {
    let place = Place::new();
    let (alone, three) = (node(), joined(&place, &["--workers", "1", "--shards", "4"]));
    let library = "#!lua name=lib\nredis.register_function('f', function() end)";
    let writes = [
        &["SET", "k", "2"][..],
        &["FLUSHDB"],
        &["FUNCTION", "LOAD", library],
        &["SWAPDB", "0", "3"],
    ];
    for (source, writer) in [(&alone.1, &alone.1), (&three[0], &three[2])] {
        let redis = Redis::start();
        let (mut replica, mut client) = (redis.client(), writer.client());
        for write in writes {
            client.line("SET k 1");
            replica.line("REPLICAOF NO ONE");
            replica.line(&format!("REPLICAOF 127.0.0.1 {}", source.address.port()));
            eventually("it is up", || {
                (info(&mut replica, "master_link_status") == "up").then_some(())
            });
            eventually("heartbeats keep it up", || {
                (info(&mut replica, "master_repl_offset") != "0").then_some(())
            });
            let refusals = |client: &mut Client| {
                client
                    .line("INFO errorstats")
                    .text()
                    .lines()
                    .find(|it| it.contains("NOMASTERLINK"))
                    .map(str::to_owned)
            };
            let before = refusals(&mut source.client());
            assert!(!client.call(write).is_error());
            eventually("it is refused", || {
                (refusals(&mut source.client()) != before).then_some(())
            });
            assert_eq!(info(&mut replica, "master_link_status"), "down");
            assert_eq!(replica.line("GET k").bytes(), b"1");
        }
    }
}

#[test]
#[ignore = "needs Redis 8.8.0 and Valkey 9.1.0"]
fn field_ttls_raise_the_version_of_an_export_or_are_dropped() {
    let (data, node) = node();
    let (mut client, path) = (node.client(), data.path().join("dump.rdb"));
    client.line("HSET h kept 1 timed 2");
    for (line, magic, server, expiry) in [
        ("PING", "REDIS0010", "valkey-9.1.0", -1),
        ("HEXPIREAT h 9000000000 FIELDS 1 timed", "REDIS0012", "redis-8.8.0", 9_000_000_000),
        ("CONFIG SET rdb-field-ttls drop", "REDIS0010", "valkey-9.1.0", -1),
    ] {
        client.line(line);
        assert_eq!(client.line("SAVE").text(), "OK");
        assert!(fs::read(&path).expect("it was written").starts_with(magic.as_bytes()));
        let loaded = Redis::start_version(server, &["--dir", &data.path().display().to_string()]);
        assert_eq!(
            loaded.client().line("HEXPIRETIME h FIELDS 1 timed").items()[0].number(),
            Some(expiry)
        );
    }
    assert!(node.stderr().contains("omits the TTL of 1 hash field"));
}
