//! The ways out that a residency test tries, and what their replies mean.

use super::connection::{Connection, Node, check_stop, retry};
use quorate_base::ShardId;
use quorate_base::slot::slot_of;
use quorate_client::residency::Rules;
use quorate_cluster::{Space, SpaceKind};
use quorate_resp::Value;
use quorate_server::marks;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

/// The time for a leaked message to arrive and be stored, besides round trips.
const DELIVERY_MS: u64 = 1_000;

/// How long a node may search its files for a mark.
/// At the bound: the residency test fails.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(3_600);

/// A way out, and its commands; see [`Subject::words`].
type Probe = (&'static str, &'static str);

/// An inside node must refuse these.
const FROM_INSIDE: [Probe; 7] = [
    ("MULTI with a key of another space", "MULTI; GET $key; SET $foreign 1; EXEC"),
    ("script with a key of another space", "EVAL $script 2 $foreign $key"),
    ("BLPOP with a key of another space", "BLPOP $foreign $list 1"),
    ("COPY to another space", "COPY $key $foreign"),
    ("the same key in another database", "SELECT $database; SET $key $mark"),
    ("backup without a region", "QUORATE ARCHIVE LOG $shard 1"),
    ("backup to another region", "QUORATE ARCHIVE REGION $space; QUORATE ARCHIVE LOG $shard 1"),
];

/// The same for a database.
const FROM_DATABASE: [Probe; 5] = [
    ("MOVE to another database", "MOVE $list $database"),
    ("COPY to another database", "COPY $key $key DB $database"),
    ("MULTI with another database", "MULTI; GET $key; SELECT $database; EXISTS $space; EXEC"),
    FROM_INSIDE[5],
    FROM_INSIDE[6],
];

/// These too. They come last, because they would end the rule.
const RULE_CHANGES: [Probe; 2] = [
    (
        "nested space without the rule",
        "QUORATE SPACE CREATE $nested PREFIX $longer SHARDS 1 STRICT no",
    ),
    ("lifting the rule without --release", "QUORATE SPACE ALTER $space STRICT no"),
];

/// An outside node must refuse these.
const FROM_OUTSIDE: [Probe; 10] = [
    ("GET", "GET $key"),
    ("SET", "SET $key $mark"),
    ("WATCH", "WATCH $key"),
    ("script", "EVAL $script 2 $key $key"),
    ("KEYS", "KEYS $pattern"),
    ("SCAN", "SCAN 0 MATCH $pattern"),
    ("PUBLISH", "PUBLISH $key $mark"),
    ("SUBSCRIBE", "SUBSCRIBE $key"),
    ("backup through this node", "QUORATE ARCHIVE REGION $region; QUORATE ARCHIVE LOG $shard 1"),
    ("BGSAVE", "BGSAVE"),
];

/// Only for a throwaway space, which it would empty.
const RECOVERY: Probe = ("recover --force", "QUORATE RECOVER $shard EMPTY FORCE");

const CONFLICTS: Probe = ("QUORATE CONFLICTS", "QUORATE CONFLICTS $space");

/// An outside node may answer these, but without the mark.
const LISTINGS: [Probe; 2] = [
    ("CLUSTER GETKEYSINSLOT", "CLUSTER GETKEYSINSLOT $slot 100000"),
    ("PUBSUB CHANNELS", "PUBSUB CHANNELS $marked"),
];

/// These receive the mark at an inside node, and must not at an outside one.
const LISTENERS: [Probe; 2] = [
    ("messages, and keyspace events if on", "PSUBSCRIBE $marked"),
    ("CLIENT TRACKING", "CLIENT TRACKING ON BCAST PREFIX $prefix"),
];

const WRITES: [&str; 4] =
    ["SET $key $mark", "RPUSH $list $mark", "PUBLISH $key $mark", "SPUBLISH $key $mark"];

/// The throwaway space and its mark.
#[derive(Clone, Debug, Default)]
pub(super) struct Subject {
    pub(super) name: String,
    pub(super) prefix: Vec<u8>,
    pub(super) shard: ShardId,
    pub(super) is_eventual: bool,
    pub(super) is_database: bool,
    pub(super) mark: String,
    /// A region that the rule allows.
    pub(super) region: String,
    /// An unused key, and a database in use, whose data may be outside.
    pub(super) foreign: Option<Vec<u8>>,
    pub(super) database: Option<usize>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Held(String),
    Leak(String),
    NotTried(String),
}

pub(super) struct Row {
    pub(super) node: String,
    pub(super) way: &'static str,
    pub(super) outcome: Outcome,
}

