//! Follows a Redis server, and takes the consistent cut for an RDB file.

use crate::server_commands::client::unblock_clients;
use crate::worker::WorkerState;
use quorate_base::ShardId;
use quorate_base::ids::NodeId;
use quorate_cluster::Feature;
use quorate_cluster::definitions::{Authority, Server};
use quorate_cluster::status::FollowingStatus;
use quorate_node_context::redis_sync::RedisSync;
use quorate_node_context::rights::Access;
use quorate_node_executor::jobs::Work;
use quorate_node_executor::jobs::acquire::start;
use quorate_node_replica::handlers::maintainer;
use quorate_protocol::event::Effect;
use quorate_protocol::ids::ConnId;
use quorate_protocol::message::Message;
use quorate_protocol::peer::Address;
use quorate_protocol::peer::message::PeerMessage;
use quorate_protocol::redis_sync::{SaveFacts, SourceFacts};
use quorate_protocol::request::Origin;
use quorate_resp::Proto;

/// Marks a connection as the runtime's own.
pub(crate) fn on_trusted(worker: &mut WorkerState, id: ConnId) {
    if let Some(client) = worker.sessions.clients.connected.get_mut(&id) {
        (client.conn.is_trusted, client.conn.access) = (true, Access::Free);
    }
}

/// Handles the runtime's report on the source; `None` means that it stopped following.
pub(crate) fn on_following(worker: &mut WorkerState, source: Option<Box<SourceFacts>>) {
    worker.cx.redis_sync.is_followed_here = source.is_some();
    if !worker.cx.topology.in_cluster() {
        return set_source(worker, source);
    }
    // Whether the cluster follows is a setting.
    on_source(worker, worker.cx.links.node, &source.unwrap_or_default());
    let linked: Vec<NodeId> = worker.cx.links.reachable().collect();
    linked.into_iter().for_each(|node| send_source(worker, node));
}

/// Sends the source's state to a peer, if this node holds the connection.
pub(crate) fn send_source(worker: &mut WorkerState, node: NodeId) {
    let server = worker.cx.redis_sync.authority.server.as_ref();
    let is_here = server.is_some_and(|server| server.node == worker.cx.links.node);
    if let (0, true, Some(facts)) = (worker.cx.id, is_here, &worker.cx.redis_sync.source) {
        let mut facts = facts.clone();
        if !worker.cx.topology.has(Feature::RedisSourceDetails) {
            // The closest that the older message has: it also makes REPLICAOF NO ONE refuse.
            facts.is_syncing |= !std::mem::take(&mut facts.incomplete).is_empty();
            facts.primaries.clear();
        }
        worker.cx.links.post(node, Address::Worker(0), &PeerMessage::Source(facts));
    }
}

/// Passes a peer's report on the source to all workers.
pub(crate) fn on_source_of_node(worker: &mut WorkerState, node: NodeId, facts: &SourceFacts) {
    worker
        .cx
        .turn
        .broadcast(&worker.cx.topology, &|| Message::Source(node, Box::new(facts.clone())));
    on_source(worker, node, facts);
}

/// Records the source's state, if `node` holds the cluster's connection to it.
pub(crate) fn on_source(worker: &mut WorkerState, node: NodeId, facts: &SourceFacts) {
    let server = worker.cx.redis_sync.authority.server.as_ref();
    if let Some(Server { host, port, .. }) = server.filter(|server| server.node == node) {
        let (host, port) = (host.clone(), *port);
        let mut facts = SourceFacts { host, port, ..facts.clone() };
        // Missing data stays missing when that node is unreachable or has restarted.
        let is_blank = facts.id.is_empty() && !facts.is_up && facts.missing().is_none();
        if let Some(last) = worker.cx.redis_sync.source.take().filter(|_| is_blank) {
            (facts.left_out, facts.incomplete) = (last.left_out, last.incomplete);
        }
        worker.cx.redis_sync.source = Some(Box::new(facts));
    }
}

/// Applies a change of the server that the cluster follows.
pub(crate) fn follow_authority(worker: &mut WorkerState, authority: Authority) {
    if authority.number <= worker.cx.redis_sync.authority.number {
        return;
    }
    set_source(worker, authority.server.as_ref().map(facts_of));
    let is_here = |authority: &Authority| {
        authority.server.as_ref().is_some_and(|server| server.node == worker.cx.links.node)
    };
    if worker.cx.id == 0 && is_here(&worker.cx.redis_sync.authority) && !is_here(&authority) {
        worker.cx.turn.effects.push(Effect::Unfollow);
    }
    worker.cx.redis_sync.authority = authority;
    if let (0, false, Some(server)) = (
        worker.cx.id,
        worker.cx.redis_sync.is_followed_here,
        &worker.cx.redis_sync.authority.server,
    ) && server.node == worker.cx.links.node
    {
        let why = "this node has restarted and no longer follows";
        worker.cx.turn.effects.push(Effect::Notice(ended(why, server)));
    }
}

