//! Extracts the manual's commands and runs them against real processes.
//!
//! A new `sh` block, on whatever page, belongs to one of the tests below or to [`NOT_RUN`].

mod machine;
pub(crate) mod pages;
mod planning;
mod separate_machines;
mod tutorial;

use crate::support::{Redis, eventually};
use machine::{CLIENTS, Machine};
use pages::{blocks, code, commands, pages, text};
use std::collections::BTreeSet;
use std::fs;

/// Commands that are not run: the page, the heading above them, and the reason.
const NOT_RUN: [(&str, &str, &str); 23] = [
    ("README.md", "Three nodes on one machine", "tutorial.rs runs it"),
    ("README.md", "Demo", "runs until it is stopped; demo.rs does the same"),
    ("docs/demo.md", "The demo", "the same"),
    ("docs/demo.md", "Scripting", "the same"),
    ("docs/demo.md", "Latency", "a loop that runs until it is stopped"),
    ("README.md", "Install", "takes minutes, and the tests are of a binary that was built before"),
    ("docs/installing.md", "Build", "the same"),
    ("docs/installing.md", "Docker", "no engine runs where the tests do"),
    (
        "docs/backups.md",
        "Continuous archiving",
        "runs until it is stopped; backup.rs does the same",
    ),
    ("docs/benchmarks.md", "Benchmarks", "takes up to an hour"),
    ("docs/residency.md", "Set a rule", "residency.rs and residency_ledger.rs run them"),
    ("docs/byzantine.md", "Create a space", "byzantine.rs runs them"),
    ("docs/byzantine.md", "Change it", "byzantine.rs runs them"),
    ("docs/byzantine.md", "Receipts", "byzantine.rs runs them"),
    ("docs/byzantine.md", "Export", "byzantine.rs runs them"),
    ("docs/byzantine.md", "Resume a stopped space", "byzantine/recovery.rs runs them"),
    ("docs/recovery.md", "Check and salvage a directory", "check.rs runs them"),
    ("docs/lab.md", "The lab", "lab.rs runs them"),
    ("docs/residency-ledger.md", "Residency reports", "residency_ledger.rs runs them"),
    ("docs/residency-ledger.md", "Known copies", "residency.rs runs them"),
    ("docs/residency-ledger.md", "Format", "needs a report; quorate-ledger's tests pin the hashes"),
    ("docs/simulation.md", "The simulator", "takes minutes; the tests of quorate-sim do the same"),
    ("docs/simulation.md", "Tests with real processes", "these are tests themselves"),
];

/// Tests, each with the pages and headings of the commands that it gets.
macro_rules! procedures {
    ($($test:ident($($page:literal: $heading:literal),+);)+) => {
        $(#[test]
        #[ignore = "needs the tools that the manual uses: redis-cli, redis-server, curl, jq, openssl"]
        fn $test() {
            follow::$test($(&commands($page, $heading)),+);
        })+

        const RUN: &[(&str, &str)] = &[$($(($page, $heading)),+),+];
    };
}

procedures! {
    a_newcomer_starts_a_node("README.md": "Run and test");
    one_machine_has_a_cluster("README.md": "A cluster");
    a_file_gives_prefixes_spaces("docs/configuration.md": "Spaces");
    a_service_is_backed_up_and_restored(
        "docs/installing.md": "Start", "docs/installing.md": "systemd", "docs/backups.md": "Copy a data directory",
        "docs/backups.md": "Restore a directory copy");
    machines_become_a_cluster_and_are_replaced(
        "docs/clusters.md": "Form a cluster", "docs/clusters.md": "Remove or replace a node", "docs/clusters.md": "Gateways");
    spaces_and_shards_change(
        "docs/spaces.md": "Spaces and shards", "docs/spaces.md": "Caches",
        "docs/spaces.md": "Number of shards", "docs/spaces.md": "Splits and merges");
    a_space_is_eventual("docs/eventual.md": "Eventual spaces");
    a_cluster_continues_without_its_majority("docs/recovery.md": "Lost quorum");
    a_moment_is_restored("docs/backups.md": "Create a backup", "docs/backups.md": "Restore");
    a_backup_runs_beside_the_original("docs/backups.md": "Run a drill");
    nodes_have_certificates_of_their_own("docs/clusters.md": "Tokens and certificates");
    the_authority_is_replaced("docs/clusters.md": "Rotate the CA");
    fixed_nodes_restart_and_lose_a_directory(
        "docs/clusters.md": "Static clusters", "docs/recovery.md": "Lost data directory");
    nodes_are_watched(
        "docs/monitoring.md": "quorate status", "docs/monitoring.md": "Metrics and health over HTTP");
    a_page_has_its_own_user("docs/dashboard.md": "Dashboard", "docs/dashboard.md": "Login");
    clients_speak_tls(
        "docs/tls.md": "Create certificates", "docs/tls.md": "TLS for clients",
        "docs/tls.md": "Admin commands");
    scripts_and_functions_run("docs/scripting.md": "Scripts and functions");
    a_node_follows_until_the_clients_move("docs/migrating.md": "Live migration");
    keys_move_in_from_a_file("docs/migrating.md": "From a file");
    users_have_passwords("docs/users.md": "Users", "docs/users.md": "A forgotten password");
}

