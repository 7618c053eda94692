//! Residency rules for the tools that carry data themselves: restore, import and drill.

use crate::args::At;
use crate::connection::{Session, StatusError, ask_any};
use clap::Args;
use quorate_cluster::{ClusterMap, Space, regions};
use quorate_data::database;
use quorate_resp::{ErrorCode, Value, write_request};
use std::time::Duration;

/// A search reads the names of all keys in other databases.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(3_600);

/// Where a tool puts data.
#[derive(Clone, Debug, Default, Args)]
pub struct Destination {
    /// Region of this machine; required for data of strict spaces
    #[arg(long, value_name = "NAME", value_parser = regions::parse_one)]
    pub region: Option<String>,
    /// Let the data of strict spaces leave their regions
    #[arg(long)]
    pub release: bool,
}

impl Destination {
    /// Returns the region; empty if none was given.
    pub fn region(&self) -> &str {
        self.region.as_deref().unwrap_or_default()
    }

    /// Whether the operator overrides the space's rule.
    pub fn releases(&self, space: &Space) -> bool {
        self.release && space.forbids(self.region())
    }

    /// Fails unless the data of all these spaces may be here.
    pub fn check<'a>(&self, mut spaces: impl Iterator<Item = &'a Space>) -> Result<(), String> {
        let Some(space) = spaces.find(|it| it.forbids(self.region()) && !self.release) else {
            return Ok(());
        };
        Err(format!(
            "RESIDENCY {}: run this there and say so with --region, or let its data leave with \
             --release",
            space.describe_rule()
        ))
    }
}

/// The spaces of a cluster, as one node knows them.
#[derive(Clone, Debug, Default)]
pub struct Rules {
    /// A map that has at least the spaces.
    pub map: ClusterMap,
    /// The node's region.
    pub region: String,
    /// The reply to `QUORATE ARCHIVE DATABASES`: for each number, the database that has it now.
    pub databases: Vec<u8>,
}

impl Rules {
    /// Asks a node. There are no spaces if it is standalone or older, or the user lacks the permission.
    pub fn ask(session: &mut Session) -> Result<Self, StatusError> {
        let mut ask = |verb| {
            let mut request = Vec::new();
            write_request(&mut request, &["QUORATE", "ARCHIVE", verb]);
            session.send(&request)?;
            session.receive_value().map(|reply| match reply {
                Value::Bulk(bytes) => bytes,
                _ => Vec::new(),
            })
        };
        let Some(map) = ClusterMap::decode(&ask("RULES")?) else { return Ok(Self::default()) };
        let region = map.nodes.values().next().map(|own| own.region.clone()).unwrap_or_default();
        Ok(Self { map, region, databases: ask("DATABASES")? })
    }

    /// Returns the space of a key in the database with this number, if it is strict.
    pub fn strict_space(&self, number: u64, name: &[u8]) -> Option<&Space> {
        self.map.rules().next()?;
        let database = char::from(*self.databases.get(number as usize)?).to_digit(16)?;
        let space = self.map.space_covering(&database::key(database as u8, name));
        space.filter(|space| space.residency.is_some())
    }

    /// Returns the number by which clients select a database.
    pub fn number_of(&self, database: u8) -> Option<usize> {
        self.databases.iter().position(|it| char::from(*it).to_digit(16) == Some(database.into()))
    }

    /// Returns a warning if `SWAPDB` has given a database another number than its space's name suggests.
    pub fn check_number(&self, space: &Space) -> Result<(), String> {
        match self.number_of(space.database()) {
            Some(number) if number != usize::from(space.database()) && !space.prefix.is_empty() => {
                Err(format!(
                    "after SWAPDB, space '{}' is in database {number}, NOT {}; `database:N` selects a space by its number",
                    space.name,
                    space.database()
                ))
            }
            _ => Ok(()),
        }
    }

    /// Fails if the key must not be sent to the node.
    pub fn check_key(&self, number: u64, name: &[u8]) -> Result<(), String> {
        if let Some(space) = self.strict_space(number, name).filter(|it| it.forbids(&self.region)) {
            return Err(format!("RESIDENCY {}; connect to a node there", space.describe_rule()));
        }
        Ok(())
    }
}

/// Describes the keys with a strict prefix that another database has, if any. Release 0.2.0 could enforce a
/// rule despite them.
pub fn stranded_keys(at: &At) -> Result<Option<String>, String> {
    let Err(error) = ask_any(at, &["QUORATE", "RESIDENCY", "SEARCH"], SEARCH_TIMEOUT) else {
        return Ok(None);
    };
    match error.reply().map(ErrorCode::of) {
        Some(ErrorCode::Residency) => Ok(Some(error.to_string())),
        // There is no ledger.
        Some(ErrorCode::Err) => Ok(None),
        _ => Err(format!("other databases were not searched for strict keys: {error}")),
    }
}
