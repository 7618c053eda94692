//! Helpers that the tests of several crates share.

/// Returns endless damaged copies of a sample, the same in every run.
pub fn damaged_copies(sample: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    let seed = sample.iter().fold(0_u64, |sum, byte| sum.rotate_left(5) ^ u64::from(*byte));
    let mut prng = crate::prng::Prng::new(seed);
    std::iter::repeat_with(move || {
        let mut bytes = sample.to_vec();
        for _ in 0..=prng.below(3) {
            let at = prng.below(bytes.len() as u64 + 1) as usize;
            let mut new = Vec::new();
            match prng.below(4) {
                0 => crate::codec::put_varint(&mut new, u64::MAX >> (prng.below(3) * 16)),
                1 => new.push(prng.below(40) as u8),
                2 => new.push(prng.next_u64() as u8),
                _ => {}
            }
            bytes.splice(at..bytes.len().min(at + prng.below(3) as usize), new);
        }
        bytes
    })
}
