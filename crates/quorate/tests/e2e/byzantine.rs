//! Byzantine spaces on real processes.

mod load;
mod recovery;
mod stored;

use crate::support::byzantine::{GATEWAY, Ledger};
use crate::support::members::{Place, token, wait_until_healthy};
use crate::support::network::{Network, within};
use crate::support::node::{Launch, run_to_end};
use crate::support::{Client, Node, Value, alone, eventually, free_address, http, seed};
use load::Load;
use quorate_base::Prng;
use quorate_byzantine::Lie;
use quorate_server::byzantine::LyingNode;

#[track_caller]
fn check(client: &mut Client, line: &str, expected: &str) {
    let reply = client.line(line).text();
    assert!(reply.starts_with(expected), "{line}: {reply}");
}

#[test]
#[ignore = "long"]
fn a_cluster_gets_a_space_in_two_commands_and_ends_it() {
    let (_alone, place) = (alone(), Place::new());
    let mut nodes = vec![place.start("m0", &[])];
    let token = token(&nodes[0], "");
    nodes.extend(["m1", "m2", "m3"].map(|name| place.join(name, &token, &[])));
    wait_until_healthy(&nodes[0]);
    let mut it = Ledger { nodes, place };
    let [mut client, mut other] = [0, 1].map(|at| it.nodes[at].client());
    check(&mut client, "SET taken:1 v", "OK");
    it.fails("space create ledger --prefix taken: --consistency byzantine --at @0", "key");
    let create = "space create ledger --prefix l: --consistency byzantine --at @0";
    it.fails(&format!("{create} --regions eu --strict"), "--strict");
    it.write("v1.toml", &it.ok(&format!("{create} --writers @0")));
    eventually("the reservation", || other.line("GET l:a").is_error().then_some(()));
    check(&mut other, "SET l:a 1", "BYZANTINE This node has not accepted");
    it.ok("space accept v1.toml --at @0,@1,@2,@3");
    it.wait_for_states(0, "m0=ok m1=ok m2=ok m3=ok");
    check(&mut client, "SET l:a 1", "OK");
    check(&mut other, "SET l:a 2", "NOPERM The charter");
    it.fails("space create inner --prefix l:inner: --at @0", "ledger");

    let (mut cursor, mut keys) = ("0".to_owned(), Vec::new());
    loop {
        let page = client.call(&["SCAN", &cursor]);
        keys.extend(page.items()[1].items().iter().map(Value::text));
        cursor = page.items()[0].text();
        if cursor == "0" {
            break;
        }
    }
    assert_eq!(keys, ["l:a", "taken:1"]);
    it.fails("backup create repository --at @1", "lacks space 'ledger'");
    assert!(
        it.ok("backup create repository --without ledger --at @1").contains("NOT IN THIS BACKUP")
    );
    check(&mut other, "SAVE", "BYZANTINE");

    eventually("the map to list the member", || {
        client.line("QUORATE NODE REMOVE m3").text().contains("byzantine").then_some(())
    });
    it.fails("node drain m3 --wait --at @0", "replace it in the charter");
    it.nodes[3].kill();
    it.wait_for_states(0, "m3=down");
    it.fails("node remove m3 --at @0", "byzantine");
    eventually("a warning", || it.run("recover --at @0").1.contains("byzantine").then_some(()));
    it.nodes[3].start_again();
    it.fails("space drop ledger --at @0", "forget");
    it.fails("space forget ledger --at @0", "--yes");
    it.ok("space forget ledger --yes --at @0,@1,@2,@3");
    it.ok("space drop ledger --at @0");
    eventually("the prefix to be free", || other.line("GET l:a").is_null().then_some(()));
    eventually("the removal", || it.run("node remove m3 --at @0").0.then_some(()));
}

