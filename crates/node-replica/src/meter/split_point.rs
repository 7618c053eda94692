//! Finds the split point that divides a shard evenly.
//!
//! The middle slot will not do, because slots are uneven: keys with the same `{tag}` share one, and
//! two large tenants may both be in the upper half. So the leader reports the median of the
//! requests' cost, from a sample, or of the data, from its table's files. A split point is the first
//! slot of the upper half.

use quorate_placement::Division;

/// The range of sample sizes: fewer would be a guess, and more would not help.
const SAMPLE_MIN: usize = 32;
const SAMPLE_MAX: usize = 512;

/// What a request costs besides its execution.
const REQUEST_US: u64 = 10;

/// A split for load must leave each half at least the work divided by this.
const HALF_SHARE: u64 = 5;

/// At most one in this many requests may span a split point. Each then costs several times as much.
const SPANNING_SHARE: u64 = 32;

/// The lowest and highest slot of the keys that a request uses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Span(Option<(u16, u16)>);

impl Span {
    pub(crate) fn add(&mut self, slot: u16) {
        let (first, last) = self.0.unwrap_or((slot, slot));
        self.0 = Some((first.min(slot), last.max(slot)));
    }
}

/// A request's place in the order in which a growing sample drops requests, lowest first.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rank(u32);

/// A sample of requests, spread evenly over time. It has all of them until it is full.
#[derive(Debug, Default)]
pub(crate) struct Requests {
    sample: Vec<(Rank, Span, u64)>,
    seen: u64,
    /// The sample has the requests of at least this rank, one in two to that power.
    rank_min: u32,
    /// Whether it ends with the request that was added last.
    has_latest: bool,
}

/// A number of requests, and their cost in microseconds.
type Amount = (u64, u64);

impl Requests {
    /// Counts a request, and returns its rank if the sample wants it.
    #[inline]
    pub(crate) fn select(&mut self) -> Option<Rank> {
        self.seen += 1;
        // Multiples of the golden ratio, unlike a fixed stride, are fair to periodic workloads.
        let rank = self.seen.wrapping_mul(0x9e37_79b9_7f4a_7c15).leading_zeros();
        (rank >= self.rank_min).then_some(Rank(rank))
    }

    /// Adds a selected request. Returns the number of requests that it stands for.
    pub(crate) fn add(&mut self, rank: Rank, span: Span, cost_us: u64) -> u64 {
        let stands_for = 1 << self.rank_min;
        self.sample.push((rank, span, cost_us + REQUEST_US));
        if self.sample.len() >= SAMPLE_MAX {
            self.rank_min += 1;
            self.sample.retain(|(rank, ..)| rank.0 >= self.rank_min);
        }
        self.has_latest = rank.0 >= self.rank_min;
        stands_for
    }

    /// Returns the keys of the request that was added last, unless it has been dropped.
    pub(crate) fn latest(&mut self) -> Option<&mut Span> {
        self.sample.last_mut().filter(|_| self.has_latest).map(|(_, span, _)| span)
    }

    /// Returns what a split would do, and the most even split point that few requests span.
    pub(crate) fn divide(&self) -> (Division, Option<u16>) {
        if self.sample.len() < SAMPLE_MIN {
            return (Division::Unknown, None);
        }
        let keyed = || self.sample.iter().filter_map(|(_, span, us)| Some((span.0?, *us)));
        let starts = Totals::new(keyed().map(|((first, _), us)| (first, us)));
        let ends = Totals::new(keyed().map(|((_, last), us)| (last, us)));
        let (count, all_us) = (self.sample.len() as u64, self.sample.iter().map(|it| it.2).sum());
        let keyed_us = starts.below(u16::MAX).1;
        let is_fair = |us: u64| us * HALF_SHARE >= all_us;
        let (mut best, mut has_two_sides) = (None, false);
        for cut in keyed().flat_map(|((first, last), _)| [first, last, last + 1]) {
            let (started, ended) = (starts.below(cut), ends.below(cut));
            has_two_sides |= is_fair(started.1) && is_fair(keyed_us - ended.1);
            let is_clean = (started.0 - ended.0) * SPANNING_SHARE <= count
                && (started.1 - ended.1) * SPANNING_SHARE <= all_us;
            let smaller_us = ended.1.min(keyed_us - started.1);
            best = best.max(Some((smaller_us, cut)).filter(|_| is_clean && smaller_us > 0));
        }
        match best {
            Some((smaller_us, cut)) if is_fair(smaller_us) => (Division::Even, Some(cut)),
            _ if has_two_sides => (Division::Spanning, None),
            _ => (Division::Concentrated, best.map(|(_, cut)| cut)),
        }
    }
}

