//! Runs the tests of commands once more, with every key unloaded before each command.

use super::Harness;
use std::process::Command;

const SWITCH: &str = "QUORATE_UNLOADED";

const MODULES: [&str; 1] = ["commands::"];

/// The tests that decide themselves what is in memory.
const ABOUT_MEMORY: [&str; 1] = ["commands::demand::"];

pub(super) fn before_command(harness: &mut Harness) {
    if std::env::var_os(SWITCH).is_none() {
        return;
    }
    for (keyspace, table) in harness.db.iter_mut().zip(&harness.tables) {
        let flush = keyspace.flush_now(harness.index - 1, 1);
        table.apply(&flush);
        keyspace.flushed(flush.mark);
        keyspace.unload();
    }
}

#[test]
#[ignore = "long"]
fn commands_do_the_same_with_every_key_unloaded() {
    let mut tests = Command::new(std::env::current_exe().unwrap());
    tests.env(SWITCH, "1").args(MODULES).args(ABOUT_MEMORY.iter().flat_map(|it| ["--skip", it]));
    let output = tests.output().unwrap();
    let report = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && !report.contains(" 0 passed"), "{report}");
}