#[test]
#[ignore = "long"]
fn lost_files_do_not_pass_for_an_empty_space() {
    let mut it = Ledger::start("l:", &[]);
    // Without the fourth replica, the first takes part in every block.
    it.nodes[3].kill();
    // Enough to trim the journal, from which the table could otherwise be rebuilt.
    for _ in 0..25 {
        check(&mut it.client(), &format!("SET l:k {}", "x".repeat(900_000)), "OK");
    }
    for at in [0, 1, 2, GATEWAY] {
        it.nodes[at].kill();
    }
    std::fs::remove_dir_all(it.place.data("m0/byzantine/ledger/store")).expect("it exists");
    it.nodes[0].start_again();
    it.fails("space export ledger all.rdb --at @0", "fetching");
    it.wait_for_states(0, "m0=lost");
    for line in ["status --at @0", "space show ledger --at @0"] {
        let text = Vec::from_iter(it.run(line).1.split_whitespace()).join(" ");
        assert!(text.contains("has lost the blocks after 0"), "{text}");
        assert!(text.contains("Resume a stopped space"), "{text}");
    }
    for name in ["charter.toml", "charter.copy"] {
        std::fs::remove_file(it.place.data("m4/byzantine/ledger").join(name)).expect("it exists");
    }
    let exit = run_to_end(free_address(), &it.place.data("m4"), &[]);
    assert!(exit.stderr.contains("copy it from another member"), "{}", exit.stderr);
}

#[test]
#[ignore = "long"]
fn a_value_larger_than_a_command_is_imported_in_parts() {
    let it = Ledger::start("l:", &[]);
    let mut client = it.client();
    for _ in 0..15 {
        client.call(&["XADD", "l:log", "*", "f", &"x".repeat(100_000)]);
    }
    check(&mut client, "EXPIREAT l:log 9000000000", "1");
    check(&mut client, "SET l:last v", "OK");
    eventually("the replica to execute it", || {
        it.ok("space export ledger all.rdb --at @0").contains("2 keys").then_some(())
    });
    let before = client.line("DUMP l:log");
    check(&mut client, "XTRIM l:log MAXLEN 1", "14");
    it.ok("import all.rdb --keep --at @4");
    check(&mut client, "XLEN l:log", "1");
    it.ok("import all.rdb --replace --at @4");
    assert!(client.line("DUMP l:log") == before);
    check(&mut client, "EXPIRETIME l:log", "9000000000");
}

#[test]
#[ignore = "long"]
fn check_names_a_space_that_has_lost_its_directory_beside_another() {
    let mut it = Ledger::start("l:", &[]);
    it.ok("space key other --gateway --member m0 --at @0");
    eventually("the space to be recorded", || {
        std::fs::read_to_string(it.place.data("m0/node.json"))
            .ok()?
            .contains("ledger")
            .then_some(())
    });
    it.nodes[0].kill();
    std::fs::remove_dir_all(it.place.data("m0/byzantine/ledger")).expect("it exists");
    let (is_intact, report, _) = it.run("check m0");
    assert!(!is_intact && report.contains("space 'ledger' is missing"), "{report}");
}

#[test]
#[ignore = "long"]
fn accept_reports_a_key_that_is_written_after_its_search() {
    use std::io::{Read as _, Write as _};
    use std::net::{TcpListener, TcpStream};
    let it = Ledger::start("l:", &[]);
    let keys = (0..4).map(|at| {
        it.ok(&format!("space key two --member m{at} --address {} --at @{at}", free_address()))
    });
    it.write("two.toml", &Vec::from_iter(keys).join("\n"));
    let options = "--consistency byzantine --members two.toml --gateways m0";
    it.write("charter.toml", &it.ok(&format!("space create two --prefix t: {options}")));
    let (proxy, node) = (TcpListener::bind("127.0.0.1:0").unwrap(), it.nodes[0].address);
    let (address, mut writer) = (proxy.local_addr().unwrap(), it.nodes[0].client());
    std::thread::spawn(move || {
        for mut client in proxy.incoming().flatten() {
            let (mut server, mut bytes) = (TcpStream::connect(node).unwrap(), [0; 4096]);
            let (mut from, mut to) = (server.try_clone().unwrap(), client.try_clone().unwrap());
            std::thread::spawn(move || std::io::copy(&mut from, &mut to));
            while let Ok(length @ 1..) = client.read(&mut bytes) {
                if bytes[..length].windows(6).any(|word| word == b"ACCEPT") {
                    check(&mut writer, "SET t:late v", "OK");
                }
                server.write_all(&bytes[..length]).unwrap();
            }
        }
    });
    it.fails(&format!("space accept charter.toml --at {address}"), "written meanwhile");
    it.ok("space forget two --yes --at @0");
    it.ok("space drop two --at @0");
    check(&mut it.nodes[0].client(), "GET t:late", "v");
}

