//! CONFIG. Settings are of three kinds: changeable at run time, accepted without effect, and
//! read-only views of the node's configuration under Redis' names.

pub mod accepted;

use crate::commands::acl::set_user;
use crate::commands::ask::ask;
use crate::commands::config::accepted::{ACCEPTED, Accepted};
use crate::commands::info::default_durability;
use crate::commands::slowlog::SLOW_COMMANDS_MAX;
use crate::commands::{ServerSpec, command, container, run_sub};
use crate::layers::WorkerState;
use quorate_base::limits::VALUE_BYTES_MAX;
use quorate_cluster::config::{Config, Durability, SizeLimit};
use quorate_cluster::definitions::SharedSettings;
use quorate_cluster::layout::NewSize;
use quorate_cluster::ports::Port;
use quorate_cluster::users::DEFAULT;
use quorate_cluster::{Change, definitions};
use quorate_data::command::{Spec, Trait, flag};
use quorate_data::events::Classes;
use quorate_data::eviction::Eviction;
use quorate_data::parse::{glob, integer, is_word};
use quorate_data::settings::Settings;
use quorate_node_context::topology::Topology;
use quorate_node_executor::script::limits;
use quorate_node_replica::maintenance::eviction::on_limits_changed;
use quorate_node_session::clients::settings;
use quorate_node_session::clients::settings::{CHOICES, ClientSettings};
use quorate_node_session::conn::{Conn, SUBSCRIBER_BYTES_MAX};
use quorate_node_session::definitions::submit_definitions;
use quorate_node_session::handlers::notifier;
use quorate_node_session::routing::ask_meta;
use quorate_node_session::users::denials::DENIALS_MAX;
use quorate_node_session::users::rights::admit_remote_clients;
use quorate_protocol::message::Question;
use std::sync::Arc;

pub(crate) const COMMANDS: &[ServerSpec] = &[CONFIG];

const CONFIG: ServerSpec =
    container("config", SUBS, |worker, conn, args| run_sub(worker, conn, &CONFIG, args))
        .doc("", "Settings of the server.");

const ADMIN: u32 = flag::ADMIN | flag::NOSCRIPT | flag::LOADING | flag::STALE;

const SUBS: &[ServerSpec] = &[
    GET,
    Spec::help(help),
    command("resetstat", 2, ADMIN, |worker, conn, _| {
        crate::forwarded_calls::collect(worker, conn, Question::ResetStats);
    })
    .doc("", "Resets the statistics that INFO reports."),
    REWRITE,
    SET,
];

/// A setting that may change while the node runs.
struct Setting {
    pub(crate) name: &'static str,
    /// The name in older Redis versions.
    alias: &'static str,
    min: i64,
    max: i64,
    /// The value may have a unit.
    bytes: bool,
    get: fn(&Settings) -> i64,
    set: fn(&mut Settings, i64),
}

macro_rules! setting {
    ($name:literal, $alias:literal, $field:ident, $min:expr, $max:expr, $bytes:literal) => {
        Setting {
            name: $name,
            alias: $alias,
            min: $min,
            max: $max,
            bytes: $bytes,
            get: |settings| settings.$field as i64,
            set: |settings, value| settings.$field = value as _,
        }
    };
}

