//! Asks a Redis server for the state of its replication.

use super::login::Login;
use super::server::{Server, refusal};
use quorate_cluster::source_record::address_of;
use quorate_resp::Value;
use std::time::Duration;

/// How long a server may take to state its offset.
/// At the bound: it counts as unreachable.
pub(super) const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// Replicas between a source and its primary.
/// At the bound: a cutover is refused.
const CHAIN_MAX: usize = 16;

/// A source's answer to `INFO replication`.
pub(super) enum Probe {
    Info(String),
    /// It runs, but does not say.
    Refused(String),
    /// It is a replica without a link to this primary, which runs but cannot be compared with it.
    CutOff(String),

    Unreachable,
}

impl Probe {
    pub(super) fn of(address: &str, login: &Login) -> Self {
        let Ok(mut server) = Server::connect(address, login, PROBE_TIMEOUT) else {
            return Self::Unreachable;
        };
        match server.log_in(login).and_then(|()| server.call(&["INFO", "replication"])) {
            Ok(Value::Bulk(text)) => Self::Info(String::from_utf8_lossy(&text).into_owned()),
            Ok(Value::Error(why)) => Self::Refused(refusal(&why)),
            Ok(_) => Self::Refused("its reply to INFO is malformed".into()),
            Err(why) if server.has_answered => Self::Refused(why),
            Err(_) => Self::Unreachable,
        }
    }

    /// If the server is a replica, asks the primary at the top of its chain, which may be ahead.
    pub(super) fn top(self, login: &Login) -> Self {
        let mut own = self;
        for _ in 0..CHAIN_MAX {
            let Some(address) = own.primary() else { break };
            let primary = Self::of(&address, login);
            if own.field("master_replid").is_some_and(|id| primary.continues(id)) {
                own = primary;
                continue;
            }
            let why = match primary {
                // The address may lead elsewhere from here.
                _ if own.field("master_link_status") != Some("down") => break,
                Self::Refused(why) => format!("does not state its offset ({why})"),
                Self::Info(_) => "has another replication history now".into(),
                Self::CutOff(_) | Self::Unreachable => break,
            };
            return Self::CutOff(format!("{address}, which {why}"));
        }
        own
    }

    /// Whether the server has all that was applied up to an offset of this history.
    pub(super) fn contains(&self, id: &str, offset: u64) -> bool {
        let forked_at = || self.field("second_repl_offset")?.parse::<u64>().ok()?.checked_sub(1);
        let end = if self.field("master_replid") == Some(id) { self.offset() } else { forked_at() };
        self.continues(id) && end >= Some(offset)
    }

    pub(super) fn has_answered(&self) -> bool {
        !matches!(self, Self::Unreachable)
    }

    /// Whether the server continues the history with this replication id.
    pub(super) fn continues(&self, id: &str) -> bool {
        ["master_replid", "master_replid2"].iter().any(|name| self.field(name) == Some(id))
    }

    pub(super) fn field(&self, name: &str) -> Option<&str> {
        let Self::Info(text) = self else { return None };
        text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
    }

    /// Includes what a replica has received but not yet applied.
    pub(super) fn offset(&self) -> Option<u64> {
        self.field("slave_read_repl_offset").or(self.field("master_repl_offset"))?.parse().ok()
    }

    /// The address of the server's primary, if it is a replica.
    pub(super) fn primary(&self) -> Option<String> {
        Some(address_of(self.field("master_host")?, self.field("master_port")?.parse().ok()?))
    }

    /// The address of each replica that the server lists, and whether it has just acknowledged.
    pub(super) fn replicas(&self) -> impl Iterator<Item = (String, bool)> {
        let lines = (0..).map_while(|at| self.field(&format!("slave{at}")));
        lines.filter_map(|line| {
            let part = |name| line.split(',').find_map(|it| it.strip_prefix(name));
            let port = part("port=")?.parse().ok().filter(|port| *port > 0)?;
            Some((address_of(part("ip=")?, port), matches!(part("lag="), Some("0" | "1"))))
        })
    }
}
