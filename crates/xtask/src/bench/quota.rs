//! CPU quotas, through control groups of either version. They need root.

use crate::Outcome;
use std::fs;
use std::path::{Path, PathBuf};

const PERIOD_US: u64 = 20_000;

/// A control group for one server.
pub(super) struct Quota(PathBuf);

impl Quota {
    /// Creates a group with this percentage of a core for the server at `port`.
    pub(super) fn new(port: u16, percent: u64) -> Outcome<Self> {
        let (top, quota_us) = (Path::new("/sys/fs/cgroup"), PERIOD_US * percent / 100);
        let (parent, files) = if top.join("cpu").is_dir() {
            (
                top.join("cpu"),
                vec![
                    ("cpu.cfs_period_us", PERIOD_US.to_string()),
                    ("cpu.cfs_quota_us", quota_us.to_string()),
                ],
            )
        } else {
            (top.into(), vec![("cpu.max", format!("{quota_us} {PERIOD_US}"))])
        };
        let group = Self(parent.join(format!("quorate-bench-{port}")));
        fs::create_dir_all(&group.0)
            .and_then(|()| {
                files.iter().try_for_each(|(name, text)| fs::write(group.0.join(name), text))
            })
            .map_err(|e| {
                format!("cannot set a CPU quota in {}, which needs root: {e}", parent.display())
            })?;
        Ok(group)
    }

    /// Returns the arguments with which `sh` starts `program` in the group. A node reads its quota as it starts.
    pub(super) fn shell_arguments(&self, program: &Path) -> [String; 4] {
        [
            "-c".into(),
            r#"echo $$ >"$0/cgroup.procs" && exec "$@""#.into(),
            self.0.display().to_string(),
            program.display().to_string(),
        ]
    }
}

impl Drop for Quota {
    fn drop(&mut self) {
        let _ = fs::remove_dir(&self.0);
    }
}