#[test]
fn every_command_is_run_or_there_is_a_reason() {
    let not_run = NOT_RUN.iter().map(|(page, heading, _)| (*page, *heading));
    let known: BTreeSet<_> = RUN.iter().copied().chain(not_run).collect();
    // Each of these pages has a test that runs all of it.
    let whole = [tutorial::PAGE, crate::containers::PAGE];
    for page in pages().into_iter().filter(|page| !whole.contains(&page.as_str())) {
        let page = page.as_str();
        for block in blocks(page).iter().filter(|block| block.language == "sh") {
            let heading = block.heading.as_str();
            assert!(known.contains(&(page, heading)), "{page}, {heading}: run it, or say why not");
        }
    }
    for (page, heading) in known {
        assert!(!commands(page, heading).is_empty());
    }
}

#[test]
#[ignore = "needs curl"]
fn a_container_starts_as_its_file_says() {
    let file = text("Dockerfile");
    let command =
        file.lines().find_map(|line| line.strip_prefix("CMD ")).expect("it starts something");
    let words: Vec<String> = serde_json::from_str(command).expect("a list of words");
    let mut machine = Machine::new("");
    machine.run(&format!("quorate {}", words.join(" ").replace("0.0.0.0", "127.0.0.1")));
    machine.run("curl --fail 127.0.0.1:9121/health");
    for source in file.lines().filter_map(|line| line.strip_prefix("COPY --from=build /source/")) {
        assert!(source.starts_with("target/release/quorate "), "{source}");
    }
}

/// Runs each procedure and checks its documented results.
mod follow {
    use super::*;

    /// Returns the commands, of which there must be exactly `N`.
    fn lines<const N: usize>(commands: &[String]) -> [&str; N] {
        let lines: Vec<_> = commands.iter().map(String::as_str).collect();
        lines.try_into().unwrap_or_else(|lines| panic!("not {N} commands: {lines:#?}"))
    }

    /// Replaces the placeholder `word` with `value`.
    fn fill(line: &str, word: &str, value: &str) -> String {
        assert!(line.contains(word), "'{line}' has no {word}");
        line.replace(word, value)
    }

    fn is_healthy(said: &str) -> bool {
        said.contains("healthy")
    }

    /// Forms a cluster as the manual describes, and writes a key.
    fn cluster<const N: usize>(names: [&str; N]) -> [Machine; N] {
        let form = commands("docs/clusters.md", "Form a cluster");
        let [serve, token, join, status] = lines(&form);
        let mut machines = names.map(Machine::new);
        let [first, others @ ..] = &mut machines[..] else { panic!("a cluster has machines") };
        first.run(serve);
        assert_eq!(first.run("redis-cli set greeting hello"), "OK");
        for machine in others {
            machine.run(&join_with(&first.run(token), join));
        }
        let nodes = format!("healthy: {N} node");
        first.repeat(status, |said| said.contains(&nodes));
        machines
    }

    /// Completes a join command from the output of `quorate cluster token`.
    fn join_with(printed: &str, join: &str) -> String {
        let words: Vec<_> = printed.split_whitespace().collect();
        let [.., "quorate", "serve", "--join", address, "--token", token] = words[..] else {
            panic!("this is no command that joins: {printed}");
        };
        fill(&fill(join, "HOST:7379", address), "…", token)
    }

