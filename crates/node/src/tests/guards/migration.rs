//! The guards of migrations. Most scenarios merge the shard `SOURCE` into `TARGET`.

use crate::tests::blocked_moves::create_unchecked;
use crate::tests::distributed_txn::key_in;
use crate::tests::eventual::until;
use crate::tests::guards::network::{Lane, Network};
use crate::tests::guards::without;
use crate::tests::layout::{check, cluster_of, reached};
use quorate_base::ShardId;
use quorate_base::mutation::NodeGuard;
use quorate_base::rare::RarePath;
use quorate_cluster::Change;
use quorate_cluster::undo::CancelStage;
use quorate_data::keyspace::slot_ownership::Role;
use quorate_node_control::membership::members::LOOK_MS;
use quorate_protocol::event::Event;
use quorate_protocol::peer::delivery::Piece;
use quorate_protocol::peer::message::{Body, PeerMessage, Request};

const TARGET: ShardId = 0;
const SOURCE: ShardId = 1;
const META: ShardId = 2;

/// The nodes. At first `A` leads the source, `B` the meta group and `C` the target.
const A: usize = 0;
const B: usize = 1;
const C: usize = 2;

/// Pieces on their way to the target, and its answers.
const PIECES: Lane = Lane::Requests(TARGET);

#[test]
fn a_late_piece_of_an_earlier_attempt_does_not_overwrite_a_key() {
    fn scenario() -> String {
        let (mut net, key) = network();
        begin_merge(&mut net);
        net.run_until_sent(A, C, has_keys);
        net.delay(A, C, PIECES);
        net.check(A, &format!("SET {key} new"), "+OK|");
        net.elect(SOURCE, B);
        net.run_until_sent(B, C, has_keys);
        net.settle();
        net.release(A, C, PIECES);
        get_after_merge(&mut net, &key)
    }
    assert_eq!(scenario(), "$3|new|");
    assert_eq!(without(NodeGuard::PieceOfAttempt, scenario), "$3|old|");
}

#[test]
#[ignore = "long"]
fn a_late_answer_to_an_earlier_attempt_does_not_lift_a_seal() {
    fn scenario() -> String {
        let (mut net, key) = network();
        begin_merge(&mut net);
        net.run_until_sent(A, C, has_keys);
        net.delay(C, A, PIECES);
        // In the second attempt the target opens the keys, and the source does not learn of it.
        net.elect(SOURCE, B);
        net.run_until_sent(B, C, |message| matches!(piece(message), Some(Piece::Open { .. })));
        net.delay(C, B, PIECES);
        // The third attempt begins, and the answer to the first arrives.
        net.elect(SOURCE, A);
        net.run_until_sent(A, C, |message| piece(message) == Some(&Piece::Begin));
        net.deliver_through(C, A, PIECES, is_answer);
        let client = net.send(A, &format!("SET {key} new"));
        net.settle();
        net.release(C, A, PIECES);
        net.release(C, B, PIECES);
        assert_eq!(net.reply(client), "+OK|");
        get_after_merge(&mut net, &key)
    }
    assert_eq!(scenario(), "$3|new|");
    assert_eq!(without(NodeGuard::AnswerOfAttempt, scenario), "$3|old|");
}

#[test]
fn a_seal_is_lifted_before_the_target_has_deleted_the_earlier_attempt() {
    let (mut net, key) = network();
    let others =
        (0..2_000).map(|n| format!(" {} v", key_in(&net.cluster, &format!("{n}:"), SOURCE)));
    let fill = format!("MSET{}", String::from_iter(others));
    net.check(A, &fill, "+OK|");
    begin_merge(&mut net);
    net.run_until_sent(A, C, |message| matches!(piece(message), Some(Piece::Open { .. })));
    net.delay(A, C, PIECES);
    net.elect(SOURCE, B);
    net.run_until_sent(B, C, |message| piece(message) == Some(&Piece::Begin));
    net.run_until(|net| reached(&net.cluster, RarePath::SealLifted));
    let target = net.cluster.nodes[C].workers[0].state.replicas.shards.db.shard(TARGET);
    assert!(target.keys_held() > 1_000, "{}", target.keys_held());
    // The earlier attempt's last piece arrives during the deletion.
    net.delay(B, C, PIECES);
    net.check(B, &format!("SET {key} new"), "+OK|");
    net.release(A, C, PIECES);
    net.release(B, C, PIECES);
    assert_eq!(get_after_merge(&mut net, &key), "$3|new|");
    net.check(B, "DBSIZE", ":2001|");
}

