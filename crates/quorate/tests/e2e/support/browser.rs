//! Scripts that drive a browser, in `tests/browser/`.

use super::node::without_settings;
use std::path::Path;
use std::process::Command;

/// Runs a script, which must pass, with the binary's path in `BINARY`.
pub(crate) fn run(script: &str, args: &[&str]) {
    let mut python = Command::new("python3");
    without_settings(&mut python)
        .envs(std::env::var_os("QUORATE_SHOTS").map(|shots| ("QUORATE_SHOTS", shots)))
        .env("BINARY", env!("CARGO_BIN_EXE_quorate"))
        .arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/browser").join(script))
        .args(args);
    let output = python.output().expect("this test needs python3");
    print!("{}", String::from_utf8_lossy(&output.stdout));
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}
