//! The guards of reads, pipelines, links and snapshots, in a cluster of one shard.

use crate::testing::Node;
use crate::testing::cluster::Cluster;
use crate::tests::distributed_txn::reached;
use crate::tests::guards::network::{Lane, Network};
use crate::tests::guards::without;
use quorate_base::ShardId;
use quorate_base::mutation::NodeGuard;
use quorate_base::rare::RarePath;
use quorate_cluster::config::{Config, Durability};
use quorate_protocol::peer::message::PeerMessage;
use quorate_protocol::peer_session::{Hello, LINK_VERSION, Link, LinkEvent};

const SHARD: ShardId = 0;

/// The nodes. `A` is the first leader.
pub(super) const A: usize = 0;
pub(super) const B: usize = 1;
pub(super) const C: usize = 2;

const IN_ORDER: &str = "*3|$1|0|$1|1|$1|2|";
const REORDERED: &str = "*3|$1|0|$1|2|$1|1|";

#[test]
fn a_deposed_leader_does_not_answer_a_read() {
    fn scenario() -> String {
        let mut net = network(&config());
        net.check(A, "SET k old", "+OK|");
        net.pause(A);
        net.disconnect(A, B);
        net.disconnect(A, C);
        net.check(B, "SET k new", "+OK|");
        // With its links up again, A can learn only from the barrier that it was deposed.
        net.reconnect(A, B);
        net.reconnect(A, C);
        let reader = net.send(A, "GET k");
        net.resume();
        net.reply(reader)
    }
    assert_eq!(scenario(), "$3|new|");
    assert_eq!(without(NodeGuard::ReadBarrier, scenario), "$3|old|");
}

#[test]
fn a_write_does_not_overtake_a_refused_write_of_its_pipeline() {
    fn scenario() -> String {
        let mut net = network(&config());
        net.check(C, "RPUSH list 0", ":1|");
        // A refuses requests until it abandons the transfer to the paused node.
        net.pause(B);
        net.begin_transfer(SHARD, A, B);
        net.delay(A, C, Lane::Requests(SHARD));
        let client = net.send(C, "RPUSH list 1");
        net.run_until_sent(A, C, |message| matches!(message, PeerMessage::Refused { .. }));
        net.run_until(|net| {
            net.cluster.nodes[A].workers[0].state.replicas.shards.may_execute(SHARD)
        });
        net.send_more(client, "RPUSH list 2\r\nPING");
        net.settle();
        net.release(A, C, Lane::Requests(SHARD));
        net.read_until(client, "+PONG|");
        net.call(C, "LRANGE list 0 -1")
    }
    assert_eq!(scenario(), IN_ORDER);
    assert_eq!(without(NodeGuard::DropRefusedRound, scenario), REORDERED);
}

#[test]
fn a_write_does_not_overtake_one_whose_frame_was_lost() {
    fn scenario() -> String {
        let mut net = network(&config());
        net.check(C, "RPUSH list 0", ":1|");
        let client = net.send(C, "RPUSH list 1");
        net.send_more(client, "RPUSH list 2\r\nPING");
        let [mut sender, mut receiver] = open_link();
        let batches = net.cluster.nodes[C].message_batches.drain(..);
        let frames: Vec<_> = batches.map(|(_, batch)| sender.seal(0, &batch)).collect();
        let [_lost, second] = &frames[..] else { panic!("each write has a frame of its own") };
        let mut events = Vec::new();
        let result = receiver.received(0, second, &mut events);
        assert_eq!(result.is_err(), events.is_empty());
        for event in events {
            let LinkEvent::MessageBatch(batch) = event else { panic!("the link is already up") };
            net.enqueue(C, A, &batch);
        }
        net.settle();
        // Whenever the link breaks, the gateway resends what was not answered.
        net.disconnect(A, C);
        net.reconnect(A, C);
        net.read_until(client, "+PONG|");
        net.call(C, "LRANGE list 0 -1")
    }
    assert_eq!(scenario(), IN_ORDER);
    assert_eq!(without(NodeGuard::FrameSequence, scenario), REORDERED);
}

#[test]
fn a_late_chunk_of_a_former_leader_stays_out_of_a_snapshot() {
    /// Enough for a snapshot of several chunks.
    const KEYS: usize = 16;
    const VALUE_BYTES: usize = 50_000;

    fn write_all(net: &mut Network, at: usize, version: &str) {
        let value = version.repeat(VALUE_BYTES / version.len());
        (0..KEYS).for_each(|key| net.check(at, &format!("SET k{key} {value}"), "+OK|"));
    }
    fn chunk(number: u64) -> impl Fn(&PeerMessage) -> bool {
        move |message| matches!(message, PeerMessage::Chunk(chunk) if chunk.number == number)
    }
    /// Returns how many keys have lost their last write at C.
    fn scenario() -> usize {
        // The log is compacted early, and chunks travel as single messages.
        let (flush_bytes, retained_bytes, long_bytes) = (2_000, 2_000, 1 << 20);
        let mut net = network(&Config { flush_bytes, retained_bytes, long_bytes, ..config() });
        net.isolate(C);
        write_all(&mut net, A, "old");
        net.reconnect(A, C);
        net.run_until_sent(A, C, chunk(0));
        net.delay(A, C, Lane::All);
        net.deliver_through(A, C, Lane::All, chunk(0));

        net.elect(SHARD, B);
        write_all(&mut net, B, "new");
        net.reconnect(B, C);
        net.run_until_sent(B, C, chunk(0));
        net.delay(B, C, Lane::All);
        net.deliver_through(B, C, Lane::All, chunk(0));
        net.deliver_through(A, C, Lane::All, chunk(1));
        net.release(B, C, Lane::All);
        net.release(A, C, Lane::All);
        net.advance(500);
        assert_eq!(reached(&net.cluster, RarePath::SnapshotInstalled), 1);

        net.elect(SHARD, C);
        (0..KEYS).filter(|key| net.call(C, &format!("GETRANGE k{key} 0 2")) != "$3|new|").count()
    }
    assert_eq!(scenario(), 0);
    assert_ne!(without(NodeGuard::ChunkOfSnapshot, scenario), 0);
}

pub(super) fn config() -> Config {
    Node::config(1, 1, Durability::Sync)
}

pub(super) fn network(config: &Config) -> Network {
    let mut cluster = Cluster::with(3, config);
    cluster.elect();
    let mut net = Network::new(cluster);
    net.elect(SHARD, A);
    net
}

/// Both ends of a link, after their handshake.
fn open_link() -> [Link; 2] {
    let hello = |node| Hello { cluster: 1, node, version: LINK_VERSION, nonce: node };
    let mut ends = [1, 2].map(|node| Link::new(hello(node), None, 0));
    let mut sent = ends.each_mut().map(|end| end.start(0));
    for _ in 0..2 {
        sent.reverse();
        for (end, bytes) in ends.iter_mut().zip(&mut sent) {
            end.received(0, &std::mem::take(bytes), &mut Vec::new()).unwrap();
            end.tick(0, bytes).unwrap();
        }
    }
    ends
}
