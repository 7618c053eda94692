//! The process as its operator sees it: settings, refusals, signals, logs, a full disk.

use crate::support::disk::SmallDisk;
use crate::support::node::{quorate, run_to_end};
use crate::support::{Client, Exit, Node, TIMEOUT, eventually, free_address};
use quorate_rig::{Process, Start as _};
use rustix::process::Signal;
use std::fs::File;
use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;
use tempfile::TempDir;

fn directory() -> TempDir {
    TempDir::new().expect("a temporary directory")
}

/// Asserts that the start failed with exit code 1 and a message containing `words`.
#[track_caller]
fn assert_refused(exit: &Exit, words: &[&str]) {
    assert_eq!(exit.status.code(), Some(1), "{exit:?}");
    for word in words {
        assert!(exit.stderr.contains(word), "'{word}' is missing: {exit:?}");
    }
}

#[track_caller]
fn refused(data: &Path, args: &[&str], words: &[&str]) {
    assert_refused(&run_to_end(free_address(), data, args), words);
}

#[test]
fn commands_that_were_received_execute_after_a_reset() {
    const CLIENTS: i64 = 50;
    let data = tempfile::TempDir::new().unwrap();
    let node = crate::support::Node::start(data.path(), &["--workers", "2"]);
    let transaction = "MULTI\r\nINCR a\r\nINCR b\r\nINCR c\r\nINCR d\r\nEXEC\r\n";
    for _ in 0..CLIENTS {
        let mut socket = std::net::TcpStream::connect(node.address).unwrap();
        std::io::Write::write_all(&mut socket, transaction.repeat(2).as_bytes()).unwrap();
        // Closing with an unread reply resets the connection.
        socket.peek(&mut [0]).unwrap();
    }
    let expected = (2 * CLIENTS).to_string();
    crate::support::eventually("all transactions execute", || {
        (node.client().line("GET a").bytes() == expected.as_bytes()).then_some(())
    });
}

#[test]
fn a_port_that_is_taken_is_named() {
    let taken = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let address = taken.local_addr().expect("it is bound");
    let data = directory();
    let exit = run_to_end(address, data.path(), &[]);
    assert_refused(&exit, &["cannot listen", &address.to_string(), "--listen"]);
    assert!(!data.path().join("node.json").exists(), "the directory was touched");
}

#[test]
fn what_many_clients_send_in_short_and_long_writes_executes_in_order_before_they_end() {
    const CLIENTS: usize = 100;
    let data = directory();
    let node = Node::start(data.path(), &[]);
    let connect = |_| TcpStream::connect(node.address).expect("it listens");
    let mut clients: Vec<TcpStream> = (0..CLIENTS).map(connect).collect();
    // Pause the node so that it reads all requests in one turn.
    node.signal(Signal::STOP);
    let (mut expected, mut len) = (String::new(), 0);
    for (round, bytes) in [1, 3_000, 2, 1, 70, 2_000, 1].into_iter().enumerate() {
        for (number, client) in clients.iter_mut().enumerate() {
            client.set_nodelay(true).expect("it is connected");
            let command = format!("APPEND key:{number} {}\r\n", "x".repeat(bytes));
            let (first, rest) = command.as_bytes().split_at(5);
            client.write_all(first).and_then(|()| client.write_all(rest)).expect("it is connected");
        }
        if round == 0 {
            node.signal(Signal::CONT);
        }
        len += bytes;
        expected += &format!(":{len}\r\n");
    }
    clients.iter().for_each(|client| client.shutdown(Shutdown::Write).expect("it is connected"));
    for mut client in clients {
        let mut replies = String::new();
        client.set_read_timeout(Some(TIMEOUT)).expect("it is connected");
        client.read_to_string(&mut replies).expect("the node answers and closes");
        assert_eq!(replies, expected);
    }
}

