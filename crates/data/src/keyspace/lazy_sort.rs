//! Incremental quicksort: sorts numbers only as far as they are consumed.

/// A range of this length is sorted at once.
const SORTED_LEN: usize = if cfg!(test) { 4 } else { 4_096 };

/// Yields numbers in ascending order.
#[derive(Debug)]
pub(super) struct LazySort {
    numbers: Vec<u64>,
    next: usize,
    sorted_until: usize,
    /// The ends of the unsorted ranges, the nearest last. No range has a number above a later one's.
    ends: Vec<usize>,
}

impl LazySort {
    pub(super) fn new(numbers: Vec<u64>) -> Self {
        Self { ends: vec![numbers.len()], numbers, next: 0, sorted_until: 0 }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.next == self.numbers.len()
    }

    /// Returns the next numbers. If there are none, [`Self::sort_some`] is due.
    pub(super) fn sorted(&self) -> &[u64] {
        &self.numbers[self.next..self.sorted_until]
    }

    /// Consumes the next number and its repetitions among the sorted ones.
    pub(super) fn advance(&mut self) {
        let sorted = self.sorted();
        self.next += sorted.iter().take_while(|it| **it == sorted[0]).count();
    }

    /// Sorts or halves the nearest range, and returns its length.
    pub(super) fn sort_some(&mut self) -> usize {
        let Some(&end) = self.ends.last() else { return 0 };
        let range = &mut self.numbers[self.sorted_until..end];
        if range.len() > SORTED_LEN {
            range.select_nth_unstable(range.len() / 2);
            self.ends.push(self.sorted_until + range.len() / 2);
        } else {
            range.sort_unstable();
            self.sorted_until = end;
            self.ends.pop();
        }
        range.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_number_comes_in_order() {
        let mut prng = quorate_base::Prng::new(1);
        for len in 0..100 {
            let mut numbers = Vec::from_iter((0..len).map(|_| prng.below(60)));
            let (mut lazy, mut got) = (LazySort::new(numbers.clone()), Vec::new());
            while !lazy.is_empty() {
                got.extend(lazy.sorted().first());
                if lazy.sorted().is_empty() { _ = lazy.sort_some() } else { lazy.advance() }
            }
            numbers.sort_unstable();
            [&mut numbers, &mut got].into_iter().for_each(Vec::dedup);
            assert_eq!(got, numbers);
        }
    }
}
