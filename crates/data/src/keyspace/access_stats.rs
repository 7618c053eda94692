//! When a key was last used, and how often, where a policy of eviction asks for that.
//!
//! ```text
//! usually        seconds u32, wrapping
//! with counts    seconds / 256 in the upper 24 bits │ frequency u8
//! ```
//!
//! So the time is right to 256 seconds whichever way the policy changes. The frequency is Redis':
//! it grows ever more rarely, is full after about a million uses, and sinks by one a minute.

use crate::keyspace::seconds;
use quorate_base::Millis;

/// A key begins with this frequency, so that it is not the first to go.
const FREQUENCY_AT_FIRST: u8 = 5;

/// The higher it is, the more uses it takes until the frequency grows.
const LOG_FACTOR: u64 = 10;

/// Bits of a frequency, which the time lacks.
const FREQUENCY_BITS: u32 = 8;

/// How the uses of a shard's keys are noted.
#[derive(Debug, Default)]
pub(crate) struct Uses {
    counts: bool,
    /// When counting began: what was noted before has no frequency.
    since: u32,
    /// Chance needs no better source here.
    draw: u64,
}

/// How much a key is used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Usage {
    /// Not for so many seconds.
    Idle(u32),
    /// So often.
    Frequency(u8),
}

impl Uses {
    /// Whether frequencies are kept from now on.
    pub(crate) fn count(&mut self, counts: bool, now: Millis) {
        if self.counts != counts {
            (self.counts, self.since) = (counts, seconds(now));
        }
    }

    /// What to note for a key that is used now, and had `before`; 0 for a new one.
    #[inline]
    pub(crate) fn used(&mut self, now: Millis, before: u32) -> u32 {
        if self.counts { self.used_again(seconds(now), before) } else { seconds(now) }
    }

    /// The same where the use was counted already.
    #[inline]
    pub(crate) fn changed(&self, now: Millis, before: u32) -> u32 {
        let now = seconds(now);
        if self.counts { with_frequency(now, self.frequency(now, before)) } else { now }
    }

    #[inline(never)]
    fn used_again(&mut self, now: u32, before: u32) -> u32 {
        let frequency = self.frequency(now, before);
        // A multiplier of Knuth's; its upper bits are good enough.
        self.draw = self.draw.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        let excess = u64::from(frequency.saturating_sub(FREQUENCY_AT_FIRST));
        let grows = before != 0 && (self.draw >> 33).is_multiple_of(excess * LOG_FACTOR + 1);
        with_frequency(now, if grows { frequency.saturating_add(1) } else { frequency })
    }

    fn frequency(&self, now: u32, noted: u32) -> u8 {
        let units =
            |from: u32, to: u32| (to >> FREQUENCY_BITS).wrapping_sub(from >> FREQUENCY_BITS);
        let is_before = units(self.since, noted) > u32::MAX / 2;
        if noted == 0 || is_before {
            return FREQUENCY_AT_FIRST;
        }
        let minutes = (u64::from(units(noted, now)) << FREQUENCY_BITS) / 60;
        (noted as u8).saturating_sub(u8::try_from(minutes).unwrap_or(u8::MAX))
    }

    /// What was noted for a key, as users are told it.
    pub(crate) fn usage(&self, now: Millis, noted: u32) -> Usage {
        let now = seconds(now);
        if self.counts {
            Usage::Frequency(self.frequency(now, noted))
        } else {
            Usage::Idle(now.wrapping_sub(noted))
        }
    }

    /// Orders keys by their use, the least used first.
    pub(crate) fn rank(&self, now: Millis, noted: u32) -> u64 {
        let now = seconds(now);
        let frequency = if self.counts { self.frequency(now, noted) } else { 0 };
        u64::from(frequency) << 32 | u64::from(u32::MAX - now.wrapping_sub(noted))
    }

    /// What to note for a key that comes with this usage; none if that says nothing here.
    pub(crate) fn noted(&self, now: Millis, usage: Usage) -> Option<u32> {
        let now = seconds(now);
        match usage {
            Usage::Idle(idle) if !self.counts => Some(now.wrapping_sub(idle)),
            Usage::Frequency(frequency) if self.counts => Some(with_frequency(now, frequency)),
            _ => None,
        }
    }
}

fn with_frequency(seconds: u32, frequency: u8) -> u32 {
    seconds >> FREQUENCY_BITS << FREQUENCY_BITS | u32::from(frequency)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Millis = 1_700_000_000_000;
    const MINUTE: Millis = 60_000;

    #[test]
    fn a_frequency_grows_ever_more_rarely_and_sinks_with_time() {
        let mut uses = Uses::default();
        uses.count(true, NOW);
        let mut noted = uses.used(NOW, 0);
        assert_eq!(uses.usage(NOW, noted), Usage::Frequency(FREQUENCY_AT_FIRST));
        let mut after = |times: u32| {
            (0..times).for_each(|_| noted = uses.used(NOW, noted));
            let Usage::Frequency(frequency) = uses.usage(NOW, noted) else { panic!() };
            (noted, frequency)
        };
        let ((_, some), (noted, many)) = (after(100), after(9_900));
        assert!((8..=20).contains(&some), "{some} after 100 uses");
        assert!((some + 10..=80).contains(&many), "{many} after 10,000 uses");
        let hour = |n: u64| uses.usage(NOW + n * 60 * MINUTE, noted);
        let Usage::Frequency(later) = hour(1) else { panic!() };
        assert!(later.abs_diff(many.saturating_sub(60)) <= 5, "{later} an hour after {many}");
        assert_eq!(hour(24), Usage::Frequency(0));
    }

    #[test]
    fn times_survive_a_change_of_policy_and_frequencies_begin_with_it() {
        let mut uses = Uses::default();
        let noted = uses.used(NOW, 0);
        uses.count(true, NOW + 10 * MINUTE);
        assert_eq!(uses.usage(NOW + 10 * MINUTE, noted), Usage::Frequency(FREQUENCY_AT_FIRST));
        let noted = uses.used(NOW + 10 * MINUTE, noted);
        uses.count(false, NOW + 20 * MINUTE);
        let Usage::Idle(idle) = uses.usage(NOW + 20 * MINUTE, noted) else { panic!() };
        assert!((600..=856).contains(&idle), "{idle}");
    }
}
