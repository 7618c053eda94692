//! The raw value of each setting and its source: a flag, a variable or a line of the file.
//!
//! Values stay text until a setting parses them, so that all sources accept the same spellings and
//! errors can name the source.

use super::redis_conf::translation::{Translation, translate};
use super::redis_conf::{self, Directives};
use quorate_base::text::toml_hint;
use quorate_client::environment::{unquoted, without_line_end};
use quorate_client::text_file::{self, Content};
use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

/// Each setting: its name in the file with its table, its flag if it has one, and its variable.
pub(super) const SETTINGS: [(&str, &str, &str); 47] = [
    ("listen", "--listen", "QUORATE_LISTEN"),
    ("http", "--http", "QUORATE_HTTP"),
    ("protected_mode", "--protected-mode", "QUORATE_PROTECTED_MODE"),
    // Without effect, but found in existing files.
    ("protect_status", "--protect-status", "QUORATE_PROTECT_STATUS"),
    ("data", "--data", "QUORATE_DATA"),
    ("durability", "--durability", "QUORATE_DURABILITY"),
    ("max_size", "--max-size", "QUORATE_MAX_SIZE"),
    ("eviction", "--eviction", "QUORATE_EVICTION"),
    ("shards", "--shards", "QUORATE_SHARDS"),
    ("reads", "--reads", "QUORATE_READS"),
    ("workers", "--workers", "QUORATE_WORKERS"),
    ("memory", "--memory", "QUORATE_MEMORY"),
    ("journal", "", "QUORATE_JOURNAL"),
    ("backlog", "", "QUORATE_BACKLOG"),
    ("log_format", "--log-format", "QUORATE_LOG_FORMAT"),
    ("log", "--log", "QUORATE_LOG"),
    ("requirepass", "--requirepass", "QUORATE_REQUIREPASS"),
    ("requirepass_file", "--requirepass-file", "QUORATE_REQUIREPASS_FILE"),
    ("name", "--name", "QUORATE_NAME"),
    ("region", "--region", "QUORATE_REGION"),
    ("zone", "--zone", "QUORATE_ZONE"),
    ("advertise", "--advertise", "QUORATE_ADVERTISE"),
    ("level", "--level", "QUORATE_LEVEL"),
    ("cluster.name", "--cluster", "QUORATE_CLUSTER"),
    ("cluster.node", "--node", "QUORATE_NODE"),
    ("cluster.peers", "--peers", "QUORATE_PEERS"),
    ("cluster.peer_listen", "--peer-listen", "QUORATE_PEER_LISTEN"),
    ("cluster.peer_cert", "--peer-cert", "QUORATE_PEER_CERT"),
    ("cluster.peer_key", "--peer-key", "QUORATE_PEER_KEY"),
    ("cluster.peer_ca", "--peer-ca", "QUORATE_PEER_CA"),
    ("tls.cert", "--tls-cert", "QUORATE_TLS_CERT"),
    ("tls.key", "--tls-key", "QUORATE_TLS_KEY"),
    ("tls.ca", "--tls-ca", "QUORATE_TLS_CA"),
    ("tls.only", "--tls-only", "QUORATE_TLS_ONLY"),
    ("unixsocket", "--unixsocket", "QUORATE_UNIXSOCKET"),
    ("unixsocketperm", "--unixsocketperm", "QUORATE_UNIXSOCKETPERM"),
    ("timeout", "--timeout", "QUORATE_IDLE_TIMEOUT"),
    ("maxclients", "--maxclients", "QUORATE_MAXCLIENTS"),
    ("announce", "--announce", "QUORATE_ANNOUNCE"),
    ("cluster.members", "--members", "QUORATE_MEMBERS"),
    ("cluster.secret", "", "QUORATE_CLUSTER_SECRET"),
    ("cluster.secret_file", "--cluster-secret-file", "QUORATE_CLUSTER_SECRET_FILE"),
    // Kubernetes sets QUORATE_SENTINEL_PORT for a service that is named quorate-sentinel.
    ("standalone_port", "--standalone-port", "QUORATE_LISTEN_STANDALONE"),
    ("sentinel_port", "--sentinel-port", "QUORATE_LISTEN_SENTINEL"),
    ("sentinel_password", "--sentinel-password", "QUORATE_SENTINEL_PASSWORD"),
    ("cluster_port", "--cluster-port", "QUORATE_LISTEN_CLUSTER"),
    ("cluster.links", "--links", "QUORATE_LINKS"),
];

