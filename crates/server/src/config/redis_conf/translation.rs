//! Turns Redis directives into settings, and into commands for the started node.

use super::catalog::{FIXED_LIMIT, JOURNALED, Treatment, treatment, treatment_of_unknown};
use super::{Directive, Directives};
use crate::config::given::{Place, Values, text_of};
use crate::config::{listening, memory};
use crate::serve::QUERY_BUFFER_BYTES_MAX;
use quorate_base::units;
use quorate_client::address::{Address, CLIENT_PORT};
use quorate_cluster::users::User;
use quorate_node::{SUBSCRIBER_BYTES_MAX, parse_user};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::UdpSocket;
use std::path::{Path, PathBuf};

/// What became of a directive, and why.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Outcome {
    Applied(String),
    Unnecessary(String),
    Unsupported(String),
}

const APPLIED: Outcome = Outcome::Applied(String::new());

impl Outcome {
    pub(crate) fn describe(&self, names: &BTreeSet<String>) -> String {
        let (word, why) = match self {
            Self::Applied(why) => ("applied", why),
            Self::Unnecessary(why) => ("unnecessary", why),
            Self::Unsupported(why) => ("unsupported", why),
        };
        let why = if why.is_empty() { String::new() } else { format!(" ({why})") };
        format!(
            "Redis directives {word}{why}: {}",
            Vec::from_iter(names.iter().cloned()).join(", ")
        )
    }
}

/// The part of the directives that settings cannot express.
#[derive(Default)]
pub(crate) struct Translation {
    pub(crate) outcomes: BTreeMap<Outcome, BTreeSet<String>>,
    /// For `CONFIG SET`.
    pub(crate) settings: Vec<(String, String)>,
    pub(crate) users: BTreeMap<String, User>,
    pub(crate) disabled_commands: Vec<String>,
    pub(crate) has_file: bool,
    /// Where Redis would load its data from.
    pub(crate) data_files: Vec<PathBuf>,
}

impl fmt::Debug for Translation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The rest has passwords.
        self.outcomes.fmt(f)
    }
}

/// Applies the directives to the settings. Fails if any is invalid or cannot safely be ignored.
pub(in crate::config) fn translate(
    directives: &Directives,
    values: &mut Values,
) -> Result<Translation, String> {
    let mut translator =
        Translator { directives, values, roles: BTreeMap::new(), result: Translation::default() };
    let mut errors = Vec::new();
    let mut numbered = Vec::from_iter(directives.all.iter().enumerate());
    numbered.sort_by_key(|(_, directive)| directive.name != "role");
    for (at, directive) in numbered {
        let name = &directive.name;
        let accumulates =
            ["user", "role", "include", "rename-command", "client-output-buffer-limit"]
                .contains(&&**name)
                || directive.error.is_some();
        if !accumulates && directives.all[at + 1..].iter().any(|it| it.name == *name) {
            continue;
        }
        match (translator.apply(directive), &directive.line) {
            (Ok(outcome), _) => {
                _ = translator.result.outcomes.entry(outcome).or_default().insert(name.clone());
            }
            (Err(why), Some(line)) => errors.push(format!("{line}: {name}: {why}")),
            (Err(why), None) => errors.push(format!("--{name}: {why}")),
        }
    }
    let mut result = translator.result;
    if !errors.is_empty() {
        errors.dedup();
        let others = String::from_iter(
            result.outcomes.iter().map(|(it, names)| format!("\n  {}", it.describe(names))),
        );
        let title = if others.is_empty() { "" } else { "\nThe others:" };
        return Err(format!(
            "change or remove these directives of the Redis configuration:\n  {}{title}{others}",
            errors.join("\n  ")
        ));
    }
    result.has_file |= directives.has_file;
    // `--requirepass` is Quorate's own flag too, so it is no sign of a Redis command line.
    if directives.all.iter().any(|it| it.line.is_some() || it.name != "requirepass") {
        let files = [
            ("appenddirname", "appendonlydir"),
            ("appendfilename", "appendonly.aof"),
            ("dbfilename", "dump.rdb"),
        ];
        let names = files.map(|(name, default)| directives.value(name).unwrap_or(default));
        if values.has_directive("data") || values.text("data").is_none() {
            result.data_files =
                names.iter().filter(|it| !it.is_empty()).map(|it| directives.resolve(it)).collect();
        }
    }
    Ok(result)
}