/// Slots in ascending order, each with the running total of the costs up to it.
struct Totals(Vec<(u16, u64)>);

impl Totals {
    fn new(costs: impl Iterator<Item = (u16, u64)>) -> Self {
        let (mut costs, mut total) = (Vec::from_iter(costs), 0);
        costs.sort_unstable();
        for (_, us) in &mut costs {
            total += *us;
            *us = total;
        }
        Self(costs)
    }

    fn below(&self, cut: u16) -> Amount {
        let below = &self.0[..self.0.partition_point(|(slot, _)| *slot < cut)];
        (below.len() as u64, below.last().map_or(0, |(_, total)| *total))
    }
}

/// Returns the split point of `first..=last`, given the bytes `below` each slot. Returns `None` if
/// there is no data or only one slot.
pub fn split_point_by_bytes(first: u16, last: u16, below: impl Fn(u16) -> u64) -> Option<u16> {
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

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_base::Prng;

    /// Samples `count` requests. `request` returns the slots and the cost of each.
    fn sample(count: u64, request: impl Fn(u64, &mut Prng) -> (Vec<u16>, u64)) -> Requests {
        let (mut prng, mut requests) = (Prng::new(7), Requests::default());
        for number in 0..count {
            if let Some(rank) = requests.select() {
                let ((slots, cost_us), mut span) = (request(number, &mut prng), Span::default());
                slots.into_iter().for_each(|slot| span.add(slot));
                requests.add(rank, span, cost_us);
            }
        }
        assert!(requests.sample.len() <= SAMPLE_MAX);
        requests
    }

    fn any(prng: &mut Prng) -> u16 {
        prng.below(1_000) as u16
    }

    #[track_caller]
    fn assert_even(requests: &Requests, cuts: std::ops::RangeInclusive<u16>) {
        let (division, cut) = requests.divide();
        assert!(division == Division::Even && cuts.contains(&cut.unwrap()), "{division:?} {cut:?}");
    }

    #[test]
    fn hot_slots_are_parted_wherever_they_are() {
        assert_eq!(sample(20, |_, prng| (vec![any(prng)], 1)).divide(), (Division::Unknown, None));
        for count in [100, 1_000, 100_000] {
            assert_even(&sample(count, |n, _| (vec![900 + 10 * (n % 2) as u16], 1)), 901..=910);
            let one_hot = |n, prng: &mut Prng| (vec![if n % 5 < 3 { 900 } else { any(prng) }], 1);
            assert_even(&sample(count, one_hot), 800..=900);
        }
        assert_even(&sample(100_000, |_, prng| (vec![any(prng)], 1)), 400..=600);
    }

    #[test]
    fn the_cost_is_halved_and_not_the_count() {
        let costly_above_900 = |_, prng: &mut Prng| {
            let slot = any(prng);
            (vec![slot], if slot >= 900 { 10_000 } else { 1 })
        };
        assert_even(&sample(10_000, costly_above_900), 920..=980);
    }

    #[test]
    fn work_in_one_slot_or_in_none_is_not_divided() {
        for costly in [vec![500], vec![]] {
            let request = |n, prng: &mut Prng| match n % 10 {
                0 => (costly.clone(), 5_000),
                _ => (vec![any(prng)], 1),
            };
            assert_eq!(sample(10_000, request).divide().0, Division::Concentrated);
        }
    }

    #[test]
    fn the_split_point_avoids_requests_with_several_keys() {
        let pairs = |one_in: u64, cost_us| {
            sample(10_000, move |n, prng| match n % one_in {
                0 => (vec![0, 999], cost_us),
                _ => (vec![any(prng)], 1),
            })
        };
        assert_eq!(pairs(1, 1).divide(), (Division::Spanning, None));
        assert_eq!(pairs(10, 1).divide(), (Division::Spanning, None));
        assert_eq!(pairs(100, 1_000).divide(), (Division::Spanning, None));
        assert_even(&pairs(100, 1), 400..=600);
        let two_groups =
            |n, _: &mut Prng| (if n % 3 == 0 { vec![10, 90] } else { vec![95, 900] }, 1);
        assert_even(&sample(10_000, two_groups), 91..=95);
    }

    #[test]
    fn a_sample_is_of_the_whole_time() {
        let mut of_each = [0; 9];
        for (_, span, _) in sample(9_000, |n, _| (vec![(n / 1_000) as u16], 1)).sample {
            of_each[usize::from(span.0.unwrap().0)] += 1;
        }
        let (least, most) = (of_each.iter().min().unwrap(), of_each.iter().max().unwrap());
        assert!(*least > 0 && most - least <= 4, "{of_each:?}");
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
