//! One table of spellings for each kind of value, tried at every option that takes such a value.

use super::{BackupVerb, Cli, ClusterVerb, Command, SpaceVerb};
use quorate_server::Config;

/// A command line, in which `{}` stands for `value`.
fn command(line: &str, value: &str) -> Option<Command> {
    let words = line.split(' ').map(|word| word.replace("{}", value));
    Cli::read(std::iter::once("quorate".to_owned()).chain(words)).ok().map(|cli| cli.command)
}

fn serve(line: &str, value: &str) -> Option<Config> {
    let Command::Serve(args) = command(&format!("serve {line}"), value)? else { return None };
    Config::load_with(&args, []).ok()
}

/// The settings of a node with a variable, which must equal those with the same line in its file.
fn setting(name: &str, value: &str) -> Option<Config> {
    let Command::Serve(mut args) = command("serve", "")? else { return None };
    let variable = (format!("QUORATE_{}", name.to_uppercase()), value.to_owned());
    let by_variable = Config::load_with(&args, [variable]).ok();
    let file = tempfile::NamedTempFile::new().expect("a temporary file");
    std::fs::write(file.path(), format!("{name} = {value:?}")).expect("a temporary file");
    args.config = Some(file.path().to_owned());
    let mut by_file = Config::load_with(&args, []).ok();
    by_file.iter_mut().for_each(|config| config.file = None);
    assert_eq!(format!("{by_variable:?}"), format!("{by_file:?}"), "{name} = {value:?}");
    by_variable
}

fn backup(line: &str, value: &str) -> Option<quorate_backup::How> {
    let Command::Backup(args) = command(line, value)? else { return None };
    let BackupVerb::Create { how, .. } = args.verb else { return None };
    Some(how)
}

type Reader<T> = fn(&str) -> Option<T>;

#[test]
fn sizes() {
    let readers: [Reader<u64>; 8] = [
        |text| serve("--memory {}", text)?.memory,
        |text| Some(serve("--max-size {}", text)?.size.bytes),
        |text| setting("memory", text)?.memory,
        |text| Some(setting("max_size", text)?.size.bytes),
        |text| Some(setting("journal", text)?.journal),
        |text| Some(setting("backlog", text)?.backlog),
        |text| backup("backup create b --rate {}", text)?.rate,
        |text| {
            let Command::Space(args) = command("space alter a --max-size {}", text)? else {
                return None;
            };
            let SpaceVerb::Alter { options, .. } = args.verb else { return None };
            options.max_size
        },
    ];
    for (text, expected) in [
        ("1073741824", Some(1 << 30)),
        ("512MiB", Some(512 << 20)),
        ("512 mb\r", Some(512 << 20)),
        ("4Gi", Some(4 << 30)),
        ("1.5gb", Some(3 << 29)),
        ("4g", Some(4_000_000_000)),
        ("4 gigs", None),
        ("1,5gb", None),
    ] {
        assert_eq!(readers.map(|read| read(text)), [expected; 8], "{text:?}");
    }
}

#[test]
fn sizes_of_the_first_release_still_start_a_node() {
    assert_eq!(serve("--memory {}", "16m").unwrap().memory, Some(16 << 20));
    assert_eq!(setting("journal", "64M").unwrap().journal, 64 << 20);
    assert!(serve("--memory {}", "15m").is_none());
}

