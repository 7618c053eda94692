//! `quorate serve` with a `redis.conf` and Redis' flags.

use crate::support::members::{Place, run, token};
use crate::support::node::{answers, quorate};
use crate::support::{Client, TIMEOUT, certificates, eventually, free_address};
use quorate_rig::{Process, Start as _};
use std::fs::{self, File};

/// Returns the node if it serves, and its log.
fn serve(place: &Place, file: &str, flags: &str) -> (Option<(Process, Client)>, String) {
    let (address, log) = (free_address(), place.data("log"));
    let with_port = |text: &str| text.replace("PORT", &address.port().to_string());
    fs::write(place.data("redis.conf"), with_port(file)).expect("a writable directory");
    let output = || File::create(&log).expect("a writable directory");
    let mut node = quorate()
        .current_dir(place.data(""))
        .args(["serve", "redis.conf"])
        .args(with_port(flags).split_whitespace())
        .stdout(std::process::Stdio::null())
        .stderr(output())
        .start()
        .expect("the binary runs");
    let serves = eventually("the node serves or ends", || {
        let has_ended = node.try_wait().expect("a child of ours").is_some();
        (has_ended || answers(address)).then_some(!has_ended)
    });
    let started = serves.then(|| (node, Client::connect(address, TIMEOUT).expect("it serves")));
    (started, fs::read_to_string(log).expect("a log"))
}

#[test]
fn directives_are_applied_and_listed() {
    let place = Place::new();
    fs::write(place.data("more.conf"), "notify-keyspace-events Ex\nmaxmemory 64mb\n").unwrap();
    fs::create_dir(place.data("d")).unwrap();
    let file = "port 1\r\nBIND 127.0.0.1 -::1\ninclude mo*.conf\nrequirepass \"a b\"\ndaemonize yes\nappendfsync no\n";
    let flags = "--port=PORT --dir d --save 60 1 --maxmemory-policy allkeys-lru --tcp-keepalive 60";
    for users in ["user ann on >x ~* +get\nuser default on nopass ~* +@all", ""] {
        let (node, log) = serve(&place, &format!("{file}{users}"), flags);
        let (_node, mut client) = node.expect(&log);
        assert!(client.line("GET a").text().starts_with("NOAUTH"));
        assert_eq!(client.line("AUTH ann x").is_error(), users.is_empty());
        assert_eq!(client.call(&["AUTH", "a b"]).text(), "OK");
        for (name, value) in [
            ("notify-keyspace-events", "xE"),
            ("maxmemory", "67108864"),
            ("maxmemory-policy", "allkeys-lru"),
            ("appendfsync", "always"),
        ] {
            assert_eq!(client.call(&["CONFIG", "GET", name]).items()[1].text(), value);
        }
        for words in [
            ["applied", "port"],
            ["unnecessary", "save"],
            ["unsupported", "daemonize"],
            ["unsupported", "tcp-keepalive"],
        ] {
            assert!(log.lines().any(|line| words.iter().all(|it| line.contains(it))), "{log}");
        }
        assert!(place.data("d/node.json").exists() && !log.contains("a b"));
    }
}

#[test]
fn redis_command_line_does_not_start_an_empty_node_beside_its_data() {
    for (name, flags) in [("appendonlydir", &["--appendonly", "yes"][..]), ("dump.rdb", &[])] {
        let place = Place::new();
        fs::write(place.data(name), "").unwrap();
        let port = free_address().port().to_string();
        let mut command = quorate();
        command.current_dir(place.data("")).args(["serve", "--port", &port]).args(flags);
        let log = File::create(place.data("log")).unwrap();
        let mut node = command.stderr(log).start().expect("the binary runs");
        let status = eventually("it ends", || node.try_wait().expect("a child of ours"));
        let log = fs::read_to_string(place.data("log")).unwrap();
        assert!(!status.success() && log.contains("Redis would load"), "{log}");
    }
}

