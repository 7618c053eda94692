//! `cargo xtask dist`: an archive of the binary and its manual, with a checksum.

use std::env::consts::{ARCH, OS};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use clap::Args;

use crate::bench::root;
use crate::{Outcome, release_binary, succeed};

const CONTENTS: [&str; 8] = [
    "ARCHITECTURE.md",
    "CHANGELOG.md",
    "CONTRIBUTING.md",
    "LICENSE",
    "README.md",
    "SECURITY.md",
    "docs",
    "examples",
];

/// The options of `cargo xtask dist`.
#[derive(Args)]
pub(crate) struct DistArgs {
    /// The binary for this platform, for example from `cargo xtask release` [default: build one]
    #[arg(long)]
    binary: Option<PathBuf>,
}

/// Builds the archive and prints its path.
pub(crate) fn run(args: &DistArgs) -> Outcome<()> {
    let binary = args.binary.clone().map_or_else(|| release_binary(true), Ok)?;
    println!("{}", pack(&binary, &root().join("target/dist"))?.display());
    Ok(())
}

fn pack(binary: &Path, folder: &Path) -> Outcome<PathBuf> {
    let failed =
        |error| format!("cannot pack {} in {}: {error}", binary.display(), folder.display());
    let name = format!("quorate-{}-{ARCH}-{OS}", env!("CARGO_PKG_VERSION"));
    let (tree, archive) = (folder.join(&name), format!("{name}.tar.gz"));
    let _ = fs::remove_dir_all(&tree);
    fs::create_dir_all(&tree)
        .and_then(|()| fs::copy(binary, tree.join("quorate")))
        .map_err(failed)?;
    succeed(Command::new("cp").arg("-R").args(CONTENTS).arg(&tree).current_dir(root()))?;
    succeed(Command::new("tar").args(["-czf", &archive, &name]).current_dir(folder))?;
    fs::remove_dir_all(&tree).map_err(failed)?;
    let sum = fs::File::create(folder.join(format!("{archive}.sha256"))).map_err(failed)?;
    succeed(sha256sum(folder).arg(&archive).stdout(sum))?;
    Ok(folder.join(archive))
}

fn sha256sum(folder: &Path) -> Command {
    let words: &[&str] = if OS == "macos" { &["shasum", "-a", "256"] } else { &["sha256sum"] };
    let mut command = Command::new(words[0]);
    command.args(&words[1..]).current_dir(folder);
    command
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_archive_has_the_binary_and_matches_its_checksum() {
        let folder = tempfile::tempdir().unwrap();
        let archive = pack(Path::new("/bin/sh"), folder.path()).unwrap();
        succeed(sha256sum(folder.path()).arg("-c").arg(archive.with_added_extension("sha256")))
            .unwrap();
        let list =
            String::from_utf8(Command::new("tar").arg("-tf").arg(archive).output().unwrap().stdout)
                .unwrap();
        assert!(list.contains("/quorate\n") && list.contains("/docs/tutorial.md\n"), "{list}");
    }
}
