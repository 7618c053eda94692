//! `COMMAND`.

use crate::testing::Node;

#[test]
fn commands_are_described_from_their_tables() {
    let mut node = Node::new(1);
    let client = node.client();
    node.check(
        client,
        "COMMAND INFO GET foo",
        "*2|*10|$3|get|:2|*2|+readonly|+fast|:1|:1|:1|*3|+@read|+@string|+@fast|*0|*1|*6|\
             $5|flags|*2|+RO|+access|$12|begin_search|*4|$4|type|$5|index|$4|spec|*2|$5|index|:1|\
             $9|find_keys|*4|$4|type|$5|range|$4|spec|*6|$7|lastkey|:0|$7|keystep|:1|$5|limit|:0|\
             *0|$-1|",
    );
    let text = node.run(client, "COMMAND INFO config|get");
    assert!(text.starts_with("*1|*10|$10|config|get|:-3|*4|+admin|+noscript|"), "{text}");
    let all = node.run(client, "COMMAND");
    let count = node.run(client, "COMMAND COUNT").replace(':', "*");
    assert!(all.starts_with(&count), "{count}");
    node.check(
        client,
        "COMMAND DOCS get",
        "*2|$3|get|*8|$7|summary|$17|Returns a string.|$5|since|$5|0.1.0|$5|group|$6|string|\
             $9|arguments|*1|*4|$4|name|$3|key|$4|type|$3|key|",
    );
    node.check(client, "COMMAND DOCS foo", "*0|");
}

#[test]
fn subcommands_are_described_wherever_they_execute() {
    let mut node = Node::new(1);
    let client = node.client();
    let destroy = "*10|$14|xgroup|destroy|:4|*1|+write|:2|:2|:1|*3|+@write|+@stream|+@slow|*0|*1|*6|\
                       $5|flags|*2|+RW|+delete|$12|begin_search|*4|$4|type|$5|index|$4|spec|*2|\
                       $5|index|:2|$9|find_keys|*4|$4|type|$5|range|$4|spec|*6|$7|lastkey|:0|\
                       $7|keystep|:1|$5|limit|:0|*0|";
    node.check(client, "COMMAND INFO xgroup|destroy", &format!("*1|{destroy}"));
    let text = node.run(client, "COMMAND INFO xgroup");
    let own = "*1|*10|$6|xgroup|:-2|*0|:0|:0|:0|*1|+@slow|*0|*0|*6|";
    assert!(text.starts_with(own) && text.contains(destroy), "{text}");
    let text = node.run(client, "COMMAND DOCS xgroup|create CONFIG");
    assert!(text.starts_with("*4|$6|config|") && text.contains("|$10|config|get|"), "{text}");
    assert!(text.contains("|$13|xgroup|create|*8|$7|summary|"), "{text}");
    let names = node.run(client, "COMMAND LIST FILTERBY PATTERN object|*");
    assert!(names.starts_with("*5|$15|object|encoding|"), "{names}");
    for verb in ["INFO", "DOCS"] {
        let text = node.run(client, &format!("COMMAND {verb} quorate"));
        assert!(text.contains("|quorate|space|") && !text.contains("|space|list|"), "{text}");
        let text = node.run(client, &format!("COMMAND {verb} quorate|space|list"));
        assert!(text.contains("|$18|quorate|space|list|"), "{text}");
    }
}

#[test]
fn keys_are_found() {
    let mut node = Node::new(1);
    let client = node.client();
    node.check(client, "COMMAND GETKEYS DEL a b", "*2|$1|a|$1|b|");
    node.check(client, "COMMAND GETKEYS WATCH a b", "*2|$1|a|$1|b|");
    // Scripts may have no keys.
    for name in ["EVAL", "EVALSHA", "FCALL"] {
        node.check(client, &format!("COMMAND GETKEYS {name} x 0"), "*0|");
    }
    for (line, reply) in [
        ("GET a", "*1|*2|$1|a|*2|+RO|+access|"),
        ("EXISTS a", "*1|*2|$1|a|*1|+RO|"),
        ("SET a b", "*1|*2|$1|a|*2|+OW|+update|"),
        ("SET a b EX 1 GET", "*1|*2|$1|a|*3|+RW|+access|+update|"),
        ("BITFIELD a GET u8 0", "*1|*2|$1|a|*2|+RO|+access|"),
        ("RENAME a b", "*2|*2|$1|a|*3|+RW|+access|+delete|*2|$1|b|*2|+OW|+update|"),
        ("XGROUP CREATE a g $", "*1|*2|$1|a|*2|+RW|+insert|"),
    ] {
        node.check(client, &format!("COMMAND GETKEYSANDFLAGS {line}"), reply);
    }
    for (line, error) in [
        ("foo a", "ERR Invalid command specified"),
        ("PING", "ERR The command has no key arguments"),
        ("SPUBLISH a b", "ERR The command has no key arguments"),
        ("XGROUP HELP", "ERR The command has no key arguments"),
        ("XGROUP foo a", "ERR Invalid command specified"),
        ("GET", "ERR Invalid number of arguments specified for command"),
    ] {
        node.check(client, &format!("COMMAND GETKEYS {line}"), &format!("-{error}|"));
    }
    node.check(client, "COMMAND LIST FILTERBY PATTERN ech?", "*1|$4|echo|");
    let names = node.run(client, "COMMAND LIST FILTERBY ACLCAT transaction");
    assert!(names.contains("|watch|") && !names.contains("|get|"), "{names}");
    node.check(client, "COMMAND LIST FILTERBY x y", "-ERR syntax error|");
}
