//! No client reaches the cluster's own keys, or the replies of another user.

use crate::tests::layout::{check, cluster_of};
use quorate_cluster::MAP_KEY;
use quorate_node_executor::databases::key_names::RESERVED;
use quorate_node_router::forwarding::on_client_request;
use quorate_protocol::ids::home;
use quorate_protocol::peer::message::Body;
use quorate_protocol::request::{Args, Origin};
use quorate_resp::Proto;

#[test]
fn no_route_leads_to_the_cluster_map() {
    let mut cluster = cluster_of(1, 2);
    check(&mut cluster, 0, "RPUSH list map", ":1|");
    let client = cluster.nodes[0].client();
    for line in [
        r#"GET "\x00quorate:map""#,
        r#"MSET a 1 "\x00quorate:map" 2"#,
        r#"WATCH "\x00quorate:map""#,
        r#"SORT list BY w* STORE "\x00quorate:map""#,
        r#"SORT "\x00quorate:map" BY w*"#,
        r#"COPY list "\x00quorate:map" DB 0 REPLACE"#,
        r#"RESTORE "\x00quorate:map" 0 x REPLACE"#,
        r#"EVAL "return 1" 1 "\x00quorate:map""#,
        r#"EVAL "return redis.call('SORT', 'list', 'BY', 'w*', 'STORE', '\\0quorate:map')" 0"#,
    ] {
        let reply = cluster.wait(0, client, line, 6_000);
        assert!(reply.contains(RESERVED), "{line}: {reply}");
    }
    for line in [
        r#"SORT_RO list BY nosort GET "\x00quorate:*""#,
        r#"EVAL "return redis.call('SORT', 'list', 'BY', 'nosort', 'GET', '\\0quorate:*')" 0"#,
    ] {
        assert_eq!(cluster.wait(0, client, line, 6_000), "*1|$-1|", "{line}");
    }
    cluster.run(0, client, "MULTI");
    assert!(cluster.run(0, client, r#"DEL "\x00quorate:map""#).contains(RESERVED));
    assert!(cluster.run(0, client, "EXEC").starts_with("-EXECABORT"));

    assert_eq!(cluster.wait(0, client, "SELECT 1", 10_000), "+OK|");
    assert_eq!(cluster.wait(0, client, r#"SET "\x00quorate:map" own"#, 6_000), "+OK|");
    assert!(cluster.wait(0, client, r#"MOVE "\x00quorate:map" 0"#, 6_000).contains(RESERVED));
    check(&mut cluster, 0, "ACL SETUSER still-works", "+OK|");
}

/// As a node of an older release would send it.
#[test]
fn the_meta_shard_refuses_data_commands() {
    let mut cluster = cluster_of(1, 1);
    let meta = cluster.nodes[0].map().unwrap().meta;
    let conn = cluster.nodes[0].client();
    let worker = &mut cluster.nodes[0].workers[usize::from(home(meta, 1))];
    let reply_id =
        worker.state.sessions.clients.connected.get_mut(&conn).unwrap().conn.output.reserve(0);
    let body = Body::Command(Args::new(&[b"get", MAP_KEY]));
    on_client_request(
        &mut worker.state,
        meta,
        Origin::Reply { conn, reply_id },
        Proto::Resp2,
        body,
    );
    cluster.advance(500);
    assert_eq!(cluster.nodes[0].text(conn), format!("-{RESERVED}|"));
}

#[test]
fn a_restricted_user_gets_only_the_outcomes_of_its_own_requests() {
    let mut cluster = cluster_of(3, 1);
    check(&mut cluster, 0, "ACL SETUSER shop on nopass ~shop:* +@all -@dangerous", "+OK|");
    let shard = cluster.nodes[0].workers[0].state.replicas.shards.db.map().place(b"{x}").shard;
    let at = cluster.leader(shard).unwrap();
    check(&mut cluster, at, "SET hr:{x} salary", "+OK|");
    check(&mut cluster, at, "GETDEL hr:{x}", "$6|salary|");
    let shop = cluster.nodes[at].client();
    assert_eq!(cluster.wait(at, shop, "AUTH shop any", 1_000), "+OK|");
    cluster.nodes[at].feed(shop, b"INCR shop:{x}\r\n");
    cluster.nodes[at].message_batches.clear();
    cluster.isolate(at, true);
    cluster.advance(8_000);
    let reply = cluster.nodes[at].text(shop);
    let id = reply.strip_prefix("-UNKNOWN ").expect(&reply).split(' ').next().unwrap();
    cluster.isolate(at, false);
    cluster.advance(3_000);

    let (session, number) = id.rsplit_once('-').unwrap();
    let before = format!("QUORATE OUTCOME {session}-{}", number.parse::<u64>().unwrap() - 1);
    let shop = cluster.nodes[at].client();
    cluster.wait(at, shop, "AUTH shop any", 1_000);
    assert!(cluster.wait(at, shop, &before, 6_000).starts_with("-NOPERM"));
    let other = (at + 1) % 3;
    let shop = cluster.nodes[other].client();
    cluster.wait(other, shop, "AUTH shop any", 1_000);
    let own = cluster.wait(other, shop, &format!("QUORATE OUTCOME {id}"), 6_000);
    assert!(own.contains("EXECUTED"), "{own}");
}

#[test]
fn an_escaped_key_lies_in_the_slot_of_its_name() {
    let mut cluster = cluster_of(1, 1);
    check(&mut cluster, 0, r#"SET "\x00db1:17" 1"#, "+OK|");
    let (client, slot) = (cluster.nodes[0].client(), quorate_base::slot::slot_of(b"\0db1:17"));
    cluster.nodes[0].feed(client, format!("CLUSTER GETKEYSINSLOT {slot} 5\r\n").as_bytes());
    cluster.advance(100);
    assert_eq!(cluster.nodes[0].take(client), b"*1\r\n$7\r\n\0db1:17\r\n");
}

#[test]
fn the_prefix_of_a_database_is_reserved_for_spaces_but_not_for_keys() {
    let mut cluster = cluster_of(1, 1);
    let refused = "-ERR a space's prefix cannot begin with \\0db and a hexadecimal digit from 1 to f: \
                   such prefixes are reserved for the spaces of databases 1 to 15|";
    check(&mut cluster, 0, r#"QUORATE SPACE CREATE r PREFIX "\x00db1""#, refused);
    check(&mut cluster, 0, r#"SET "\x00db1k" v"#, "+OK|");
    check(&mut cluster, 0, "DBSIZE", ":1|");
}