const MAX: i64 = i64::MAX;
const SETTINGS: &[Setting] = &[
    setting!("acllog-max-len", "", acllog_max_len, 0, DENIALS_MAX as i64, false),
    setting!(
        "hash-max-listpack-entries",
        "hash-max-ziplist-entries",
        hash_max_listpack_entries,
        0,
        MAX,
        false
    ),
    setting!(
        "hash-max-listpack-value",
        "hash-max-ziplist-value",
        hash_max_listpack_value,
        0,
        MAX,
        true
    ),
    setting!("hll-sparse-max-bytes", "", hll_sparse_max_bytes, 0, MAX, true),
    setting!("latency-monitor-threshold", "", latency_monitor_threshold, 0, MAX, false),
    setting!(
        "list-max-listpack-size",
        "list-max-ziplist-size",
        list_max_listpack_size,
        i32::MIN as i64,
        i32::MAX as i64,
        false
    ),
    setting!("proto-max-bulk-len", "", proto_max_bulk_len, 1 << 20, VALUE_BYTES_MAX as i64, true),
    setting!("set-max-intset-entries", "", set_max_intset_entries, 0, MAX, false),
    setting!("set-max-listpack-entries", "", set_max_listpack_entries, 0, MAX, false),
    setting!("set-max-listpack-value", "", set_max_listpack_value, 0, MAX, true),
    setting!("slowlog-log-slower-than", "", slowlog_log_slower_than, -1, MAX, false),
    setting!("slowlog-max-len", "", slowlog_max_len, 0, SLOW_COMMANDS_MAX as i64, false),
    setting!("stream-idmp-duration", "", stream_idmp_duration, 1, 86_400, false),
    setting!("stream-idmp-maxsize", "", stream_idmp_maxsize, 1, 10_000, false),
    setting!("stream-node-max-bytes", "", stream_node_max_bytes, 0, MAX, true),
    setting!("stream-node-max-entries", "", stream_node_max_entries, 0, MAX, false),
    setting!("timeout", "", idle_timeout_s, 0, i32::MAX as i64, false),
    setting!("tracking-table-max-keys", "", tracking_table_max_keys, 0, MAX, false),
    setting!(
        "zset-max-listpack-entries",
        "zset-max-ziplist-entries",
        zset_max_listpack_entries,
        0,
        MAX,
        false
    ),
    setting!(
        "zset-max-listpack-value",
        "zset-max-ziplist-value",
        zset_max_listpack_value,
        0,
        MAX,
        true
    ),
];

impl Setting {
    fn find(name: &str) -> Option<&'static Self> {
        let named = |s: &&Self| s.name == name || !s.alias.is_empty() && s.alias == name;
        SETTINGS.iter().find(named)
    }

    fn parse(&self, text: &[u8]) -> Result<i64, String> {
        let value = if self.bytes {
            memory(text).ok_or("argument must be a memory value")?
        } else {
            integer(text).ok_or("argument couldn't be parsed into an integer")?
        };
        if (self.min..=self.max).contains(&value) {
            Ok(value)
        } else {
            Err(format!("argument must be between {} and {} inclusive", self.min, self.max))
        }
    }
}

/// The size in a `CONFIG SET`, which refuses fractions as Redis does.
fn memory(text: &[u8]) -> Option<i64> {
    size(text).filter(|_| !text.contains(&b'.'))
}

/// A size in bytes, within the range of a RESP integer.
pub(crate) fn size(text: &[u8]) -> Option<i64> {
    quorate_base::units::size(std::str::from_utf8(text).ok()?)?.try_into().ok()
}

/// Proposes a change to a cluster-wide setting.
fn set_shared(worker: &mut WorkerState, conn: &mut Conn, (name, value): (String, String)) {
    let is_numbered = name == NOTIFY && worker.cx.topology.in_cluster();
    let change = match is_numbered {
        true => definitions::Change::NumberedSetting(name.into_bytes(), value.into_bytes()),
        false => definitions::Change::Setting(name.into_bytes(), value.into_bytes()),
    };
    submit_definitions(worker, conn, &change);
}

/// Applies the cluster-wide settings.
pub(crate) fn follow_settings(worker: &mut WorkerState, settings: &SharedSettings) {
    worker.sessions.clients.settings = ClientSettings::new(settings);
    let number = definitions::value_number(settings, NOTIFY.as_bytes());
    notifier(worker).set_events(event_classes(settings), number);
}

/// Returns the size limit of the default space.
pub(crate) fn default_size(worker: &WorkerState) -> SizeLimit {
    let size = worker.cx.config.spaces[usize::from(worker.replicas.shards.default_space().id)].size;
    let NewSize { bytes, eviction } = worker.cx.functions.staged_size();
    SizeLimit { bytes: bytes.unwrap_or(size.bytes), eviction: eviction.unwrap_or(size.eviction) }
}

/// Returns the default space's size limit, or else the memory budget. Beside a policy that evicts,
/// the budget would pass for a limit, and become one if a tool wrote it back.
pub(crate) fn maxmemory(worker: &WorkerState) -> u64 {
    match default_size(worker) {
        SizeLimit { bytes: 0, eviction: Eviction::Never } => worker.cx.config.memory_bytes_max,
        limit => limit.bytes,
    }
}

