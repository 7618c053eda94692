//! Warns of a clock that can hide a pause of the machine, and so prolong a leader's lease.

use crate::args::Reads;

const CURRENT: &str = "/sys/devices/system/clocksource/clocksource0/current_clocksource";

/// Call this when a node starts in a cluster, or founds one.
pub(crate) fn check(reads: Reads) {
    if risks_stale_reads(reads, &std::fs::read_to_string(CURRENT).unwrap_or_default()) {
        tracing::warn!(
            "the clock source is kvm-clock, which can hide a pause of this virtual machine, and reads \
             may then be stale. If the host pauses or migrates it, start all nodes with --reads \
             majority (docs/durability.md)"
        );
    }
}

fn risks_stale_reads(reads: Reads, source: &str) -> bool {
    matches!(reads, Reads::Lease) && source.trim() == "kvm-clock"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_leases_on_kvm_clock_are_at_risk() {
        assert!(risks_stale_reads(Reads::Lease, "kvm-clock\n"));
        assert!(!risks_stale_reads(Reads::Majority, "kvm-clock\n"));
        assert!(!risks_stale_reads(Reads::Lease, "tsc\n"));
    }
}