#[test]
#[ignore = "long"]
fn a_key_deleted_between_two_attempts_stays_deleted() {
    fn scenario() -> String {
        let (mut net, key) = network();
        begin_merge(&mut net);
        net.run_until_sent(A, C, has_keys);
        // Without the answer, the first attempt cannot forward the deletion.
        net.delay(C, A, PIECES);
        net.check(A, &format!("DEL {key}"), ":1|");
        net.elect(SOURCE, B);
        net.release(C, A, PIECES);
        get_after_merge(&mut net, &key)
    }
    assert_eq!(scenario(), "$-1|");
    assert_eq!(without(NodeGuard::DropEarlierAttempt, scenario), "$3|old|");
}

#[test]
fn the_target_does_not_open_keys_whose_seal_a_failover_loses() {
    fn scenario() -> String {
        let (mut net, key) = network();
        begin_merge(&mut net);
        net.run_until(|net| is_sealed(net));
        net.delay(A, B, Lane::Log(SOURCE));
        net.delay(A, C, Lane::Log(SOURCE));
        net.advance(LOOK_MS);
        net.isolate(A);
        // The target stalls, so the source's next leader cannot learn how far the attempt got.
        net.delay(C, B, Lane::Log(TARGET));
        net.check(B, &format!("SET {key} new"), "+OK|");
        net.release(C, B, Lane::Log(TARGET));
        get_after_merge(&mut net, &key)
    }
    assert_eq!(scenario(), "$3|new|");
    assert_eq!(without(NodeGuard::SealCommitted, scenario), "$3|old|");
}

#[test]
#[ignore = "long"]
fn the_target_opens_keys_only_after_several_pieces_of_last_changes() {
    /// Returns how many keys have lost their last write.
    fn scenario() -> usize {
        let (mut net, key) = network();
        let keys: Vec<_> = (0..16).map(|n| format!("{{{key}}}{n}")).collect();
        let value_bytes = net.cluster.nodes[A].config.piece_bytes / 4;
        begin_merge(&mut net);
        net.run_until_sent(A, C, has_keys);
        net.delay(C, A, PIECES);
        // Four pieces' worth of keys change for each piece sent, until the source seals anyway.
        let last = (0..100).find_map(|round| {
            let value = format!("{round:0value_bytes$}");
            keys.iter().for_each(|key| net.check(A, &format!("SET {key} {value}"), "+OK|"));
            net.deliver_through(C, A, PIECES, is_answer);
            net.advance(50);
            is_sealed(&net).then_some(value)
        });
        let last = format!("${value_bytes}|{}|", last.expect("the source seals its keys"));
        net.release(C, A, PIECES);
        keys.iter().filter(|key| get_after_merge(&mut net, key) != last).count()
    }
    assert_eq!(scenario(), 0);
    assert_ne!(without(NodeGuard::OpenWithLastChanges, scenario), 0);
}

#[test]
fn a_leader_with_an_old_map_does_not_serve_keys_that_have_moved() {
    fn scenario() -> String {
        let (mut net, key) = network();
        // C replicates both shards through A, but gets no cluster map.
        net.elect(TARGET, A);
        net.disconnect(B, C);
        begin_merge(&mut net);
        assert_eq!(get_after_merge(&mut net, &key), "$3|old|");
        net.run_until(|net| {
            let ownership =
                net.cluster.nodes[C].workers[0].state.replicas.shards.db.shard(SOURCE).ownership();
            ownership.floor > 0 && ownership.is_plain()
        });
        net.elect(SOURCE, C);
        let reader = net.send(C, &format!("GET {key}"));
        net.settle();
        net.reconnect(B, C);
        net.reply(reader)
    }
    assert_eq!(scenario(), "$3|old|");
    assert_eq!(without(NodeGuard::MapFloor, scenario), "$-1|");
}