#[test]
fn no_restriction_and_no_data_is_silently_ignored() {
    for (line, expected) in [
        ("rename-command FLUSHAL \"\"", "line 2: rename-command: there is no command"),
        ("tls-expected-peer-name a", "might restrict access"),
        ("user ann on role=none", "there is no role 'none'"),
        ("rename-command KEYS k\nrename-command DEBUG d", "line 2: rename-command: unsupported"),
        ("timeout 0\nrequirepass=secret", "line 3: requirepass: a directive has no `=`"),
        ("timeout 0\nmaxmemory = 1gb", "line 3: maxmemory: a directive has no `=`"),
        ("requirepas secret", "no such directive"),
        ("requirepass secret # mine", "takes one value"),
        ("requirepass \"secret", "unbalanced quotes"),
        ("aclfile users.acl", "there is no file"),
        ("include redis.conf", "cycle"),
        ("tls-port 6380", "needs `port 0`"),
        ("user ann on +@all -flushal", "the user 'ann' is invalid"),
        ("appendfilename redis.conf", "Redis would load"),
        ("dir unmounted/redis", "line 2: dir: there is no directory"),
        ("proto-max-bulk-len 1gb", "cannot apply proto-max-bulk-len"),
        ("notify-keyspace-events Q", "cannot apply notify-keyspace-events"),
    ] {
        let (node, log) = serve(&Place::new(), &format!("port PORT\n{line}"), "");
        assert!(
            node.is_none() && log.contains(expected) && !log.contains("secret"),
            "{line}: {log}"
        );
    }
}

#[test]
fn the_files_of_charts_and_of_newer_releases_start_a_node_and_their_denials_hold() {
    let file = "port PORT\nrename-command FLUSHALL \"\"\nrename-command CONFIG \"\"\n\
                rename-command DEBUG \"\"\nslowlog-max-len 5\nbackupdirname b\nnew-tuning 1 2\n\
                user ann on nopass alldbs role=readers,writers\nrole readers ~* +get +arget\n\
                role writers ~a* +set";
    let place = Place::new();
    let (node, log) = serve(&place, file, "");
    let (_node, mut conn) = node.expect(&log);
    assert!(log.contains("unsupported (unknown to Quorate): new-tuning"), "{log}");
    for (line, expected) in [
        ("flushall", "unknown command"),
        ("CONFIG GET port", "unknown command"),
        ("EVAL redis.call('flushall') 0", "Unknown Redis command"),
        ("FLUSHDB", "OK"),
        ("AUTH ann x", "OK"),
        ("SET a 1", "OK"),
        ("SET b 1", "NOPERM"),
        ("GET a", "1"),
    ] {
        let reply = format!("{:?}", conn.line(line));
        assert!(reply.contains(expected), "{line}: {reply}");
    }
}

#[test]
fn a_lifted_protection_and_a_raised_limit_are_listed_as_applied() {
    let (place, file) = (Place::new(), "port PORT\nprotected-mode no\nmaxmemory 1mb");
    let (node, log) = serve(&place, file, "");
    assert_eq!(node.expect(&log).1.line("CONFIG GET protected-mode").items()[1].text(), "no");
    for words in [["applied", "protected-mode"], ["minimum of 16 MiB", "maxmemory"]] {
        assert!(log.lines().any(|line| words.iter().all(|it| line.contains(it))), "{log}");
    }
}

#[test]
fn tls_replication_takes_its_files_from_the_same_directives_as_in_redis() {
    let file = "port PORT\ndir d\ntls-ca-cert-file ca\ntls-cert-file cert\ntls-key-file key\n";
    let own = "tls-replication yes\ntls-client-cert-file c\ntls-client-key-file k";
    for (more, expected) in [
        ("", ["", "", ""]),
        ("tls-replication yes", ["d/ca", "d/cert", "d/key"]),
        (own, ["d/ca", "d/c", "d/k"]),
    ] {
        let place = Place::new();
        fs::create_dir(place.data("d")).unwrap();
        let (node, log) = serve(&place, &format!("{file}{more}"), "");
        let (_node, mut client) = node.expect(&log);
        let found = ["tls-replication-ca-file", "tls-client-cert-file", "tls-client-key-file"]
            .map(|name| client.call(&["CONFIG", "GET", name]).items()[1].text().to_string());
        assert_eq!(found, expected, "{log}");
    }
}