    pub(super) fn a_newcomer_starts_a_node(start: &[String]) {
        let [serve, test, set, get] = lines(start);
        assert_eq!(test, "cargo test --workspace", "the first tier, which `.ci/run` runs");
        // The binary is already built.
        let [serve, set, get] =
            &[serve, set, get].map(|it| fill(it, "cargo run --release --", "quorate"));
        let mut machine = Machine::new("");
        machine.run(serve);
        assert_eq!(machine.run(set), "OK");
        assert_eq!(machine.run(get), "hello");
        machine.kill(CLIENTS);
        machine.run(serve);
        assert_eq!(machine.run(get), "hello");
    }

    pub(super) fn one_machine_has_a_cluster(cluster: &[String]) {
        let [serve, token, join, status] = lines(cluster);
        let mut machine = Machine::new("");
        machine.run(serve);
        let printed = machine.run(token);
        assert!(printed.contains("reachable only from this machine"), "{printed}");
        let join = join_with(&printed, join);
        for (port, data) in [(6380, "n2"), (6381, "n3")] {
            machine.run(&format!("{join} --listen 127.0.0.1:{port} --data {data}"));
        }
        let said = machine.repeat(status, is_healthy);
        assert!(said.contains("3 nodes"), "{said}");
        machine.run("redis-cli set greeting hello");
        machine.kill(CLIENTS);
        machine.repeat("redis-cli -p 6381 get greeting", |said| said == "hello");
    }

    pub(super) fn a_file_gives_prefixes_spaces(start: &[String]) {
        let mut machine = Machine::new("");
        machine.run("quorate serve");
        machine.kill(CLIENTS);
        machine.write("quorate.toml", &code("docs/configuration.md", "Spaces", "toml"));
        machine.run_all(start);
        let spaces = machine.run("quorate space list");
        assert!(spaces.contains("cache:price:"), "{spaces}");
    }

    pub(super) fn a_service_is_backed_up_and_restored(
        start: &[String],
        enable: &[String],
        back_up: &[String],
        restore: &[String],
    ) {
        let mut machine = Machine::new("");
        machine.write("/etc/quorate.toml", "");
        machine.run_all(start);
        for word in ["listening", "data", "durability", "recovered in"] {
            assert!(machine.output(CLIENTS).contains(word), "{}", machine.output(CLIENTS));
        }
        machine.kill(CLIENTS);
        let [_package, _install, enable] = lines(enable);
        machine.write("/etc/quorate/quorate.toml", &text("packaging/quorate.toml"));
        machine.unit = text("packaging/quorate.service");
        machine.run(enable);
        machine.run("redis-cli set greeting hello");
        machine.run_all(back_up);
        assert_eq!(machine.run("redis-cli getset greeting later"), "hello");
        let copy = machine.run("ls /backup");
        let date = copy.strip_prefix("quorate-").expect("the only copy");
        machine.run_all(&restore.iter().map(|l| l.replace("DATE", date)).collect::<Vec<_>>());
        assert_eq!(machine.run("redis-cli get greeting"), "hello");
    }

    pub(super) fn a_moment_is_restored(back_up: &[String], restore: &[String]) {
        let [create, verify] = lines(back_up);
        let [list, check, at_time, serve, copy, replace] = lines(restore);
        let mut machine = Machine::new("");
        machine.run_all(&["quorate serve", "quorate cluster init"]);
        machine.run("quorate space create cart --prefix cart:");
        machine.run("redis-cli set cart:1 old");
        // A migrating key counts at both the source and the target.
        machine.repeat("quorate space show cart", |said| !said.contains("moving"));
        machine.run(create);
        assert!(machine.run(verify).contains("serves 1 key"));
        machine.run("redis-cli set cart:1 new");
        assert!(machine.run(list).contains(" ago)"));
        assert!(machine.run(check).contains("serves 1 key"));
        let said = machine.run(&fill(at_time, "20:15", "now"));
        assert!(said.contains("restored 1 key"), "{said}");
        machine.run(&fill(copy, "--to -1h ", ""));
        assert_eq!(machine.run("redis-cli mget old-cart:1 cart:1"), "old\nnew");
        machine.run(&fill(replace, "--to -1h ", ""));
        assert_eq!(machine.run("redis-cli get cart:1"), "old");
        machine.terminate(CLIENTS);
        machine.run(serve);
        assert_eq!(machine.run("redis-cli get cart:1"), "old");
    }