/// Handles a lost link to a node, which may have held the connection to the source.
pub(crate) fn on_follower_gone(worker: &mut WorkerState, node: NodeId) {
    let server = worker.cx.redis_sync.authority.server.as_ref();
    if let (0, Some(server)) = (worker.cx.id, server.filter(|server| server.node == node)) {
        let why = format!("node {node} is unreachable, and it held the cluster's connection to");
        worker.cx.turn.effects.push(Effect::Notice(ended(&why, server)));
    }
    on_source(worker, node, &SourceFacts::default());
}

pub(crate) fn following_status(worker: &WorkerState) -> Option<FollowingStatus> {
    let RedisSync { source, authority, is_followed_here, .. } = &worker.cx.redis_sync;
    let SourceFacts { host, port, .. } = &**source.as_ref()?;
    let node = authority.server.as_ref().map_or(0, |server| server.node);
    let ended = node != 0 && node == worker.cx.links.node && !is_followed_here;
    Some(FollowingStatus { host: host.clone(), port: *port, node, ended })
}

/// Sets the source. Following suspends local expiry and unblocks waiting clients, which would
/// otherwise consume replicated data.
fn set_source(worker: &mut WorkerState, source: Option<Box<SourceFacts>>) {
    let (follows, followed) = (source.is_some(), worker.cx.redis_sync.source.is_some());
    worker.cx.redis_sync.source = source;
    if follows != followed {
        worker.replicas.shards.db.keep_expired(follows);
    }
    if follows && !followed {
        unblock_clients(worker);
    }
}

pub(crate) fn on_saving(worker: &mut WorkerState, facts: SaveFacts) {
    worker.cx.redis_sync.save = facts;
}

/// Starts or ends a cut. Worker 0 takes it.
pub(crate) fn on_cut(worker: &mut WorkerState, on: bool) {
    worker.cx.redis_sync.cuts = on;
    if !on {
        maintainer(worker).flush_more();
    } else if worker.cx.id == 0 && worker.cx.topology.in_cluster() {
        worker.cx.turn.effects.push(Effect::CutByBackup);
    } else if worker.cx.id == 0 {
        let shards: Vec<ShardId> = worker.replicas.shards.db.map().user_shards().collect();
        let job =
            worker.executor.jobs.new_job(Origin::Runtime(0), Proto::Resp2, Work::Cut, &shards);
        start(worker, job);
    }
}

/// Formats the notice that replication from the source has stopped.
fn ended(why: &str, Server { host, port, .. }: &Server) -> String {
    format!(
        "{why} {host}:{port}: clients cannot write; resync with REPLICAOF {host} {port} \
         REPLACE, or stop following with REPLICAOF NO ONE"
    )
}

/// Returns the state of a source that is not connected.
fn facts_of(server: &Server) -> Box<SourceFacts> {
    let Server { host, port, .. } = server;
    Box::new(SourceFacts { host: host.clone(), port: *port, ..SourceFacts::default() })
}

#[cfg(test)]
mod tests {
    use crate::testing::{Node, SHARDS};
    use quorate_base::Prng;
    use quorate_data::keyspace::export::each_key;
    use quorate_data::value::entry::Entry;
    use quorate_protocol::event::Event;
    use quorate_protocol::redis_sync::{SourceFacts, SyncTask};
    use std::collections::BTreeMap;

    fn cut(node: &mut Node, on: bool) {
        for worker in 0..node.workers.len() as u16 {
            node.turn(worker, vec![Event::Cut { on }]);
        }
    }

    /// The keys of all tables that were handed out.
    fn exported(node: &mut Node) -> BTreeMap<Vec<u8>, Vec<u8>> {
        let mut keys = BTreeMap::new();
        for cut in std::mem::take(&mut node.cuts) {
            let mut note = |entry: &Entry| {
                let value = entry.value().expect("a string");
                keys.insert(entry.key().to_vec(), value.to_vec()).is_none()
            };
            each_key(&*cut.table, 0, &mut note).unwrap();
        }
        keys
    }