/// Applies values that [`valid`] accepted.
pub(crate) fn apply_settings(worker: &mut WorkerState, values: &[(String, String)]) {
    for (name, value) in values {
        if let Some(setting) = Setting::find(name) {
            let value = setting.parse(value.as_bytes()).expect("it was found valid");
            (setting.set)(&mut worker.cx.settings, value);
        } else if let Some(setting) = Accepted::find(name) {
            worker.admin.accepted_settings.insert(setting.name, value.clone());
        } else if name == APPENDFSYNC {
            worker.admin.accepted_settings.insert(APPENDFSYNC, value.clone());
        } else if name == PROTECTED_MODE {
            Arc::make_mut(&mut worker.cx.config).about.is_protected = value == "yes";
            admit_remote_clients(worker);
        }
    }
    worker.sessions.notifications.tracking.on_limit_changed();
    if worker.cx.settings.idle_timeout_s > 0 {
        worker.sessions.clients.sweep_at = Some(worker.cx.turn.now.mono);
    }
    let size = new_size(values);
    if size != NewSize::default() {
        let default = usize::from(worker.replicas.shards.default_space().id);
        let limit = &mut Arc::make_mut(&mut worker.cx.config).spaces[default].size;
        limit.bytes = size.bytes.unwrap_or(limit.bytes);
        limit.eviction = size.eviction.unwrap_or(limit.eviction);
        on_limits_changed(worker);
    }
}

/// Where `BGSAVE` writes, in the data directory.
const RDB_FILE: &str = "dump.rdb";

const APPENDFSYNC: &str = "appendfsync";

const PROTECTED_MODE: &str = "protected-mode";

/// A cluster-wide, persistent setting.
const NOTIFY: &str = "notify-keyspace-events";

/// The size limit and eviction policy of the default space.
const MAXMEMORY: &str = "maxmemory";
const MAXMEMORY_POLICY: &str = "maxmemory-policy";

/// Extracts the size limit and eviction policy from validated values.
fn new_size(values: &[(String, String)]) -> NewSize {
    let value = |name| values.iter().find(|(other, _)| other == name).map(|(_, value)| value);
    NewSize {
        bytes: value(MAXMEMORY).and_then(|text| text.parse().ok()),
        eviction: value(MAXMEMORY_POLICY).and_then(|text| Eviction::named(text.as_bytes())),
    }
}

/// Validates `maxmemory` or `maxmemory-policy`.
fn size_setting(name: &str, text: &[u8]) -> Result<String, String> {
    if name == MAXMEMORY {
        let bytes = memory(text).ok_or("argument must be a memory value")?;
        return Ok(bytes.to_string());
    }
    let names: Vec<&str> = Eviction::names().collect();
    let policy = Eviction::named(text)
        .ok_or_else(|| format!("argument(s) must be one of the following: {}", names.join(", ")))?;
    Ok(policy.name().into())
}

/// Explains why a setting cannot be changed.
fn why_fixed(name: &str) -> &'static str {
    match name {
        APPENDFSYNC => "the default space is relaxed: its durability is set when the server starts",
        "dir" | "dbfilename" => "RDB files are written to the data directory, as dump.rdb",
        "client-output-buffer-limit"
        | "client-query-buffer-limit"
        | "maxclients"
        | "maxmemory-clients" => "this limit cannot change while the server runs",
        "min-replicas-to-write" | "min-slaves-to-write" => {
            "the write quorum follows from the space's number of replicas"
        }
        "replica-read-only" | "slave-read-only" => "a node that follows Redis refuses writes",
        "replica-serve-stale-data" | "slave-serve-stale-data" => {
            "a node that follows Redis serves reads while its link is down"
        }
        _ => "can't set immutable config",
    }
}

