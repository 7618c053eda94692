//! Where a node listens for clients.

use crate::support::free_addresses;
use crate::support::members::{Place, output, token};
use crate::support::node::quorate;
use crate::support::{Client, TIMEOUT, eventually};
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::process::Stdio;

#[test]
fn a_unix_socket_is_taken_over_after_a_crash_and_its_idle_clients_time_out() {
    let place = Place::new();
    let path = place.data("socket");
    let mut node = place.start("a", &["--unixsocket", path.to_str().unwrap(), "--timeout", "1"]);
    node.kill();
    node.start_again();
    let (mut socket, mut reply) = (UnixStream::connect(&path).unwrap(), String::new());
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    socket.write_all(b"CLIENT INFO\r\n").unwrap();
    socket.read_to_string(&mut reply).unwrap();
    assert!(reply.contains(&format!(" addr={}:0 ", path.display())), "{reply}");
    node.terminate();
    assert!(!path.exists());
}

#[test]
fn input_after_quit_does_not_cost_the_replies_before_it() {
    let place = Place::new();
    let node = place.start("a", &[]);
    let mut client = node.client();
    let value = vec![b'x'; 1 << 20];
    client.call(&[&b"SET"[..], b"key", &value]);
    client.queue(&["GET", "key"]);
    client.queue(&["QUIT"]);
    client.flush().unwrap();
    let mut other = node.client();
    eventually("it has quit", || {
        other.line("INFO commandstats").text().contains("cmdstat_quit").then_some(())
    });
    client.queue(&["PING"]);
    client.flush().unwrap();
    assert!(client.read().unwrap().bytes() == value);
    assert_eq!(client.read().unwrap().text(), "OK");
}

#[test]
fn every_listed_address_serves() {
    let (place, addresses) = (Place::new(), free_addresses(2));
    let list = format!("{},{}", addresses[0], addresses[1]);
    let mut command = quorate();
    command.args(["serve", "--listen", &list, "--data"]).arg(place.data("a"));
    let mut child = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    let counts = addresses.iter().map(|it| {
        eventually("it listens", || Client::connect(*it, TIMEOUT).ok()).line("INCR n").number()
    });
    let counts = Vec::from_iter(counts);
    child.kill().and_then(|()| child.wait()).unwrap();
    assert_eq!(counts, [Some(1), Some(2)]);
}

#[test]
fn clients_are_told_the_announced_address() {
    let place = Place::new();
    let node = place.start("a", &["--announce", "db.example:443"]);
    token(&node, "");
    assert!(node.client().line("CLUSTER NODES").text().contains(" db.example:443@"));
}

#[test]
fn bind_shows_the_address_and_a_local_node_suggests_no_other() {
    let place = Place::new();
    let node = place.start("a", &[]);
    let bind = node.client().line("CONFIG GET bind").items()[1].text();
    assert_eq!(bind, node.address.ip().to_string());
    assert!(!output(&node, "cluster token").contains("add: --listen"));
}