#[test]
fn durations() {
    const NOW_MS: u64 = 1 << 40;
    let readers: [Reader<u64>; 7] = [
        |text| backup("backup create b --keep {}", text)?.keep,
        |text| Some(serve("--load-window-ms {}", text)?.load_window_ms),
        |text| {
            Some(NOW_MS - quorate_backup::restore::time::parse(&format!("-{text}"), NOW_MS).ok()?)
        },
        |text| Some(crate::lab::time(text).ok()?.0 / 1_000),
        |text| {
            let Command::Cluster(args) = command("cluster token --expires {}", text)? else {
                return None;
            };
            let ClusterVerb::Token { expires, .. } = args.verb else { return None };
            Some(expires * 1_000)
        },
        |text| match command("sim --seconds {}", text)? {
            Command::Sim(args) => Some(args.seconds * 1_000),
            _ => None,
        },
        |text| match command("sim --minutes {}", text)? {
            Command::Sim(args) => Some((args.minutes? * 60_000.0) as u64),
            _ => None,
        },
    ];
    for (text, expected) in [
        ("90s", Some(90_000)),
        ("5m", Some(300_000)),
        ("5 minutes\r", Some(300_000)),
        ("1m30s", Some(90_000)),
        ("0.5h", Some(1_800_000)),
        ("1M", None),
        ("soon", None),
    ] {
        assert_eq!(readers.map(|read| read(text)), [expected; 7], "{text:?}");
    }
    // A bare number keeps the unit that its option always had.
    let bare = [None, Some(2), None, None, Some(2_000), Some(2_000), Some(120_000)];
    assert_eq!(readers.map(|read| read("2")), bare);
}

#[test]
fn addresses() {
    let readers: [Reader<String>; 7] = [
        |text| Some(serve("--listen {}", text)?.listen.to_string()),
        |text| Some(serve("--http {}", text)?.http?.to_string()),
        |text| Some(setting("listen", text)?.listen.to_string()),
        |text| serve("--join {}", text)?.join,
        |text| serve("--node 1 --peers 1=a:1,2={}", text)?.cluster().ok()??.peers.remove(&2),
        |text| match command("space list --at {}", text)? {
            Command::Space(args) => Some(args.at.nodes.join(",")),
            _ => None,
        },
        |text| match command("restore b --prefix a --into {}", text)? {
            Command::Restore(args) => args.into,
            _ => None,
        },
    ];
    for (text, expected) in [
        ("7000", Some("127.0.0.1:7000")),
        (":7000", Some("127.0.0.1:7000")),
        (" 127.0.0.2:7000\r", Some("127.0.0.2:7000")),
        ("\"127.0.0.2:7000\"", Some("127.0.0.2:7000")),
        ("redis://127.0.0.2:7000/0", Some("127.0.0.2:7000")),
        ("[::1]:7000", Some("[::1]:7000")),
        ("127.0.0.1:70000", None),
    ] {
        for (n, read) in readers.iter().enumerate() {
            assert_eq!(read(text).as_deref(), expected, "{text:?}, reader {n}");
        }
    }
}

#[test]
fn lists_of_addresses() {
    for text in ["a:1,b:2", "a:1, b:2\r", "a:1 b:2", "a:1;b:2;", "'a:1, b:2'", "\"a:1\",\"b:2\""] {
        let Some(Command::Status(args)) = command("status --at {}", text) else { panic!("{text}") };
        assert_eq!(args.at.nodes, ["a:1", "b:2"], "{text:?}");
        let peers = text.replace("a:", "1=a:").replace("b:", "2 = b:");
        let cluster = serve("--node 1 --peers {}", &peers).unwrap().cluster().unwrap().unwrap();
        assert_eq!(Vec::from_iter(cluster.peers.into_values()), ["a:1", "b:2"], "{peers:?}");
    }
}

#[test]
fn a_url_can_ask_for_tls_and_its_password_is_not_repeated() {
    let Some(Command::Status(args)) = command("status --at {}", "rediss://a") else { panic!() };
    assert!(args.at.secured.tls);
    assert_eq!(args.at.nodes, ["a:6379"]);
    assert!(serve("--join {}", "redis://:secret@a:1").is_none());
    let error = Cli::read(["quorate", "status", "--at", "redis://:secret@a:b"]).unwrap_err();
    assert!(error.exit_code() == 2 && !error.to_string().contains("secret"), "{error}");
}

#[test]
fn keywords_have_any_case() {
    for line in
        ["space alter a --consensus Paxos", "serve --durability SYNC", "cluster set Shard-Size 1gb"]
    {
        assert!(command(line, "").is_some(), "{line}");
    }
}