/// Returns the settings that are in neither table, with their current values.
fn fixed(worker: &WorkerState) -> Vec<(&'static str, String)> {
    let shared = &*worker.cx.functions.known.definitions.settings;
    let config = &worker.cx.config;
    let sync = match default_durability(worker) {
        Durability::Sync => "always",
        Durability::Relaxed => "everysec",
    };
    let sync = worker.admin.accepted_settings.get(APPENDFSYNC).map_or(sync, String::as_str);
    let text = |text: &str| text.to_owned();
    let mut all = vec![
        ("aclfile", String::new()),
        (APPENDFSYNC, text(sync)),
        ("bind", config.about.bind.clone()),
        ("client-output-buffer-limit", output_limits(config)),
        ("client-query-buffer-limit", config.query_buffer_bytes_max.to_string()),
        ("cluster-enabled", text(if worker.cx.topology.in_cluster() { "yes" } else { "no" })),
        ("daemonize", text("no")),
        ("databases", text("16")),
        ("dbfilename", text(RDB_FILE)),
        ("dir", config.about.data_dir.clone()),
        ("io-threads", config.workers.to_string()),
        ("maxclients", config.about.clients_max.to_string()),
        (MAXMEMORY, maxmemory(worker).to_string()),
        ("maxmemory-clients", "0".into()),
        (MAXMEMORY_POLICY, text(default_size(worker).eviction.name())),
        ("min-replicas-to-write", text("0")),
        ("min-slaves-to-write", text("0")),
        (NOTIFY, event_classes(shared).letters()),
        ("port", config.about.port.to_string()),
        (PROTECTED_MODE, text(if config.about.is_protected { "yes" } else { "no" })),
        (
            "replicaof",
            worker
                .cx
                .redis_sync
                .source()
                .map_or(String::new(), |s| format!("{} {}", s.host, s.port)),
        ),
        ("replica-read-only", text("yes")),
        ("replica-serve-stale-data", text("yes")),
        ("requirepass", String::new()),
        ("slave-read-only", text("yes")),
        ("slave-serve-stale-data", text("yes")),
        ("unixsocket", config.about.unix_socket.clone()),
    ];
    let settings = &worker.cx.functions.known.definitions.settings;
    all.extend(
        limits::SETTINGS.map(|limit| (limit.name, limit.value(settings, config).to_string())),
    );
    let source = all.iter().find(|it| it.0 == "replicaof").map(|it| ("slaveof", it.1.clone()));
    all.extend(source);
    all.extend(settings::values(settings));
    all
}

/// A value that only a newer release can parse disables events here.
fn event_classes(settings: &SharedSettings) -> Classes {
    settings.get(NOTIFY.as_bytes()).and_then(|letters| Classes::parse(letters)).unwrap_or_default()
}

/// Formats `client-output-buffer-limit`.
fn output_limits(config: &Config) -> String {
    let (normal, pubsub) = (config.unread_bytes_max, SUBSCRIBER_BYTES_MAX);
    format!("normal {normal} 0 0 slave 0 0 0 pubsub {pubsub} 0 0")
}

const GET: ServerSpec =
    command("get", -3, ADMIN, get).doc("pattern...", "Shows the settings whose names match.");

fn get(worker: &mut WorkerState, conn: &mut Conn, args: &[&[u8]]) {
    let patterns: Vec<Vec<u8>> = args[2..].iter().map(|p| p.to_ascii_lowercase()).collect();
    let wanted = |name: &str| patterns.iter().any(|p| glob(p, name.as_bytes()));
    let mut found = fixed(worker);
    let claims_cluster = |port| crate::commands::info::is_cluster(&worker.cx, port);
    for (name, value) in &mut found {
        match (*name, worker.cx.config.about.ports.number(conn.port)) {
            // The runtime needs the real topology.
            ("cluster-enabled", _) if !conn.is_trusted => {
                *value = if claims_cluster(conn.port) { "yes" } else { "no" }.into();
            }
            (definitions::MAIN_PORT_MODE, _) if !claims_cluster(Port::Main) => {
                *value = "standalone".into();
            }
            ("port", Some(port)) => *value = port.to_string(),
            _ => {}
        }
    }
    for setting in SETTINGS {
        let value = (setting.get)(&worker.cx.settings).to_string();
        found.push((setting.name, value.clone()));
        if !setting.alias.is_empty() {
            found.push((setting.alias, value));
        }
    }
    for setting in ACCEPTED {
        let value = worker.admin.accepted_settings.get(setting.name).map_or(setting.default, |v| v);
        found.push((setting.name, value.to_owned()));
        if !setting.alias.is_empty() {
            found.push((setting.alias, value.to_owned()));
        }
    }
    found.retain(|(name, _)| wanted(name));
    found.sort_unstable();
    let mut reply = conn.reply();
    reply.map(found.len());
    for (name, value) in found {
        // As in Redis, a name that is asked for comes back as it was written.
        let argument = args[2..].iter().find(|argument| is_word(argument, name));
        reply.bulk(argument.copied().unwrap_or(name.as_bytes()));
        reply.bulk(value.as_bytes());
    }
}

const SET: ServerSpec = command("set", -4, ADMIN, set)
    .with(flag::HAS_SECRETS)
    .marked(Trait::ChangesSettings)
    .doc("(setting value)...", "Changes settings until the next start.");

