//! `cargo xtask package`: a Debian package of the binary, with the service that runs it.
//!
//! ```text
//! /usr/bin/quorate                     /usr/lib/systemd/system/quorate.service
//! /etc/quorate/quorate.toml            /usr/lib/systemd/system/quorate-backup.service
//! /etc/quorate/backup.env              /usr/share/doc/quorate/
//! ```
//!
//! The files other than the binary come from `packaging/`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use clap::Args;

use crate::Outcome;
use crate::bench::root;

pub(crate) const LONG_ABOUT: &str = "\
Builds target/package/quorate_VERSION_ARCHITECTURE.deb, a Debian package with the binary, \
systemd units and configuration files.

Requires dpkg-deb. Install the package with `apt install ./target/package/quorate_*.deb`.";

/// The options of `cargo xtask package`.
#[derive(Args)]
pub(crate) struct PackageArgs {
    /// The binary to package, for example from `cargo xtask release` [default: build one]
    #[arg(long)]
    binary: Option<PathBuf>,
    /// The package's Maintainer field; give `NAME <ADDRESS>` if you publish it
    #[arg(long, default_value = "Quorate")]
    maintainer: String,
}

/// The source path, installed path and mode of each file.
const FILES: [(&str, &str, u32); 9] = [
    ("packaging/quorate.service", "usr/lib/systemd/system/quorate.service", 0o644),
    ("packaging/quorate.toml", "etc/quorate/quorate.toml", 0o644),
    ("packaging/quorate-backup.service", "usr/lib/systemd/system/quorate-backup.service", 0o644),
    ("packaging/backup.env", "etc/quorate/backup.env", 0o600),
    ("LICENSE", "usr/share/doc/quorate/copyright", 0o644),
    ("packaging/debian/conffiles", "DEBIAN/conffiles", 0o644),
    ("packaging/debian/postinst", "DEBIAN/postinst", 0o755),
    ("packaging/debian/prerm", "DEBIAN/prerm", 0o755),
    ("packaging/debian/postrm", "DEBIAN/postrm", 0o755),
];

/// Builds the package and prints its path.
pub(crate) fn run(args: &PackageArgs) -> Outcome<()> {
    let binary = match &args.binary {
        Some(binary) => binary.clone(),
        None => crate::release_binary(true)?,
    };
    let folder = root().join("target/package");
    let tree = folder.join("tree");
    let _ = fs::remove_dir_all(&tree);
    put(&binary, &tree.join("usr/bin/quorate"), 0o755)?;
    for (from, to, mode) in FILES {
        put(&root().join(from), &tree.join(to), mode)?;
    }
    let content = read(&binary)?;
    let architecture = output_of(Command::new("dpkg").arg("--print-architecture"))?;
    let version = env!("CARGO_PKG_VERSION");
    let control = String::from_utf8(read(&root().join("packaging/debian/control"))?)
        .map_err(|_| "packaging/debian/control is not UTF-8")?;
    let fields = [
        ("@VERSION@", version),
        ("@ARCHITECTURE@", &architecture),
        ("@MAINTAINER@", &args.maintainer),
        ("@KIB@", &(content.len() / 1024).to_string()),
        ("@LIBC@", &libc_of(&content).ok_or("no glibc version found in the binary")?),
    ];
    let control = fields.iter().fold(control, |text, (field, value)| text.replace(field, value));
    let path = tree.join("DEBIAN/control");
    fs::write(&path, control).map_err(|error| format!("{}: {error}", path.display()))?;
    let package = folder.join(format!("quorate_{version}_{architecture}.deb"));
    let mut pack = Command::new("dpkg-deb");
    output_of(pack.args(["--root-owner-group", "--build"]).args([&tree, &package]))?;
    println!("{}", package.display());
    Ok(())
}

fn read(path: &Path) -> Outcome<Vec<u8>> {
    fs::read(path).map_err(|error| format!("{}: {error}", path.display()))
}

fn put(from: &Path, to: &Path, mode: u32) -> Outcome<()> {
    use std::os::unix::fs::PermissionsExt as _;
    let put = || {
        fs::create_dir_all(to.parent().expect("a file has a folder"))?;
        fs::copy(from, to)?;
        fs::set_permissions(to, fs::Permissions::from_mode(mode))
    };
    put().map_err(|error| format!("cannot pack {}: {error}", from.display()))
}

/// Runs a command and returns its trimmed output.
fn output_of(command: &mut Command) -> Outcome<String> {
    let name = command.get_program().display().to_string();
    let output = command.output().map_err(|error| {
        format!("cannot start {name}: {error}; packages are built on Debian or Ubuntu")
    })?;
    if !output.status.success() {
        return Err(format!("{name}: {}", String::from_utf8_lossy(&output.stderr).trim()));
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// Returns the newest glibc version among a binary's versioned symbols.
fn libc_of(binary: &[u8]) -> Option<String> {
    const MARK: &[u8] = b"GLIBC_2.";
    let versions = binary.windows(MARK.len() + 2).filter(|window| window.starts_with(MARK));
    let minor = |window: &[u8]| {
        let digits = window[MARK.len()..].iter().take_while(|byte| byte.is_ascii_digit());
        digits.fold(0, |number, digit| number * 10 + u32::from(digit - b'0'))
    };
    versions.map(minor).max().map(|minor| format!("2.{minor}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_glibc_is_found() {
        assert_eq!(libc_of(b"\0GLIBC_2.4\0GLIBC_2.34\0GLIBC_2.9\0"), Some("2.34".into()));
        assert_eq!(libc_of(b"static"), None);
    }
}