    pub(super) fn machines_become_a_cluster_and_are_replaced(
        form: &[String],
        replace: &[String],
        gateway: &[String],
    ) {
        let [_, token, join, status] = lines(form);
        let [drain, remove, undrain] = lines(replace);
        let [mut first, mut old, mut third] = cluster(["a", "old", "c"]);
        let [mut new, mut gate] = ["new", "gate"].map(Machine::new);
        new.run(&join_with(&first.run(token), join));
        first.run(&fill(drain, "NAME", "old"));
        first.repeat(&fill(remove, "NAME", "old"), |_| true);
        assert!(old.wait_for_end(CLIENTS), "{}", old.output(CLIENTS));
        assert!(old.output(CLIENTS).contains("was removed from the cluster"));
        let nodes = first.run("quorate node list");
        assert!(nodes.contains("new") && !nodes.contains("old"), "{nodes}");

        let [gateway] = lines(gateway);
        gate.run(&join_with(&first.run(token), gateway));
        assert_eq!(gate.run("redis-cli get greeting"), "hello");

        third.run(&fill(drain, "NAME", "c").replace("--wait", ""));
        third.run(&fill(undrain, "NAME", "c"));
        third.repeat(status, is_healthy);
        assert_eq!(third.run("redis-cli get greeting"), "hello");
    }

    pub(super) fn the_authority_is_replaced(rotate: &[String]) {
        let [rotate] = lines(rotate);
        let [mut first, mut second] = cluster(["a", "b"]);
        assert!(first.run(rotate).contains("join tokens are now invalid"));
        assert_eq!(second.run("redis-cli get greeting"), "hello");
    }

    pub(super) fn spaces_and_shards_change(
        spaces: &[String],
        caches: &[String],
        minimum: &[String],
        shards: &[String],
    ) {
        let [carts, people, likes, alter, allow, list, show, drop, convert] = lines(spaces);
        let mut machine = Machine::new("");
        machine.run("quorate serve --region eu-west");
        machine.run("quorate cluster token");
        machine.run("redis-cli set cart:1 full");
        machine.run_all(&[carts, people, likes, alter, allow]);
        let said = machine.run(list);
        assert!(said.contains("cart:") && said.contains("eu-west"), "{said}");
        machine.run(show);
        machine.run_all(&[drop, convert]);
        assert_eq!(machine.run("redis-cli get cart:1"), "full");
        machine.run_all(caches);
        assert!(machine.run("quorate space show pages").contains("noeviction"));
        machine.run_all(shards);
        machine.run_all(minimum);
    }

    pub(super) fn a_space_is_eventual(steps: &[String]) {
        let [create, write] = lines(steps);
        let mut machine = Machine::new("");
        machine.run("quorate serve --region eu");
        machine.run("quorate cluster token");
        machine.run(create);
        assert_eq!(machine.run(write), "1");
        assert!(machine.run("quorate space show carts").contains("eventual"));
    }

    pub(super) fn a_cluster_continues_without_its_majority(recover: &[String]) {
        let [recover] = lines(recover);
        let [mut left, mut second, mut third] = cluster(["a", "b", "c"]);
        second.kill(CLIENTS);
        third.kill(CLIENTS);
        let recover = fill(recover, "HOST:6379", &left.address(CLIENTS).to_string());
        let told = left.attempt(&recover).expect_err("nobody has agreed");
        assert!(told.contains("nothing was changed"), "{told}");
        left.repeat(&format!("{recover} --yes"), |_| true);
        left.repeat("redis-cli getset greeting again", |said| said == "hello");
    }

