//! `QUORATE OUTCOME` of commands that change users, functions or the numbers of databases.

use super::cluster::Cluster;
use super::layout::cluster_of;
use crate::protocol::ids::ConnId;

/// A client of a node that is not in the meta group.
struct Client {
    cluster: Cluster,
    leader: usize,
    at: usize,
    conn: ConnId,
}

impl Client {
    fn new() -> Self {
        let mut cluster = cluster_of(4, 1);
        let meta = cluster.nodes[0].map().unwrap().meta;
        let leader = cluster.leader(meta).unwrap();
        let at = (0..4).find(|at| !cluster.holders(meta).contains(&(*at as u64 + 1))).unwrap();
        let conn = cluster.nodes[at].client();
        let mut client = Self { cluster, leader, at, conn };
        // Opens the node's session with the meta group.
        assert_eq!(client.call("ACL SETUSER first"), "+OK|");
        client
    }

    fn call(&mut self, line: &str) -> String {
        self.cluster.wait(self.at, self.conn, line, 10_000)
    }

    /// Cuts the node off after its request has reached the leader. Returns the command that asks
    /// for the outcome.
    fn lose_reply(&mut self, line: &str, keeps_other_links: bool) -> String {
        let Self { cluster, leader, at, conn } = self;
        cluster.nodes[*at].feed(*conn, format!("{line}\r\n").as_bytes());
        cluster.nodes[*at].settle();
        while let Some((to, parcel)) = cluster.nodes[*at].parcels.pop_front() {
            cluster.deliver(*at as u64 + 1, to, &parcel);
        }
        cluster.cut(*at, *leader, true);
        if !keeps_other_links {
            cluster.isolate(*at, true);
        }
        cluster.advance(5_500);
        let reply = cluster.nodes[*at].text(*conn);
        assert!(reply.starts_with("-UNKNOWN "), "{reply}");
        format!("QUORATE OUTCOME {}", reply.split(' ').nth(1).unwrap())
    }

    fn call_leader(&mut self, line: &str) -> String {
        let conn = self.cluster.nodes[self.leader].client();
        self.cluster.wait(self.leader, conn, line, 10_000)
    }
}

#[test]
fn the_outcome_of_a_change_of_definitions_is_its_reply() {
    for (line, reply) in [("ACL DELUSER first", ":1|"), ("SWAPDB 0 1", "+OK|")] {
        let mut client = Client::new();
        let ask = client.lose_reply(line, false);
        assert_eq!(client.call_leader(&ask), format!("*2|$8|EXECUTED|{reply}"));
    }
}

#[test]
fn a_swap_that_began_and_was_aborted_was_not_executed() {
    let mut client = Client::new();
    assert_eq!(client.call("SET k v"), "+OK|");
    // The swap waits for the node, which the others reach, but never gets its report.
    let ask = client.lose_reply("SWAPDB 0 1", true);
    let pending = client.call_leader(&ask);
    assert!(pending.starts_with("-TRYAGAIN This SWAPDB has not ended"), "{pending}");
    client.cluster.advance(2_000);
    assert_eq!(client.call_leader(&ask), "*1|$12|NOT-EXECUTED|");
    client.cluster.isolate(client.at, false);
    assert_eq!(client.call_leader("GET k"), "$1|v|");
}