/// The stock `dir ./` must not fill the working directory. However `dir` is spelt, it finds existing data.
fn data_directory(dir: &Path) -> PathBuf {
    let (inner, is_used) = (dir.join("quorate-data"), |it: &Path| {
        it.join("LOCK").exists() && it.join("journal").exists()
    });
    if !is_used(dir) && (dir == Path::new(".") || is_used(&inner)) { inner } else { dir.into() }
}

/// Whether these classes have the limits of Redis' stock file. Those of replicas do not matter, since
/// no replica's output is buffered.
fn are_stock_output_limits(text: &str) -> bool {
    Vec::from_iter(text.split_whitespace()).chunks(4).all(|class| match class {
        ["replica" | "slave", _, _, _] => true,
        ["normal", limits @ ..] => limits == ["0"; 3],
        ["pubsub", hard, _, _] => units::size(hard) == Some(SUBSCRIBER_BYTES_MAX as u64),
        _ => false,
    })
}

fn place(directive: &Directive) -> Place {
    directive
        .line
        .clone()
        .map_or_else(|| Place::RedisFlag(directive.name.clone()), Place::RedisLine)
}

struct Translator<'a> {
    directives: &'a Directives,
    values: &'a mut Values,
    /// Valkey's named sets of rules.
    roles: BTreeMap<String, User>,
    result: Translation,
}

