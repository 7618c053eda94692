//! File permissions. Journals, tables and RDB files hold the users' data, password digests and the
//! cluster's private key, so only the user who runs Quorate may read them.

use quorate_base::text::shell_quote;
use rustix::fs::Mode;
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;

/// The permission bits of the group and of others.
const NOT_OWNER: u32 = 0o077;

/// Makes every file and directory that this process creates from now on private, also those that
/// libraries create.
pub fn restrict_new_files() {
    rustix::process::umask(Mode::RWXG | Mode::RWXO);
}

/// Creates a directory with mode 0700, durably. One that exists keeps its mode.
pub(crate) fn create_dir(path: &Path) -> io::Result<()> {
    let is_new = !path.exists();
    quorate_storage::durable::create_dir_all(path)?;
    // A default ACL of the parent overrides the umask. Some file systems have no modes to set, and
    // the warning at the start covers those.
    if is_new {
        let _ = std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o700));
    }
    Ok(())
}

/// A warning if other users have access to a data directory.
pub(crate) fn warning(dir: &Path) -> Option<String> {
    let (found, user) = (std::fs::metadata(dir).ok()?, rustix::process::geteuid());
    let mode = found.mode() & 0o777;
    if !user.is_root() && found.uid() != user.as_raw() {
        return volume_warning(dir, mode);
    }
    (mode & NOT_OWNER != 0).then(|| {
        format!(
            "other users have access to the data directory (mode {mode:03o}), which holds the \
             data, password digests and the cluster's private key; restrict it with: chmod 700 \
             {}",
            shell_quote(&dir.to_string_lossy())
        )
    })
}

/// The same for a directory that is granted through its group, as by Kubernetes' `fsGroup`. The node
/// cannot change its mode, and it does no harm if others can list private files.
fn volume_warning(dir: &Path, mode: u32) -> Option<String> {
    let mut entries = std::fs::read_dir(dir).ok()?.flatten().flat_map(|entry| entry.metadata());
    let shows_files = mode & 0o001 != 0 && entries.any(|it| it.mode() & 0o007 != 0);
    (mode & 0o002 != 0 || shows_files).then(|| {
        format!(
            "other users have access to the data directory (mode {mode:03o}), which belongs to \
             another user; its owner can restrict it with: chmod o= {}",
            shell_quote(&dir.to_string_lossy())
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_is_reported_only_if_others_can_read_or_replace_files() {
        let dir = tempfile::tempdir().unwrap();
        let file = std::fs::File::create(dir.path().join("node.json")).unwrap();
        for (dir_mode, file_mode, warns) in [
            (0o775, 0o660, false),
            (0o770, 0o644, false),
            (0o775, 0o644, true),
            (0o777, 0o600, true),
        ] {
            file.set_permissions(std::fs::Permissions::from_mode(file_mode)).unwrap();
            assert_eq!(volume_warning(dir.path(), dir_mode).is_some(), warns);
        }
    }
}
