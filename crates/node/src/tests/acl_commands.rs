//! ACL tests on a standalone node; cluster tests are in `users.rs`.

use crate::testing::Node;

const DENIED: &str = "-NOPERM No permissions to access a key|";

#[test]
fn a_user_may_do_what_the_rules_say() {
    let mut node = Node::new(2);
    let (admin, client) = (node.client(), node.client());
    let rules = "on >pw ~app:* %R~shared &news:* -@all +@read +@write +@pubsub +eval +evalsha +discard +multi +exec +ping";
    node.check(admin, &format!("ACL SETUSER app {rules} -flushall"), "+OK|");
    node.check(
        client,
        "AUTH app wrong",
        "-WRONGPASS invalid username-password pair or user is disabled.|",
    );
    node.check(client, "AUTH app pw", "+OK|");
    node.check(admin, "MSET shared 1 other 2", "+OK|");
    for (line, reply) in [
        ("SET app:a 1", "+OK|"),
        ("GET shared", "$1|1|"),
        ("SET shared 2", DENIED),
        ("SET app:a 1 GET", "$1|1|"),
        ("GET other", DENIED),
        ("MGET app:a other", DENIED),
        ("COPY shared app:b", ":1|"),
        ("COPY app:b shared", DENIED),
        ("SORT app:l BY w:* GET o:*", DENIED),
        ("FLUSHALL", "-NOPERM User app has no permissions to run the 'flushall' command|"),
        ("CONFIG GET dir", "-NOPERM User app has no permissions to run the 'config|get' command|"),
        ("PUBLISH news:1 x", ":0|"),
        ("PUBLISH other x", "-NOPERM No permissions to access a channel|"),
        ("PSUBSCRIBE *", "-NOPERM No permissions to access a channel|"),
        ("EVAL \"return redis.call('get',KEYS[1])\" 1 app:a", "$1|1|"),
        ("EVAL \"return redis.call('get',KEYS[1])\" 1 other", DENIED),
        ("MULTI", "+OK|"),
        ("GET other", DENIED),
        ("EXEC", "-EXECABORT Transaction discarded because of previous errors.|"),
    ] {
        node.check(client, line, reply);
    }
    // In a transaction, a script is unknown until an earlier command caches it.
    let by_sha = "EVALSHA e0e1f9fabfc9d4800c877a703b823ac0578ff8db 0";
    node.run(client, "MULTI");
    for line in [by_sha, "EVAL \"return 1\" 0", by_sha] {
        node.check(client, line, "+QUEUED|");
    }
    node.check(client, "EXEC", "*3|-NOSCRIPT No matching script. Please use EVAL.|:1|:1|");
    // A script has its caller's permissions.
    for call in ["redis.call('get','other')", "redis.call('flushall')"] {
        let reply = node.run(client, &format!("EVAL \"return {call}\" 0"));
        assert!(reply.contains("ACL failure in script"), "{call}: {reply}");
    }
    // A script can check its permissions.
    for (command, allowed) in [
        ("'get','app:a'", true),
        ("'get','other'", false),
        ("'get'", true),
        ("'set','shared'", false),
        ("'set','app:a'", true),
        ("'publish','news:1','x'", true),
        ("'publish','other','x'", false),
        ("'publish'", true),
        ("'config','get','dir'", false),
        ("'auth','x'", true),
    ] {
        let reply = node.run(client, &format!("EVAL \"return redis.acl_check_cmd({command})\" 0"));
        assert_eq!(reply, if allowed { ":1|" } else { "$-1|" }, "{command}");
    }
    for command in ["'nosuch'", "'config','nosuch'", "'config|get'", "'eval|since'"] {
        let reply = node.run(client, &format!("EVAL \"return redis.acl_check_cmd({command})\" 0"));
        assert!(reply.starts_with("-ERR Invalid command passed to"), "{command}: {reply}");
    }
    let denied = "$53|User app has no permissions to access the 'other' key|";
    node.check(admin, "ACL DRYRUN app GET other", denied);
}