    #[test]
    fn a_cut_is_consistent_across_shards() {
        for seed in 0..30 {
            let mut node = Node::new(3);
            node.shuffle = Some(Prng::new(seed));
            let clients = [node.client(), node.client(), node.client()];
            // Transactions over all shards, before and while the cut is made.
            for n in 0..60 {
                if n == 20 + seed % 7 {
                    cut(&mut node, true);
                }
                let pairs = (0..20).map(|key| format!(" key{key} {n}")).collect::<String>();
                node.feed(clients[n as usize % 3], format!("MSET{pairs}\r\n").as_bytes());
                if n % 5 == seed % 5 {
                    node.settle();
                }
            }
            node.settle();
            node.advance(1_000);
            clients.iter().for_each(|client| drop(node.take(*client)));
            assert_eq!(node.cuts.len(), SHARDS as usize, "seed {seed}");
            let keys = exported(&mut node);
            let first = keys.values().next().expect("there were some").clone();
            assert_eq!(keys.len(), 20, "seed {seed}");
            assert!(keys.values().all(|value| *value == first), "seed {seed}: {keys:?}");
            cut(&mut node, false);
            node.check(clients[0], "DBSIZE", ":20|");
        }
    }

    #[test]
    fn a_cut_waits_for_flushes_and_the_next_ones_for_it() {
        let mut node = Node::new(2);
        let client = node.client();
        for n in 0..3_000 {
            node.feed(client, format!("SET {n} {}\r\n", "x".repeat(1_000)).as_bytes());
            if n % 20 == 0 {
                node.settle();
            }
        }
        cut(&mut node, true);
        node.settle();
        node.advance(1_000);
        assert!((2_900..=3_000).contains(&exported(&mut node).len()));
        cut(&mut node, false);
        cut(&mut node, true);
        node.settle();
        node.advance(1_000);
        assert_eq!(exported(&mut node).len(), 3_000);
    }

    fn follow(node: &mut Node, facts: Option<&SourceFacts>) {
        for worker in 0..node.workers.len() as u16 {
            node.turn(worker, vec![Event::Following(facts.cloned().map(Box::new))]);
        }
    }

    #[test]
    fn the_runtime_keeps_its_rights_when_users_change() {
        let mut node = Node::new(1);
        let (client, outside) = (node.client(), node.client());
        node.turn(0, vec![Event::Trusted { conn: outside }]);
        node.check(client, "ACL SETUSER default resetpass >secret", "+OK|");
        node.check(outside, "SET a 1", "+OK|");
    }

    #[test]
    fn only_its_source_changes_what_a_follower_has() {
        let mut node = Node::new(2);
        let (client, source) = (node.client(), node.client());
        node.turn(node.worker_of(source), vec![Event::Trusted { conn: source }]);
        node.check(client, "MULTI", "+OK|");
        node.check(client, "SET early 1", "+QUEUED|");
        let facts = SourceFacts { host: "old".into(), port: 6379, offset: 7, ..Default::default() };
        follow(&mut node, Some(&facts));
        let refused = "READONLY You can't write against a read only replica.|";
        node.check(
            client,
            "EXEC",
            &format!("-EXECABORT Transaction discarded because of: {refused}"),
        );
        node.check(client, "SET a 1", &format!("-{refused}"));
        node.check(client, "EVAL \"return 1\" 0", &format!("-{refused}"));
        node.check(client, "EVAL_RO \"return 1\" 0", ":1|");
        // Keys expire only when the source deletes them.
        node.check(source, "SET a 1 PX 5", "+OK|");
        node.advance(10_000);
        node.check(source, "INCR a", ":2|");
        node.check(client, "GET a", "$1|2|");
        node.check(client, "ROLE", "*5|$5|slave|$3|old|:6379|$7|connect|:7|");
        let text = node.run(client, "INFO replication");
        for line in
            ["role:slave", "master_host:old", "master_link_status:down", "slave_repl_offset:7"]
        {
            assert!(text.contains(&format!("|{line}|")), "{line}: {text}");
        }
        follow(&mut node, None);
        node.check(client, "GET a", "$-1|");
        node.check(client, "SET a 1", "+OK|");
    }

    #[test]
    fn replicaof_and_save_go_to_the_runtime() {
        let mut node = Node::new(1);
        let client = node.client();
        node.check(client, "REPLICAOF NO ONE", "+OK|");
        node.check(client, "REPLICAOF host x", "-ERR Invalid master port|");
        node.check(client, "REPLICAOF host 1 now", "-ERR syntax error|");
        node.check(client, "REPLICAOF host 1 REPLACE", "");
        let Some((_, reply_id, SyncTask::Follow(source))) = node.tasks.pop() else {
            panic!("nobody was asked")
        };
        assert_eq!((source.host.as_str(), source.port, source.replaces), ("host", 1, true));
        node.turn(
            0,
            vec![Event::Controlled { conn: client, reply_id, reply: b"+OK\r\n".to_vec() }],
        );
        assert_eq!(node.text(client), "+OK|");
        node.check(client, "BGSAVE now", "-ERR syntax error|");
        node.check(client, "SAVE", "");
        assert!(matches!(node.tasks.pop(), Some((_, _, SyncTask::Save { waits: true }))));
    }
}
