//! What each directive of Redis and Valkey means for Quorate.
//!
//! A directive that promises something about access, data, limits or what clients are told holds, or is
//! refused. Only those may be ignored that tune Redis, or whose absence shows at the first use.

use quorate_data::parse::glob;

#[derive(Clone, Copy)]
pub(super) enum Treatment {
    /// It becomes a setting or a user.
    Translated,
    /// `CONFIG SET` takes it as it is.
    AtRunTime,
    Unnecessary(&'static str),
    /// It is ignored with a warning.
    Unsupported(&'static str),
    /// Ignoring it would silently break its promise.
    Refused(&'static str),
}

use Treatment::{AtRunTime, Refused, Translated, Unnecessary, Unsupported};

/// Patterns of names, or of `name=value`. The first match applies.
const CATALOG: &[(&str, Treatment)] = &[
    (
        "daemonize=no supervised=no logfile= pidfile= aclfile= unixsocket= \
         cluster-enabled=no syslog-enabled=no oom-score-adj=no locale-collate= tls-port=0 \
         min-*-to-write=0 enable-*=no databases=16 acl-pubsub-default=resetchannels \
         tls-cluster=no tcp-keepalive=300 maxmemory-clients=0 \
         locale-collate=C locale-collate=POSIX bind-source-addr= socket-mark-id=0 import-mode=no \
         shutdown-on-*=default shutdown-on-*=nosave *-read-only=yes *-serve-stale-data=yes \
         *-announce-*=0 *-announce-*=",
        Unnecessary("Quorate's default"),
    ),
    (
        "notify-keyspace-events= requirepass=",
        Unnecessary("Quorate's default; a stored value stays until CONFIG SET"),
    ),
    (
        "port bind dir unixsocket unixsocketperm timeout requirepass protected-mode user aclfile \
         include maxmemory maxmemory-policy loglevel io-threads availability-zone appendfsync \
         appendonly save tls-port tls-cert-file tls-key-file tls-ca-cert-file tls-auth-clients \
         tls-client-cert-file tls-client-key-file \
         tls-protocols tls-cluster replica-announce-ip replica-announce-port cluster-announce-ip \
         cluster-announce-port acl-pubsub-default client-output-buffer-limit \
         client-query-buffer-limit maxclients rename-command role",
        Translated,
    ),
    (
        "*-max-listpack-* *-max-ziplist-* set-max-intset-entries hll-sparse-max-bytes \
         stream-node-max-* stream-idmp-* acllog-max-len latency-monitor-threshold proto-max-bulk-len \
         slowlog-log-slower-than slowlog-max-len tracking-table-max-keys notify-keyspace-events \
         masterauth masteruser primaryauth primaryuser tls-replication",
        AtRunTime,
    ),
    (
        "replicaof slaveof replica-of",
        Refused(
            "a cluster replicates by itself (docs/clusters.md); to migrate, send REPLICAOF to the running node (docs/migrating.md)",
        ),
    ),
    ("sentinel", Refused("each node acts as a Sentinel with --sentinel-port (docs/clients.md)")),
    ("password", Refused("use --requirepass, or better --requirepass-file")),
    (
        "unixsocketgroup",
        Refused("the socket has the group of the process, or of a setgid directory"),
    ),
    (
        "tls-ciphers tls-ciphersuites",
        Refused("the cipher suites are fixed: AES-GCM and ChaCha20 with forward secrecy"),
    ),
    (
        "tls-*-pass tls-ca-cert-dir tls-auth-clients-user",
        Refused("TLS takes unencrypted PEM files, and certificates name no users (docs/tls.md)"),
    ),
    (
        "aof?* auto-aof-* appendfilename appenddirname no-appendfsync-on-rewrite rdb* \
         dbfilename=dump.rdb dbfilename= stop-writes-on-bgsave-error",
        Unnecessary(JOURNALED),
    ),
    (
        "dbfilename",
        Refused(
            "SAVE writes dump.rdb in the data directory. If Redis has data in this file, import it (docs/migrating.md)",
        ),
    ),
    (
        "min-*-to-write",
        Refused(
            "a cluster's writes wait for a majority of their replicas, and a standalone node has none (docs/clusters.md)",
        ),
    ),
    (
        "*-read-only *-serve-stale-data",
        Refused(
            "a node that follows Redis refuses writes, and serves reads while its link is down",
        ),
    ),
    (
        "cluster-enabled cluster-announce-bus-port cluster-announce-human-nodename",
        Unsupported("see docs/clusters.md for forming a cluster"),
    ),
    ("*-announce-*", Refused("give the address that clients are told with --announce HOST:PORT")),
    (
        "cluster-config-* cluster-node-* cluster-replica-* cluster-slave-* cluster-allow-* \
         cluster-migration-* cluster-require-* cluster-link-* cluster-preferred-* cluster-port \
         cluster-slot-* cluster-databases cluster-blacklist-* cluster-manual-* \
         cluster-compatibility-* repl-* replica-* slave-* min-*-max-lag \
         dual-channel-* slot-migration-* propagation-*",
        Unnecessary("Quorate has its own replication"),
    ),
    (
        "daemonize supervised pidfile oom-score-adj *cpulist",
        Unsupported("the node stays in the foreground, and leaves this to a service manager"),
    ),
    (
        "logfile syslog-* log-format log-timestamp-format",
        Unsupported("the log goes to standard error"),
    ),
    ("databases", Refused("there are always 16")),
    ("tcp-backlog", Unnecessary("the backlog is the system's maximum")),
    ("tcp-keepalive", Unsupported("probes begin after 300 s")),
    ("maxmemory-clients", Refused(FIXED_LIMIT)),
    ("locale-collate", Refused("strings are always compared by their bytes")),
    (
        "bind-source-addr socket-mark-id",
        Refused("the system chooses the address and route of outgoing connections"),
    ),
    ("import-mode", Refused("keys expire and are evicted during an import too")),
    (
        "shutdown-on-*",
        Refused("a signal always stops the node cleanly, and only SHUTDOWN SAVE writes dump.rdb"),
    ),
    (
        "lua-time-limit busy-reply-threshold",
        Unsupported("scripts have other limits (docs/scripting.md)"),
    ),
    (
        "loadmodule enable-* commandlog-* slowlog-entry-* backup* rdma-* mptcp \
         gopher-enabled shutdown-* hash-seed",
        Unsupported("Quorate has no equivalent"),
    ),
    (
        "active* lazy* lfu-* maxmemory-samples maxmemory-eviction-* hz dynamic-hz \
         always-show-logo *proc-title* crash-* disable-thp jemalloc-* oom-score-adj-values \
         list-compress-depth latency-tracking* io-threads-* ignore-warnings sanitize-* \
         lua-replicate-commands max-new-* prefetch-* lookahead array-* vset-* key-memory-* \
         hide-user-data-from-log extended-redis-compatibility tls-session-* tls-dh-* \
         tls-prefer-* tls-auto-reload-* hash-*-template-* off-cpu-tracking server-thread*",
        Unnecessary("tuning of Redis' internals"),
    ),
];

pub(super) const JOURNALED: &str =
    "every write is journaled, and only `durability` decides when it is synced";

pub(super) const FIXED_LIMIT: &str = "this limit is fixed, and CONFIG GET shows it";

pub(super) fn treatment(name: &str, value: &str) -> Option<Treatment> {
    let matches = |pattern: &str| {
        let (pattern, only) = pattern.split_once('=').unwrap_or((pattern, value));
        glob(pattern.as_bytes(), name.as_bytes()) && only.eq_ignore_ascii_case(value)
    };
    CATALOG.iter().find(|(patterns, _)| patterns.split(' ').any(matches)).map(|it| it.1)
}

pub(in crate::config) fn is_directive(name: &str) -> bool {
    treatment(&name.to_ascii_lowercase(), "").is_some()
}

/// Parts of names that suggest a promise about access or data.
const PROTECTIVE: &str = "tls ssl cert crypt acl auth pass user role bind protect secur allow deny \
                          restrict perm only sync durab persist storage save flush";

/// The treatment of a file's directive that the catalog lacks. Redis adds some with every release,
/// and most only tune it.
pub(super) fn treatment_of_unknown(name: &str) -> Treatment {
    let is_name = name.starts_with(|it: char| it.is_ascii_alphabetic())
        && name.chars().all(|it| it.is_ascii_alphanumeric() || "-_.".contains(it));
    let binding = CATALOG.iter().filter(|it| matches!(it.1, Translated | Refused(_)));
    let mut names = binding.flat_map(|it| it.0.split(' '));
    if !is_name || names.any(|known| strsim::osa_distance(name, known) <= 1 + known.len() / 8) {
        Refused("no such directive is known; check its spelling")
    } else if PROTECTIVE.split(' ').any(|word| name.contains(word)) {
        Refused("no such directive is known, and it might restrict access or protect data")
    } else {
        Unsupported("unknown to Quorate")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_directive_is_refused_if_it_might_promise_something() {
        let is_refused = |name| matches!(treatment_of_unknown(name), Refused(_));
        for name in ["requirpas", "maxmemroy", "bnid", "tls-expected-peer-name", "+@all", "fsync"] {
            assert!(is_refused(name), "{name}");
        }
        for name in ["priority-subnets", "hotkeys-top-k", "search-timeout", "search.workers"] {
            assert!(!is_refused(name), "{name}");
        }
    }
}
