//! Redis settings that do not apply here, or whose guarantee always holds. Clients may set them,
//! and `CONFIG GET` echoes the value. Settings that would promise more than the server does are
//! omitted, so that setting them fails. The runtime reads those of `REPLICAOF` and of RDB files from here.

use crate::commands::config::memory;
use quorate_data::parse::integer;
use std::collections::BTreeMap;

/// Bytes of the `save` setting (unlimited in Redis).
/// At the bound: an error reply.
const SAVE_BYTES_MAX: usize = 4096;

/// Bytes of a name or password.
/// At the bound: an error reply.
const TEXT_BYTES_MAX: usize = 4096;

/// The values that clients have set, by name.
pub(crate) type AcceptedValues = BTreeMap<&'static str, String>;

/// A setting that workers only store.
pub(crate) struct Accepted {
    pub(crate) name: &'static str,
    /// The name in older Redis versions.
    pub(crate) alias: &'static str,
    /// Redis' default.
    pub(crate) default: &'static str,
    kind: Kind,
}

/// The type of a setting's value.
enum Kind {
    /// `yes` or `no`.
    Switch,
    Number(i64, i64),
    /// Bytes, perhaps with a unit.
    Memory,
    /// One of these.
    Word(&'static [&'static str]),
    /// Pairs of seconds and changes, or nothing.
    Save,
    /// Anything.
    Text,
}

const fn accepted(name: &'static str, default: &'static str, kind: Kind) -> Accepted {
    Accepted { name, alias: "", default, kind }
}

const fn switch(name: &'static str, default: &'static str) -> Accepted {
    accepted(name, default, Kind::Switch)
}

const fn number(name: &'static str, default: &'static str, min: i64, max: i64) -> Accepted {
    accepted(name, default, Kind::Number(min, max))
}

impl Accepted {
    const fn alias(self, alias: &'static str) -> Self {
        Self { alias, ..self }
    }
}

const INT_MAX: i64 = i32::MAX as i64;

/// Sorted by name.
pub(crate) const ACCEPTED: &[Accepted] = &[
    accepted("active-defrag-ignore-bytes", "104857600", Kind::Memory),
    number("active-expire-effort", "1", 1, 10),
    switch("activedefrag", "no"),
    switch("activerehashing", "yes"),
    switch("aof-load-truncated", "yes"),
    switch("aof-rewrite-incremental-fsync", "yes"),
    switch("aof-use-rdb-preamble", "yes"),
    // The journal is always on, which is stronger than `no`.
    switch("appendonly", "yes"),
    accepted("auto-aof-rewrite-min-size", "67108864", Kind::Memory),
    number("auto-aof-rewrite-percentage", "100", 0, INT_MAX),
    number("busy-reply-threshold", "5000", 0, i64::MAX).alias("lua-time-limit"),
    switch("crash-log-enabled", "yes"),
    switch("crash-memcheck-enabled", "yes"),
    switch("dynamic-hz", "yes"),
    number("hz", "10", 0, INT_MAX),
    switch("jemalloc-bg-thread", "yes"),
    switch("latency-tracking", "yes"),
    switch("lazyfree-lazy-eviction", "no"),
    switch("lazyfree-lazy-expire", "no"),
    switch("lazyfree-lazy-server-del", "no"),
    switch("lazyfree-lazy-user-del", "no"),
    switch("lazyfree-lazy-user-flush", "no"),
    number("lfu-decay-time", "1", 0, INT_MAX),
    number("lfu-log-factor", "10", 0, INT_MAX),
    number("list-compress-depth", "0", 0, INT_MAX),
    accepted(
        "loglevel",
        "notice",
        Kind::Word(&["debug", "verbose", "notice", "warning", "nothing"]),
    ),
    // REPLICAOF logs in with these.
    accepted("masterauth", "", Kind::Text).alias("primaryauth"),
    accepted("masteruser", "", Kind::Text).alias("primaryuser"),
    number("maxmemory-eviction-tenacity", "10", 0, 100),
    number("maxmemory-samples", "5", 1, INT_MAX),
    switch("no-appendfsync-on-rewrite", "no"),
    switch("rdb-allow-incomplete", "no"),
    accepted("rdb-field-ttls", "keep", Kind::Word(&["keep", "drop"])),
    switch("rdb-save-incremental-fsync", "yes"),
    switch("rdbcompression", "yes"),
    accepted("repl-backlog-size", "1048576", Kind::Memory),
    number("repl-backlog-ttl", "3600", 0, i64::MAX),
    switch("repl-disable-tcp-nodelay", "no"),
    switch("repl-diskless-sync", "yes"),
    number("repl-diskless-sync-delay", "5", 0, INT_MAX),
    number("repl-ping-replica-period", "10", 1, INT_MAX).alias("repl-ping-slave-period"),
    number("repl-timeout", "60", 1, INT_MAX),
    switch("replica-lazy-flush", "no").alias("slave-lazy-flush"),
    number("replica-priority", "100", 0, INT_MAX).alias("slave-priority"),
    accepted("sanitize-dump-payload", "no", Kind::Word(&["no", "yes", "clients"])),
    // Every write is journaled, which is stronger than any interval.
    accepted("save", "", Kind::Save),
    number("shutdown-timeout", "10", 0, INT_MAX),
    switch("stop-writes-on-bgsave-error", "yes"),
    number("tcp-keepalive", "300", 0, INT_MAX),
    accepted("tls-client-cert-file", "", Kind::Text),
    accepted("tls-client-key-file", "", Kind::Text),
    switch("tls-replication", "no"),
    accepted("tls-replication-ca-file", "", Kind::Text),
];

