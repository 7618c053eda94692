//! `quorate demo` as its visitors use it: with Redis clients, through its API, and in a browser.

use crate::support::node::quorate;
use crate::support::{Client, TIMEOUT, eventually, http};
use quorate_rig::Signal;
use quorate_rig::{Process, Start as _};
use serde_json::{Value as Json, json};
use std::io::{BufRead, BufReader, Write};
use std::net::{Shutdown, SocketAddr, TcpListener};
use std::process::Stdio;
use std::time::Duration;

const FRANKFURT: usize = 0;
const VIRGINIA: usize = 1;
const TOKYO: usize = 2;

struct Demo {
    child: Process,
    http: SocketAddr,
    ports: Vec<SocketAddr>,
    /// Its working, home and temporary directory.
    dir: tempfile::TempDir,
}

impl Demo {
    fn start() -> Self {
        Self::with(&["--http-port", "0", "--port", "0"])
    }

    fn with(args: &[&str]) -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let mut command = quorate();
        command.args(["demo", "--no-browser"]).args(args).stdout(Stdio::piped());
        command.current_dir(&dir).env("HOME", dir.path()).env("TMPDIR", dir.path());
        let mut child = command.start().expect("it starts");
        let lines = BufReader::new(child.stdout.take().expect("it is piped")).lines();
        let banner = lines.map_while(Result::ok).take_while(|line| !line.contains("Ctrl-C"));
        let port = |line: String| {
            let (_, rest) = line.split_once("127.0.0.1:").or(line.split_once("redis-cli -p "))?;
            Some(SocketAddr::from(([127, 0, 0, 1], rest.split('/').next()?.parse().ok()?)))
        };
        let mut ports: Vec<_> = banner.filter_map(port).collect();
        assert_eq!(ports.len(), 4, "the banner names the page and three ports");
        Self { child, http: ports.remove(0), ports, dir }
    }

    fn client(&self, region: usize) -> Client {
        Client::connect(self.ports[region], TIMEOUT).expect("it listens")
    }

    /// The status code and the body.
    fn request(&self, line: &str, headers: &str, body: &str) -> (u16, String) {
        let request = format!(
            "{line} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n{headers}\
             Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        let answer = http::rest(http::send(self.http, request.as_bytes()));
        let (head, body) = answer.split_once("\r\n\r\n").expect("a head and a body");
        (head[9..12].parse().expect("a code"), body.into())
    }

    fn get(&self, path: &str) -> Json {
        serde_json::from_str(&self.request(&format!("GET {path}"), "", "").1).expect("it is JSON")
    }

    fn act(&self, action: &Json) {
        let answer = self.request("POST /api/demo/act", "", &action.to_string());
        assert_eq!(answer, (204, String::new()), "{action}");
    }

    fn until(&self, path: &str, what: &str, is_so: impl Fn(&Json) -> bool) -> Json {
        eventually(what, || {
            std::thread::sleep(Duration::from_millis(50));
            Some(self.get(path)).filter(&is_so)
        })
    }

    /// Waits until the demo's view has `value` at `pointer`.
    fn shows(&self, pointer: &str, value: &str) -> Json {
        let what = format!("{value} at {pointer}");
        self.until("/api/demo", &what, |view| view.pointer(pointer).is_some_and(|it| it == value))
    }

    /// Heals everything, and waits until all is merged and served. Nothing may be lost by then.
    fn heal(&self) -> Json {
        self.act(&json!({"do": "heal"}));
        let is_well = |space: &Json| {
            let is_served = |it: &Json| it["state"] == "answered" && it["values"].is_object();
            let is_whole = space["is_equal"] == true && space["is_apart"] == false;
            is_whole && (0..3).all(|region| is_served(&space["clients"][region]))
        };
        let view = self
            .until("/api/demo", "all is well", |it| (0..2).all(|at| is_well(&it["spaces"][at])));
        assert!(view["counts"]["lost"] == 0 && view["counts"]["surplus"] == 0, "{view}");
        view
    }
}

/// The node that leads the strong space.
fn leader(view: &Json) -> Option<&Json> {
    let columns = view["columns"].as_array()?.iter();
    let mut nodes = columns.filter_map(|column| column["nodes"].as_array()).flatten();
    nodes.find(|node| node["role"] == "leader").map(|node| &node["name"])
}

#[test]
#[ignore = "needs Chromium and Playwright"]
fn in_a_browser() {
    crate::support::browser::run("demo.py", &[]);
}