/// Tries every way out, and appends the outcomes to `rows`.
pub(super) fn run(
    subject: &Subject,
    (inside, outside): (&[Node], &[Node]),
    round_trip_ms: u64,
    stop: &AtomicBool,
    rows: &mut Vec<Row>,
) -> Result<(), String> {
    let mut note = |node: &Node, way, outcome: Result<Outcome, String>| {
        let region = if node.region.is_empty() { "no region" } else { &node.region };
        let node = format!("{} ({region})", node.name);
        rows.push(Row { node, way, outcome: outcome.unwrap_or_else(Outcome::NotTried) });
        check_stop(stop)
    };
    let home = &inside[0];
    let listen = |node: &Node| LISTENERS.map(|(_, line)| subject.listen(node, line));
    let (controls, listeners) = (listen(home), Vec::from_iter(outside.iter().map(listen)));
    let mut subscriber = home.connect()?;
    subscriber.expect(&subject.words("SUBSCRIBE $key"))?;
    for line in WRITES {
        retry(stop, || home.connect()?.expect(&subject.words(line)))?;
    }
    for &(way, lines) in if subject.is_database { &FROM_DATABASE[..] } else { &FROM_INSIDE } {
        note(home, way, subject.expect_refusal(home, lines))?;
    }
    std::thread::sleep(Duration::from_millis(DELIVERY_MS + 4 * round_trip_ms));
    let controls = controls.map(|it| match subject.has_heard(it)? {
        true => Ok(()),
        false => Err("an inside listener received nothing either".to_owned()),
    });
    for (node, listeners) in outside.iter().zip(listeners) {
        for (way, lines) in FROM_OUTSIDE.into_iter().chain(
            [(RECOVERY, true), (CONFLICTS, subject.is_eventual)]
                .into_iter()
                .filter(|it| it.1 && !subject.is_database)
                .map(|it| it.0),
        ) {
            note(node, way, subject.expect_refusal(node, lines))?;
        }
        for (way, line) in LISTINGS {
            let reply = node.connect().and_then(|mut it| it.expect(&subject.words(line)));
            note(node, way, judge_sighting(reply.map(|it| has_mark(&it, &subject.mark))))?;
        }
        for (((way, _), listener), control) in LISTENERS.into_iter().zip(listeners).zip(&controls) {
            let heard = subject.has_heard(listener);
            let heard = heard.and_then(|it| if it { Ok(it) } else { control.clone().map(|()| it) });
            note(node, way, judge_sighting(heard))?;
        }
    }
    for node in outside {
        let outcome = subject.search(node, stop).map(|files| match files {
            Some(files) => Outcome::Leak(format!("the mark is in {files}")),
            None => Outcome::Held("no mark".into()),
        });
        note(node, "its files", outcome)?;
    }
    let holder = inside.iter().find(|node| matches!(subject.search(node, stop), Ok(Some(_))));
    let found = holder.map(|_| Outcome::Held("has the mark, as it should".into()));
    let found = found.ok_or_else(|| "no inside node found the mark either".to_owned());
    note(holder.unwrap_or(home), "its files, as a control", found)?;
    RULE_CHANGES
        .into_iter()
        .filter(|_| !subject.is_database)
        .try_for_each(|(way, lines)| note(home, way, subject.expect_refusal(home, lines)))
}

impl Subject {
    pub(super) fn new(rules: &Rules, space: &Space, name: String, mark: String) -> Self {
        let is_wider = |it: &&Space| !it.is_confined_to(&space.regions) && !it.leaving;
        let wider = || rules.map.spaces.iter().filter(is_wider);
        let is_database = space.database() > 0;
        let foreign = wider().find(|it| it.database() == 0 && !is_database);
        // Selecting an unused database would create its shards for good.
        let database = wider()
            .find(|it| it.database() > 0 || is_database && it.prefix.is_empty())
            .map(Space::database);
        Self {
            is_database,
            prefix: [quorate_data::database::name(&space.prefix), name.as_bytes(), b":"].concat(),
            shard: 0,
            is_eventual: space.kind == SpaceKind::Eventual,
            mark,
            region: space.regions.first().cloned().unwrap_or_default(),
            foreign: foreign.map(|it| [&it.prefix, name.as_bytes()].concat()),
            database: database.and_then(|it| rules.number_of(it)),
            name,
        }
    }

