//! Per-space outcomes of requests from this node's clients, counted by the gateways.

use super::TrafficStatus;
use quorate_base::SpaceId;

/// Prefixes of errors that come from the cluster rather than from the command.
const REFUSALS: [&[u8]; 6] =
    [b"-NOQUORUM", b"-UNKNOWN", b"-TRYAGAIN", b"-MISCONF", b"-OOM", b"-READONLY"];

/// Counters since the start, by the id of the space.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Traffic(Vec<TrafficStatus>);

impl Traffic {
    /// Counts a reply, with its latency if it is for a write.
    #[inline]
    pub fn count(&mut self, space: SpaceId, reply: &[u8], write_us: Option<u64>) {
        let counted = self.at(usize::from(space));
        if reply.first() == Some(&b'-') && REFUSALS.iter().any(|word| reply.starts_with(word)) {
            counted.refused += 1;
            return;
        }
        counted.answered += 1;
        if let Some(us) = write_us {
            counted.writes += 1;
            counted.write_us += us;
        }
    }

    pub(super) fn of(&self, space: SpaceId) -> TrafficStatus {
        self.0.get(usize::from(space)).copied().unwrap_or_default()
    }

    /// Adds what another worker counted.
    pub(super) fn add(&mut self, other: &Self) {
        for (space, more) in other.0.iter().enumerate() {
            *self.at(space) += *more;
        }
    }

    fn at(&mut self, space: usize) -> &mut TrafficStatus {
        if self.0.len() <= space {
            self.0.resize(space + 1, TrafficStatus::default());
        }
        &mut self.0[space]
    }
}

impl std::ops::AddAssign for TrafficStatus {
    fn add_assign(&mut self, more: Self) {
        self.answered += more.answered;
        self.refused += more.refused;
        self.writes += more.writes;
        self.write_us += more.write_us;
    }
}