#[test]
#[ignore = "long"]
fn the_ports_serve_redis_clients_and_ctrl_c_leaves_nothing() {
    let mut demo = Demo::start();
    let (mut near, mut far) = (demo.client(FRANKFURT), demo.client(TOKYO));
    far.queue(&["BLPOP", "jobs", "0"]);
    far.flush().unwrap();
    assert_eq!(near.line("RPUSH jobs one").number(), Some(1));
    assert_eq!(far.read().unwrap().items()[1].text(), "one");

    let long = vec![b'x'; 300_000];
    assert!(!near.call(&[b"SET", b"long".as_slice(), &long]).is_error());
    assert!(far.line("GET long").bytes() == long);
    assert!(near.line("INFO").text().contains("redis_version"));
    assert!(near.line("QUORATE SPACE LIST").items().len() >= 3);

    assert!(near.line("BGSAVE").is_error());
    assert_eq!(http::rest(http::send(demo.ports[VIRGINIA], b"SYNC\r\n")), "");

    // The shell commands find every node.
    let at = demo.ports[TOKYO].to_string();
    let status = quorate().args(["status", "--at", &at]).output().unwrap();
    assert!(status.status.success(), "{}", String::from_utf8_lossy(&status.stdout));

    // A client that has sent everything still gets its replies.
    let mut stream = http::send(demo.ports[VIRGINIA], b"INCR n\r\n");
    stream.write_all(b"INCR n\r\n").unwrap();
    stream.shutdown(Shutdown::Write).unwrap();
    assert_eq!(http::rest(stream), ":1\r\n:2\r\n");
    assert!(http::rest(http::send(demo.ports[VIRGINIA], b"*x\r\n")).starts_with("-ERR Protocol"));

    // Reach the port's client limit, which includes `far`.
    let crowd: Vec<_> = (0..128).map(|_| demo.client(TOKYO)).collect();
    assert!(http::rest(http::send(demo.ports[TOKYO], b"")).starts_with("-ERR max number"));
    drop(crowd);

    // Keys that a visitor deletes do not count as lost.
    assert!(!near.line("FLUSHALL").is_error());
    let both_restarted =
        |view: &Json| view["events"].to_string().matches("restarting the check").count() >= 2;
    assert_eq!(demo.until("/api/demo", "both checks restart", both_restarted)["counts"]["lost"], 0);

    demo.child.signal(Signal::INT).unwrap();
    assert!(demo.child.wait().unwrap().success());
    assert_eq!(std::fs::read_dir(&demo.dir).unwrap().count(), 0);
}

#[test]
#[ignore = "long"]
fn a_region_that_is_cut_off_refuses_or_goes_on_and_merges() {
    let demo = Demo::start();
    let (mut near, mut far) = (demo.client(FRANKFURT), demo.client(TOKYO));
    demo.act(&json!({"do": "cut", "link": ["Tokyo", "Frankfurt"]}));
    demo.shows("/verdict/headline", "The link Frankfurt – Tokyo was cut");
    assert_eq!(far.line("INCR cart:round").number(), Some(1));
    eventually("it goes round the cut", || {
        near.line("EXISTS cart:round").number().filter(|n| *n == 1)
    });
    demo.act(&json!({"do": "mend", "link": ["Frankfurt", "Tokyo"]}));

    demo.act(&json!({"do": "cut-off", "region": "Tokyo"}));
    demo.shows("/spaces/0/clients/2/state", "refused");
    assert!(far.line("INCR order:n").text().starts_with("NOQUORUM"));
    assert_eq!(near.line("INCR order:n").number(), Some(1));
    assert_eq!(far.line("INCR cart:n").number(), Some(1));
    assert_eq!(near.line("INCR cart:n").number(), Some(1));
    assert_eq!(demo.get("/api/cluster?from=nrt-1")["verdict"]["level"], "bad");

    demo.act(&json!({"do": "reconnect", "region": "Tokyo"}));
    let counts = &demo.heal()["counts"];
    assert!(counts["merged"] != 0 && counts["refused"] != 0, "{counts}");
    assert_eq!(far.line("MGET order:n").items()[0].text(), "1");
    assert_eq!(far.line("GET cart:n").text(), "2");
}

