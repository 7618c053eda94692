//! `quorate cli`.

use crate::support::members::{Place, token};
use crate::support::node::quorate;
use crate::support::{Node, TIMEOUT, eventually, free_address};
use std::io::{Seek as _, Write as _};
use std::process::Command;

fn cli(node: &Node, line: &str, input: &[u8]) -> (bool, String) {
    let mut file = tempfile::tempfile().expect("a temporary file");
    file.write_all(input).and_then(|()| file.rewind()).expect("a writable file");
    let output = quorate()
        .arg("cli")
        .args(line.split_whitespace())
        .env("QUORATE_AT", node.address.to_string())
        .stdin(file)
        .output()
        .expect("the binary runs");
    (
        output.status.success(),
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into(),
    )
}

#[test]
fn replies_are_printed_and_errors_fail() {
    let place = Place::new();
    let node = place.start("a", &[]);
    for (line, input, is_ok, expected) in [
        ("rpush l --json -p", &b""[..], true, "2\n"),
        ("lrange l 0 -1", b"", true, "--json\n-p\n"),
        ("--no-raw lrange l 0 -1", b"", true, "1) \"--json\"\n2) \"-p\"\n"),
        ("-x hset h f", b"\xff\n", true, "1\n"),
        ("--json hgetall h", b"", true, "{\"f\":{\"hex\":\"ff0a\"}}\n"),
        ("-n 2 exists h", b"", true, "0\n"),
        ("get l", b"", false, "WRONGTYPE"),
        ("", b"\xef\xbb\xbfset a \"b c\"\r\n\n# note\nunsubscribe x y\nget a", true, "y\n0\nb c\n"),
        ("", b"multi\nincr a\nexec\n", false, "not an integer"),
        ("", b"multi\nset a 1\n", false, "was not executed"),
        ("", b"ping\nset a \"b\n", false, "line 2: unbalanced"),
        ("", b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$8\r\nflushall\r\n", false, "this is RESP"),
        ("", b"watch a\nset a 2\nmulti\nget a\nexec\n", false, "QUEUED"),
        ("", b"set a kept\nexit\ndel a\n", true, "OK"),
        ("", b"select 16\nflushdb\n", false, "later lines were not run"),
        ("", b"multi\nselect 16\nexec\nflushdb\n", false, "later lines were not run"),
        ("", b"multi\nselect 1\nnonsense\nexec\nflushdb\n", false, "later lines were not run"),
        ("get a", b"", true, "kept"),
        ("shutdown", b"", true, ""),
    ] {
        let (succeeded, text) = cli(&node, line, input);
        assert!(succeeded == is_ok && text.contains(expected), "{line}: {text}");
    }
}

#[test]
fn a_hung_first_address_gives_way_to_the_next() {
    let place = Place::new();
    let node = place.start("a", &[]);
    let hung = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let at = format!("--at {},{} ping", hung.local_addr().unwrap(), node.address);
    let is_abandoned = std::thread::spawn(move || {
        let mut stream = hung.accept().unwrap().0;
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        std::io::copy(&mut stream, &mut std::io::sink()).is_ok()
    });
    assert_eq!(cli(&node, &at, b""), (true, "PONG\n".into()));
    assert!(is_abandoned.join().unwrap());
}

#[test]
fn every_kind_of_address_and_login_works() {
    let place = Place::new();
    let socket = place.data("socket").display().to_string();
    let node = place.start("a", &["--requirepass", "p@ss", "--unixsocket", &socket]);
    let (address, port) = (node.address, node.address.port());
    assert!(!cli(&node, "ping", b"").0 && cli(&node, "", b"auth p@ss\nselect 2\nset k v\n").0);
    for flags in [
        format!("-u redis://:p%40ss@{address}/2"),
        format!("-h 127.0.0.1 -p {port} -a p@ss -n 2"),
        format!("-s {socket} --user default -a p@ss -n 2"),
    ] {
        assert_eq!(cli(&node, &format!("{flags} get k"), b""), (true, "v\n".into()));
    }
    for (at, password) in
        [(format!("redis://default:p%40ss@{address}"), "wrong"), (address.to_string(), "p@ss")]
    {
        let output = quorate()
            .args(["space", "list", "--at", &at])
            .env("REDISCLI_AUTH", password)
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
    }
}

#[test]
#[ignore = "needs pexpect"]
fn a_terminal_has_completion_and_history() {
    let place = Place::new();
    let node = place.start("a", &[]);
    let status = Command::new("python3")
        .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/clients/shell.py"))
        .arg(quorate().get_program())
        .arg(node.address.port().to_string())
        .status();
    assert!(status.unwrap().success());
}

#[test]
fn a_redirect_is_followed_on_request() {
    let place = Place::new();
    let [(_, a), (port, b)] = ["a.toml", "b.toml"].map(|name| {
        let (port, file) = (free_address().port(), place.data(name));
        std::fs::write(&file, format!("cluster_port = {port}")).unwrap();
        (port, file.display().to_string())
    });
    let first = place.start("a", &[&a]);
    let gateway = place.join("b", &token(&first, ""), &["--stateless", &b]);
    eventually("a redirect", || {
        cli(&gateway, &format!("-p {port} get n"), b"").1.contains("MOVED").then_some(())
    });
    assert_eq!(cli(&gateway, &format!("-c -p {port} incr n"), b""), (true, "1\n".into()));
    let lines = b"client setname ann\nincr n\nclient getname\n";
    assert_eq!(cli(&gateway, &format!("-c -p {port}"), lines), (true, "OK\n2\nann\n".into()));
}
