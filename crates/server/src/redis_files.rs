//! Detects Redis files in a data directory, as when a container switches images but keeps its
//! volume. Quorate does not load them, so a node must not silently start empty.

use crate::error::ServeError;
use crate::rdb_file::{self, DUMP_NAME};
use quorate_base::text::shell_quote;
use std::path::{Path, PathBuf};

/// The append-only files of Redis 7 and of earlier versions.
const APPEND_ONLY_NAMES: [&str; 2] = ["appendonlydir", "appendonly.aof"];

/// Rejects a first start in a directory with Redis data, and explains how to import it.
pub(crate) fn check_first_start(dir: &Path) -> Result<(), ServeError> {
    let present = |name: &&str| dir.join(name).exists();
    // The append-only file is the newer one if both are there.
    let (name, steps) = if let Some(name) = APPEND_ONLY_NAMES.into_iter().find(present) {
        let steps = format!(
            "Start Redis with it once more and run SAVE. Then move {name} and {DUMP_NAME} out of the \
             directory (or choose another with --data)"
        );
        (name, steps)
    } else if present(&DUMP_NAME) {
        (DUMP_NAME, "Move it out of the directory (or choose another with --data)".to_owned())
    } else {
        return Ok(());
    };
    Err(ServeError::Config(format!(
        "{} contains Redis data, which Quorate does not load at startup. {steps}, start the \
         node, and run: quorate import PATH/TO/{DUMP_NAME}",
        dir.join(name).display()
    )))
}

/// Rejects a first start with directives by which Redis would load one of these files.
pub(crate) fn check_configured(files: &[PathBuf]) -> Result<(), ServeError> {
    let Some(file) = files.iter().find(|it| it.exists()) else { return Ok(()) };
    Err(ServeError::Config(format!(
        "Redis would load {}, which Quorate does not do at startup. Choose a new directory with \
         --data, start the node, and run `quorate import` on a fresh dump (docs/migrating.md)",
        file.display()
    )))
}

/// A warning for a directory that is in use, and has a `dump.rdb` that Quorate did not write.
pub(crate) fn warning(dir: &Path) -> Option<String> {
    let path = dir.join(DUMP_NAME);
    rdb_file::check_replaceable(&path).is_err().then(|| {
        format!(
            "{DUMP_NAME} in the data directory was not written by Quorate: it is not loaded, and SAVE \
             fails until it is moved away. To load it: quorate import {}",
            shell_quote(&path.to_string_lossy())
        )
    })
}
