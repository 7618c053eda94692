//! Binaries of released commits, which `cargo xtask long-tests` builds.

use std::path::PathBuf;

/// The binary of a release, from the directory that `QUORATE_RELEASES` names.
pub(crate) fn released(commit: &str) -> PathBuf {
    let test = std::thread::current().name().unwrap_or_default().to_owned();
    assert!(test.contains(commit), "{commit} is built only for tests that have it in their name");
    let dir = std::env::var_os("QUORATE_RELEASES");
    let dir =
        dir.expect("QUORATE_RELEASES is not set: run this test with `cargo xtask long-tests`");
    let binary = PathBuf::from(dir).join(commit).join("quorate");
    assert!(binary.is_file(), "{} does not exist", binary.display());
    binary
}
