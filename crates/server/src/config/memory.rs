//! The process's memory limit: physical memory, or a container's or service's lower limit.
//!
//! A process is bound by the limits of its control group (cgroup) and all its ancestors. The kernel
//! reports where the hierarchy is mounted and which subtree is visible:
//!
//! ```text
//! /proc/self/cgroup      0::/system.slice/quorate.service       version 2
//!                        4:memory:/docker/9f2c                  version 1
//! /proc/self/mountinfo   33 24 0:30 /docker/9f2c /sys/fs/cgroup/memory ro - cgroup cgroup rw,memory
//!                                   └ root group └ mount point
//! ```

use quorate_base::budget::Budget;
use quorate_cluster::config::Limits;
use std::fmt;
use std::path::{Component, Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

/// The smallest budget for data.
pub(crate) const BYTES_MIN: u64 = 16 << 20;

/// Approximate memory overhead of a busy node.
const OTHER_BYTES: u64 = 256 << 20;

/// What buffers may add to the budget for data, besides an eighth of it.
const BUFFER_BYTES: u64 = 64 << 20;

/// What a process needs whatever it serves: its code, stacks and fixed buffers.
const BASE_BYTES: u64 = 48 << 20;

/// The part of that which is not on the heap.
const CODE_BYTES: u64 = 32 << 20;

/// The smallest budget, for a limit that leaves less.
const BUDGET_BYTES_MIN: u64 = 64 << 20;

/// Peers acknowledge messages in steps of a few MiB, so less would stall publishers.
const FEED_BYTES_MIN: usize = 16 << 20;

/// The block cache and the flush buffer each get the memory limit divided by this.
const SERVING_PART: u64 = 32;

/// The node's memory budgets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Memory {
    allowed: Allowed,
    /// The budget for data, if it was set.
    set: Option<u64>,
}

impl Memory {
    pub(crate) fn read(set: Option<u64>) -> Self {
        Self { allowed: Allowed::read(), set }
    }

    /// Returns the budget for data. The default is half of the limit, or less if the limit is
    /// small.
    pub(crate) fn data_bytes(&self) -> u64 {
        let all = self.allowed.bytes;
        let rest = all.saturating_sub(OTHER_BYTES);
        self.set.unwrap_or((all / 2).min(rest).max(all / 4).max(BYTES_MIN))
    }

    /// Returns the limit of the process.
    pub(crate) fn process_bytes(&self) -> u64 {
        self.allowed.bytes
    }

    /// Creates the budget for data and requests.
    pub(crate) fn budget(&self) -> Arc<Budget> {
        let bytes = self.allowed.bytes.saturating_sub(self.fixed_bytes()).max(BUDGET_BYTES_MIN);
        Budget::new(bytes as usize, self.data_bytes() as usize)
    }

    /// Returns the part of the heap that lies outside that budget.
    pub(crate) fn fixed_heap_bytes(&self) -> u64 {
        self.fixed_bytes() - CODE_BYTES
    }

    fn fixed_bytes(&self) -> u64 {
        BASE_BYTES + self.cache_bytes() + self.unpersisted_bytes()
    }

    /// Returns the limits that depend on memory.
    pub(crate) fn limits(&self, workers: usize) -> Limits {
        let data_bytes = usize::try_from(self.data_bytes()).unwrap_or(usize::MAX);
        let (most, write_bytes) = (Limits::default(), self.budget().write_bytes_max());
        Limits {
            unflushed_bytes: (data_bytes / 4 + (8 << 20)) / workers,
            follower_bytes: data_bytes / 8,
            catch_up_bytes: (self.budget().read_bytes_max() / workers)
                .max(write_bytes)
                .min(most.catch_up_bytes),
            paged_bytes: write_bytes / 2,
            // Short writes are charged only at the end of their turn.
            turn_bytes: most.turn_bytes.min(write_bytes / 4 / workers),
            transaction_bytes: most.transaction_bytes.min(write_bytes),
            feed_bytes: (2 * write_bytes / workers).clamp(FEED_BYTES_MIN, most.feed_bytes),
            ..most
        }
    }

    /// Returns the heap size above which the workers make room.
    pub(crate) fn resident_bytes(&self) -> u64 {
        self.data_bytes().saturating_add(self.data_bytes() / 8 + BUFFER_BYTES)
    }

    /// Size of the block cache.
    pub(crate) fn cache_bytes(&self) -> u64 {
        (self.allowed.bytes / SERVING_PART).min(self.data_bytes() / 4).clamp(4 << 20, 64 << 20)
    }

    /// Bytes of flushes that may wait in memory to be written to tables.
    pub(crate) fn unpersisted_bytes(&self) -> u64 {
        (self.allowed.bytes / SERVING_PART).clamp(4 << 20, 32 << 20)
    }
}

impl fmt::Display for Memory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let why = if self.set.is_some() { "as set, out of" } else { "out of" };
        write!(f, "{} MiB for data, {why} {}", self.data_bytes() >> 20, self.allowed)
    }
}