#[test]
fn a_directory_belongs_to_one_process() {
    let data = directory();
    let first = Node::start(data.path(), &[]);
    assert_eq!(first.client().line("SET a 1").bytes(), b"OK");
    let path = data.path().canonicalize().expect("it exists");
    refused(
        data.path(),
        &[],
        &["another process uses the data directory", &path.display().to_string(), "--data"],
    );
    assert_eq!(first.client().line("GET a").bytes(), b"1");
}

#[test]
fn invalid_settings_are_named() {
    let data = directory();
    let dir = directory();
    let file = dir.path().join("quorate.toml");
    let check = |text: &str, words: &[&str]| {
        std::fs::write(&file, text).expect("a file in a directory of ours");
        let path = file.to_str().expect("a plain path");
        refused(data.path(), &["--config", path], words);
    };
    check("durabilty = \"sync\"", &["durabilty"]);
    check("durability = \"maybe\"", &["maybe", "relaxed"]);
    check("workers = \"many\"", &["many"]);
    check("memory = \"5 parsecs\"", &["5 parsecs", "MiB"]);
    check("[[space]]\nname = \"a\"\nprefix = \"\"", &["empty prefix"]);
    check("[[space]]\nname = \"a\"\nprefix = \"a:\"\nshards = 0", &["invalid shards '0'"]);
    check("[[space]]\nname = \"a\"\nprefix = \"a:\"\ncolour = 1", &["colour"]);
    check("this is no TOML", &[]);
    refused(data.path(), &["--config", "/nosuch/file"], &["/nosuch/file", "--config"]);
    refused(data.path(), &["--log", "[["], &["[["]);
    assert!(!data.path().join("node.json").exists(), "the directory was touched");
}

#[test]
fn invalid_arguments_are_named() {
    let run = |args: &[&str]| {
        let output = quorate().args(args).output().expect("the binary starts");
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        Exit { status: output.status, stdout: text(&output.stdout), stderr: text(&output.stderr) }
    };
    for args in [
        &["serve", "--durability", "maybe"][..],
        &["serve", "--listen", "here"],
        &["serve", "--nosuch"],
        &["nosuch"],
        &[],
    ] {
        let exit = run(args);
        assert_eq!(exit.status.code(), Some(2), "{args:?}: {exit:?}");
        assert!(exit.stderr.contains("--help"), "{args:?}: {exit:?}");
    }
    assert!(run(&["serve", "--durability", "maybe"]).stderr.contains("relaxed"));
    let help = run(&["--help"]);
    assert!(help.status.success() && help.stdout.contains("quorate cli"), "{help:?}");
    let help = run(&["serve", "--help"]);
    for word in ["Examples:", "[[space]]", "QUORATE_LISTEN", "--durability relaxed"] {
        assert!(help.stdout.contains(word), "'{word}' is missing: {help:?}");
    }
    assert!(run(&["--version"]).stdout.contains(env!("CARGO_PKG_VERSION")));
}

#[test]
fn the_version_names_the_release_and_the_commit() {
    let output = quorate().arg("--version").output().unwrap();
    let line = String::from_utf8(output.stdout).unwrap();
    let rest = line.trim_end().strip_prefix(concat!("quorate ", env!("CARGO_PKG_VERSION"), " ("));
    let commit = rest.and_then(|rest| rest.strip_suffix(')')).expect(&line);
    let is_hash = commit.len() >= 10 && commit.bytes().all(|byte| byte.is_ascii_hexdigit());
    match option_env!("QUORATE_BUILD_COMMIT").map(str::trim) {
        None | Some("") => assert!(is_hash || commit == "unknown commit", "{line}"),
        Some(given) => assert_eq!(commit, given),
    }
}

#[test]
fn a_setting_may_come_from_the_environment() {
    let data = directory();
    let refused = quorate()
        .arg("serve")
        .env("QUORATE_LISTEN", free_address().to_string())
        .env("QUORATE_DATA", data.path())
        .env("QUORATE_DURABILITY", "maybe")
        .output()
        .expect("the binary starts");
    assert_eq!(refused.status.code(), Some(1), "{refused:?}");
    assert!(String::from_utf8_lossy(&refused.stderr).contains("maybe"), "{refused:?}");
}

