//! Replaces this process with a new one, which recovers as after a crash.

use crate::serve::Fatal;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;

/// Logs `why` and restarts the node with the same arguments, or else stops it.
pub(crate) fn restart(why: &str) {
    tracing::warn!("{why}");
    crate::logging::flush();
    Fatal.stop(&format!("a restart failed: {}", exec()));
}

fn exec() -> std::io::Error {
    let mut args = std::env::args_os();
    let name = args.next().unwrap_or_default();
    let program = match std::env::current_exe() {
        Ok(program) => program,
        Err(error) => return error,
    };
    // Linux marks the path of a program that an upgrade has replaced.
    let path = program.to_str().and_then(|path| path.strip_suffix(" (deleted)"));
    Command::new(path.map_or(&*program, Path::new)).arg0(name).args(args).exec()
}