/// The memory that a process may use.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Allowed {
    bytes: u64,
    /// The cgroup file that sets the limit; `None` for physical memory.
    limit: Option<PathBuf>,
}

impl Allowed {
    fn read() -> Self {
        Self::read_below(Path::new("/"))
    }

    /// Reads the limit from the proc and cgroup files under `root`.
    fn read_below(root: &Path) -> Self {
        let machine = Self { bytes: machine_bytes(root), limit: None };
        let text = |path| std::fs::read_to_string(root.join(path)).unwrap_or_default();
        let (groups, mounts) = (text("proc/self/cgroup"), text("proc/self/mountinfo"));
        let limits = mounts.lines().filter_map(Mount::parse).flat_map(|mount| {
            let group = mount.version.group(&groups);
            group.map_or(Vec::new(), |group| mount.limits(root, group))
        });
        // Physical memory wins a tie.
        std::iter::once(machine).chain(limits).min_by_key(|allowed| allowed.bytes).expect("one")
    }
}

impl fmt::Display for Allowed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mib = self.bytes >> 20;
        match &self.limit {
            None => write!(f, "the machine's {mib} MiB"),
            Some(file) => write!(f, "the {mib} MiB that {} allows", file.display()),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Version {
    One,
    Two,
}

impl Version {
    /// The group of a process, from `/proc/self/cgroup`.
    fn group(self, groups: &str) -> Option<&str> {
        groups.lines().find_map(|line| {
            let mut parts = line.splitn(3, ':');
            let (number, controllers, group) = (parts.next()?, parts.next()?, parts.next()?);
            let is_it = match self {
                Self::One => controllers.split(',').any(|name| name == "memory"),
                Self::Two => number == "0" && controllers.is_empty(),
            };
            is_it.then_some(group)
        })
    }

    /// Returns the files whose minimum is a group's limit. Above `memory.high` a group is
    /// throttled.
    fn files(self) -> &'static [&'static str] {
        match self {
            Self::One => &["memory.limit_in_bytes", "memory.stat"],
            Self::Two => &["memory.max", "memory.high"],
        }
    }
}

/// A cgroup mount.
#[derive(Debug, PartialEq, Eq)]
struct Mount {
    version: Version,
    /// The group at the mount's root.
    top: PathBuf,
    place: PathBuf,
}

impl Mount {
    /// Parses a line of `/proc/self/mountinfo`; `None` unless it is a memory cgroup mount.
    fn parse(line: &str) -> Option<Self> {
        let (mount, file_system) = line.split_once(" - ")?;
        let mut file_system = file_system.split(' ');
        let version = match (file_system.next()?, file_system.nth(1)?) {
            ("cgroup2", _) => Version::Two,
            ("cgroup", options) if options.split(',').any(|o| o == "memory") => Version::One,
            _ => return None,
        };
        let mut mount = mount.split(' ').skip(3).map(unescaped);
        Some(Self { version, top: mount.next()?, place: mount.next()? })
    }

    /// Returns the limits of a group and its visible ancestors.
    fn limits(&self, root: &Path, group: &str) -> Vec<Allowed> {
        // In a container, the group may have its host path and yet be the mount's root.
        let below = Path::new(group).strip_prefix(&self.top).unwrap_or(Path::new(""));
        let is_inside = below.components().all(|part| matches!(part, Component::Normal(_)));
        let below = if is_inside { below } else { Path::new("") };
        let groups = below.ancestors().map(|group| self.place.join(group));
        let files =
            groups.flat_map(|group| self.version.files().iter().map(move |f| group.join(f)));
        let limits = files.filter_map(|file| {
            let text = std::fs::read_to_string(root.join(file.strip_prefix("/").ok()?)).ok()?;
            Some(Allowed { bytes: stated_limit(&text)?, limit: Some(file) })
        });
        limits.collect()
    }
}

/// Parses a bare number or the hierarchical limit, which covers invisible ancestors. `max` yields
/// `None`.
fn stated_limit(text: &str) -> Option<u64> {
    let all = text.lines().find_map(|line| line.strip_prefix("hierarchical_memory_limit "));
    all.unwrap_or(text).trim().parse().ok()
}

/// Decodes the kernel's path escapes, such as `\040` for a space.
fn unescaped(text: &str) -> PathBuf {
    let escapes = [("\\040", " "), ("\\011", "\t"), ("\\012", "\n"), ("\\134", "\\")];
    escapes.iter().fold(text.to_owned(), |text, (code, char)| text.replace(code, char)).into()
}

/// Returns the physical memory, or 2 GiB if it is unknown.
fn machine_bytes(root: &Path) -> u64 {
    let text = std::fs::read_to_string(root.join("proc/meminfo")).unwrap_or_default();
    let kilobytes = text.lines().find_map(|line| {
        line.strip_prefix("MemTotal:")?.trim().strip_suffix("kB")?.trim().parse::<u64>().ok()
    });
    kilobytes.map(|kb| kb << 10).or_else(mac_bytes).unwrap_or(2 << 30)
}