#[test]
fn spaces_stay_as_the_data_was_written() {
    let data = directory();
    let dir = directory();
    let file = dir.path().join("quorate.toml");
    let path = file.to_str().expect("a plain path");
    let write = |text: &str| std::fs::write(&file, text).expect("a file in a directory of ours");
    let cache = "[[space]]\nname = \"cache\"\nprefix = \"cache:\"\nshards = 2\n";
    let hot = "[[space]]\nname = \"hot\"\nprefix = \"cache:hot:\"\n";
    write(&format!("{cache}durability = \"relaxed\"\n{hot}"));
    let mut node = Node::start(data.path(), &["--config", path]);
    let mut client = node.client();
    for key in ["a", "cache:a", "cache:hot:a", "cache", "cach"] {
        assert_eq!(client.call(&["SET", key, key]).bytes(), b"OK");
    }
    assert_eq!(client.line("DBSIZE").number(), Some(5));
    assert!(node.terminate().status.success());

    let there = |node: &Node| {
        let mut client = node.client();
        for key in ["a", "cache:a", "cache:hot:a", "cache", "cach"] {
            assert_eq!(client.call(&["GET", key]).bytes(), key.as_bytes());
        }
    };
    // The order and the durability may change.
    write(&format!("{hot}{cache}"));
    let mut node = Node::start(data.path(), &["--config", path]);
    there(&node);
    assert!(node.terminate().status.success());

    let refusal = |text: &str, words: &[&str]| {
        write(text);
        refused(data.path(), &["--config", path], words);
    };
    refusal(cache, &["hot", "cache:hot:", "would become inaccessible"]);
    refusal(&format!("{cache}{hot}{}", hot.replace("hot", "new")), &["new"]);
    refusal(&format!("{}{hot}", cache.replace("shards = 2", "shards = 3")), &["cache", "2 shards"]);
    refusal(&format!("{}{hot}", cache.replace("cache:", "store:")), &["cache:"]);
    refused(data.path(), &[], &["would become inaccessible"]);
    write(&format!("{cache}{hot}"));
    there(&Node::start(data.path(), &["--config", path]));
}

#[test]
fn a_directory_that_lost_its_only_identity_is_refused() {
    let data = directory();
    let mut node = Node::start(data.path(), &[]);
    assert_eq!(node.client().line("SET a 1").bytes(), b"OK");
    assert!(node.terminate().status.success());
    // Directories of format 2 have no copies of their identity.
    std::fs::remove_dir_all(data.path().join("root")).expect("a directory of ours");
    let identity = data.path().join("node.json");
    let text = std::fs::read_to_string(&identity).expect("a node writes its identity");
    let text = text.replace("\"format\": 4", "\"format\": 2");
    std::fs::remove_file(&identity).expect("it was just there");
    refused(data.path(), &[], &["node.json", "restore"]);
    std::fs::write(&identity, &text[..text.len() / 2]).expect("a directory of ours");
    refused(data.path(), &[], &["node.json", "restore"]);
    std::fs::write(&identity, text.replace("\"format\": 2", "\"format\": 999")).expect("ours");
    refused(data.path(), &[], &["node.json", "999"]);
    std::fs::write(&identity, text.replace("\"id\": 0", "\"id\": 1")).expect("ours");
    refused(data.path(), &[], &["node.json", "restore"]);
    std::fs::write(&identity, &text).expect("a directory of ours");
    assert_eq!(Node::start(data.path(), &[]).client().line("GET a").bytes(), b"1");
}

/// Under `nohup` this process ignores SIGHUP, and its children would inherit that. A handler is not
/// inherited: `exec` resets it to the default action.
fn let_children_receive_hangups() {
    use tokio::signal::unix::{SignalKind, signal};
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build();
    let runtime = runtime.expect("a runtime starts");
    let _context = runtime.enter();
    // The handler stays installed after the stream is dropped.
    drop(signal(SignalKind::hangup()).expect("SIGHUP can be caught"));
}