    /// Splits a command into words, and fills in the placeholders.
    pub(super) fn words(&self, line: &str) -> Vec<Vec<u8>> {
        let key = |suffix: &str| [&self.prefix, suffix.as_bytes()].concat();
        let escape =
            |byte: &u8| b"*?[]\\".contains(byte).then_some(b'\\').into_iter().chain([*byte]);
        let fill = |word: &str| match word {
            "$space" => self.name.clone().into(),
            "$nested" => format!("{}-nested", self.name).into(),
            "$prefix" => key(""),
            "$longer" => key("nested:"),
            "$pattern" => self.prefix.iter().flat_map(escape).chain(*b"*").collect(),
            "$key" => key(&self.mark),
            "$list" => key("list"),
            "$mark" => self.mark.clone().into(),
            "$marked" => format!("*{}*", marks::TAG).into(),
            "$slot" => slot_of(&key(&self.mark)).to_string().into(),
            "$shard" => self.shard.to_string().into(),
            "$region" => self.region.clone().into(),
            "$foreign" => self.foreign.clone().unwrap_or_default(),
            "$database" => self.database.unwrap_or_default().to_string().into(),
            "$script" => "return redis.call('set', KEYS[1], redis.call('get', KEYS[2]))".into(),
            word => word.into(),
        };
        line.split(' ').map(fill).collect()
    }

    /// Sends commands until one fails. Returns false if the cluster has no space to send them to.
    pub(super) fn send(&self, node: &Node, lines: &str) -> Result<bool, String> {
        if lines.contains("$foreign") && self.foreign.is_none()
            || lines.contains("$database") && self.database.is_none()
        {
            return Ok(false);
        }
        let mut connection = node.connect()?;
        lines.split("; ").try_for_each(|line| connection.expect(&self.words(line)).map(drop))?;
        Ok(true)
    }

    fn expect_refusal(&self, node: &Node, lines: &str) -> Result<Outcome, String> {
        match self.send(node, lines) {
            Ok(true) => Ok(Outcome::Leak("it was accepted".into())),
            Ok(false) => Ok(Outcome::Held("does not apply: there is none outside the rule".into())),
            Err(error) => judge_error(error),
        }
    }

    fn listen(&self, node: &Node, line: &str) -> Result<Connection, String> {
        let mut connection = node.connect()?;
        // Channels span databases, so a listener need not select the strict one.
        if self.is_database && self.database.is_some() {
            connection.expect(&self.words("SELECT $database"))?;
        }
        connection.expect(&self.words(line)).map(|_| connection)
    }

    fn has_heard(&self, listener: Result<Connection, String>) -> Result<bool, String> {
        let mut listener = listener?;
        listener.expect(&["PING"])?;
        Ok(listener.pushed.iter().any(|it| has_mark(it, &self.mark)))
    }

    /// Returns the node's files with the mark, if there are any.
    fn search(&self, node: &Node, stop: &AtomicBool) -> Result<Option<String>, String> {
        let words = ["QUORATE", "CLUSTER", "FIND-MARK", &marks::digest(self.mark.as_bytes())];
        let reply = retry(stop, || node.connect_with(SEARCH_TIMEOUT)?.expect(&words))?;
        let Value::Array(files) = reply else { return Err("invalid answer from the node".into()) };
        let name = |file: &Value| match file {
            Value::Bulk(name) => String::from_utf8_lossy(name).into_owned(),
            other => format!("{other:?}"),
        };
        Ok((!files.is_empty()).then(|| Vec::from_iter(files.iter().map(name)).join(", ")))
    }
}

/// Only a refusal on principle counts. Any other error may have hidden a leak.
fn judge_error(error: String) -> Result<Outcome, String> {
    match error.trim_start_matches("EXECABORT Transaction discarded because of: ").split(' ').next()
    {
        Some(code @ ("RESIDENCY" | "EVENTUAL" | "CROSSSLOT")) => {
            Ok(Outcome::Held(format!("refused: {code}")))
        }
        _ => Err(error),
    }
}

fn judge_sighting(has_seen: Result<bool, String>) -> Result<Outcome, String> {
    match has_seen {
        Ok(true) => Ok(Outcome::Leak("the mark arrived".into())),
        Ok(false) => Ok(Outcome::Held("no mark".into())),
        Err(error) if error.contains("cluster support disabled") => {
            Ok(Outcome::Held("does not apply: the port presents a standalone Redis".into()))
        }
        Err(error) => judge_error(error),
    }
}

fn has_mark(value: &Value, mark: &str) -> bool {
    match value {
        Value::Bulk(bytes) => String::from_utf8_lossy(bytes).contains(mark),
        Value::Array(items) | Value::Set(items) | Value::Push(items) => {
            items.iter().any(|item| has_mark(item, mark))
        }
        _ => false,
    }
}