#[test]
#[ignore = "long"]
fn a_drafted_charter_lets_no_member_erase_anothers_entries() {
    let place = Place::new();
    let nodes = (0..6).map(|at| place.start(&format!("m{at}"), &[])).collect();
    let it = Ledger { nodes, place };
    let keys = Vec::from_iter((0..6).map(|at| it.key(at, (at < 4).then(free_address)))).join("\n");
    let create = "space create ledger --consistency byzantine --members members.toml --prefix";
    it.write("members.toml", &format!("{keys}\nwrite = [\"l:\"]"));
    it.fails(&format!("{create} l:"), "grants itself");
    it.write("members.toml", &keys);
    it.fails(&format!("{create} l:*"), "--literal-prefix");
    it.write("star.toml", &it.ok(&format!("{create} l:* --literal-prefix")));
    it.fails("space accept star.toml --at @0", "--literal-prefix");
    it.ok("space accept star.toml --dry-run --literal-prefix --at @0");

    it.write("v1.toml", &it.ok(&format!("{create} l:")));
    it.ok("space accept v1.toml --at @0,@1,@2,@3,@4,@5");
    [4, 5].into_iter().for_each(|at| it.wait_for_states(at, "m0=ok m1=ok m2=ok m3=ok"));
    let [mut one, mut other] = [4, 5].map(|at| it.nodes[at].client());
    check(&mut one, "RPUSH l:log a", "1");
    check(&mut one, "INCRBY l:m4:balance 7", "7");
    for line in ["DEL l:log", "LTRIM l:log 1 0", "EXPIRE l:log 0", "SET l:m4:balance 0"] {
        check(&mut other, line, "NOPERM");
    }
    check(&mut other, "RPUSH l:log b", "2");
    check(&mut other, "GET l:m4:balance", "7");
}

#[test]
#[ignore = "long"]
fn a_backup_or_an_rdb_file_without_the_space_is_no_success() {
    let it = Ledger::start("l:", &[]);
    for line in [
        "backup create b --at @0",
        "backup create b --without other --at @0",
        "backup verify b --at @0",
        "restore b --check",
    ] {
        it.fails(line, "lacks space 'ledger'");
    }
    it.fails(
        "backup create b --without ledger,default --at @0",
        "cannot leave out space 'default'",
    );
    assert!(it.ok("backup create b --without ledger --at @0").contains("is complete"));
    it.ok("backup verify b --at @0");
    it.fails("restore b --into @0 --prefix a:*", "--literal-prefix");

    let mut client = it.client();
    for line in ["SAVE", "BGSAVE", "SYNC", "PSYNC ? -1"] {
        check(&mut client, line, "BYZANTINE The RDB file would lack");
    }
    check(&mut client, "CONFIG SET rdb-allow-incomplete yes", "OK");
    check(&mut client, "SAVE", "OK");
}

#[test]
#[ignore = "long"]
fn a_prefix_outlasts_forget_lost_files_and_a_restore() {
    let mut it = Ledger::start("l:", &[]);
    it.ok("backup create repository --without ledger --at @0");
    it.ok("restore repository --data restored");
    it.nodes[0] = it.place.start("restored", &[]);
    it.ok("space forget ledger --yes --at @1");
    it.nodes[2].kill();
    std::fs::remove_dir_all(it.place.data("m2/byzantine")).expect("it exists");
    it.nodes[2].start_again();
    for at in 0..3 {
        check(&mut it.nodes[at].client(), "INCR l:a", "BYZANTINE");
        assert!(it.run(&format!("status --at @{at}")).1.contains("ledger is reserved"));
        it.ok(&format!("space drop ledger --at @{at}"));
        check(&mut it.nodes[at].client(), "INCR l:a", "1");
    }
}