#[test]
fn signals_and_shutdown_stop_in_order() {
    let_children_receive_hangups();
    let data = directory();
    let mut node = Node::start(data.path(), &[]);
    let signals = [Some(Signal::TERM), Some(Signal::INT), None];
    for (n, signal) in signals.into_iter().enumerate() {
        let mut client = node.client();
        node.signal(Signal::HUP);
        assert_eq!(client.line("INCR starts").number(), Some(n as i64 + 1));
        // Blocked clients do not delay the shutdown.
        let mut waiting = node.client();
        waiting.queue(&["BLPOP", "nothing", "0"]);
        waiting.flush().expect("it listens");
        match signal {
            Some(signal) => node.signal(signal),
            None => {
                client.queue(&["SHUTDOWN"]);
                client.flush().expect("it listens");
                assert!(client.read().is_err(), "there is no reply");
                // Scripts copy the directory or start the node again right away.
                let lock = File::open(data.path().join("LOCK")).expect("it stays");
                lock.try_lock().expect("the connection ends only after the directory is free");
            }
        }
        let exit = node.wait();
        assert!(exit.status.success(), "{signal:?}: {exit:?}");
        assert!(exit.stderr.contains("shutting down") && !exit.stderr.contains("HUP"), "{exit:?}");
        node = node.restart();
        assert!(!node.stdout().contains("replayed"), "a clean stop leaves nothing to replay");
    }
}

#[test]
fn shutdown_save_writes_the_dump_or_says_why_not() {
    let data = directory();
    let dump = data.path().join("dump.rdb");
    let mut node = Node::start(data.path(), &[]);
    let (mut admin, mut writer) = (node.client(), node.client());
    let writes = std::thread::spawn(move || {
        (1..).take_while(|n| writer.try_call(&["SET", "key", &format!("<{n}>")]).is_ok()).last()
    });
    eventually("it writes", || (!admin.line("GET key").is_null()).then_some(()));
    assert!(!admin.line("BGSAVE").is_error());
    assert!(admin.try_call(&["SHUTDOWN", "SAVE"]).is_err(), "there is no reply");
    let last = writes.join().expect("it ends").expect("it has written");
    let file = std::fs::read(&dump).expect("it exists");
    assert!(String::from_utf8_lossy(&file).contains(&format!("<{last}>")), "{last}");
    assert!(node.wait().status.success());

    node = node.restart();
    std::fs::write(&dump, "another program's").expect("our directory");
    assert!(node.client().line("SHUTDOWN SAVE").is_error());
    assert!(node.wait().status.success());
}

#[test]
#[cfg(target_os = "linux")]
fn replicaof_is_refused_after_shutdown_save() {
    let data = directory();
    let mut node = Node::start(data.path(), &[]);
    let save = crate::support::preload::HeldOpen::at(&mut node, "dump.rdb.quorate-tmp");
    let (mut admin, mut second) = (node.client(), node.client());
    admin.queue(&["SHUTDOWN", "SAVE"]);
    admin.flush().expect("it listens");
    save.wait();
    let reply = second.line("REPLICAOF 127.0.0.1 1 REPLACE");
    assert!(reply.text().contains("is stopping"), "{reply:?}");
    save.release();
    assert!(node.wait().status.success() && data.path().join("dump.rdb").exists());
}