/// Asks `sysctl`, since the system call would need unsafe code.
fn mac_bytes() -> Option<u64> {
    let run = || Command::new("/usr/sbin/sysctl").args(["-n", "hw.memsize"]).output().ok();
    let output = cfg!(target_os = "macos").then(run)??;
    String::from_utf8_lossy(&output.stdout).trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const V2: &str = "30 23 0:26 / /sys/fs/cgroup rw,nosuid - cgroup2 cgroup2 rw,nsdelegate\n";
    const UNLIMITED: &str = "9223372036854771712\n";

    /// Returns the limit of `group` on a 16 GiB machine with these files.
    fn allowed(group: &str, mounts: &str, files: &[(&str, &str)]) -> (u64, String) {
        let root = tempfile::tempdir().unwrap();
        let proc = [
            ("proc/meminfo", "MemTotal:       16777216 kB\nMemFree: 1 kB\n"),
            ("proc/self/cgroup", group),
            ("proc/self/mountinfo", mounts),
        ];
        for (path, text) in proc.iter().chain(files) {
            let path = root.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        let allowed = Allowed::read_below(root.path());
        (allowed.bytes / MIB, allowed.to_string())
    }

    #[test]
    fn data_gets_half_unless_the_rest_needs_more() {
        for (all, data) in [(16_384, 8_192), (512, 256), (400, 144), (200, 50), (32, 16)] {
            let allowed = Allowed { bytes: all * MIB, limit: None };
            assert_eq!(Memory { allowed, set: None }.data_bytes(), data * MIB, "{all} MiB");
        }
        let allowed = Allowed { bytes: 200 * MIB, limit: Some("/limit".into()) };
        let memory = Memory { allowed, set: Some(64 * MIB) };
        assert_eq!(
            memory.to_string(),
            "64 MiB for data, as set, out of the 200 MiB that /limit allows"
        );
    }

    #[test]
    fn without_a_limit_it_is_the_machines() {
        let machine = (16_384, "the machine's 16384 MiB".to_owned());
        assert_eq!(allowed("", "", &[]), machine);
        let files = [("sys/fs/cgroup/a/memory.max", "max\n"), ("sys/fs/cgroup/b/memory.max", "1")];
        assert_eq!(allowed("0::/a\n", V2, &files), machine);
        let files = [("sys/fs/cgroup/memory/memory.limit_in_bytes", UNLIMITED)];
        let mount = "36 32 0:33 / /sys/fs/cgroup/memory rw - cgroup cgroup rw,memory\n";
        assert_eq!(allowed("4:memory:/\n", mount, &files), machine);
    }

    #[test]
    fn the_least_of_all_groups_around_counts() {
        let files = [
            ("sys/fs/cgroup/pod/memory.max", "209715200\n"),
            ("sys/fs/cgroup/pod/one/memory.max", "max\n"),
            ("sys/fs/cgroup/pod/one/quorate/memory.max", "536870912\n"),
        ];
        let (mib, why) = allowed("0::/pod/one/quorate\n", V2, &files);
        assert_eq!((mib, &why[..]), (200, "the 200 MiB that /sys/fs/cgroup/pod/memory.max allows"));
        let files =
            [("sys/fs/cgroup/a/memory.max", "max"), ("sys/fs/cgroup/a/memory.high", "104857600")];
        assert_eq!(allowed("0::/a\n", V2, &files).0, 100);
    }

    #[test]
    fn a_container_sees_its_own_group_at_the_top() {
        let files = [("sys/fs/cgroup/memory.max", "209715200\n")];
        // A cgroup namespace; a process outside its namespace's root; host paths.
        for (group, top) in [("/", "/"), ("/../other", "/"), ("/docker/9f", "/docker/9f")] {
            let mount = V2.replace("0:26 / ", &format!("0:26 {top} "));
            assert_eq!(allowed(&format!("0::{group}\n"), &mount, &files).0, 200, "{group}");
        }
    }

    #[test]
    fn cgroup_v1_reports_limits_of_invisible_ancestors() {
        let groups = "11:cpu,cpuacct:/docker/9f\n4:memory:/docker/9f\n0::/docker/9f\n";
        let mounts = "40 30 0:30 /docker/9f /sys/fs/cgroup/cpu ro - cgroup cgroup rw,cpu\n\
                      41 30 0:33 /docker/9f /sys/fs/my\\040groups ro master:1 - cgroup cgroup rw,memory\n\
                      42 30 0:34 / /sys/fs/cgroup/unified ro - cgroup2 cgroup2 rw\n";
        let stat = "cache 0\nhierarchical_memory_limit 314572800\ntotal_cache 0\n";
        let files = [
            ("sys/fs/my groups/memory.limit_in_bytes", UNLIMITED),
            ("sys/fs/my groups/memory.stat", stat),
        ];
        let (mib, why) = allowed(groups, mounts, &files);
        assert_eq!((mib, &why[..]), (300, "the 300 MiB that /sys/fs/my groups/memory.stat allows"));
    }
}
