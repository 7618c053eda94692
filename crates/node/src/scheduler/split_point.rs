//! Finds the split point that divides a shard evenly.
//!
//! The middle slot will not do, because slots are uneven: keys with the same `{tag}` share one, and
//! two large tenants may both be in the upper half. So the leader reports the median of the
//! requests, from a sample, or of the data, from its table's files. A split point is the first slot
//! of the upper half.

use crate::executor::keys_of;
use crate::shards::Shards;
use quorate_base::ShardId;
use quorate_base::slot::slot_of;
use quorate_data::Spec;
/// One in this many commands is sampled. It is prime because workloads are periodic.
pub(crate) const COMMANDS_PER_SAMPLE: u64 = 61;

/// The range of sample sizes: fewer would be a guess, and more would not help.
const SLOTS_MIN: usize = 32;
const SLOTS_MAX: usize = 512;

/// A sample of request slots, spread evenly over time.
#[derive(Debug, Default)]
pub(crate) struct Requests {
    slots: Vec<u16>,
    looks: u32,
    /// One in this many observations is kept; 0 means 1.
    every: u32,
}

impl Requests {
    /// Observes one request.
    pub(crate) fn note(&mut self, slot: u16) {
        self.looks += 1;
        if !self.looks.is_multiple_of(self.every.max(1)) {
            return;
        }
        if self.slots.len() == SLOTS_MAX {
            let mut at = 0;
            self.slots.retain(|_| {
                at += 1;
                at % 2 == 0
            });
            self.every = 2 * self.every.max(1);
        }
        self.slots.push(slot);
    }

    /// Returns the split point, or `None` if the sample is too small.
    pub(crate) fn cut(mut self) -> Option<u16> {
        if self.slots.len() < SLOTS_MIN {
            return None;
        }
        self.slots.sort_unstable();
        let all = self.slots.len();
        let below = |cut: u16| self.slots.partition_point(|slot| *slot < cut);
        let cuts = self.slots.iter().flat_map(|slot| [*slot, slot + 1]);
        cuts.min_by_key(|cut| below(*cut).abs_diff(all - below(*cut)))
    }
}

/// Returns the split point of `first..=last`, given the bytes `below` each slot. Returns `None` if
/// there is no data or only one slot.
pub(crate) fn split_point_by_bytes(
    first: u16,
    last: u16,
    below: impl Fn(u16) -> u64,
) -> Option<u16> {
    let all = below(last + 1);
    let (mut low, mut high) = (first, last);
    // Find the last split point with less than half of the bytes below it.
    while low < high {
        let middle = high - (high - low) / 2;
        if below(middle) < all.div_ceil(2) {
            low = middle;
        } else {
            high = middle - 1;
        }
    }
    let cuts = [low, low + 1].into_iter().filter(|cut| (first + 1..=last).contains(cut));
    cuts.filter(|_| all > 0).min_by_key(|cut| below(*cut).abs_diff(all - below(*cut)))
}

impl Shards {
    /// Samples the slot of a command, for the shard's split point.
    #[inline]
    pub(crate) fn sample_keys(&mut self, shard: ShardId, spec: &Spec, args: &[&[u8]]) {
        let slot = &mut self[shard];
        if slot.commands.is_multiple_of(COMMANDS_PER_SAMPLE)
            && let Some(replica) = &mut slot.replica
            && let Some(key) = keys_of(spec, args).first()
        {
            replica.meter.look(slot_of(quorate_data::database::unescape(key)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_base::Prng;

    /// Returns the split point after `requests` requests. Each `hot` slot gets its percentage, and
    /// the rest go to `others`.
    fn cut(requests: u32, hot: &[(u16, u64)], others: std::ops::Range<u16>) -> Option<u16> {
        let (mut prng, mut sample) = (Prng::new(7), Requests::default());
        for _ in 0..requests {
            let mut at = prng.below(100);
            let slot = hot.iter().find(|(_, share)| {
                let is_it = at < *share;
                at = at.saturating_sub(*share);
                is_it
            });
            let any = others.start + prng.below(u64::from(others.end - others.start)) as u16;
            sample.note(slot.map_or(any, |(slot, _)| *slot));
        }
        assert!(sample.slots.len() <= SLOTS_MAX);
        sample.cut()
    }

    #[test]
    fn hot_slots_are_parted_wherever_they_are() {
        assert_eq!(cut(20, &[], 0..1_000), None);
        for requests in [100, 1_000, 100_000] {
            let parted = cut(requests, &[(900, 50), (910, 50)], 0..1_000).unwrap();
            assert!((901..=910).contains(&parted), "{parted}");
            // The slots below a single hot one are split off, except for a few nearly idle ones.
            let alone = cut(requests, &[(900, 60)], 0..1_000).unwrap();
            assert!((800..=900).contains(&alone), "{alone}");
        }
        let even = cut(100_000, &[], 0..1_000).unwrap();
        assert!((400..600).contains(&even), "{even}");
    }

    #[test]
    fn a_sample_is_of_the_whole_time() {
        let mut sample = Requests::default();
        (0..9_000).for_each(|n| sample.note(n / 1_000));
        let mut of_each = [0; 9];
        sample.slots.iter().for_each(|slot| of_each[usize::from(*slot)] += 1);
        let (least, most) = (of_each.iter().min().unwrap(), of_each.iter().max().unwrap());
        assert!(*least > 0 && most - least <= 2, "{of_each:?}");
    }

    #[test]
    fn the_split_point_halves_the_bytes() {
        for (sizes, cut) in [
            (&[1, 1, 1, 1][..], Some(12)),
            (&[0, 0, 5, 5], Some(13)),
            (&[5, 5, 0, 0], Some(11)),
            (&[9, 1, 1, 1], Some(11)),
            (&[1, 1, 1, 9], Some(13)),
            (&[1, 9, 2, 0], Some(12)),
            (&[3, 9, 0, 0], Some(11)),
            (&[0, 0, 0, 0], None),
            (&[7], None),
        ] {
            let below = |slot: u16| sizes[..usize::from(slot - 10)].iter().sum();
            assert_eq!(split_point_by_bytes(10, 9 + sizes.len() as u16, below), cut, "{sizes:?}");
        }
    }
}
