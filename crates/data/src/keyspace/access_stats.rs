//! Last access time and access frequency of a key, for eviction.
//!
//! ```text
//! usually        seconds u32, wrapping
//! with counts    seconds / 256 in the upper 24 bits │ frequency u8
//! ```
//!
//! The time stays accurate to 256 seconds across a change of policy. The frequency is Redis'
//! logarithmic LFU counter: it saturates after about a million accesses and decays by one per
//! minute.

use crate::keyspace::seconds;
use quorate_base::Millis;

/// Initial frequency, so that a new key is not evicted first.
const FREQUENCY_AT_FIRST: u8 = 5;

/// Redis' `lfu-log-factor`: higher values slow the counter's growth.
const LOG_FACTOR: u64 = 10;

/// Low bits of the time that the frequency replaces.
const FREQUENCY_BITS: u32 = 8;

/// Encodes and decodes the access stamps of a shard's keys.
#[derive(Debug, Default)]
pub(crate) struct Uses {
    counts: bool,
    /// When counting began. Older stamps have no frequency.
    since: u32,
    /// State of a cheap pseudo-random generator.
    draw: u64,
}

/// How much a key is used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Usage {
    /// Seconds since the last access.
    Idle(u32),
    /// The LFU counter.
    Frequency(u8),
}

impl Uses {
    /// Turns frequency counting on or off.
    pub(crate) fn count(&mut self, counts: bool, now: Millis) {
        if self.counts != counts {
            (self.counts, self.since) = (counts, seconds(now));
        }
    }

    /// Returns the stamp after an access. `before` is 0 for a new key.
    #[inline]
    pub(crate) fn used(&mut self, now: Millis, before: u32) -> u32 {
        if self.counts { self.used_again(seconds(now), before) } else { seconds(now) }
    }

    /// Returns the stamp after a change whose access was already counted.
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

    /// Decodes a stamp as OBJECT reports it.
    pub(crate) fn usage(&self, now: Millis, noted: u32) -> Usage {
        let now = seconds(now);
        if self.counts {
            Usage::Frequency(self.frequency(now, noted))
        } else {
            Usage::Idle(now.wrapping_sub(noted))
        }
    }

    /// Returns the seconds since the last access; 0 if the clock has gone back.
    pub(crate) fn idle(&self, now: Millis, noted: u32) -> u32 {
        let mask = if self.counts { u32::MAX << FREQUENCY_BITS } else { u32::MAX };
        (seconds(now) & mask).saturating_sub(noted & mask)
    }

    /// Orders keys by their use, the least used first.
    pub(crate) fn rank(&self, now: Millis, noted: u32) -> u64 {
        let now = seconds(now);
        let frequency = if self.counts { self.frequency(now, noted) } else { 0 };
        u64::from(frequency) << 32 | u64::from(u32::MAX - now.wrapping_sub(noted))
    }

    /// Encodes `usage` as a stamp, or returns `None` if the policy does not track it.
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
