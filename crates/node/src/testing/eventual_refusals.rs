//! Refused writes to eventual spaces: "not executed" means that nothing has changed.

use super::eventual::{ask, at_once, everywhere, settle, three};
use crate::protocol::event::Event;

#[test]
fn a_node_that_is_turned_away_refuses_writes_until_it_is_accepted() {
    let mut cluster = three();
    cluster.isolate(2, true);
    cluster.nodes[2].turn(0, vec![Event::TurnedAway { by: 1 }]);
    for line in ["SET e:k v", "EVAL \"redis.call('SET', KEYS[1], 1)\" 1 e:k"] {
        let reply = ask(&mut cluster, 2, line);
        assert!(reply.starts_with("-EVENTUAL The write was not executed"), "{reply}");
    }
    at_once(&mut cluster, 2, "GET e:k", "$-1|");
    assert!(cluster.nodes[2].workers[0].status(cluster.nodes[2].now).turned_away);
    cluster.isolate(2, false);
    settle(&mut cluster);
    everywhere(&mut cluster, "GET e:k", "$-1|");
    cluster.isolate(2, true);
    at_once(&mut cluster, 2, "SET e:k v", "+OK|");
}

#[test]
fn a_refusal_by_the_clone_of_a_peer_stops_no_writes() {
    let mut cluster = three();
    cluster.nodes[2].turn(0, vec![Event::TurnedAway { by: 1 }]);
    cluster.isolate(2, true);
    at_once(&mut cluster, 2, "SET e:k v", "+OK|");
    cluster.cut(1, 2, false);
    cluster.nodes[2].turn(0, vec![Event::TurnedAway { by: 1 }]);
    at_once(&mut cluster, 2, "SET e:k v", "+OK|");
}