#[test]
fn a_leader_with_an_old_map_does_not_resume_a_cancelled_migration() {
    let (mut net, _) = network();
    let stream = (0..).map(|n| format!("m:{n}")).find(|key| {
        net.cluster.nodes[A].workers[0].state.replicas.shards.db.map().place(key.as_bytes()).shard
            == SOURCE
    });
    net.check(A, &format!("XADD {} 1 f v", stream.unwrap()), "$3|1-0|");
    create_unchecked(&mut net.cluster, 1);
    net.run_until(|net| {
        net.cluster.nodes[A].workers[0].state.executor.shards[SOURCE].moves.blocker.is_some()
    });
    // C replicates the source through A, but gets no further cluster map.
    net.delay(B, C, Lane::All);
    net.check(A, "QUORATE SPACE DROP m KEEP strong", ":0|");
    net.run_until(|net| {
        let map = net.cluster.nodes[B].map().unwrap();
        let mut ids = map.moving.iter().filter(|it| it.from == SOURCE).map(|it| it.id);
        ids.any(|id| map.cancelling[&id] != CancelStage::StoppingSource)
    });
    net.elect(SOURCE, C);
    net.advance(2 * LOOK_MS);
    assert!(net.cluster.nodes[C].map().unwrap().cancelling.is_empty());
    assert!(net.cluster.nodes[C].workers[0].state.executor.shards[SOURCE].moves.outgoing.is_none());
}

#[test]
fn an_undo_keeps_the_writes_of_the_target_if_a_recovered_source_has_forgotten_its_seal() {
    let (mut net, _) = network();
    let key = key_in(&net.cluster, "m:", SOURCE);
    net.check(A, &format!("SET {key} old"), "+OK|");
    create_unchecked(&mut net.cluster, 1);
    net.run_until(|net| is_sealed(net));
    // C misses the seal, and the meta group does not hear that the keys have moved.
    net.delay(A, C, Lane::Log(SOURCE));
    net.delay(A, B, Lane::Requests(META));
    net.run_until(|net| {
        let ownership =
            net.cluster.nodes[A].workers[0].state.replicas.shards.db.shard(SOURCE).ownership();
        ownership.shares.iter().any(|share| share.role == Role::Given)
    });
    net.check(A, &format!("SET {key} new"), "+OK|");
    net.check(B, "QUORATE SPACE DROP m KEEP strong", ":0|");
    net.advance(100);

    let mut cluster = net.cluster;
    cluster.crash(A);
    cluster.crash(B);
    cluster.advance(3_000);
    for shard in [META, TARGET, SOURCE] {
        check(&mut cluster, C, &format!("QUORATE RECOVER {shard}"), "+OK|");
    }
    for lost in [A, B] {
        let node = (lost + 1).to_string();
        assert_eq!(cluster.change(C, Change::Forget { node }), ":0\r\n");
    }
    until(&mut cluster, "undone", |it| it.nodes[C].map().unwrap().spaces.len() == 1);
    check(&mut cluster, C, &format!("GET {key}"), "$3|new|");
}

/// A cluster with one key in the source, whose value is `old`.
fn network() -> (Network, String) {
    let mut net = Network::new(cluster_of(3, 1));
    for (shard, leader) in [(SOURCE, A), (META, B), (TARGET, C)] {
        net.elect(shard, leader);
    }
    let key = key_in(&net.cluster, "k", SOURCE);
    net.check(A, &format!("SET {key} old"), "+OK|");
    (net, key)
}

fn begin_merge(net: &mut Network) {
    let change = Box::new(Change::Merge { left: TARGET, right: SOURCE });
    net.cluster.nodes[B].turn(0, vec![Event::Change { ticket: u64::MAX, change }]);
}

#[track_caller]
fn get_after_merge(net: &mut Network, key: &str) -> String {
    net.run_until(|net| {
        let is_idle = net.cluster.nodes[B].map().is_some_and(|map| map.moving.is_empty());
        is_idle && reached(&net.cluster, RarePath::MigrationDone)
    });
    net.call(B, &format!("GET {key}"))
}

/// Whether `A` has sealed the source's keys, committed or not.
fn is_sealed(net: &Network) -> bool {
    net.cluster.nodes[A].workers[0]
        .state
        .replicas
        .shards
        .db
        .get(SOURCE)
        .unwrap()
        .ownership()
        .is_sealed()
}

fn piece(message: &PeerMessage) -> Option<&Piece> {
    match message {
        PeerMessage::Request(Request { body: Body::Deliver(delivery), .. }) => {
            Some(&delivery.piece)
        }
        _ => None,
    }
}

fn has_keys(message: &PeerMessage) -> bool {
    matches!(piece(message), Some(Piece::Keys(items)) if !items.is_empty())
}

fn is_answer(message: &PeerMessage) -> bool {
    matches!(message, PeerMessage::Answer { .. })
}
