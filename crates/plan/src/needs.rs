//! What a space needs. Users state what they tolerate, never a mechanism.

use crate::failures::Domain;
use crate::geography::Geography;
use crate::units::{self, Parsed, limit};
use crate::words::suggest;
use serde::Serialize;

/// The name of the space without a prefix.
pub(crate) const DEFAULT: &str = "default";

/// The longest staleness bound that a node accepts.
/// At the bound: the plan uses it, which is fresher than required.
const STALE_MS_MAX: f64 = 3_600_000.0;

pub(crate) const NAMES: [&str; 16] = [
    "name",
    "prefix",
    "users",
    "reads",
    "writes",
    "data",
    "value_size",
    "downtime",
    "loss",
    "survive",
    "read_within",
    "write_within",
    "only_in",
    "stale",
    "merge",
    "distrust",
];

/// The needs of one space. `None` and empty lists require nothing.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(crate) struct Needs {
    pub(crate) name: String,
    pub(crate) prefix: String,
    /// The regions where the application runs, in equal parts.
    pub(crate) users: Vec<String>,
    /// Requests per second at the peak.
    pub(crate) reads: f64,
    pub(crate) writes: f64,
    pub(crate) data_gb: f64,
    pub(crate) value_bytes: f64,
    /// The mean per year.
    pub(crate) downtime_s: Option<f64>,
    /// The acknowledged writes that may be lost with a node, or with what must be survived.
    pub(crate) loss_s: Option<f64>,
    pub(crate) survive: Option<Domain>,
    /// The mean in each region of users, while nothing has failed.
    pub(crate) read_within_ms: Option<f64>,
    pub(crate) write_within_ms: Option<f64>,
    pub(crate) only_in: Vec<String>,
    pub(crate) stale_ms: Option<u64>,
    pub(crate) merge: bool,
    pub(crate) distrust: bool,
    /// `stale` is stated as 0.
    #[serde(skip)]
    pub(crate) must_be_fresh: bool,
}

impl Default for Needs {
    fn default() -> Self {
        Self {
            name: DEFAULT.into(),
            prefix: String::new(),
            users: Vec::new(),
            reads: 1_000.0,
            writes: 100.0,
            data_gb: 1.0,
            value_bytes: 200.0,
            downtime_s: None,
            loss_s: None,
            survive: None,
            read_within_ms: None,
            write_within_ms: None,
            only_in: Vec::new(),
            stale_ms: None,
            merge: false,
            distrust: false,
            must_be_fresh: false,
        }
    }
}

impl Needs {
    /// Returns the start of another space's needs: the requirements, without load and concessions.
    pub(crate) fn inherited(&self) -> Self {
        let Self { prefix, reads, writes, data_gb, stale_ms, merge, .. } = Self::default();
        Self {
            name: String::new(),
            prefix,
            reads,
            writes,
            data_gb,
            stale_ms,
            merge,
            must_be_fresh: false,
            ..self.clone()
        }
    }

    pub(crate) fn set(
        &mut self,
        name: &str,
        value: &str,
        geography: &Geography,
    ) -> Result<(), String> {
        if !NAMES.contains(&name) {
            return Err(format!("'{name}' is not a need; {}", suggest(name, &NAMES)));
        }
        let text = if name == "prefix" { value } else { value.trim() };
        self.parse(name, text, geography)
            .map_err(|it| format!("invalid {name} '{value}': expected {it}"))
    }

    fn parse(&mut self, name: &str, text: &str, geography: &Geography) -> Parsed<()> {
        match name {
            "name" => self.name = identifier(text)?,
            "prefix" if !(1..=255).contains(&text.len()) || text.contains(char::is_control) => {
                return Err("1 to 255 printable characters".into());
            }
            "prefix" if text.contains('*') => {
                return Err("what the keys begin with, without '*'".into());
            }
            "prefix" => self.prefix = text.into(),
            "users" => self.users = geography.parse_list(text, false)?,
            "reads" => self.reads = units::rate(text)?,
            "writes" => self.writes = units::rate(text)?,
            "data" => self.data_gb = units::gigabytes(text)?,
            "value_size" => self.value_bytes = units::bytes(text)?,
            "downtime" => self.downtime_s = limit(text, units::downtime)?,
            "loss" => self.loss_s = limit(text, units::seconds)?,
            "survive" => self.survive = survive(text)?,
            "read_within" => self.read_within_ms = limit(text, units::milliseconds)?,
            "write_within" => self.write_within_ms = limit(text, units::milliseconds)?,
            "only_in" => {
                self.only_in =
                    limit(text, |it| geography.parse_list(it, true))?.unwrap_or_default();
            }
            "stale" => {
                let ms = limit(text, units::milliseconds)?.map(|ms| ms.min(STALE_MS_MAX) as u64);
                (self.stale_ms, self.must_be_fresh) = (ms.filter(|ms| *ms > 0), ms == Some(0));
            }
            "merge" => self.merge = units::boolean(text)?,
            "distrust" => self.distrust = units::boolean(text)?,
            _ => unreachable!("{name} is not in NAMES"),
        }
        Ok(())
    }

    pub(crate) fn allows(&self, region: &str) -> bool {
        self.only_in.is_empty() || self.only_in.iter().any(|allowed| allowed == region)
    }
}

/// Parses a name that is valid for a space, a region, a zone and a node alike.
pub(crate) fn identifier(text: &str) -> Parsed<String> {
    let is_valid = text.len() <= 48
        && text.starts_with(|first: char| first.is_ascii_alphanumeric())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    if is_valid { Ok(text.into()) } else { Err("up to 48 letters, digits, '-' and '_'".into()) }
}

fn survive(text: &str) -> Parsed<Option<Domain>> {
    match text.to_lowercase().trim_start_matches("a ") {
        "nothing" | "none" => Ok(None),
        "node" | "machine" | "server" => Ok(Some(Domain::Node)),
        "zone" | "az" | "datacenter" | "datacentre" | "data center" | "dc" => {
            Ok(Some(Domain::Zone))
        }
        "region" => Ok(Some(Domain::Region)),
        _ => Err("nothing, node, zone or region".into()),
    }
}