#[test]
#[ignore = "long"]
fn receipts_and_exports_outlive_the_nodes() {
    let mut it = Ledger::start("l:", &[]);
    let reply = it.client().line("QUORATE RECEIPT INCRBY l:balance 100");
    assert_eq!(reply.items()[0].number(), Some(100));
    eventually("the replica to execute it", || {
        it.ok("space export ledger ledger.rdb --at @0").contains("1 key").then_some(())
    });
    // A client cannot stand in for the operator.
    check(&mut it.client(), "QUORATE BYZANTINE FORGET ledger", "ERR");
    it.nodes = vec![it.place.start("plain", &[])];

    let receipt = reply.items()[1].text();
    let proof = it.ok(&format!("space verify v1.toml {receipt}"));
    assert!(proof.contains(r#""INCRBY" "l:balance" "100""#), "{proof}");
    it.fails(&format!("space verify v1.toml {}", receipt.replace("313030", "393030")), "NOT valid");
    it.ok("import ledger.rdb --at @0");
    check(&mut it.nodes[0].client(), "GET l:balance", "100");
}

#[test]
#[ignore = "long"]
fn a_new_charter_replaces_a_replica_and_grants_rights_under_load() {
    let (_alone, mut it) = (alone(), Ledger::start("l:", &[]));
    // Several checkpoints, so that the new replica and the absent one need the table.
    it.nodes[1].kill();
    for key in 0..30 {
        check(&mut it.client(), &format!("SET l:{key} {}", "x".repeat(500_000)), "OK");
    }
    it.nodes[1].start_again();
    let load = Load::start(it.nodes[GATEWAY].address);
    it.nodes.extend(["m5", "m6"].map(|name| it.place.start(name, &[])));
    let old = it.ok("space charter ledger --at @0").replace("version = 1", "version = 2");
    let kept = Vec::from_iter(old.split("\n\n").filter(|entry| !entry.contains("\"m3\"")));
    let (replica, auditor) = (it.key(5, Some(free_address())), it.key(6, None));
    let next = format!("{}\n{replica}\n{auditor}\nappend = [\"l:log\"]", kept.join("\n"));
    it.write("v2.toml", &next.replace("l:log", "l:log*"));
    it.fails("space accept v2.toml --at @0", "not a pattern");
    it.write("v2.toml", &next.replace("version = 2", "version = 1"));
    let warned = it.run("space accept v2.toml --dry-run --at @0").2;
    assert!(warned.contains("must have version = 2"), "{warned}");
    it.write("v2.toml", &next);
    let review = it.ok("space accept v2.toml --dry-run --at @0");
    for line in [r#"+ "m6" may append "l:log""#, r#"- "m3" is a replica"#, "  rules 2"] {
        assert!(review.contains(line), "{review}");
    }
    it.ok("space accept v2.toml --at @5,@0,@1");
    eventually("two approvals", || {
        (it.status(0)["approvals"].as_array()?.len() == 2).then_some(())
    });
    assert_eq!(it.status(0)["version"], 1);
    it.ok("space accept v2.toml --at @2");
    it.wait_for_states(0, "m0=ok m1=ok m2=ok m5=ok");
    it.ok("space accept v2.toml --at @4,@6");
    it.wait_for_states(GATEWAY, "m0=ok m1=ok m2=ok m5=ok");
    it.fails("space accept v1.toml --at @4", "cannot go back");
    it.ok("space forget ledger --yes --at @3");
    // Now the quorum needs both replicas that have caught up.
    it.nodes[0].kill();
    load.expect_progress();
    assert_eq!(load.check(), 0);
    assert!(it.ok("space export ledger all.rdb --at @5").contains("31 keys"));

    let mut auditor = it.nodes[6].client();
    check(&mut auditor, "RPUSH l:log entry", "1");
    it.write("receipt", &auditor.line("QUORATE RECEIPT LLEN l:log").items()[1].text());
    it.write("history", &it.ok("space charter ledger --history --at @5"));
    it.fails("space verify v1.toml receipt", "another charter");
    assert!(it.ok("space verify v1.toml receipt --history history").contains("version 2"));
    assert!(it.ok("space verify v2.toml history").contains("version 1"));
    check(&mut auditor, "LINDEX l:log 0", "entry");
    assert_eq!(auditor.line("KEYS l:log*").items().len(), 1);
    check(&mut auditor, "SCAN 0 MATCH l:log* MATCH l:*", "NOPERM");
    check(&mut auditor, "DEL l:log", "NOPERM");
    check(&mut auditor, "GET l:count", "NOPERM");
}

#[test]
#[ignore = "long"]
fn a_liar_is_outvoted_and_named() {
    let web = free_address();
    let mut it = Ledger::start("l:", &["--http", &web.to_string()]);
    it.nodes[3].kill();
    let _liar = LyingNode::start(&it.place.data("m3"), &[Lie::WrongAnswers]).expect("it starts");
    let load = Load::start(it.nodes[GATEWAY].address);
    it.wait_for_states(GATEWAY, "m0=ok m1=ok m2=ok m3=wrong");
    load.expect_progress();
    load.check();
    let samples = http::samples(&http::get(web, "/metrics").2);
    let faults = |name| {
        samples[&format!(
            r#"quorate_byzantine_replica_faults_total{{space="ledger",replica="{name}"}}"#
        )]
    };
    assert!(faults("m3") > 0.0 && faults("m0") == 0.0);
    assert_eq!(http::get(web, "/health?space=ledger").0, 200);
    it.nodes[..2].iter_mut().for_each(|node| drop(node.kill()));
    eventually("503", || (http::get(web, "/health?space=ledger").0 == 503).then_some(()));
    assert!(http::get(web, "/health").2.contains("ledger is unavailable"));
}

#[test]
#[ignore = "needs root"]
fn the_history_is_linearizable_under_kills_partitions_and_lies() {
    const LIAR: usize = 3;
    let (_alone, network, place) = (alone(), Network::of(5), Place::new());
    let hosts = network.places();
    let nodes = hosts.iter().enumerate().map(|(at, host)| {
        let launch = Launch::new(&place.data(&format!("m{at}")), &[]);
        Node::launch(host.client, Launch { namespace: host.namespace.clone(), ..launch })
    });
    let mut it = Ledger { nodes: nodes.collect(), place };
    it.create("l:", |at| hosts[at].peer);
    it.nodes[LIAR].kill();
    let mut random = Prng::new(seed());
    let mut lies = vec![Lie::WrongAnswers, Lie::Equivocate, Lie::VoteForAll];
    lies.extend((0..3).map(|_| Lie::ALL[random.below(Lie::ALL.len() as u64) as usize]));
    println!("{lies:?}");
    let (data, namespace) = (it.place.data("m3"), hosts[LIAR].namespace.as_deref());
    let _liar = within(namespace.expect("a network's host"), || LyingNode::start(&data, &lies))
        .expect("it starts");

    let load = Load::start(it.nodes[GATEWAY].address);
    for victim in 0..LIAR {
        load.expect_progress();
        it.nodes[victim].kill();
        it.nodes[victim].start_again();
        load.expect_progress();
        it.wait_for_states(GATEWAY, &format!("m{victim}=ok"));
        network.cut(victim);
        it.wait_for_states(GATEWAY, &format!("m{victim}=down"));
        network.heal(victim);
    }
    for victims in [&[GATEWAY][..], &[0, 1, 2, GATEWAY]] {
        load.expect_progress();
        victims.iter().for_each(|at| drop(it.nodes[*at].kill()));
        victims.iter().for_each(|at| it.nodes[*at].start_again());
    }
    load.expect_progress();
    load.check();
    it.wait_for_states(GATEWAY, "m0=ok m1=ok m2=ok");
}
