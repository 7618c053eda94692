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
