//! A node with a slow disk or event loop gives up its leaderships.

use crate::testing::cluster::Cluster;
use quorate_node_control::scheduler::slow_node::{RETRY_MS, TRANSFERS_MAX};

#[test]
#[ignore = "long"]
fn a_slow_node_hands_over_its_leaderships_in_portions() {
    let mut cluster = Cluster::new(3, 1, 600);
    cluster.elect();
    let led = |it: &Cluster| (0..600).filter(|shard| it.leader(*shard) == Some(0)).count();
    let before = led(&cluster);
    quorate_node_control::handlers::scheduler(&mut cluster.nodes[0].workers[0].state)
        .lead_nothing();
    cluster.advance(RETRY_MS / 2);
    assert_eq!(led(&cluster), before - TRANSFERS_MAX);
    cluster.advance(2 * RETRY_MS);
    assert_eq!(led(&cluster), 0);
}