impl Translator<'_> {
    fn apply(&mut self, directive: &Directive) -> Result<Outcome, String> {
        let Directive { name, values, error, .. } = directive;
        error.clone().map_or(Ok(()), Err)?;
        let known = treatment(name, &values.join(" "));
        let treatment = known.unwrap_or_else(|| treatment_of_unknown(name));
        let takes_many = [
            "bind",
            "user",
            "role",
            "rename-command",
            "save",
            "tls-protocols",
            "client-output-buffer-limit",
            "loadmodule",
            "oom-score-adj-values",
            "latency-tracking-info-percentiles",
            "ignore-warnings",
            "shutdown-on-sigint",
            "shutdown-on-sigterm",
        ];
        match treatment {
            Treatment::Refused(_)
                if known.is_some()
                    && name.starts_with("tls-")
                    && self.directives.value("tls-port").is_none_or(|it| it == "0")
                    && self.values.text("tls.cert").is_none() =>
            {
                Ok(Outcome::Unnecessary("there is no tls-port".into()))
            }
            Treatment::Refused(why) => Err(format!("unsupported; {why}")),
            _ if values.is_empty() && name != "save" => Err("it needs a value".into()),
            _ if values.len() > 1 && known.is_some() && !takes_many.contains(&&**name) => {
                Err("it takes one value; a comment needs its own line, and a file goes before the \
                     flags"
                    .into())
            }
            Treatment::Unnecessary(why) => Ok(Outcome::Unnecessary(why.into())),
            Treatment::Unsupported(why) => Ok(Outcome::Unsupported(why.into())),
            Treatment::AtRunTime => {
                self.result.settings.push((name.clone(), values[0].clone()));
                Ok(APPLIED)
            }
            Treatment::Translated => self.translate(directive, &values.join(" ")),
        }
    }

    fn translate(&mut self, directive: &Directive, value: &str) -> Result<Outcome, String> {
        let (all, word) = (self.directives, value.to_ascii_lowercase());
        let unnecessary = |why: &str| Ok(Outcome::Unnecessary(why.into()));
        let path = all.resolve(value).display().to_string();
        let has_tls = all.value("tls-port").is_some_and(|port| port != "0");

        let (setting, value) = match (&*directive.name, &*word) {
            ("include", _) => return Ok(APPLIED),
            ("acl-pubsub-default", "allchannels") => {
                return Ok(Outcome::Applied("to the users of directives".into()));
            }
            (kind @ ("user" | "role"), _) => return self.add_rules(kind, &directive.values),
            ("rename-command", _) => return self.disable_command(&directive.values),
            ("aclfile", _) => {
                self.result.has_file = true;
                return self.add_acl_file(path.as_ref());
            }
            ("protected-mode", "yes" | "no") => ("protected_mode", word),
            ("client-output-buffer-limit", _) if are_stock_output_limits(&word) => {
                return unnecessary("Quorate's default");
            }
            ("client-query-buffer-limit", _)
                if units::size(value) == Some(QUERY_BUFFER_BYTES_MAX as u64) =>
            {
                return unnecessary("Quorate's default");
            }
            ("client-output-buffer-limit" | "client-query-buffer-limit", _) => {
                return Err(format!("unsupported; {FIXED_LIMIT}"));
            }
            ("appendfsync", "always")
                if self
                    .values
                    .text("durability")
                    .is_some_and(|it| it.eq_ignore_ascii_case("relaxed")) =>
            {
                return Err("`always` contradicts durability = relaxed; remove one of them".into());
            }
            ("appendfsync", "always" | "everysec" | "no") | ("appendonly", "yes" | "no") => {
                return unnecessary(JOURNALED);
            }
            ("save", _) if value.chars().all(|it| it.is_ascii_digit() || " \"'".contains(it)) => {
                return unnecessary(JOURNALED);
            }
            ("bind", _) => ("listen", self.with_hosts(value)?),
            ("port", "0") if has_tls => ("tls.only", "true".into()),
            ("port", "0") => {
                return Err("unsupported without tls-port; a node always listens on TCP".into());
            }

            ("port", _) => ("listen", self.with_port(value)?),
            (name, _) if name.starts_with("tls-") => {
                return self.translate_tls(directive, value, has_tls);
            }
            // It may be below a mount point whose volume is absent.
            ("dir", _)
                if !Path::new(value).is_dir()
                    && !self.values.overrides("data", &place(directive)) =>
            {
                return Err(format!("there is no directory {value}; mount or create it"));
            }
            ("dir", _) => ("data", data_directory(value.as_ref()).display().to_string()),
            ("unixsocket", _) => ("unixsocket", path),
            ("unixsocketperm", "0") => return unnecessary("the default is 700"),
            ("unixsocketperm", _) => ("unixsocketperm", word),
            ("timeout", _) => ("timeout", word),
            ("maxclients", _) => ("maxclients", word),
            ("requirepass", _) if self.values.text("requirepass_file").is_some() => {
                return unnecessary("overridden by requirepass_file");
            }
            ("requirepass", _) => ("requirepass", value.into()),
            ("loglevel", _) => ("log", word),
            ("io-threads", _) => ("workers", word),
            ("availability-zone", _) => ("zone", value.into()),
            ("cluster-announce-ip" | "cluster-announce-port", _) => {
                ("announce", self.announced("cluster")?)
            }
            ("replica-announce-ip" | "replica-announce-port", _) => {
                ("announce", self.announced("replica")?)
            }
            ("maxmemory", _) if units::size(value) == Some(0) => ("max_size", word),
            ("maxmemory", _)
                if !self.evicts()
                    && units::size(value).is_some_and(|it| it < memory::BYTES_MIN) =>
            {
                ("memory", memory::BYTES_MIN.to_string())
            }
            ("maxmemory", _) => (if self.evicts() { "max_size" } else { "memory" }, word),
            ("maxmemory-policy", _) if self.has_limit() => ("eviction", word),
            ("maxmemory-policy", _) => return unnecessary("there is no maxmemory"),
            _ => return Err(format!("'{value}' is not a valid value")),
        };
        Ok(self.offer(directive, setting, value))
    }

    fn translate_tls(
        &mut self,
        directive: &Directive,
        value: &str,
        has_tls: bool,
    ) -> Result<Outcome, String> {
        let (all, word) = (self.directives, value.to_ascii_lowercase());
        let path = all.resolve(value).display().to_string();
        let checks_clients =
            all.value("tls-auth-clients").is_none_or(|it| it.eq_ignore_ascii_case("yes"));
        let for_replication =
            self.replication_setting(&directive.name).filter(|_| !value.is_empty());
        self.result.settings.extend(for_replication.map(|name| (name.into(), path.clone())));
        let unnecessary = |why: &str| match for_replication {
            Some(_) => Ok(Outcome::Applied("to REPLICAOF".into())),
            None => Ok(Outcome::Unnecessary(why.into())),
        };
        let (setting, value) = match (&*directive.name, &*word) {
            ("tls-client-cert-file" | "tls-client-key-file", _) => {
                return unnecessary("it is empty");
            }
            ("tls-port", _) if all.value("port") != Some("0") => {
                return Err("it needs `port 0`. For TLS and plain text on one port, use \
                            --tls-cert and --tls-key instead"
                    .into());
            }
            ("tls-port", _)
                if checks_clients && all.value("tls-ca-cert-file").is_none_or(str::is_empty) =>
            {
                return Err("it needs tls-ca-cert-file, or `tls-auth-clients no`".into());
            }
            ("tls-port", _) => ("listen", self.with_port(value)?),
            ("tls-cluster", "yes") if self.values.text("cluster.peers").is_some() => {
                return Err("in a static cluster, use --peer-cert instead".into());
            }
            ("tls-cluster", "yes") => return unnecessary("peers always use TLS"),
            (name, _)
                if name.starts_with("tls-")
                    && !has_tls
                    && self.values.text("tls.cert").is_some() =>
            {
                return Err("it needs tls-port, and does not apply to --tls-cert".into());
            }
            (name, _) if name.starts_with("tls-") && !has_tls => {
                return unnecessary("there is no tls-port");
            }
            ("tls-cert-file", _) => ("tls.cert", path),
            ("tls-key-file", _) => ("tls.key", path),
            ("tls-ca-cert-file", _) if checks_clients => ("tls.ca", path),
            ("tls-ca-cert-file", _) => return unnecessary("clients need no certificate"),
            ("tls-auth-clients", "no" | "optional") if self.values.text("tls.ca").is_some() => {
                return unnecessary("overridden by --tls-ca, which requires a client certificate");
            }
            ("tls-auth-clients", "yes" | "no") => return Ok(APPLIED),
            ("tls-auth-clients", "optional") => {
                return Ok(Outcome::Applied(
                    "as `no`: no client is asked for a certificate".into(),
                ));
            }
            ("tls-protocols", _) if word.contains("v1.2") && word.contains("v1.3") => {
                return unnecessary("TLS is 1.2 or 1.3");
            }
            ("tls-protocols", _) => {
                return Err("unsupported; TLS 1.2 and 1.3 are both accepted".into());
            }
            _ => return Err(format!("'{value}' is not a valid value")),
        };
        Ok(self.offer(directive, setting, value))
    }

    fn offer(&mut self, directive: &Directive, setting: &'static str, value: String) -> Outcome {
        let note = match setting {
            "memory" if units::size(&value) == Some(memory::BYTES_MIN) => {
                "as `memory`, at its minimum of 16 MiB: data beyond it stays on disk"
            }
            "memory" => "as `memory`: data beyond it stays on disk, and writes are not refused",
            "listen" if value.parse::<u16>().is_ok() && self.directives.value("bind").is_none() => {
                "on loopback, since there is no `bind`"
            }
            _ => "",
        };
        match self.values.offer(setting, value, place(directive)) {
            Ok(()) => Outcome::Applied(note.into()),
            Err(other) => Outcome::Unnecessary(format!("overridden by {other}")),
        }
    }

    /// Returns the setting of `REPLICAOF` that a TLS file also supplies, as it does in Redis.
    fn replication_setting(&self, directive: &str) -> Option<&'static str> {
        let value = |name| self.directives.value(name).unwrap_or_default();
        let replicates = value("tls-replication").eq_ignore_ascii_case("yes");
        let shares_identity = replicates && value("tls-client-cert-file").is_empty();
        match directive {
            "tls-ca-cert-file" if replicates => Some("tls-replication-ca-file"),
            "tls-cert-file" if shares_identity => Some("tls-client-cert-file"),
            "tls-key-file" if shares_identity => Some("tls-client-key-file"),
            "tls-client-cert-file" => Some("tls-client-cert-file"),
            "tls-client-key-file" => Some("tls-client-key-file"),
            _ => None,
        }
    }

    /// Returns `announce` from the two directives of a `kind`, which is `cluster` or `replica`.
    fn announced(&self, kind: &str) -> Result<String, String> {
        let value = |part| self.directives.value(&format!("{kind}-announce-{part}"));
        let host = value("ip").filter(|it| !it.is_empty());
        let host = host.ok_or_else(|| format!("it needs {kind}-announce-ip"))?;
        Ok(match value("port").filter(|it| *it != "0") {
            Some(port) if host.contains(':') => format!("[{host}]:{port}"),
            Some(port) => format!("{host}:{port}"),
            None => host.into(),
        })
    }

    fn evicts(&self) -> bool {
        let policy = self.values.text("eviction");
        policy
            .as_deref()
            .or(self.directives.value("maxmemory-policy"))
            .is_some_and(|it| !it.eq_ignore_ascii_case("noeviction"))
    }

    fn has_limit(&self) -> bool {
        let size = self.values.text("max_size");
        size.as_deref()
            .or(self.directives.value("maxmemory"))
            .is_some_and(|it| units::size(it) != Some(0))
    }

    /// Returns `listen` with another port.
    fn with_port(&self, port: &str) -> Result<String, String> {
        let port: std::num::NonZeroU16 =
            port.parse().map_err(|_| format!("'{port}' is not a port"))?;
        let listen = self.values.text("listen").filter(|it| it.parse::<u16>().is_err());
        let Some(mut addresses) = listen.as_deref().and_then(listening::addresses) else {
            return Ok(port.to_string());
        };
        addresses.iter_mut().for_each(|it| it.set_port(port.get()));
        Ok(Vec::from_iter(addresses.iter().map(ToString::to_string)).join(","))
    }

    /// Returns `listen` with other hosts. A `-` marks one that this machine may lack.
    fn with_hosts(&self, hosts: &str) -> Result<String, String> {
        let listen = self.values.text("listen").as_deref().and_then(listening::addresses);
        let port = listen.map_or(CLIENT_PORT, |it| it[0].port());
        let has_any_ipv4 = hosts
            .split_whitespace()
            .any(|it| ["*", "0.0.0.0"].contains(&it.trim_start_matches('-')));
        let mut addresses = Vec::new();
        for word in hosts.split_whitespace() {
            let host = match word.trim_start_matches('-') {
                "*" => "0.0.0.0",
                "::*" | "::" if has_any_ipv4 => "::",
                "::*" | "::" => {
                    return Err(
                        "unsupported; all IPv6 addresses include all IPv4 ones, so add *".into()
                    );
                }
                host => host,
            };
            let address = Address::parse(host)
                .ok()
                .filter(|it| it.port.is_none())
                .ok_or_else(|| format!("'{host}' is not a host"))?;
            if !word.starts_with('-') || UdpSocket::bind(address.or(host, 0)).is_ok() {
                addresses.push(address.or(host, port));
            }
        }
        if addresses.is_empty() {
            Err("this machine has none of its addresses".into())
        } else {
            Ok(addresses.join(","))
        }
    }

    fn disable_command(&mut self, words: &[String]) -> Result<Outcome, String> {
        let Some([name, _]) = words.as_array().filter(|[_, new]| new.is_empty()) else {
            return Err(
                "unsupported with a new name; disable the command with \"\", or deny it, as in \
                        `user default on >PASSWORD ~* &* +@all -flushall`"
                    .into(),
            );
        };
        if name.contains(['|', '@'])
            || parse_user(b"", &[b"+@all", format!("-{name}").as_bytes()]).is_err()
        {
            return Err(format!("there is no command '{name}'"));
        }
        self.result.disabled_commands.push(name.to_ascii_lowercase());
        Ok(APPLIED)
    }

    /// Defines a `kind`, which is `user` or `role`. A user gets the selectors of its roles.
    fn add_rules(&mut self, kind: &str, words: &[String]) -> Result<Outcome, String> {
        let words = match words {
            // A flag's value is often quoted as a whole.
            [all] => all.split_whitespace().map(str::to_owned).collect(),
            words => words.to_vec(),
        };
        let (name, words) = words.split_first().ok_or_else(|| format!("a {kind} needs a name"))?;
        let mut rules =
            Vec::from_iter(self.directives.value("acl-pubsub-default").map(str::as_bytes));
        let mut roles = "";
        for word in words {
            match word.strip_prefix("role=") {
                Some(names) => roles = names,
                None if word == "reset" || word == "resetroles" => {
                    roles = "";
                    rules.extend((word == "reset").then_some(word.as_bytes()));
                }
                None => rules.push(word.as_bytes()),
            }
        }
        let invalid = |why: &str| format!("the {kind} '{name}' is invalid: {why}");
        let mut user = parse_user(name.as_bytes(), &rules).map_err(|why| invalid(&why))?;
        for role in roles.split_terminator(',') {
            let role = self
                .roles
                .get(role)
                .ok_or_else(|| invalid(&format!("there is no role '{role}'")))?;
            user.selectors.extend_from_slice(&role.selectors);
        }
        let defined = if kind == "role" { &mut self.roles } else { &mut self.result.users };
        match defined.insert(name.clone(), user) {
            Some(_) => Err(format!("the {kind} '{name}' is defined twice")),
            None => Ok(APPLIED),
        }
    }

    fn add_acl_file(&mut self, path: &Path) -> Result<Outcome, String> {
        if !path.is_file() {
            return Err(format!("there is no file {}", path.display()));
        }
        let text = text_of(path)?;
        let mut lines = Vec::from_iter(super::lines(&text));
        lines.sort_by_key(|(_, line)| !line.starts_with("role "));
        for (number, line) in lines {
            let Some((kind @ ("user" | "role"), rules)) = line.split_once(' ') else {
                return Err(format!(
                    "line {number} of {} does not begin with 'user'",
                    path.display()
                ));
            };
            // Unlike redis.conf, this file has no quoting.
            self.add_rules(kind, &[rules.into()])?;
        }
        Ok(Outcome::Applied("at startup; ACL LOAD and ACL SAVE are unsupported".into()))
    }
}