#[test]
fn what_happens_to_a_key_decides_which_permission_it_needs() {
    let mut node = Node::new(2);
    let (admin, client) = (node.client(), node.client());
    node.check(admin, "ACL SETUSER u on nopass %R~r* %W~w* %R~x1 %W~x* +@all", "+OK|");
    for line in ["SET w1 v", "RPUSH w4 a", "XADD w11 1 f v", "XGROUP CREATE w11 g 0", "SET r1 v"] {
        node.run(admin, line);
    }
    node.check(client, "AUTH u x", "+OK|");
    for (line, reply) in [
        ("WATCH w1", "+OK|"),
        ("EXISTS w1", ":1|"),
        ("TYPE w1", "+string|"),
        ("STRLEN w1", ":1|"),
        ("LLEN w4", ":1|"),
        ("TOUCH w1", ":1|"),
        ("XLEN w11", ":1|"),
        ("OBJECT ENCODING w4", "$8|listpack|"),
        ("XCLAIM w11 g c 0 1", "*0|"),
        ("XGROUP DESTROY w11 g", ":1|"),
        ("BITFIELD r1 GET u8 0", "*1|:118|"),
        ("BITFIELD r1 SET u8 0 1", DENIED),
        ("GET w1", DENIED),
        ("INCR w1", DENIED),
        ("EXISTS other", DENIED),
        ("RENAME w1 w2", DENIED),
        ("COPY r1 w2", ":1|"),
        ("SETRANGE w2 0 x", ":1|"),
        ("GETSET w2 x", DENIED),
        // One pattern must allow all of it, as in Redis.
        ("INCR x1", DENIED),
    ] {
        node.check(client, line, reply);
    }
    assert!(node.run(client, "MEMORY USAGE w1").starts_with(':'));
    // Subcommands of data commands have rules of their own.
    node.check(admin, "ACL SETUSER u -xgroup|destroy -memory|stats", "+OK|");
    let denied = "-NOPERM User u has no permissions to run the";
    node.check(client, "XGROUP DESTROY w11 g", &format!("{denied} 'xgroup|destroy' command|"));
    node.check(client, "MEMORY STATS", &format!("{denied} 'memory|stats' command|"));
    node.check(client, "XGROUP CREATE w11 g 0", "+OK|");
}

#[test]
fn an_unauthenticated_client_can_only_log_in() {
    let mut node = Node::new(2);
    let (admin, early) = (node.client(), node.client());
    node.check(admin, "CONFIG SET requirepass secret", "+OK|");
    let late = node.client();
    node.check(admin, "PING", "+PONG|");
    node.check(early, "PING", "-NOAUTH Authentication required.|");
    node.check(late, "PING", "-NOAUTH Authentication required.|");
    // The tight input limits apply only before AUTH.
    let long = "x".repeat(20_000);
    let set = format!("*3\r\n$3\r\nSET\r\n$1\r\na\r\n$20000\r\n{long}\r\n");
    node.feed(early, format!("AUTH secret\r\n{set}DEL a\r\n").as_bytes());
    node.settle();
    assert_eq!(node.text(early), "+OK|+OK|:1|");
    let stranger = node.client();
    node.feed(stranger, set.as_bytes());
    assert_eq!(node.text(stranger), "-ERR Protocol error: unauthenticated bulk length|");
    assert!(node.run(late, "HELLO 3").starts_with("-NOAUTH HELLO must be called"));
    node.check(late, "AUTH secret", "+OK|");
    node.check(late, "ACL WHOAMI", "$7|default|");
    node.check(late, "RESET", "+RESET|");
    node.check(late, "GET a", "-NOAUTH Authentication required.|");
    node.check(admin, "CONFIG SET requirepass \"\"", "+OK|");
    node.check(late, "GET a", "$-1|");
}