/// The settings that protect a node, each with its alternatives. An empty value is probably a variable
/// that was never filled in, so it does not count as unset.
const PROTECTING: [&[&str]; 5] = [
    &["requirepass", "requirepass_file"],
    &["sentinel_password"],
    &["tls.cert"],
    &["tls.ca"],
    &["cluster.peer_cert"],
];

const PREFIX: &str = "QUORATE_";

/// Known variables that have no counterpart in the file.
const OTHER_VARIABLES: [&str; 12] = [
    "QUORATE_CONFIG",
    "QUORATE_JOIN",
    "QUORATE_TOKEN",
    "QUORATE_STATELESS",
    "QUORATE_AT",
    "QUORATE_USER",
    "QUORATE_PASSWORD",
    "QUORATE_TLS",
    "QUORATE_CACERT",
    "QUORATE_CERT",
    "QUORATE_KEY",
    "QUORATE_BLESS",
];

/// Variables that seem to protect a node and do not, with the variable of the setting that does.
const INEFFECTIVE_VARIABLES: [(&str, &str); 9] = [
    ("QUORATE_PASSWORD", "QUORATE_REQUIREPASS"),
    ("QUORATE_USER", "QUORATE_REQUIREPASS"),
    ("REDIS_PASSWORD", "QUORATE_REQUIREPASS"),
    ("VALKEY_PASSWORD", "QUORATE_REQUIREPASS"),
    ("REDISCLI_AUTH", "QUORATE_REQUIREPASS"),
    ("QUORATE_TLS", "QUORATE_TLS_CERT"),
    ("QUORATE_CACERT", "QUORATE_TLS_CERT"),
    ("QUORATE_CERT", "QUORATE_TLS_CERT"),
    ("QUORATE_KEY", "QUORATE_TLS_CERT"),
];

/// The keys of a `[[space]]`.
pub(super) const OF_SPACE: [&str; 10] = [
    "name",
    "prefix",
    "literal_prefix",
    "durability",
    "shards",
    "max_size",
    "eviction",
    "consistency",
    "unsafe_commands",
    "split_transactions",
];

/// Jaro-Winkler similarity from which a name counts as a misspelling.
const ALIKE: f64 = 0.88;