#[test]
#[ignore = "needs openssl"]
fn a_required_client_certificate_overrides_the_file() {
    let place = Place::new();
    certificates(&place.data(""), "ca", &["node"]);
    let file =
        "port 0\ntls-port PORT\ntls-auth-clients no\ntls-cert-file node.pem\ntls-key-file node.key";
    let (node, log) = serve(&place, file, "--tls-ca ca.pem");
    assert!(node.is_some() && log.contains("overridden by --tls-ca"), "{log}");
}

#[test]
fn settings_without_effect_say_so() {
    let place = Place::new();
    fs::write(place.data("password"), "word \n").unwrap();
    let (node, log) = serve(
        &place,
        "port 1",
        "--listen PORT --max-size 1gb --memory 16m --requirepass-file password",
    );
    assert_eq!(node.expect(&log).1.call(&["AUTH", "word "]).text(), "OK");
    for words in
        ["overridden by --listen", "max_size has no effect", "powers of 1,024", "white space"]
    {
        assert!(log.contains(words), "{words}: {log}");
    }
}

#[test]
#[ignore = "needs .ci/install-servers"]
fn stock_files_start() {
    let servers = std::env::var("QUORATE_SERVERS").expect("QUORATE_SERVERS is set");
    for version in ["6.2.5", "8.8.0"] {
        let (place, file) = (
            Place::new(),
            fs::read_to_string(format!("{servers}/redis-{version}/etc/redis.conf")).unwrap(),
        );
        let (node, log) = serve(&place, &file, "--port PORT --dir ./");
        assert_eq!(node.expect(&log).1.line("SET a b").text(), "OK");
    }
}

#[test]
fn the_default_user_follows_its_line() {
    let place = Place::new();
    for (lines, accepted, refused) in [
        ("user default off\nuser zoe on >z alldbs +@all -debug", "zoe z", "a"),
        ("user default on >a +@all -@dangerous", "a", "zoe z"),
        ("requirepass b\nlist-max-ziplist-entries 512\nmaxmemory 1mb", "b", "a"),
    ] {
        let (node, log) = serve(&place, lines, "--port PORT");
        let (_node, mut client) = node.expect(&log);
        assert_eq!(
            [accepted, refused].map(|it| client.line(&format!("AUTH {it}")).is_error()),
            [false, true],
            "{lines}"
        );
    }
}

#[test]
#[ignore = "long"]
fn a_member_neither_opens_its_cluster_nor_hides_its_size_limit() {
    let place = Place::new();
    let first = place.start("a", &["--max-size", "1gb", "--eviction", "allkeys-lru"]);
    let token = token(&first, "");
    let flags = format!(
        "--port PORT --stateless --peer-listen {} --join {} --token {}",
        free_address(),
        token.address,
        token.token
    );
    let mut admin = first.client();
    admin.line("CONFIG SET notify-keyspace-events Kg");
    admin.line("CONFIG SET requirepass s");
    // Neither its first start nor a restart applies an old file, but a change does.
    for (password, events, is_applied) in
        [("old", "Ex", false), ("old", "Ex", false), ("new", "El", true)]
    {
        let (node, log) = serve(
            &place,
            &format!("user app on >{password}\nnotify-keyspace-events {events}"),
            &flags,
        );
        let (_node, mut client) = node.expect(&log);
        assert_ne!(client.line(&format!("AUTH app {password}")).is_error(), is_applied, "{log}");
        assert_ne!(log.contains("keeps its own rules for app"), is_applied, "{log}");
        assert_eq!(
            admin.line("CONFIG GET notify-keyspace-events").items()[1].text().contains('E'),
            is_applied
        );
    }
    let (node, log) = serve(&place, "user default on nopass +@all", &flags);
    assert!(node.is_none() && log.contains("password of the whole cluster"), "{log}");
    let (node, log) = serve(&place, "maxmemory-policy noeviction", &flags);
    assert!(node.is_some() && log.contains("unsupported (the cluster has"), "{log}");
    drop(node);
    let lines = "user default on nopass +@all\nuser app on >p";
    assert!(serve(&place, lines, &format!("{flags} --requirepass s")).0.is_some());
    admin.line("ACL SETUSER default -flushall");
    admin.line("ACL SETUSER app +get");
    // Neither a new password nor the removal of outdated lines undoes those changes.
    for lines in [lines, ""] {
        let (node, log) = serve(&place, lines, &format!("{flags} --requirepass t"));
        let users = String::from_iter(
            admin.line("ACL LIST").items().iter().map(crate::support::Value::text),
        );
        assert!(
            node.is_some() && users.contains("-flushall") && users.contains("+get"),
            "{users}\n{log}"
        );
    }
    admin.line("CONFIG SET requirepass u");
    let (node, log) =
        serve(&place, "user default on nopass +@all -keys", &format!("{flags} --requirepass t"));
    let (_node, mut client) = node.expect(&log);
    assert_eq!(
        ["AUTH t", "AUTH u", "KEYS *"].map(|it| client.line(it).is_error()),
        [true, false, true]
    );
}