#[test]
fn rule_changes_apply_immediately_and_deleted_users_are_disconnected() {
    let mut node = Node::new(2);
    let clients: Vec<_> = (0..4).map(|_| node.client()).collect();
    node.check(clients[0], "ACL SETUSER a on nopass allkeys allcommands allchannels", "+OK|");
    for client in &clients[1..] {
        node.check(*client, "AUTH a x", "+OK|");
    }
    node.run(clients[3], "SUBSCRIBE news");
    node.check(clients[1], "MULTI", "+OK|");
    node.check(clients[1], "GET k", "+QUEUED|");
    node.check(clients[0], "ACL SETUSER a -get resetchannels", "+OK|");
    let refused = "User a has no permissions to run the 'get' command|";
    node.check(clients[2], "GET k", &format!("-NOPERM {refused}"));
    let text = format!("-EXECABORT Transaction discarded because of: NOPERM {refused}");
    node.check(clients[1], "EXEC", &text);
    assert!(node.is_closed(clients[3]), "it may not hear this any more");
    node.check(clients[0], "ACL DELUSER a b", ":1|");
    assert!(node.is_closed(clients[1]) && node.is_closed(clients[2]));
    node.check(clients[0], "ACL DELUSER default", "-ERR The 'default' user cannot be removed|");
}

#[test]
fn a_script_that_was_queued_or_held_is_still_its_users() {
    let mut node = Node::new(2);
    let (admin, client) = (node.client(), node.client());
    node.check(admin, "ACL SETUSER a on nopass ~* &* +@all", "+OK|");
    node.check(client, "AUTH a x", "+OK|");
    node.run(client, "MULTI");
    node.check(client, "EVAL \"return redis.call('GET','k')\" 0", "+QUEUED|");
    node.check(admin, "ACL SETUSER a resetkeys ~own", "+OK|");
    let changed = "NOPERM The rules of this user have changed|";
    let text = format!("-EXECABORT Transaction discarded because of: {changed}");
    node.check(client, "EXEC", &text);
    node.check(admin, "CLIENT PAUSE 50", "+OK|");
    node.feed(client, b"EVAL \"return redis.call('SET',KEYS[1],'v')\" 1 own\r\n");
    node.advance(100);
    assert_eq!(node.text(client), "+OK|");
}

#[test]
fn a_blocked_client_that_loses_permission_is_disconnected() {
    let mut node = Node::new(2);
    let (admin, client) = (node.client(), node.client());
    node.check(admin, "ACL SETUSER a on nopass ~* +@all", "+OK|");
    node.check(client, "AUTH a x", "+OK|");
    node.feed(client, b"BLPOP list 0\r\n");
    node.run(admin, "ACL SETUSER a resetkeys");
    node.advance(20);
    assert_eq!(node.text(admin), "+OK|");
    assert!(node.is_closed(client));
    node.check(admin, "RPUSH list x", ":1|");
    node.check(admin, "LLEN list", ":1|");
}

#[test]
fn a_blocked_client_stays_through_changes_that_still_allow_its_command() {
    let mut node = Node::new(2);
    let (admin, client) = (node.client(), node.client());
    node.check(admin, "ACL SETUSER a on >old ~list ~other +@all", "+OK|");
    node.check(client, "AUTH a old", "+OK|");
    node.feed(client, b"BLPOP list 0\r\n");
    node.check(admin, "ACL SETUSER a >new resetkeys ~list -get", "+OK|");
    node.check(admin, "RPUSH list x", ":1|");
    assert_eq!(node.text(client), "*2|$4|list|$1|x|");
}

#[test]
fn users_are_kept() {
    let mut node = Node::new(2);
    let client = node.client();
    node.check(client, "ACL SETUSER a on >pw ~k:* +@read +acl|whoami (+set ~w)", "+OK|");
    node.check(client, "FLUSHALL", "+OK|");
    let list = node.run(client, "ACL LIST");
    assert!(
        list.contains("~k:* resetchannels -@all +@read +acl|whoami (~w resetchannels -@all +set)|"),
        "{list}"
    );
    node.restart();
    let client = node.client();
    assert_eq!(node.run(client, "ACL LIST"), list);
    node.check(client, "AUTH a pw", "+OK|");
    node.check(client, "ACL WHOAMI", "$1|a|");
}