/// A raw value and its source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Given {
    text: String,
    place: Place,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Place {
    Flag(&'static str),
    Variable(&'static str),
    Line { file: String, line: usize },
    RedisFlag(String),
    RedisLine(String),
}

impl Place {
    fn precedence(&self) -> u8 {
        match self {
            Self::RedisLine(_) => 0,
            Self::Line { .. } => 1,
            Self::Variable(_) => 2,
            Self::RedisFlag(_) => 3,
            Self::Flag(_) => 4,
        }
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Flag(name) | Self::Variable(name) => f.write_str(name),
            Self::RedisFlag(name) => write!(f, "--{name}"),
            Self::RedisLine(line) => f.write_str(line),
            Self::Line { file, line } => write!(f, "{file}, line {line}"),
        }
    }
}

/// Raw values by setting name.
#[derive(Debug, Default)]
pub(super) struct Values {
    given: BTreeMap<&'static str, Given>,
    /// Where a setting was named without a value.
    empty: BTreeMap<&'static str, Place>,
}

impl Values {
    /// Parses a setting; `None` if it is unset or empty. If `parse` fails, the error quotes
    /// `expected`.
    pub(super) fn get<T>(
        &self,
        setting: &'static str,
        expected: &str,
        parse: impl FnOnce(&str) -> Option<T>,
    ) -> Result<Option<T>, String> {
        let Some(Given { text, place }) = self.given.get(setting) else { return Ok(None) };
        let name = setting.rsplit('.').next().unwrap_or(setting);
        match parse(text.trim()) {
            Some(value) => Ok(Some(value)),
            None => Err(format!("{place}: invalid {name} '{text}': expected {expected}")),
        }
    }

    /// Returns a setting's raw text.
    pub(super) fn text(&self, setting: &'static str) -> Option<String> {
        self.given.get(setting).map(|given| given.text.clone())
    }

    /// Sets a value, or returns the source that takes precedence.
    pub(super) fn offer(
        &mut self,
        setting: &'static str,
        text: String,
        place: Place,
    ) -> Result<(), Place> {
        if self.overrides(setting, &place) {
            return Err(self.given[setting].place.clone());
        }
        self.give(setting, text, place);
        Ok(())
    }

    /// Whether a setting comes from a source that takes precedence over `place`.
    pub(super) fn overrides(&self, setting: &'static str, place: &Place) -> bool {
        self.given.get(setting).is_some_and(|it| it.place.precedence() > place.precedence())
    }

    pub(super) fn has_directive(&self, setting: &'static str) -> bool {
        self.given
            .get(setting)
            .is_some_and(|it| matches!(it.place, Place::RedisFlag(_) | Place::RedisLine(_)))
    }

    fn give(&mut self, setting: &'static str, text: String, place: Place) {
        if text.is_empty() {
            self.empty.insert(setting, place);
        } else {
            self.given.insert(setting, Given { text, place });
        }
    }

    /// Fails if a protection is missing only because its value is empty.
    fn check_empty(&self) -> Result<(), String> {
        let is_missing = |names: &&&[&str]| names.iter().all(|it| !self.given.contains_key(it));
        let mut missing = PROTECTING.iter().filter(is_missing).copied().flatten();
        match missing.find_map(|name| self.empty.get_key_value(name)) {
            Some((name, place)) => Err(format!(
                "{place}: {name} is empty, so it would not protect this node; give it a value, or remove it"
            )),
            None => Ok(()),
        }
    }
}

/// The merged values of all sources.
#[derive(Debug, Default)]
pub(super) struct Settings {
    pub(super) values: Values,
    /// Each `[[space]]` with its location in the file.
    pub(super) spaces: Vec<(String, Values)>,
    /// Probable mistakes.
    pub(super) warnings: Vec<String>,
    pub(super) redis: Translation,
}

impl Settings {
    /// Merges the file, the environment and the flags, in rising precedence. `flags` are keyed by
    /// setting name.
    pub(super) fn read(
        files: &[&Path],
        redis_flags: &[Vec<String>],
        environment: impl IntoIterator<Item = (String, String)>,
        flags: impl IntoIterator<Item = (&'static str, Option<String>)>,
    ) -> Result<Self, String> {
        let mut settings = Self::default();
        let mut directives = Directives::default();
        for path in files {
            let text = text_of(path)?;
            if path.extension().is_none_or(|it| it != "toml")
                && DeTable::parse(&text).is_err()
                && redis_conf::is_redis_conf(&text)
                || redis_conf::is_emptied(path, &text)
            {
                directives.add_file(path, &text);
            } else {
                settings.read_file(&path.display().to_string(), &text)?;
            }
        }
        directives.add_flags(redis_flags);
        let variables =
            environment.into_iter().map(|(name, text)| (name.to_ascii_uppercase(), text));
        let variables: Vec<_> = variables.collect();
        for (variable, text) in &variables {
            settings.read_variable(variable, text);
        }
        for (setting, text) in flags {
            let Some(text) = text else { continue };
            let (_, flag, _) =
                SETTINGS.iter().find(|(name, ..)| *name == setting).expect("a setting");
            settings.values.give(setting, text, Place::Flag(flag));
        }
        settings.redis = translate(&directives, &mut settings.values)?;
        settings.values.check_empty()?;
        for (variable, text) in &variables {
            settings.warnings.extend(settings.false_protection(variable, text));
        }
        Ok(settings)
    }

    /// A warning if a variable suggests a password or TLS that no setting provides.
    fn false_protection(&self, variable: &str, text: &str) -> Option<String> {
        // `QUORATE_REQUIREPASS` stands for its `_FILE` too.
        let is_given = |wanted: &str| {
            let mut settings = SETTINGS.iter().filter(|(.., name)| name.starts_with(wanted));
            settings.any(|(setting, ..)| self.values.given.contains_key(setting))
        };
        if unquoted(text).is_empty() {
            return None;
        }
        let (_, wanted) = INEFFECTIVE_VARIABLES.iter().find(|(name, _)| *name == variable)?;
        (!is_given(wanted)).then(|| {
            format!(
                "{variable} is set, but the server ignores it; to protect this node, set {wanted}"
            )
        })
    }

    fn read_variable(&mut self, variable: &str, text: &str) {
        if let Some((setting, _, name)) = SETTINGS.iter().find(|(.., name)| *name == variable) {
            // Container env files often quote values, and the quotes are passed through.
            let text =
                if *setting == "requirepass" { without_line_end(text) } else { unquoted(text) };
            return self.values.give(setting, text.into(), Place::Variable(name));
        }
        let Some(own) = variable.strip_prefix(PREFIX) else { return };
        if OTHER_VARIABLES.contains(&variable) {
            return;
        }
        let known = SETTINGS.iter().map(|(.., name)| *name).chain(OTHER_VARIABLES);
        // Warn only about near misses: Kubernetes sets variables named after each service.
        if let Some(meant) = closest(own, known.filter_map(|name| name.strip_prefix(PREFIX))) {
            self.warnings
                .push(format!("{variable} is not a setting; did you mean {PREFIX}{meant}?"));
        }
    }

    fn read_file(&mut self, file: &str, text: &str) -> Result<(), String> {
        // TOML rejects bare CR line ends, which some editors write.
        let text = &if text.contains('\n') { text.to_owned() } else { text.replace('\r', "\n") };
        let line = |at: usize| Place::Line {
            file: file.to_owned(),
            line: text.as_bytes()[..at.min(text.len())].iter().filter(|b| **b == b'\n').count() + 1,
        };
        let table = DeTable::parse(text).map_err(|error| {
            let at = error.span().map_or(0, |span| span.start);
            let hint = toml_hint(text, at, error.message().contains("quoted"));
            format!("{}: {}{hint}", line(at), error.message())
        })?;
        for (key, value) in table.get_ref() {
            let (name, at) = (&**key.get_ref(), line(key.span().start));
            match value.get_ref() {
                DeValue::Array(spaces) if name == "space" => {
                    for space in spaces {
                        let at = line(space.span().start);
                        let DeValue::Table(table) = space.get_ref() else {
                            return Err(format!("{at}: expected a table [[space]]"));
                        };
                        let mut values = Values::default();
                        for (key, value) in table {
                            let at = line(key.span().start);
                            let known = OF_SPACE.into_iter().find(|known| *known == key.get_ref());
                            let known =
                                known.ok_or_else(|| unknown(&at, key.get_ref(), &OF_SPACE))?;
                            values.give(known, text_of_value(&at, known, value)?, at);
                        }
                        self.spaces.push((at.to_string(), values));
                    }
                }
                DeValue::Table(_) if name == "space" => {
                    return Err(format!("{at}: expected [[space]], with double brackets"));
                }
                DeValue::Table(table) if name == "cluster" || name == "tls" => {
                    for (key, value) in table {
                        self.read_key(
                            &format!("{name}.{}", key.get_ref()),
                            line(key.span().start),
                            value,
                        )?;
                    }
                }
                _ if name == "consistency"
                    || name == "unsafe_commands"
                    || name == "split_transactions" =>
                {
                    return Err(format!(
                        "{at}: '{name}' is a setting of a [[space]]: the default space is \
                         always strong. For eventual keys, define a [[space]] with their prefix"
                    ));
                }
                _ => self.read_key(name, at, value)?,
            }
        }
        Ok(())
    }

    fn read_key(
        &mut self,
        name: &str,
        at: Place,
        value: &Spanned<DeValue<'_>>,
    ) -> Result<(), String> {
        let names = SETTINGS.map(|(name, ..)| name);
        let setting = names.into_iter().find(|known| *known == name);
        let setting = setting.ok_or_else(|| unknown(&at, name, &names))?;
        let text = text_of_value(&at, setting, value)?;
        let is_secret = ["requirepass", "sentinel_password", "cluster.secret"].contains(&setting);
        if is_secret && !value.get_ref().is_str() && text.len() != value.span().len() {
            return Err(format!("{at}: {name} needs quotes, or it is read as a number"));
        }
        self.values.give(setting, text, at);
        Ok(())
    }
}

/// The size of a configuration or ACL file.
/// At the bound: the node does not start.
const FILE_BYTES_MAX: u64 = 64 << 20;

/// Reads a configuration or ACL file.
pub(super) fn text_of(path: &Path) -> Result<String, String> {
    let file = path.display();
    if path.is_dir() {
        return Err(format!(
            "--config: {file} is a directory; expected a file, such as quorate.toml"
        ));
    }
    text_file::read(path, FILE_BYTES_MAX, Content::Commented).map_err(|error| {
        if error.is_missing() {
            format!(
                "there is no configuration file {file}; give its path to --config, or leave it out"
            )
        } else {
            format!("cannot read the configuration file {file}: {error}")
        }
    })
}

/// Converts a TOML value to text, so that quotes around numbers are optional.
fn text_of_value(at: &Place, name: &str, value: &Spanned<DeValue<'_>>) -> Result<String, String> {
    let plain = |value: &DeValue<'_>| match value {
        DeValue::String(text) => Some(text.to_string()),
        DeValue::Integer(number) if number.radix() == 10 => Some(number.as_str().to_owned()),
        DeValue::Float(number) => Some(number.as_str().to_owned()),
        DeValue::Boolean(flag) => Some(flag.to_string()),
        _ => None,
    };
    let text = match value.get_ref() {
        DeValue::Array(list) => list
            .iter()
            .map(|value| plain(value.get_ref()))
            .collect::<Option<Vec<_>>>()
            .map(|list| list.join(",")),
        value => plain(value),
    };
    text.ok_or_else(|| {
        format!(
            "{at}: invalid {name}: expected a string or a number, found {}",
            value.get_ref().type_str()
        )
    })
}

fn unknown(at: &Place, name: &str, known: &[&'static str]) -> String {
    if closest(name, known.iter().copied()).is_none() && redis_conf::is_directive(name) {
        return format!(
            "{at}: '{name}' is not a setting, but a Redis directive; pass it as --{name}, or in a redis.conf"
        );
    }
    let last = name.rsplit('.').next().unwrap_or(name);
    let elsewhere = known.iter().find(|known| known.rsplit('.').next() == Some(last));
    let meant = elsewhere.copied().or_else(|| closest(name, known.iter().copied()));
    let meant = meant.map_or_else(
        || "docs/configuration.md lists them all".to_owned(),
        |meant| match meant.split_once('.') {
            Some((table, name)) => format!("did you mean '{name}' below [{table}]?"),
            None => format!("did you mean '{meant}'?"),
        },
    );
    format!("{at}: '{name}' is not a setting; {meant}")
}

fn closest(name: &str, known: impl Iterator<Item = &'static str>) -> Option<&'static str> {
    let alike = known.map(|known| (strsim::jaro_winkler(name, known), known));
    alike
        .filter(|(alike, _)| *alike >= ALIKE)
        .max_by(|a, b| a.0.total_cmp(&b.0))
        .map(|(_, known)| known)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<Settings, String> {
        let mut settings = Settings::default();
        settings.read_file("q.toml", text).map(|()| settings)
    }

    #[test]
    fn a_wrong_value_is_named_with_its_place() {
        let settings = read("# mine\nworkers = \"many\"\n").unwrap();
        let workers = |settings: &Settings| {
            settings.values.get("workers", "a number", |text| text.parse::<u16>().ok())
        };
        let error = workers(&settings).unwrap_err();
        assert_eq!(error, "q.toml, line 2: invalid workers 'many': expected a number");
        let environment = [("QUORATE_WORKERS".to_owned(), "'7'".to_owned())];
        let settings = Settings::read(&[], &[], environment.clone(), []).unwrap();
        assert_eq!(workers(&settings), Ok(Some(7)));
        let flags = [("workers", Some("x".to_owned()))];
        let settings = Settings::read(&[], &[], environment, flags).unwrap();
        assert_eq!(
            workers(&settings).unwrap_err(),
            "--workers: invalid workers 'x': expected a number"
        );
    }

    #[test]
    fn misspelt_names_are_recognised() {
        for (text, expected) in [
            ("memroy = 1", "q.toml, line 1: 'memroy' is not a setting; did you mean 'memory'?"),
            (
                "\npeers = []",
                "line 2: 'peers' is not a setting; did you mean 'peers' below [cluster]?",
            ),
            ("colour = 1", "docs/configuration.md"),
            (
                "[[space]]\nname = \"a\"\nprefx = \"b\"",
                "line 3: 'prefx' is not a setting; did you mean 'prefix'?",
            ),
            ("memory = 4 GiB", "quoted"),
            ("memory = “4 GiB”", "quotes must be plain"),
            ("memory =\u{a0}\"4 GiB\"", "no-break space"),
            ("```toml\nworkers = 1\n```", "Markdown"),
            ("workers = 1\rcolour = 1", "line 2: 'colour'"),
            ("workers = [[1]]", "expected a string or a number"),
        ] {
            let error = read(text).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
        let variables = ["QUORATE_MEMROY", "QUORATE_SERVICE_HOST", "PATH"]
            .map(|name| (name.into(), "1".into()));
        let settings = Settings::read(&[], &[], variables, []).unwrap();
        assert_eq!(
            settings.warnings,
            ["QUORATE_MEMROY is not a setting; did you mean QUORATE_MEMORY?"]
        );
    }

    #[test]
    fn files_from_windows_are_text_too() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("q.toml");
        let text = "zone = \"é\"\r\nworkers = 2\r\n";
        let wide: Vec<u8> =
            std::iter::once(0xFEFF).chain(text.encode_utf16()).flat_map(u16::to_le_bytes).collect();
        for bytes in [text.into(), [&b"\xEF\xBB\xBF"[..], text.as_bytes()].concat(), wide] {
            std::fs::write(&path, bytes).unwrap();
            let settings = Settings::read(&[&path], &[], [], []).unwrap();
            assert_eq!(settings.values.text("zone").as_deref(), Some("é"));
        }
        std::fs::write(&path, b"zone = \"\xE9\"").unwrap();
        assert!(Settings::read(&[&path], &[], [], []).unwrap_err().contains("UTF-8"));
        assert!(Settings::read(&[dir.path()], &[], [], []).unwrap_err().contains("is a directory"));
    }
}
