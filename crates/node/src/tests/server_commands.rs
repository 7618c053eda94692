//! `WAIT`, `ROLE`, `TIME` and `SHUTDOWN`.

use crate::testing::Node;

#[test]
fn wait_role_and_time_reply_on_a_standalone_node() {
    let mut node = Node::new(2);
    let client = node.client();
    node.check(client, "ROLE", "*3|$6|master|:0|*0|");
    node.check(client, "WAIT 1 100", ":0|");
    node.check(client, "WAIT 1 -1", "-ERR timeout is negative|");
    node.check(client, "WAITAOF 1 0 0", "*2|:1|:0|");
    node.check(client, "WAITAOF 2 0 0", "-ERR value is out of range, value must between 0 and 1|");
    node.check(client, "TIME", "*2|$10|1700000000|$1|0|");
    node.check(client, "LASTSAVE", ":1700000000|");
    assert!(node.run(client, "LOLWUT").contains("Quorate ver. 0.1.0"));
}

#[test]
fn no_two_calls_get_the_same_time() {
    let mut node = Node::new(1);
    let client = node.client();
    let reply = |us: u32| format!("*2|$10|1700000000|${}|{us}|", us.to_string().len());
    let three = |first| reply(first) + &reply(first + 1) + &reply(first + 2);
    let pipeline = b"TIME\r\nEVAL \"return redis.call('TIME')\" 0\r\nTIME\r\n";
    node.feed(client, pipeline);
    node.settle();
    assert_eq!(node.text(client), three(0));
    node.advance(1);
    node.feed(client, pipeline);
    node.settle();
    assert_eq!(node.text(client), three(1_000));
}

#[test]
fn shutdown_is_an_effect() {
    let mut node = Node::new(2);
    let client = node.client();
    node.check(client, "SHUTDOWN SAVE NOSAVE", "-ERR syntax error|");
    node.check(client, "SHUTDOWN ABORT", "-ERR No shutdown in progress.|");
    assert!(!node.shutdown_wanted);
    node.check(client, "SHUTDOWN NOSAVE", "");
    assert!(node.shutdown_wanted && node.is_closed(client));
}