#[test]
fn invalid_rules_are_rejected() {
    let mut node = Node::new(1);
    let client = node.client();
    for (line, error) in [
        (
            "SETUSER a +gett",
            "Error in ACL SETUSER modifier '+gett': Unknown command or category name in ACL",
        ),
        (
            "SETUSER a +@reed",
            "Error in ACL SETUSER modifier '+@reed': Unknown command or category name in ACL",
        ),
        ("SETUSER a foo", "Error in ACL SETUSER modifier 'foo': Syntax error"),
        ("SETUSER a (+get", "Unmatched parenthesis in acl selector starting at '(' in SETUSER."),
        ("CAT foo", "Unknown category 'foo'"),
        ("DRYRUN a get b", "User 'a' not found"),
        (
            "GENPASS 0",
            "ACL GENPASS argument must be the number of bits for the output password, a positive number up to 4096",
        ),
    ] {
        node.check(client, &format!("ACL {line}"), &format!("-ERR {error}|"));
    }
    node.check(client, "ACL USERS", "*1|$7|default|");
}

#[test]
fn what_was_refused_is_logged() {
    let mut node = Node::new(2);
    let (admin, client) = (node.client(), node.client());
    node.check(admin, "ACL SETUSER app on >pw ~app:* &app +@all -flushall", "+OK|");
    node.run(client, "AUTH app wrong");
    node.run(client, "AUTH app pw");
    node.run(client, "GET other");
    node.run(client, "GET other");
    node.run(client, "FLUSHALL");
    node.run(client, "PUBLISH c m");
    node.run(client, "EVAL \"return redis.call('GET', 'secret')\" 0");
    let log = node.run(admin, "ACL LOG");
    assert!(log.starts_with("*5|*20|$5|count|:1|$6|reason|$3|key|$7|context|$3|lua|"), "{log}");
    for entry in [
        ":2|$6|reason|$3|key|$7|context|$8|toplevel|$6|object|$5|other|$8|username|$3|app|",
        ":1|$6|reason|$7|command|$7|context|$8|toplevel|$6|object|$8|flushall|$8|username|$3|app|",
        ":1|$6|reason|$7|channel|$7|context|$8|toplevel|$6|object|$1|c|$8|username|$3|app|",
        ":1|$6|reason|$4|auth|$7|context|$8|toplevel|$6|object|$4|AUTH|$8|username|$3|app|",
    ] {
        assert!(log.contains(entry), "{entry} in {log}");
    }
    assert!(!log.contains("pw") && log.contains("client-info|"), "{log}");
    assert!(node.run(admin, "ACL LOG 1").starts_with("*1|"));
    node.check(admin, "ACL LOG RESET", "+OK|");
    node.check(admin, "ACL LOG", "*0|");
}

#[test]
fn actions_and_sentinel_subcommands_have_their_own_entries() {
    const LINES: [&str; 7] = [
        "QUORATE BYZANTINE OMIT",
        "QUORATE BYZANTINE RESERVE x x:",
        "QUORATE SPACE LIST",
        "QUORATE SPACE DROP x",
        "QUORATE RECOVER 1",
        "SENTINEL MASTERS",
        "SENTINEL MASTER mymaster",
    ];
    let mut node = Node::new(1);
    let admin = node.client();
    for (rules, expected) in [
        ("+quorate|byzantine|omit +quorate|space|list +sentinel|masters", "+-+--+-"),
        ("+@all -quorate|byzantine|omit -quorate|space|drop -sentinel|master", "-++-++-"),
        ("-quorate|space|drop +quorate|space +quorate|recover|list", "--++---"),
        ("(+quorate|space|list)", "--+----"),
        ("+@all -@admin", "+----++"),
        ("+@connection", "+----++"),
        // These mean what they meant without the entries.
        ("+@admin", "+++++--"),
        ("+@all -@connection", "+++++--"),
        ("+@all -@admin -@connection", "-------"),
        ("+quorate|byzantine +sentinel", "++---++"),
        ("+@all -quorate|byzantine -sentinel", "--+++--"),
        ("+@all -quorate", "-----++"),
    ] {
        node.check(admin, &format!("ACL SETUSER u reset on nopass ~* {rules}"), "+OK|");
        let client = node.client();
        node.check(client, "AUTH u x", "+OK|");
        let sign = |line| if node.run(client, line).starts_with("-NOPERM") { '-' } else { '+' };
        assert_eq!(String::from_iter(LINES.map(sign)), expected, "{rules}");
    }
    for rule in ["+quorate|space|foo", "+quorate|status|x", "+quorate|foo", "+config|get|x"] {
        let reply = node.run(admin, &format!("ACL SETUSER u {rule}"));
        assert!(reply.contains("Unknown command or category"), "{rule}: {reply}");
    }
    assert!(node.run(admin, "QUORATE SPACE foo").starts_with("-ERR QUORATE SPACE has LIST"));
}

