//! File permissions. Journals, tables and RDB files hold the users' data, password digests and the
//! cluster's private key, so only the user who runs Quorate may read them.

use quorate_base::text::shell_quote;
use rustix::fs::Mode;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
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
    let mode = std::fs::metadata(dir).ok()?.permissions().mode() & 0o777;
    (mode & NOT_OWNER != 0).then(|| {
        format!(
            "other users have access to the data directory (mode {mode:03o}), which holds the \
             data, password digests and the cluster's private key; restrict it with: chmod 700 \
             {}",
            shell_quote(&dir.to_string_lossy())
        )
    })
}