    pub(super) fn a_backup_runs_beside_the_original(drill: &[String]) {
        let mut originals = cluster(["a", "b", "c"]);
        let mut machine = Machine::new("");
        for original in &mut originals {
            original.terminate(CLIENTS);
        }
        for (original, copy) in originals.iter().zip(["n1", "n2", "n3"]) {
            let from = original.path("quorate-data").display().to_string();
            machine.run(&format!("cp -a {from} /backup/{copy}"));
        }
        for original in &mut originals {
            original.run("quorate serve");
        }
        machine.run_all(drill);
        let peers = format!("at {}", machine.address(8001));
        assert!(machine.output(7001).contains(&peers), "{}", machine.output(7001));
        machine.repeat("redis-cli -p 7003 getset greeting copy", |said| said == "hello");
        originals[1].repeat("redis-cli get greeting", |said| said == "hello");
    }

    pub(super) fn nodes_have_certificates_of_their_own(steps: &[String]) {
        let [authority, certificate, serve] = lines(steps);
        let [mut first, mut second] = ["a", "b"].map(Machine::new);
        first.run_all(&[authority, certificate, serve]);
        let second_of = |line: &str| fill(line, "node1", "node2");
        first.run(&second_of(certificate));
        for file in ["ca.pem", "node2.pem", "node2.key"] {
            fs::copy(first.path(file), second.path(file)).expect("openssl made it");
        }
        let join = join_with(&first.run("quorate cluster token"), " --join HOST:7379 --token …");
        second.run(&(second_of(serve) + &join));
        let said = first.repeat("quorate status", is_healthy);
        assert!(said.contains("2 nodes"), "{said}");
    }

    pub(super) fn fixed_nodes_restart_and_lose_a_directory(form: &[String], replace: &[String]) {
        let [peers, n1, n2, n3, shards, stop, again, is_behind] = lines(form);
        let [replace, is_copying] = lines(replace);
        let mut machine = Machine::new("");
        machine.run_all(&[peers, n1, n2, n3]);
        machine.repeat("redis-cli -p 7002 set greeting hello", |said| said == "OK");
        assert!(machine.run(shards).contains("leader="));
        // `grep` fails when it counts none.
        let until_none = |machine: &mut Machine, line: &str| {
            machine.repeat(&format!("{line} || true"), |said| said == "0");
        };

        let process = machine.process(7001).to_string();
        assert!(machine.run("redis-cli -p 7001 info server").contains(&process));
        machine.run(&fill(stop, "PID", &process));
        machine.run(again);
        until_none(&mut machine, is_behind);

        machine.kill(7003);
        machine.run("mv n3 lost");
        machine.run(replace);
        until_none(&mut machine, is_copying);
        assert_eq!(machine.run("redis-cli -p 7003 get greeting"), "hello");

        machine.kill(7003);
        machine.run("mv n3 new && mv lost n3");
        machine.run(n3);
        eventually("the old directory is refused", || {
            machine.output(7001).contains("its data directory has changed").then_some(())
        });
    }

    pub(super) fn nodes_are_watched(status: &[String], http: &[String]) {
        let [status, elsewhere, shards, json] = lines(status);
        let [mut first, mut second] = cluster(["a", "b"]);
        first.repeat(status, |said| said.contains("2 nodes"));
        first.kill(CLIENTS);
        let elsewhere = fill(elsewhere, "host1:6379", &first.address(CLIENTS).to_string());
        let elsewhere = fill(&elsewhere, "host2:6379", &second.address(CLIENTS).to_string());
        let told = second.attempt(&elsewhere).expect_err("one of two nodes is gone");
        assert!(told.contains("connection refused"), "{told}");
        first.run("quorate serve");
        second.repeat(json, |said| said == "\"healthy\"");
        assert!(second.run(shards).contains("SHARD"));

        let [serve, metrics, health] = lines(http);
        first.kill(CLIENTS);
        first.run(serve);
        assert!(first.repeat(health, |_| true).contains("\"ok\""));
        let served = first.run(metrics);
        let files = ["docs/monitoring.md", "packaging/alerts.yml", "packaging/grafana.json"];
        let all = files.map(text).concat();
        let words = all.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        let names = words.filter(|word| word.starts_with("quorate_"));
        // These metrics exist only with operator-supplied certificates, or after a backup, scrub or comparison.
        let rare = ["quorate_certificate", "quorate_backup", "quorate_scrub", "quorate_strong"];
        let source = text("crates/server/src/http/metrics.rs");
        let is_rare = |name: &str| {
            rare.iter().any(|prefix| name.starts_with(prefix))
                && source.contains(&format!("\"{}\"", &name["quorate_".len()..]))
        };
        let unknown: BTreeSet<_> =
            names.filter(|name| !served.contains(name) && !is_rare(name)).collect();
        assert!(unknown.is_empty(), "{unknown:#?} are not among\n{served}");
    }