/// Nothing changes unless every name and value is valid.
fn set(worker: &mut WorkerState, conn: &mut Conn, args: &[&[u8]]) {
    if let [_, _, name, password] = args
        && is_word(name, "requirepass")
    {
        let rule =
            if password.is_empty() { b"nopass".to_vec() } else { [b">", *password].concat() };
        return set_user(worker, conn, DEFAULT, &[b"resetpass", &rule]);
    }
    if !args.len().is_multiple_of(2) {
        return conn.error("ERR syntax error");
    }
    let is_refused = conn.in_exec && !worker.cx.functions.is_staging();
    match valid(worker, &pairs_of(args)) {
        Ok(values) if values.is_empty() => conn.reply().ok(),
        Ok(values) => match values.iter().find(|(name, _)| is_refused && is_shared(name)) {
            Some((name, _)) => conn.error(&format!("ERR {name} cannot change in a transaction")),
            None => change(worker, conn, values),
        },
        Err(text) => conn.error(&text),
    }
}

/// Whether a `CONFIG SET` names a setting that is stored with the data or in the cluster map.
pub(crate) fn is_persistent(topology: &Topology, args: &[&[u8]]) -> bool {
    pairs_of(args).iter().any(|(name, _)| match &**name {
        MAXMEMORY | MAXMEMORY_POLICY => topology.is_dynamic(),
        name => name == "requirepass" || is_shared(name),
    })
}

/// Changes settings at all workers of this node, without waiting for the others.
pub(crate) fn set_on_node(worker: &mut WorkerState, values: Vec<(String, String)>) {
    if !values.is_empty() {
        apply_settings(worker, &values);
        crate::shared_settings::share(worker, &values);
        worker.cx.turn.broadcast_question(&worker.cx.topology, &Question::ConfigSet(values));
    }
}

/// Returns the current name of a setting that is not stored, if it takes effect where commands execute.
pub(crate) fn shared_name<'a>(topology: &Topology, name: &'a str) -> Option<&'a str> {
    match name {
        "acllog-max-len"
        | "latency-monitor-threshold"
        | "slowlog-max-len"
        | "timeout"
        | "tracking-table-max-keys" => None,
        MAXMEMORY | MAXMEMORY_POLICY => topology.in_cluster().then_some(name),
        _ => Setting::find(name).map(|setting| setting.name),
    }
}

/// Whether a setting is stored with the users and functions.
fn is_shared(name: &str) -> bool {
    name == NOTIFY || CHOICES.iter().any(|it| it.0 == name) || limits::Setting::find(name).is_some()
}

fn pairs_of<'a>(args: &[&'a [u8]]) -> Vec<(String, &'a [u8])> {
    let pairs = args[2..].chunks_exact(2);
    pairs.map(|pair| (String::from_utf8_lossy(pair[0]).to_lowercase(), pair[1])).collect()
}

/// Changes settings whose values are valid.
fn change(worker: &mut WorkerState, conn: &mut Conn, mut values: Vec<(String, String)>) {
    let size = new_size(&values);
    if size != NewSize::default() && worker.cx.topology.cluster_map().is_some() {
        let others = Vec::from_iter(
            values.extract_if(.., |it| ![MAXMEMORY, MAXMEMORY_POLICY].contains(&&*it.0)),
        );
        if others.iter().any(|(name, _)| is_shared(name) || conn.in_exec) {
            return conn.error(
                "ERR CONFIG SET failed - maxmemory and maxmemory-policy are settings of the \
                 whole cluster: set them in a separate command",
            );
        }
        set_on_node(worker, others);
        let change = Change::SizeDefault(size);
        if !worker.cx.functions.is_staging() {
            return ask_meta(worker, conn, change, true);
        }
        return match worker.cx.functions.stage(change) {
            Ok(()) => conn.reply().ok(),
            Err(text) => conn.error(&text),
        };
    }
    let is_shared = |(name, _): &(String, String)| is_shared(name);
    if let [(one, _), (other, _), ..] = Vec::from_iter(values.iter().filter(|it| is_shared(it)))[..]
    {
        return conn.error(&format!("ERR CONFIG SET failed - set {one} and {other} one at a time"));
    }
    match values.iter().position(is_shared) {
        None => ask(worker, conn, &Question::ConfigSet(values)),
        Some(at) => {
            let shared = values.remove(at);
            if worker.cx.functions.is_staging() && worker.cx.topology.in_cluster() {
                worker.cx.functions.staged().node_settings = values;
            } else {
                set_on_node(worker, values);
            }
            set_shared(worker, conn, shared);
        }
    }
}

