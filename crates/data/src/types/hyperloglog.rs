//! HyperLogLogs in eventual spaces: replicas exchange the registers that they raise.
//!
//! Replicas apply these in different orders and must reach the same bytes. So, unlike in Redis, the
//! encoding depends only on the registers and not on their history.

pub(crate) mod registers;

use super::hyperloglog::registers::REGISTERS;
pub(crate) use super::hyperloglog::registers::empty;

/// With more nonzero registers the dense form is used. Each takes up to three bytes in the sparse
/// form.
const SPARSE_REGISTERS_MAX: usize = 1_000;

/// No element raises a register further.
const COUNT_MAX: u8 = 63;

/// Registers with their lower bounds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Raised(Box<[u8]>);

impl Raised {
    pub(crate) fn new(registers: impl Iterator<Item = (usize, u8)>) -> Self {
        let bytes = |(register, count): (usize, u8)| [register as u8, (register >> 8) as u8, count];
        Self(registers.flat_map(bytes).collect())
    }

    pub(crate) fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    pub(crate) fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let raised = Self(bytes.into());
        let is_sound = |(register, count)| register < REGISTERS && (1..=COUNT_MAX).contains(&count);
        (bytes.len().is_multiple_of(3) && raised.registers().all(is_sound)).then_some(raised)
    }

    fn registers(&self) -> impl Iterator<Item = (usize, u8)> {
        let each = self.0.as_chunks().0.iter();
        each.map(|&[low, high, count]| (usize::from(u16::from_le_bytes([low, high])), count))
    }

    /// Returns `value` with these registers raised, or `None` if it is not a HyperLogLog.
    pub(crate) fn add_to(&self, value: &[u8]) -> Option<Vec<u8>> {
        if !registers::is_hyperloglog(value) {
            return None;
        }
        let mut sum = value.to_vec();
        registers::forget_count(&mut sum);
        if !registers::is_dense(value) {
            let mut all: Vec<(usize, u8)> = self.registers().collect();
            registers::for_each_run(value, |run, count| all.extend(run.map(|at| (at, count))))
                .ok()?;
            all.sort_unstable_by_key(|&(register, count)| (register, std::cmp::Reverse(count)));
            all.dedup_by_key(|(register, _)| *register);
            if all.len() <= SPARSE_REGISTERS_MAX && registers::make_sparse(&mut sum, &all) {
                return Some(sum);
            }
            registers::make_dense(&mut sum).ok()?;
        }
        for (register, count) in self.registers() {
            registers::raise(&mut sum, register, count, 0).ok()?;
        }
        Some(sum)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_base::Prng;

    #[test]
    fn the_bytes_do_not_depend_on_the_order() {
        let mut prng = Prng::new(1);
        for count in [0, 10, 900, 1_100, 5_000] {
            let element = |_| registers::observe(&prng.next_u64().to_le_bytes());
            let all: Vec<(usize, u8)> = (0..count).map(element).collect();
            let add =
                |sum: Vec<u8>, some: &[_]| Raised::new(some.iter().copied()).add_to(&sum).unwrap();
            let at_once = add(empty(), &all);
            assert_eq!(all.chunks(7).fold(add(empty(), &[]), add), at_once);
            assert_eq!(all.rchunks(50).fold(add(empty(), &[]), add), at_once);
            assert_eq!(registers::is_dense(&at_once), count > 1_000);
            let mut read = registers::Registers::default();
            read.merge(&at_once).unwrap();
            assert!(read.count().abs_diff(count) <= count / 20, "{} of {count}", read.count());
        }
    }
}