    pub(super) fn a_page_has_its_own_user(start: &[String], login: &[String]) {
        let ([serve], [viewer, password]) = (lines(start), lines(login));
        let mut machine = Machine::new("");
        machine.run(serve);
        let look = "curl --silent 127.0.0.1:9121/api/cluster";
        machine.repeat(look, |said| said.contains("All is well"));
        assert_eq!([machine.run(viewer), machine.run(password)], ["OK", "OK"]);
        machine.repeat(look, |said| said.starts_with("Log in"));
    }

    pub(super) fn clients_speak_tls(certificates: &[String], serve: &[String], ask: &[String]) {
        let [authority, certificate] = lines(certificates);
        let [serve, set] = lines(serve);
        let mut machine = Machine::new("");
        machine.run_all(&[authority, certificate, serve]);
        assert_eq!(machine.run(set), "OK");
        machine.run(&fill(&fill(certificate, "node.pem", "me.pem"), "node.key", "me.key"));
        // Tests must not change the system's trust store.
        machine.run("export SSL_CERT_FILE=ca.pem");
        for line in ask {
            machine.repeat(line, is_healthy);
        }
    }

    pub(super) fn scripts_and_functions_run(steps: &[String]) {
        let [script, load, call] = lines(steps);
        let mut machine = Machine::new("");
        machine.run("quorate serve");
        assert_eq!(machine.run(script), "5");
        assert_eq!(machine.run(load), "counters");
        assert_eq!(machine.run(call), "10");
    }

    pub(super) fn a_node_follows_until_the_clients_move(steps: &[String]) {
        let [follow, look, pause, leave] = lines(steps);
        let old = Redis::start();
        old.client().line("SET greeting hello");
        let port = old.address.port();
        let mut machine = Machine::new("");
        machine.run("quorate serve");
        machine.run(&fill(follow, "old 6379", &format!("127.0.0.1 {port}")));
        machine.repeat(look, |said| said.contains("master_link_status:up"));
        machine.run(&fill(pause, "-h old", &format!("-p {port}")));

        machine.run(leave);
        assert_eq!(machine.run("redis-cli getset greeting moved"), "hello");
    }

    pub(super) fn keys_move_in_from_a_file(import: &[String]) {
        let [check, import] = lines(import);
        let mut machine = Machine::new("");
        machine.run("quorate serve");
        let key = b"REDIS0011\x00\x08greeting\x05hello\xff\0\0\0\0\0\0\0\0";
        fs::write(machine.path("dump.rdb"), key).expect("a folder of ours");
        assert!(machine.run(check).contains("can be imported: 1 key"));
        assert!(machine.run(import).contains("imported: 1 key"));
        assert_eq!(machine.run("redis-cli get greeting"), "hello");
    }

    pub(super) fn users_have_passwords(set: &[String], forgotten: &[String]) {
        let [require, remember, create, dry_run, list] = lines(set);
        let mut machine = Machine::new("");
        machine.run("quorate serve");
        machine.run(require);
        assert!(machine.attempt("redis-cli get greeting").is_err_and(|e| e.contains("NOAUTH")));
        machine.run_all(&[remember, create]);
        assert!(machine.run(dry_run).contains("no permissions"));
        assert!(machine.run(list).contains("user shop on"));
        machine.repeat("QUORATE_PASSWORD=$REDISCLI_AUTH quorate status", is_healthy);

        machine.kill(CLIENTS);
        machine.run_all(forgotten);
        machine.kill(CLIENTS);
        machine.run("quorate serve");
        assert!(machine.attempt("redis-cli get greeting").is_err_and(|e| e.contains("NOAUTH")));
        machine.run("REDISCLI_AUTH='another password' redis-cli set greeting hello");
    }
}