#[test]
#[cfg(target_os = "linux")]
fn nothing_that_happens_during_shutdown_save_spoils_its_dump() {
    for other in [
        "SIGTERM",
        "SHUTDOWN",
        "SHUTDOWN, SIGTERM",
        "CLIENT PAUSE 3600000",
        "CLIENT UNPAUSE",
        "CLIENT KILL TYPE normal",
    ] {
        let data = directory();
        let mut node = Node::start(data.path(), &["--workers", "2"]);
        let save = crate::support::preload::HeldOpen::at(&mut node, "dump.rdb.quorate-tmp");
        let [mut admin, mut second, mut writer] = [(); 3].map(|()| node.client());
        assert_eq!(writer.line("SET key <0>").text(), "OK");
        let writes = std::thread::spawn(move || {
            (0..).take_while(|n| writer.try_call(&["SET", "key", &format!("<{n}>")]).is_ok()).last()
        });
        admin.queue(&["SHUTDOWN", "SAVE"]);
        admin.flush().expect("it listens");
        save.wait();
        // The log also has the stop before the restart.
        let stops = || node.stderr().matches("shutting down").count();
        let earlier = stops();
        for step in other.split(", ") {
            match step {
                "SIGTERM" => node.signal(Signal::TERM),
                "SHUTDOWN" => {
                    second.queue(&[step]);
                    second.flush().expect("it listens");
                }
                _ => assert!(!second.line(step).is_error(), "{step}"),
            }
            if !step.starts_with("CLIENT") {
                eventually("it begins to stop", || (stops() > earlier).then_some(()));
            }
        }
        save.release();
        let exit = node.wait();
        assert!(exit.status.success() && admin.read().is_err(), "{other}: {exit:?}");
        let last = writes.join().expect("it ends").unwrap_or(0);
        let file = std::fs::read(data.path().join("dump.rdb")).expect(other);
        let has = |n| String::from_utf8_lossy(&file).contains(&format!("<{n}>"));
        // A killed writer misses its last reply.
        assert!(has(last) || has(last + 1), "{other}: {last}");
    }
}

/// Starts a node by a shell command that ends with what `$0` and its arguments stand for.
fn start_by_shell(command: &str, data: &Path) -> (Process, Client) {
    let address = free_address();
    let child = Command::new("sh")
        .args(["-c", &format!("{command} exec \"$0\" serve --listen {address} --data \"$1\"")])
        .arg(env!("CARGO_BIN_EXE_quorate"))
        .arg(data)
        .stdout(File::create("/dev/full").expect("it is always there"))
        .stderr(File::create("/dev/full").expect("it is always there"))
        .start()
        .expect("a shell starts");
    let client = eventually("it listens", || Client::connect(address, TIMEOUT).ok());
    (child, client)
}

#[test]
fn a_node_that_nobody_listens_to_stops_in_order() {
    let data = directory();
    for signal in [Signal::INT, Signal::TERM] {
        let (mut child, mut client) = start_by_shell("", data.path());
        assert!(client.line("INCR starts").number().is_some());
        child.signal(signal).expect("a child of ours");
        let status = eventually("it ends", || child.try_wait().expect("a child of ours"));
        assert!(status.success(), "{signal:?}: {status}");
    }
    let node = Node::start(data.path(), &[]);
    assert!(!node.stdout().contains("replayed"), "a clean stop leaves nothing to replay");
}

#[test]
fn a_subcommand_fails_if_its_output_is_lost_but_not_if_its_reader_has_left() {
    let data = directory();
    let node = Node::start(data.path(), &[]);
    for line in ["space list", "space list --json", "status --json", "completions bash"] {
        let mut command = quorate();
        command.args(line.split(' ')).env("QUORATE_AT", node.address.to_string());
        let full = File::create("/dev/full").expect("it is always there");
        let lost = command.stdout(full).output().expect("the binary starts");
        assert_eq!(lost.status.code(), Some(1), "{line}: {lost:?}");
        assert!(String::from_utf8_lossy(&lost.stderr).contains("cannot write its output"));
        let (_, closed) = std::io::pipe().expect("a pipe");
        let unread = command.stdout(closed).output().expect("the binary starts");
        assert!(unread.status.success(), "{line}: {unread:?}");
    }
}

#[test]
fn a_temporary_node_stops_if_its_parent_has_ended_before_it_began() {
    let (data, address) = (directory(), free_address().to_string());
    let other = (std::process::id() + 1).to_string();
    let mut child = quorate()
        .args(["serve", "--stop-with-parent", "--parent", &other, "--listen", &address, "--data"])
        .arg(data.path())
        .start()
        .expect("the binary runs");
    let status = eventually("it ends", || child.try_wait().expect("a child of ours"));
    assert!(status.code().is_none_or(|code| code == 0), "{status}");
}

