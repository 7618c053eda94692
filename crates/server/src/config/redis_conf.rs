//! Recognises a `redis.conf` and suggests the equivalent Quorate settings.

use quorate_base::units;
use quorate_data::eviction::Eviction;
use std::fmt::Write as _;

/// Directives that identify a `redis.conf`.
const KNOWN: [&str; 12] = [
    "port",
    "bind",
    "dir",
    "save",
    "maxmemory",
    "appendonly",
    "appendfsync",
    "requirepass",
    "protected-mode",
    "daemonize",
    "dbfilename",
    "cluster-enabled",
];

/// Returns the equivalent settings; `None` if `text` is not a Redis configuration.
pub(super) fn translate(text: &str) -> Option<String> {
    let lines =
        text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
    let words: Vec<(String, &str)> = lines
        .map(|line| line.split_once(char::is_whitespace).unwrap_or((line, "")))
        .map(|(name, value)| (name.to_ascii_lowercase(), value.trim().trim_matches('"')))
        .collect();
    let has_equals = words.iter().any(|(_, value)| value.starts_with('='));
    if has_equals || !words.iter().any(|(name, _)| KNOWN.contains(&&**name)) {
        return None;
    }
    // The last occurrence wins.
    let value =
        |name: &str| words.iter().rev().find(|(known, _)| known == name).map(|(_, value)| *value);
    let mut out = String::from("The equivalent Quorate settings are:\n");
    let port = value("port").and_then(|port| port.parse::<u16>().ok()).unwrap_or(6379);
    let host =
        value("bind").and_then(|hosts| hosts.split_whitespace().next()).unwrap_or("127.0.0.1");
    let host = match host.trim_start_matches('-') {
        "*" => "0.0.0.0".to_owned(),
        host if host.contains(':') => format!("[{host}]"),
        host => host.to_owned(),
    };
    let _ = write!(out, "\n  listen = \"{host}:{port}\"");
    if let Some(bytes) = value("maxmemory").and_then(units::size).filter(|bytes| *bytes > 0) {
        let policy = value("maxmemory-policy").and_then(|name| Eviction::named(name.as_bytes()));
        let _ = match policy.filter(|policy| *policy != Eviction::Never) {
            Some(policy) => {
                write!(out, "\n  max_size = \"{bytes}\"\n  eviction = \"{}\"", policy.name())
            }
            None => write!(out, "\n  memory = \"{bytes}\""),
        };
    }
    match value("appendfsync") {
        Some("always") => out += "\n  durability = \"sync\"",
        Some(_) => {
            out += "\n  durability = \"relaxed\"     # on disk within a second, as with everysec";
        }
        None => {}
    }
    if value("requirepass").is_some() {
        out += "\n  requirepass_file = \"FILE\"   # with the password as its only line";
    }
    if value("requirepass").is_some() || words.iter().any(|(name, _)| name == "user") {
        out += "\n\nUsers and passwords are kept with the data: docs/users.md.";
    }
    if value("tls-port").is_some() || value("tls-cert-file").is_some() {
        out += "\n\nTLS: docs/tls.md.";
    }
    Some(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_redis_conf_is_translated() {
        let text = "# Redis\nbind * -::*\nport 6380\nmaxmemory 4gb\nappendfsync everysec\nrequirepass \"secret\"\n";
        let told = translate(text).unwrap();
        for part in
            ["listen = \"0.0.0.0:6380\"", "memory = \"4294967296\"", "\"relaxed\"", "users.md"]
        {
            assert!(told.contains(part), "{told}");
        }
        assert!(
            told.contains("requirepass_file") && !told.contains("secret"),
            "passwords are not repeated"
        );
        let told = translate(&format!("{text}maxmemory-policy allkeys-lru\n")).unwrap();
        assert!(told.contains("max_size = \"4294967296\"\n  eviction = \"allkeys-lru\""), "{told}");
        assert_eq!(translate("port = 6380"), None);
        assert_eq!(translate("what is this"), None);
    }
}