#[test]
#[ignore = "long"]
fn nodes_are_killed_frozen_slowed_and_skewed() {
    let demo = Demo::start();
    for (fault, remedy) in [("kill", "start"), ("freeze", "thaw"), ("slow-disk", "mend-disk")] {
        let view = demo.until("/api/demo", "a leader", |view| leader(view).is_some());
        let node = leader(&view);
        demo.act(&json!({"do": fault, "node": node}));
        demo.until("/api/demo", "another leader", |it| leader(it).is_some() && leader(it) != node);
        demo.act(&json!({"do": remedy, "node": node}));
        demo.shows("/verdict/level", "well");
    }

    let seconds = |region| demo.client(region).line("TIME").items()[0].text().parse::<i64>();
    demo.act(&json!({"do": "skew-clock", "node": "nrt-1"}));
    let right = seconds(FRANKFURT).unwrap();
    assert!(seconds(TOKYO).unwrap() >= right + 30);
    demo.act(&json!({"do": "mend-clock", "node": "nrt-1"}));
    let time_ms = |node| demo.get(&format!("/api/cluster?from={node}"))["time_ms"].as_u64();
    assert!(time_ms("nrt-1").unwrap() <= time_ms("fra-1").unwrap());

    // A frozen node keeps its connections open; a killed node closes them.
    let mut far = demo.client(TOKYO);
    demo.act(&json!({"do": "freeze", "node": "nrt-1"}));
    far.queue(&["INCR", "cart:kept"]);
    far.flush().unwrap();
    demo.shows("/spaces/1/clients/2/on", "frozen-node");
    demo.act(&json!({"do": "thaw", "node": "nrt-1"}));
    assert_eq!(far.read().unwrap().number(), Some(1));
    demo.act(&json!({"do": "kill", "node": "nrt-1"}));
    assert!(far.try_call(&["PING"]).is_err());
    assert!(
        http::rest(http::send(demo.ports[TOKYO], b"")).starts_with("-ERR No node runs in Tokyo")
    );
    assert_eq!(demo.request("GET /api/cluster?from=nrt-1", "", "").0, 503);
    demo.heal();
    assert_eq!(demo.client(TOKYO).line("GET cart:kept").text(), "1");
}

#[test]
#[ignore = "long"]
fn the_api_moves_the_leader_and_switches_local_reads() {
    let demo = Demo::start();
    demo.act(&json!({"do": "lead", "region": "Tokyo"}));
    demo.act(&json!({"do": "local-reads", "on": true}));
    demo.shows("/columns/2/nodes/0/role", "leader");
    demo.until("/api/demo", "local reads", |view| view["tuning"]["stale_ms"] == 2_000);

    // The page's command has the same effect as its buttons.
    let line =
        format!("space alter orders --at {} --leaders any --stale off", demo.ports[FRANKFURT]);
    let output = quorate().args(line.split(' ')).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    assert!(demo.shows("/tuning/leaders", "any")["tuning"]["stale_ms"].is_null());
    demo.heal();

    let (code, why) = demo.request("POST /api/demo/act", "", r#"{"do": "lead", "region": "x"}"#);
    assert!(code == 422 && why.contains("Tokyo, any, follow"), "{code} {why}");
}

#[test]
#[ignore = "long"]
fn only_its_own_page_changes_it_and_only_by_post() {
    let demo = Demo::start();
    let kill = r#"{"do": "kill", "node": "fra-1"}"#;
    assert_eq!(demo.request("GET /api/demo/act", "", kill).0, 405);
    assert_eq!(demo.request("POST /api/demo/act", "Origin: http://other.test\r\n", kill).0, 403);
    let foreign = b"GET /api/demo HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n";
    let answer = http::rest(http::send(demo.http, foreign));
    assert!(answer.starts_with("HTTP/1.1 403"), "by a name that is not this machine's: {answer}");
    let (code, why) = demo.request("POST /api/demo/act", "", r#"{"do": "kill", "node": "x"}"#);
    assert!(code == 422 && why.contains("\"x\" is not one of fra-1"), "{code} {why}");
    assert_eq!(demo.get("/api/demo")["verdict"]["level"], "well");
}

#[test]
#[ignore = "long"]
fn a_taken_port_is_passed_over_unless_it_was_asked_for() {
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = taken.local_addr().unwrap().port().to_string();
    let output = quorate().args(["demo", "--no-browser", "--http-port", &port]).output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && said.contains(&format!("port {port} is in use")), "{said}");

    // If this fails, the port is already taken, which is all the test needs.
    let _usual = TcpListener::bind("127.0.0.1:7080");
    let demo = Demo::with(&["--port", "0"]);
    assert_ne!(demo.http.port(), 7080);
    assert_eq!(demo.get("/api/demo")["counts"]["lost"], 0);
}