#[test]
fn what_is_published_after_a_subscription_reaches_it_whichever_worker_has_it() {
    let data = directory();
    let node = Node::start(data.path(), &["--workers", "2"]);
    let mut clients = [node.client(), node.client()];
    for n in 0..500 {
        let [subscriber, publisher] = &mut clients;
        assert_eq!(subscriber.line(&format!("SUBSCRIBE c{n}")).items().len(), 3);
        assert_eq!(publisher.line(&format!("PUBLISH c{n} m")).number(), Some(1), "{n}");
        assert_eq!(subscriber.read().expect("the message").items()[2].bytes(), b"m");
        subscriber.line("UNSUBSCRIBE");
        assert_eq!(publisher.line(&format!("PUBLISH c{n} m")).number(), Some(0), "{n}");
        clients.swap(0, 1);
    }
}

#[test]
fn json_logs_are_json() {
    let data = directory();
    let mut node = Node::start(data.path(), &["--log-format", "json"]);
    node.client().line("PING");
    let exit = node.terminate();
    assert!(exit.stderr.lines().count() >= 2, "{exit:?}");
    for line in exit.stderr.lines() {
        let value: serde_json::Value =
            serde_json::from_str(line).unwrap_or_else(|error| panic!("{error}: {line}"));
        for field in ["timestamp", "level", "fields"] {
            assert!(value.get(field).is_some(), "{field} is missing: {line}");
        }
    }
}

#[test]
#[ignore = "needs root"]
fn a_full_disk_stops_writes_and_nothing_else() {
    // The free space is below the reserve, but enough for flushes.
    fill_disk("k", 16, 40 << 20);
}

#[test]
#[ignore = "needs root"]
fn a_full_disk_needs_no_free_space_for_flushes() {
    fill_disk("{one}k", 200, 0);
}

#[test]
#[ignore = "needs root"]
fn deleting_keys_frees_a_full_disk() {
    const MEGABYTES: u32 = 512;
    const KEYS: u64 = 1200;
    let disk = SmallDisk::mount(MEGABYTES);
    let mut node = Node::start(&disk.path().join("data"), &[]);
    let mut client = node.client();
    let value = "v".repeat(100 << 10);
    for n in 0..KEYS {
        assert_eq!(client.call(&["SET", &format!("k{n}"), &value]).bytes(), b"OK", "there is room");
    }
    eventually("the disk is full", || {
        // A compaction may have just freed space.
        disk.fill(50 << 20);
        client.call(&["SET", "k3", "1"]).text().starts_with("MISCONF").then_some(())
    });
    assert_eq!(client.line("STRLEN k1").number(), Some(value.len() as i64));
    assert_eq!(client.line("DEL k0 k1").number(), Some(2));
    assert_eq!(client.line("EXPIRE k2 0").number(), Some(1));
    assert_eq!(client.line("DBSIZE").number(), Some(KEYS as i64 - 3));
    assert_eq!(client.line("FLUSHALL").bytes(), b"OK");
    // The node must free the space by itself.
    eventually("writes are accepted again", || {
        (client.call(&["SET", "more", "1"]).bytes() == b"OK").then_some(())
    });
    node.kill();
    let mut node = node.restart();
    let mut client = node.client();
    assert_eq!(client.line("DBSIZE").number(), Some(1));
    assert_eq!(client.line("GET more").bytes(), b"1");
    assert!(node.terminate().status.success());
}