#[test]
fn users_survive_a_refused_start_but_not_an_emptied_acl_file() {
    let place = Place::new();
    assert!(serve(&place, "requirepass a\nuser app on >p", "--port PORT").0.is_some());
    for lines in ["dbfilename a\nuser default on nopass +@all", "user app off\nuser other on +gett"]
    {
        assert!(serve(&place, lines, "--port PORT").0.is_none(), "{lines}");
    }
    fs::write(place.data("empty.acl"), "").unwrap();
    let node = place.start("quorate-data", &[]);
    assert!(node.client().line("GET k").is_error() && !node.client().line("AUTH app p").is_error());
    drop(node);
    for flags in ["--port PORT", "--port PORT --aclfile empty.acl"] {
        assert!(serve(&place, "user app on >p", "--port PORT").0.is_some());
        let (node, log) = serve(&place, "# user app on >p", flags);
        let (_node, mut client) = node.expect(&log);
        assert!(client.line("AUTH app p").is_error(), "{log}");
    }
}

#[test]
fn the_lines_of_a_restored_cluster_replace_the_users_of_its_backup() {
    let (place, backup) =
        (Place::new(), |place: &Place| place.data("backup").display().to_string());
    let first = place.start("a", &["--shards", "1"]);
    token(&first, "");
    assert_eq!(first.client().line("ACL SETUSER app on >leaked ~* +@all").text(), "OK");
    assert!(run(&first, &["backup", "create", &backup(&place)]).status.success());
    let mut restore = quorate();
    restore.args(["restore", &backup(&place), "--data"]).arg(place.data("quorate-data"));
    assert!(restore.output().unwrap().status.success());
    let flags = format!("--port PORT --peer-listen {}", free_address());
    let (node, log) = serve(&place, "user app on >new ~* +@all", &flags);
    let (_node, mut client) = node.expect(&log);
    assert_eq!(
        ["AUTH app leaked", "AUTH app new"].map(|it| client.line(it).is_error()),
        [true, false]
    );
}

#[test]
fn the_rules_of_the_default_user_end_with_their_line() {
    let place = Place::new();
    let first = place.start("a", &[]);
    let token = token(&first, "");
    let flags = format!(
        "--port PORT --stateless --peer-listen {} --join {} --token {} --requirepass b",
        free_address(),
        token.address,
        token.token
    );
    for (line, works) in [
        ("user default on >a >b +@all", [true, true, true]),
        ("user default on nopass +@all", [false, true, true]),
        ("user default off", [false, false, false]),
        ("user default on nopass +@all -dbsize", [false, true, false]),
        ("", [false, true, true]),
    ] {
        let (node, log) = serve(&place, line, &flags);
        let (_node, mut client) = node.expect(&log);
        assert_eq!(
            ["AUTH a", "AUTH b", "DBSIZE"].map(|it| !client.line(it).is_error()),
            works,
            "{line}"
        );
    }
    std::fs::remove_file(place.data("quorate-data/declared-directives")).unwrap();
    let (_node, log) = serve(&place, "user default on >b >c ~* &* +@all", &flags);
    assert!(log.contains("keeps its own rules for default"), "{log}");
}
