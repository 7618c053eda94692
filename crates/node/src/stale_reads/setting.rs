//! Which staleness bound applies to a connection, and which commands it covers.

use crate::cluster::SpaceKind;
use crate::cluster::locality::STALE_MS_MAX;
use crate::topology::Topology;
use quorate_base::{Millis, ShardId, units};
use quorate_data::command::flag;
use quorate_data::{Spec, database};

/// A connection's sources of a bound, in order of precedence.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Staleness {
    /// Set by `QUORATE STALE`.
    pub(crate) own: Option<Setting>,
    pub(crate) user: Option<Setting>,
    /// The connection has sent `READONLY`, and so accepts the bound of a space.
    pub(crate) is_readonly: bool,
}

/// The argument of `QUORATE STALE` or of the ACL rule `stale=`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Setting {
    Off,
    Within(Millis),
}

impl Setting {
    /// `default` gives `None`. A bound of 0 allows no staleness, and so means `Off`.
    pub(crate) fn parse(text: &[u8]) -> Result<Option<Self>, &'static str> {
        match units::duration_ms(&String::from_utf8_lossy(text), Some(1)) {
            _ if text.eq_ignore_ascii_case(b"default") => Ok(None),
            _ if text.eq_ignore_ascii_case(b"off") => Ok(Some(Self::Off)),
            Ok(0) => Ok(Some(Self::Off)),
            Ok(ms @ ..=STALE_MS_MAX) => Ok(Some(Self::Within(ms))),
            _ => Err("expected OFF, DEFAULT, milliseconds or a duration such as 2s, of at most 1h"),
        }
    }

    /// Returns the value of the ACL rule.
    pub(crate) fn text(self) -> String {
        self.bound_ms().map_or("off".into(), |ms| format!("{ms}ms"))
    }

    fn bound_ms(self) -> Option<Millis> {
        match self {
            Self::Off => None,
            Self::Within(ms) => Some(ms),
        }
    }
}

impl Staleness {
    /// Returns the setting that overrides those of spaces.
    pub(crate) fn setting(self) -> Option<Setting> {
        self.own.or(self.user)
    }
}

/// Returns the bound of a connection's reads in a shard.
#[inline]
pub(crate) fn bound_ms(
    topology: &Topology,
    staleness: &Staleness,
    shard: ShardId,
) -> Option<Millis> {
    let bound_ms = match staleness.setting() {
        Some(setting) => setting.bound_ms()?,
        None => {
            let space = topology.cluster_map()?.space_of(shard)?;
            let applies = space.locality.stale_for_all || staleness.is_readonly;
            space.locality.stale_ms.filter(|_| applies)?
        }
    };
    match topology.kind(shard) {
        SpaceKind::Strong => Some(bound_ms),
        SpaceKind::Eventual => None,
    }
}

/// Whether a follower can execute a command.
pub(crate) fn is_eligible(spec: &Spec, args: &[&[u8]]) -> bool {
    const EXCLUDED: u32 =
        flag::WRITES | flag::COUNTS_AS_WRITE | flag::BLOCKING | flag::SCRIPT | flag::INTERNAL;
    spec.flags & (flag::READONLY | EXCLUDED) == flag::READONLY
        // These exist for the access statistics, which the leader keeps.
        && !matches!(spec.name, "object" | "touch")
        // Reading an escaped key may rename it.
        && args.iter().all(|arg| database::unescape(arg).len() == arg.len())
}
