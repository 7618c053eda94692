//! Libraries that change a node's system calls. They need Linux and `cc`.

use super::{Node, eventually};
use std::path::{Path, PathBuf};
use std::process::Command;
use tempfile::TempDir;

/// Compiles `NAME.c` of this module's directory into `directory`.
pub(crate) fn compile(name: &str, directory: &Path) -> PathBuf {
    let source = format!("{}/tests/e2e/support/{name}.c", env!("CARGO_MANIFEST_DIR"));
    let library = directory.join(format!("{name}.so"));
    let mut cc = Command::new("cc");
    cc.args(["-shared", "-fPIC", &source, "-o"]).arg(&library);
    assert!(cc.status().expect("a C compiler").success());
    library
}

/// Stops the thread that first opens a certain file, so that a test can act at that point.
pub(crate) struct HeldOpen(TempDir);

impl HeldOpen {
    /// Restarts `node` with a hold on the first path that contains `part`.
    pub(crate) fn at(node: &mut Node, part: &str) -> Self {
        let held = Self(TempDir::new().expect("a temporary directory"));
        let library = compile("held_open", held.0.path());
        node.launch.env =
            vec![("LD_PRELOAD", library), ("HELD_PATH", part.into()), ("HELD_SIGN", held.sign())];
        node.terminate();
        node.start_again();
        held
    }

    pub(crate) fn wait(&self) {
        eventually("the node opens the file", || self.sign().exists().then_some(()));
    }

    pub(crate) fn release(&self) {
        std::fs::remove_dir(self.sign()).expect("the thread is held");
    }

    fn sign(&self) -> PathBuf {
        self.0.path().join("held")
    }
}
