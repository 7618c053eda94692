//! `HELLO`, `RESET` and the other commands about a connection.

use crate::testing::Node;

#[test]
fn hello_switches_the_protocol() {
    let mut node = Node::new(1);
    let client = node.client();
    node.check(
        client,
        "HELLO",
        "*14|$6|server|$5|redis|$7|version|$5|7.4.0|$5|proto|:2|$2|id|:1|$4|mode|\
             $10|standalone|$4|role|$6|master|$7|modules|*0|",
    );
    node.check(
        client,
        "HELLO 3 SETNAME me AUTH default x",
        "%7|$6|server|$5|redis|$7|version|$5|7.4.0|$5|proto|:3|$2|id|:1|$4|mode|\
             $10|standalone|$4|role|$6|master|$7|modules|*0|",
    );
    node.check(client, "CLIENT GETNAME", "$2|me|");
    node.check(client, "GET nothing", "_|");
    for (line, error) in [
        ("HELLO 4", "NOPROTO unsupported protocol version"),
        ("HELLO x", "ERR Protocol version is not an integer or out of range"),
        ("HELLO 2 AUTH default", "ERR Syntax error in HELLO option 'AUTH'"),
        ("HELLO 2 foo", "ERR Syntax error in HELLO option 'foo'"),
        ("HELLO 2 SETNAME", "ERR Syntax error in HELLO option 'SETNAME'"),
        ("HELLO 2 AUTH a b", "WRONGPASS invalid username-password pair or user is disabled."),
    ] {
        node.check(client, line, &format!("-{error}|"));
    }
    node.check(client, "GET nothing", "_|");
}

#[test]
fn reset_returns_to_the_beginning() {
    let mut node = Node::new(1);
    let client = node.client();
    node.run(client, "HELLO 3 SETNAME me");
    node.run(client, "SUBSCRIBE c");
    node.run(client, "MULTI");
    node.check(client, "RESET", "+RESET|");
    node.check(client, "CLIENT GETNAME", "$-1|");
    node.check(client, "EXEC", "-ERR EXEC without MULTI|");
    node.check(client, "PUBLISH c m", ":0|");
    node.check(client, "CLIENT REPLY OFF", "");
    node.check(client, "RESET", "+RESET|");
    node.check(client, "QUIT", "+OK|");
    assert!(node.is_closed(client));
}

#[test]
fn a_database_and_a_user_are_named() {
    let mut node = Node::new(1);
    let client = node.client();
    node.check(client, "SELECT 0", "+OK|");
    node.check(client, "SELECT 16", "-ERR DB index is out of range|");
    node.check(client, "SELECT -1", "-ERR DB index is out of range|");
    node.check(client, "SELECT x", "-ERR value is not an integer or out of range|");
    node.check(client, "AUTH default x", "+OK|");
    node.check(client, "AUTH a b c", "-ERR syntax error|");
    node.check(client, "ECHO hi", "$2|hi|");
}
