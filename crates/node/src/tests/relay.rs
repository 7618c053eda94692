//! `QUORATE RELAY`.

use crate::tests::layout::{check, cluster_of};
use crate::tests::regions::ask;

#[test]
fn a_relay_needs_only_a_link_and_leaves_no_client_behind() {
    let mut cluster = cluster_of(4, 2);
    (0..2).for_each(|at| cluster.crash(at));
    cluster.advance(10_000);
    let direct = ask(&mut cluster, 3, "QUORATE RECOVER LIST");
    for at in [2, 3] {
        check(&mut cluster, at, "QUORATE RELAY 4 RECOVER LIST", &direct);
    }
    assert!(!ask(&mut cluster, 3, "CLIENT LIST").contains("node-3"));
    check(&mut cluster, 2, "QUORATE RELAY 1", "-ERR This node has no link to node 1|");

    let client = cluster.nodes[2].client();
    cluster.delay(3, 2, 100);
    assert_eq!(cluster.run(2, client, "QUORATE RELAY 4 SPACE LIST"), "");
    cluster.crash(3);
    assert!(cluster.nodes[2].text(client).contains("may have executed"));
}

#[test]
fn a_relay_grants_no_command() {
    let mut cluster = cluster_of(2, 1);
    for words in ["x", "2 RECOVER", "2 CLUSTER TOKEN", "2 RELAY 1", "2 BYZANTINE EXPORT a"] {
        let reply = ask(&mut cluster, 0, &format!("QUORATE RELAY {words}"));
        assert!(reply.starts_with("-ERR QUORATE RELAY expects"), "{reply}");
    }
    check(&mut cluster, 0, "ACL SETUSER u on >pw +quorate|relay +quorate|recover|list", "+OK|");
    check(&mut cluster, 0, "ACL SETUSER shop on >pw ~shop:* +@all", "+OK|");
    check(&mut cluster, 0, "ACL SETUSER default off", "+OK|");
    let client = cluster.nodes[0].client();
    for (line, start) in [
        ("QUORATE RELAY 2 RECOVER LIST", "-NOAUTH"),
        ("AUTH u pw", "+OK"),
        ("QUORATE RELAY 2 RECOVER LIST", "*"),
        ("QUORATE RELAY 2 RECOVER 0", "-NOPERM"),
        ("QUORATE RELAY 1 NODE FORGET 2", "-NOPERM"),
        ("AUTH shop pw", "+OK"),
        ("QUORATE RELAY 2 RECOVER LIST", "*"),
        ("QUORATE RELAY 2 ARCHIVE UNSHARED 0", "-NOPERM"),
    ] {
        let reply = cluster.wait(0, client, line, 1_000);
        assert!(reply.starts_with(start), "{line}: {reply}");
    }
}
