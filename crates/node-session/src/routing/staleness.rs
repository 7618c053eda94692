//! Which staleness bound applies to a connection, and which commands it covers.

use quorate_base::{Millis, ShardId};
use quorate_cluster::SpaceKind;
use quorate_cluster::staleness::Setting;
use quorate_node_context::topology::Topology;

/// A connection's sources of a bound, in order of precedence.
#[derive(Clone, Copy, Debug, Default)]
pub struct Staleness {
    /// Set by `QUORATE STALE`.
    pub own: Option<Setting>,
    pub(crate) user: Option<Setting>,
    /// The connection has sent `READONLY`, and so accepts the bound of a space.
    pub is_readonly: bool,
}

impl Staleness {
    /// Returns the setting that overrides those of spaces.
    pub fn setting(self) -> Option<Setting> {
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