#[test]
fn an_action_that_reaches_all_keys_needs_them_or_a_rule_that_names_it() {
    const LINES: [&str; 7] = [
        "QUORATE ARCHIVE ABOUT",
        "QUORATE CLUSTER TOKEN",
        "QUORATE SPACE DROP x DELETE",
        "QUORATE RECOVER 1",
        "QUORATE CONFLICTS x",
        "QUORATE SPACE LIST",
        "QUORATE BYZANTINE OMIT",
    ];
    for (rules, expected) in [
        ("~* +@all -acl", "+++++++"),
        ("~shop:* +@all", "-----++"),
        ("%R~* +@all", "-----++"),
        ("~shop:* +quorate", "-----++"),
        // One selector must have both.
        ("~shop:* +@all (~* +get)", "-----++"),
        ("~shop:* +@all (+quorate|archive +quorate|space|drop)", "+-+--++"),
    ] {
        let mut node = Node::new(1);
        let admin = node.client();
        node.check(admin, &format!("ACL SETUSER u on nopass {rules}"), "+OK|");
        // A connection each, since an action that stays unanswered would hold up the next.
        let sign = |line| {
            let client = node.client();
            node.check(client, "AUTH u x", "+OK|");
            let reply = node.run(client, line);
            let is_denied = reply.starts_with("-NOPERM");
            assert_eq!(reply.contains("all keys (~*)"), is_denied, "{reply}");
            if is_denied { '-' } else { '+' }
        };
        assert_eq!(String::from_iter(LINES.map(sign)), expected, "{rules}");
    }
}

#[test]
fn a_rule_may_name_what_only_other_servers_have_but_not_misspell_a_name() {
    let mut node = Node::new(1);
    let admin = node.client();
    for rule in "alldbs -@array -@json +arcount -vadd -hotkeys|start +commandlog|len -json.set \
                 -cluster|flushslot +script|show +debug|sleep +select|0"
        .split(' ')
    {
        node.check(admin, &format!("ACL SETUSER u {rule}"), "+OK|");
    }
    for rule in "-flushal -@dangerus -dangerous -@flushall -config|sett -config.set -flush* \
                 -flushall,-flushdb -select|0 +get|"
        .split(' ')
    {
        let reply = node.run(admin, &format!("ACL SETUSER u {rule}"));
        assert!(reply.contains("Unknown command or category"), "{rule}: {reply}");
    }
}

#[test]
fn a_rule_can_allow_a_command_with_one_first_argument() {
    let mut node = Node::with_databases(1);
    let (admin, client) = (node.client(), node.client());
    node.check(admin, "ACL SETUSER u on nopass +@all -select +select|1", "+OK|");
    node.check(client, "AUTH u x", "+OK|");
    node.check(client, "SELECT 1", "+OK|");
    assert!(node.run(client, "SELECT 0").starts_with("-NOPERM"));
    node.check(admin, "ACL SETUSER u -@connection", "+OK|");
    assert!(node.run(client, "SELECT 1").starts_with("-NOPERM"));
}