impl Accepted {
    pub(crate) fn find(name: &str) -> Option<&'static Self> {
        let named = |a: &&Self| a.name == name || !a.alias.is_empty() && a.alias == name;
        ACCEPTED.iter().find(named)
    }

    /// Validates a value and normalizes it for `CONFIG GET`.
    pub(crate) fn parse(&self, text: &[u8]) -> Result<String, String> {
        match &self.kind {
            Kind::Switch => one_of(&["yes", "no"], text)
                .ok_or_else(|| "argument must be 'yes' or 'no'".to_owned()),
            Kind::Number(min, max) => {
                let value = integer(text).ok_or("argument couldn't be parsed into an integer")?;
                let is_in = (*min..=*max).contains(&value);
                is_in
                    .then(|| value.to_string())
                    .ok_or_else(|| format!("argument must be between {min} and {max} inclusive"))
            }
            Kind::Memory => {
                let value = memory(text).ok_or("argument must be a memory value")?;
                Ok(value.to_string())
            }
            Kind::Word(words) => one_of(words, text).ok_or_else(|| {
                format!("argument(s) must be one of the following: {}", words.join(", "))
            }),
            Kind::Text => {
                let text =
                    std::str::from_utf8(text).ok().filter(|text| text.len() <= TEXT_BYTES_MAX);
                text.map(str::to_owned).ok_or_else(|| "argument must be text".to_owned())
            }
            Kind::Save => save(text).ok_or_else(|| "Invalid save parameters".to_owned()),
        }
    }
}

pub(crate) fn one_of(words: &[&str], text: &[u8]) -> Option<String> {
    words.iter().find(|word| text.eq_ignore_ascii_case(word.as_bytes())).map(|&word| word.into())
}

fn save(text: &[u8]) -> Option<String> {
    let text = std::str::from_utf8(text).ok().filter(|text| text.len() <= SAVE_BYTES_MAX)?;
    let words: Vec<&str> = text.split_ascii_whitespace().collect();
    let is_valid = |pair: &[&str]| {
        let [seconds, changes] = pair else { return false };
        integer(seconds.as_bytes()).is_some_and(|n| n >= 1)
            && integer(changes.as_bytes()).is_some_and(|n| n >= 0)
    };
    words.chunks(2).all(is_valid).then(|| words.join(" "))
}
