//! Helpers that the tests of several crates share.

use crate::hex::hex;

/// Asserts that this build still produces every encoding that a release recorded.
///
/// Each line of `recorded` is a label and the bytes in hexadecimal. Such a file is written once, by
/// the release, and never changes. Samples that it lacks belong to later releases.
pub fn assert_released_bytes(recorded: &str, encodings: impl IntoIterator<Item = Vec<u8>>) {
    let encodings = Vec::from_iter(encodings.into_iter().map(|bytes| hex(&bytes)));
    assert!(
        !recorded.is_empty(),
        "nothing is recorded; the samples are:\n{}",
        encodings.join("\n")
    );
    for line in recorded.lines() {
        let (label, bytes) = line.rsplit_once(' ').expect("a line is a label and bytes");
        assert!(
            encodings.iter().any(|it| it == bytes),
            "no sample encodes as the released {label}"
        );
    }
}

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
