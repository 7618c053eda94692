//! What a connection has reached: a Quorate node, or another server that speaks the protocol.
//!
//! Quorate's `HELLO` imitates that of Redis. The two differ in `quorate_version` of `INFO`, and in
//! the `QUORATE` command; every release has both.

use quorate_base::text::printable;
use serde_json::Value;
use std::fmt;

/// What the replies so far have shown of a server. It displays as a sentence.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Server {
    address: String,
    /// The product and version that `HELLO` named.
    claimed: Option<String>,
    quorate_version: Option<String>,
    is_foreign: bool,
}

impl Server {
    /// Whether the server is known not to be Quorate.
    pub fn is_foreign(&self) -> bool {
        self.is_foreign
    }

    pub(crate) fn address(&self) -> &str {
        &self.address
    }

    pub(crate) fn at(address: &str) -> Self {
        Self { address: address.into(), claimed: None, quorate_version: None, is_foreign: false }
    }

    pub(crate) fn on_hello(&mut self, reply: &Value) {
        let claimed = reply["server"].as_str().zip(reply["version"].as_str());
        self.claimed = claimed.map(|(name, version)| match name {
            "redis" => format!("Redis {version}"),
            "valkey" => format!("Valkey {version}"),
            _ => format!("{name} {version}"),
        });
    }

    /// Takes the reply to `INFO server`.
    pub(crate) fn on_info(&mut self, info: &str) {
        let version = info.lines().find_map(|line| line.strip_prefix("quorate_version:"));
        self.quorate_version = version.map(str::to_owned);
        self.is_foreign = version.is_none();
    }

    pub(crate) fn mark_foreign(&mut self) {
        self.is_foreign = true;
    }
}

impl fmt::Display for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let product = match (self.is_foreign, &self.claimed, &self.quorate_version) {
            (true, Some(claimed), _) => format!("{claimed}, not Quorate"),
            (true, None, _) => "not Quorate".into(),
            (false, _, Some(version)) => format!("Quorate {version}"),
            (false, _, None) => "Quorate".into(),
        };
        write!(f, "{} is {}", self.address, printable(&product))
    }
}

/// Whether an error reply says that the server lacks a command that every release has.
pub(crate) fn rules_out_quorate(error: &str) -> bool {
    // Redis has quoted the name in two ways, and some servers change its case.
    let name =
        error.strip_prefix("ERR unknown command ").and_then(|rest| rest.split(['\'', '`']).nth(1));
    name.is_some_and(|name| ["QUORATE", "HELLO"].iter().any(|ours| name.eq_ignore_ascii_case(ours)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn info_tells_quorate_from_the_server_that_it_imitates() {
        let mut server = Server::at("db:6379");
        server.on_hello(&json!({"server": "redis", "version": "7.4.0"}));
        assert_eq!(server.to_string(), "db:6379 is Quorate");
        server.on_info("redis_version:7.4.0\r\nquorate_version:0.1.0\r\n");
        assert_eq!(server.to_string(), "db:6379 is Quorate 0.1.0");
        server.on_info("redis_version:7.4.0\r\n");
        assert_eq!(server.to_string(), "db:6379 is Redis 7.4.0, not Quorate");
    }

    #[test]
    fn only_a_missing_command_of_ours_rules_out_quorate() {
        assert!(rules_out_quorate("ERR unknown command 'QUORATE', with args beginning with: 'X'"));
        assert!(rules_out_quorate("ERR unknown command `hello`, with args beginning with: `3`"));
        assert!(!rules_out_quorate("ERR unknown command 'X', with args beginning with: 'QUORATE'"));
        assert!(!rules_out_quorate("ERR unknown subcommand 'X'. Try QUORATE HELP."));
    }
}
