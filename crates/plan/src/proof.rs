//! Predictions beside the simulator's measurements, and when they count as equal.

use crate::latency::Latency;
use serde::Serialize;

/// Latency agrees within this share, or within [`TOLERANCE_MS`].
const TOLERANCE_SHARE: f64 = 0.05;
const TOLERANCE_MS: f64 = 1.0;

/// The result of `--prove`.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Proof {
    /// Where replicas are.
    pub placement: Vec<PlacementProof>,
    /// Latency from each region of users.
    pub latency: Vec<LatencyProof>,
    /// The effect of each single failure.
    pub failures: Vec<FailureProof>,
}

/// Where the shards of a space are.
#[derive(Clone, Debug, Serialize)]
pub struct PlacementProof {
    /// The space.
    pub space: String,
    /// Its shards.
    pub shards: usize,
    /// Those whose voters and readers are spread over the regions as predicted.
    pub as_predicted: usize,
}

/// The latency of a space from a region.
#[derive(Clone, Debug, Serialize)]
pub struct LatencyProof {
    /// The space.
    pub space: String,
    /// The clients' region.
    pub region: String,
    /// The model's figures.
    pub predicted: Latency,
    /// The simulator's.
    pub measured: Latency,
}

/// How long a failure pauses writes; `None` if they do not resume.
#[derive(Clone, Debug, Serialize)]
pub struct FailureProof {
    /// The node, zone or region that loses power.
    pub failure: String,
    /// The space; `None` for the cluster map, whose pause is not predicted.
    pub space: Option<String>,
    /// The model's figure.
    pub predicted_pause_s: Option<f64>,
    /// The simulator's.
    pub measured_pause_s: Option<f64>,
}

impl Proof {
    /// Counts the predictions that the simulator contradicts.
    pub fn mismatches(&self) -> usize {
        let placement = self.placement.iter().map(PlacementProof::agrees);
        let latency = self.latency.iter().map(LatencyProof::agrees);
        placement
            .chain(latency)
            .chain(self.failures.iter().map(FailureProof::agrees))
            .filter(|it| !it)
            .count()
    }
}

impl PlacementProof {
    pub(crate) fn agrees(&self) -> bool {
        self.as_predicted == self.shards
    }
}

impl LatencyProof {
    pub(crate) fn agrees(&self) -> bool {
        let is_near = |predicted: f64, measured: f64| {
            (predicted - measured).abs() <= (TOLERANCE_SHARE * predicted).max(TOLERANCE_MS)
        };
        is_near(self.predicted.read_ms, self.measured.read_ms)
            && is_near(self.predicted.write_ms, self.measured.write_ms)
    }
}

impl FailureProof {
    /// Election timeouts are random, so only the outcome must agree.
    pub(crate) fn agrees(&self) -> bool {
        self.predicted_pause_s.is_some() == self.measured_pause_s.is_some()
    }
}