/// Validates a `CONFIG SET`. Returns the normalized changes, or Redis' error.
pub(crate) fn valid(
    worker: &WorkerState,
    pairs: &[(String, &[u8])],
) -> Result<Vec<(String, String)>, String> {
    let failed = |name: &str, why: &str| {
        format!("ERR CONFIG SET failed (possibly related to argument '{name}') - {why}")
    };
    let fixed = fixed(worker);
    let is_changeable =
        |name: &str| Setting::find(name).is_some() || Accepted::find(name).is_some();
    for (n, (name, _)) in pairs.iter().enumerate() {
        if !is_changeable(name) && !fixed.iter().any(|(fixed, _)| fixed == name) {
            return Err(format!(
                "ERR Unknown option or number of arguments for CONFIG SET - '{name}'"
            ));
        }
        if pairs[..n].iter().any(|(earlier, _)| earlier == name) {
            return Err(failed(name, "duplicate parameter"));
        }
    }
    let mut values = Vec::new();
    for (name, text) in pairs {
        let value = if let Some(setting) = Setting::find(name) {
            setting.parse(text).map(|value| value.to_string())
        } else if let Some(setting) = Accepted::find(name) {
            setting.parse(text)
        } else if name == APPENDFSYNC {
            appendfsync(worker, text)
        } else if name == PROTECTED_MODE {
            accepted::one_of(&["yes", "no"], text).ok_or("argument must be 'yes' or 'no'".into())
        } else if name == "requirepass" {
            Err("set it in a command of its own".into())
        } else if name == NOTIFY {
            notify(text)
        } else if let Some((_, words)) = CHOICES.iter().find(|it| it.0 == name) {
            settings::parse(words, text)
        } else if let Some(limit) = limits::Setting::find(name) {
            limit.parse(text).map(|value| value.to_string())
        } else if [MAXMEMORY, MAXMEMORY_POLICY].contains(&&**name) {
            size_setting(name, text)
        } else if fixed
            .iter()
            .any(|(n, now)| n == name && now.as_bytes().eq_ignore_ascii_case(text))
        {
            continue;
        } else {
            Err(why_fixed(name).into())
        };
        values.push((name.clone(), value.map_err(|why| failed(name, &why))?));
    }
    Ok(values)
}

fn notify(letters: &[u8]) -> Result<String, String> {
    let classes = Classes::parse(letters);
    classes
        .map(Classes::all_letters)
        .ok_or("Invalid event class character. Use 'Ag$lshzxeKEtmdn'.".into())
}

/// Validates `appendfsync`: the actual durability may be stronger than requested, but not weaker.
fn appendfsync(worker: &WorkerState, text: &[u8]) -> Result<String, String> {
    let words = ["everysec", "always", "no"];
    let word = accepted::one_of(&words, text)
        .ok_or_else(|| format!("argument(s) must be one of the following: {}", words.join(", ")))?;
    if word == "always" && default_durability(worker) == Durability::Relaxed {
        return Err(why_fixed(APPENDFSYNC).into());
    }
    Ok(word)
}

const REWRITE: ServerSpec = command("rewrite", 2, ADMIN, rewrite)
    .doc("", "Not supported: the server never writes its configuration file.");

/// The configuration file is the operator's: what `CONFIG SET` changed lasts until a restart.
fn rewrite(worker: &mut WorkerState, conn: &mut Conn, _: &[&[u8]]) {
    if worker.cx.config.about.config_file.is_empty() {
        conn.error("ERR The server is running without a config file");
    } else {
        conn.error("ERR Rewriting config file: this server does not write its configuration file");
    }
}

fn help(_: &mut WorkerState, conn: &mut Conn, _: &[&[u8]]) {
    crate::commands::help(
        &mut conn.reply(),
        "CONFIG",
        &[
            ("GET <pattern>", "Show the settings whose names match, with their values."),
            ("RESETSTAT", "Reset the statistics that INFO reports."),
            ("REWRITE", "Not supported: the server never writes its configuration file."),
            ("SET <setting> <value>", "Change a setting until the next start."),
        ],
    );
}