#[test]
#[ignore = "needs root"]
fn the_tables_of_a_failed_save_stay_out_of_the_next() {
    let disk = SmallDisk::mount(400);
    let data = disk.path().join("data");
    let node = Node::start(&data, &["--workers", "2"]);
    let (mut client, mut random) = (node.client(), quorate_base::Prng::new(1));
    for round in 1..=3 {
        for (database, bytes) in [(0, 5), (1, 500_000), (2, 5)] {
            assert_eq!(client.line(&format!("SELECT {database}")).text(), "OK");
            for n in 0..8 {
                let value =
                    String::from_iter((0..bytes).map(|_| (b'0' + random.below(64) as u8) as char));
                assert_eq!(client.call(&["SET", &format!("{round}:{n}"), &value]).text(), "OK");
            }
        }
        let ballast = disk.fill(3 << 20);
        assert!(client.line("SAVE").is_error());
        std::fs::remove_file(ballast).expect("our file");
        eventually("a save succeeds", || (!client.line("SAVE").is_error()).then_some(()));
        let mut check = quorate();
        check.args(["import", "--check", "--json"]).arg(data.join("dump.rdb"));
        let report = check.output().expect("the binary runs").stdout;
        let report: serde_json::Value = serde_json::from_slice(&report).expect("JSON");
        assert_eq!(report["keys"], 24 * round, "{report}");
    }
}

#[test]
#[ignore = "needs root"]
fn saves_fail_on_a_full_disk_and_the_last_one_stops_the_node() {
    let disk = SmallDisk::mount(512);
    let mut node = Node::start(&disk.path().join("data"), &[]);
    let mut client = node.client();
    assert_eq!(client.call(&["SET", "key", &"v".repeat(1 << 20)]).bytes(), b"OK");
    disk.fill(0);
    for (line, words) in [("SAVE", "nearly full"), ("SHUTDOWN SAVE", "stops without a new dump")] {
        let reply = client.line(line);
        assert!(reply.is_error() && reply.text().contains(words), "{reply:?}");
    }
    node.wait();
}

#[test]
#[ignore = "long"]
fn a_node_whose_journal_may_be_short_takes_all_writes_and_stops_cleanly() {
    let data = directory();
    let config = data.path().join("quorate.toml");
    std::fs::write(&config, "journal = \"64 MiB\"\n").expect("a file in a directory of ours");
    let config = config.display().to_string();
    let mut node = Node::start(&data.path().join("data"), &["--config", &config, "--workers", "2"]);
    let mut client = node.client();
    let value = "v".repeat(1 << 20);
    for n in 0..400 {
        assert_eq!(client.call(&["SET", &format!("k{}", n % 100), &value]).bytes(), b"OK");
    }
    let bytes: u64 = std::fs::read_dir(data.path().join("data/journal"))
        .expect("a node has a journal")
        .filter_map(|entry| entry.ok()?.metadata().ok())
        .map(|metadata| metadata.len())
        .sum();
    // Allow for recycled segments and the current one on top of the limit.
    assert!(bytes < (64 + 400) << 20, "{bytes}");
    assert!(node.terminate().status.success());

    std::fs::write(&config, "journal = \"1 MiB\"\n").expect("a file in a directory of ours");
    let other = data.path().join("other");
    refused(
        &other,
        &["--config", &config],
        &["invalid journal '1 MiB': expected a size of at least 64 MiB"],
    );
}

/// Fills the disk until `left` bytes are left, while `keys` keys are written over and over.
fn fill_disk(prefix: &str, keys: u64, left: u64) {
    const MEGABYTES: u32 = 512;
    /// Far more than the prepared journal holds, of values of this size.
    const WRITES_MAX: u64 = 4000;
    const VALUE_BYTES: usize = 100 << 10;
    let disk = SmallDisk::mount(MEGABYTES);
    let data = disk.path().join("data");
    let mut node = Node::start(&data, &[]);
    let mut client = node.client();
    let value = "v".repeat(VALUE_BYTES);
    let mut acknowledged: Vec<u64> = Vec::new();
    let mut set = |client: &mut Client, n: u64| {
        // Overwrite keys, so that the data stays small and the journal fills the disk.
        let reply =
            client.call(&["SET", &format!("{prefix}{}", n % keys), &format!("{n}:{value}")]);
        match reply.bytes() {
            b"OK" => acknowledged.push(n),
            _ => assert!(reply.text().starts_with("MISCONF"), "{reply:?}"),
        }
        reply.is_error()
    };
    for n in 0..keys {
        assert!(!set(&mut client, n), "there is room");
    }
    let ballast = disk.fill(left);
    let refused = (keys..WRITES_MAX).find(|&n| set(&mut client, n)).expect("the disk gets full");
    let status = |node: &Node| {
        let at = node.address.to_string();
        let output = quorate().args(["status", "--at", &at]).output().expect("the binary runs");
        String::from_utf8_lossy(&output.stdout).into_owned()
    };
    let page = status(&node);
    assert!(page.starts_with("✖ down: the disk of the node is full"), "{page}");
    let strlen = format!("STRLEN {prefix}0");
    let reply = client.line("MULTI");
    assert_eq!(reply.bytes(), b"OK");
    assert!(client.line("INCR n").text().starts_with("MISCONF"));
    assert!(client.line("EXEC").text().starts_with("EXECABORT"));
    assert_eq!(client.line(&strlen).number().map(|len| len > VALUE_BYTES as i64), Some(true));
    assert_eq!(client.line("GET nosuch").bytes(), b"");

    // The node can stop and start on a full disk.
    assert!(node.terminate().status.success());
    let mut node = node.restart();
    let mut client = node.client();
    assert_eq!(client.line(&strlen).number().map(|len| len > VALUE_BYTES as i64), Some(true));

    std::fs::remove_file(ballast).expect("it is ours");
    eventually("writes are accepted again", || (!set(&mut client, refused)).then_some(()));
    assert!(status(&node).starts_with("● healthy"));
    for n in refused + 1..refused + 100 {
        assert!(!set(&mut client, n), "there is room");
    }
    node.kill();
    let mut node = node.restart();
    let mut client = Client::connect(node.address, TIMEOUT).expect("it listens");
    for key in 0..keys {
        let last = acknowledged.iter().rev().find(|n| *n % keys == key).expect("all were written");
        let got = client.call(&["GET", &format!("{prefix}{key}")]).text();
        assert!(got.starts_with(&format!("{last}:")), "{key}: {last} was acknowledged last");
    }
    assert!(node.terminate().status.success());
}

#[test]
fn other_databases_have_their_keys_after_a_crash() {
    let data = directory();
    let mut node = Node::start(data.path(), &["--workers", "2"]);
    let mut client = node.client();
    assert_eq!(client.line("SET k zero").bytes(), b"OK");
    assert_eq!(client.line("SELECT 9").bytes(), b"OK");
    assert_eq!(client.line("SET k nine").bytes(), b"OK");
    assert_eq!(client.line("SWAPDB 9 1").bytes(), b"OK");
    node.signal(Signal::KILL);
    node.wait();
    let node = node.restart();
    let mut client = node.client();
    assert_eq!(client.line("GET k").bytes(), b"zero");
    assert_eq!(client.line("SELECT 1").bytes(), b"OK");
    assert_eq!(client.line("GET k").bytes(), b"nine");
    assert_eq!(client.line("FLUSHDB").bytes(), b"OK");
    assert_eq!(client.line("SELECT 0").bytes(), b"OK");
    assert_eq!(client.line("DBSIZE").number(), Some(1));
}

#[test]
#[cfg(target_os = "linux")]
#[ignore = "long"]
fn an_idle_node_returns_the_memory_of_flushed_keys() {
    let data = directory();
    let node = Node::start(data.path(), &["--memory", "16mb", "--workers", "1"]);
    let (mut client, value) = (node.client(), "x".repeat(2_000));
    for batch in 1..=120 {
        (0..1_000).for_each(|n| client.queue(&["SET", &format!("{batch}:{n}"), &value]));
        client.flush().unwrap();
        (0..1_000).for_each(|_| assert!(!client.read().unwrap().is_error()));
        if batch % 40 == 0 {
            assert!(!client.line("FLUSHALL ASYNC").is_error());
        }
    }
    let number = |text: &str, name: &str| -> Option<u64> {
        text.split_once(name)?.1.split_whitespace().next()?.parse().ok()
    };
    let pid = number(&client.line("INFO server").text(), "process_id:").unwrap();
    eventually("the process has shrunk", || {
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
        number(&status, "RssAnon:").filter(|kib| *kib < 64 << 10)
    });
}
