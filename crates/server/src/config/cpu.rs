//! The processor time that a worker uses, and how much the process's control group lets it have.

use quorate_cluster::config::WorkerClock;
use rustix::time::{ClockId, clock_gettime};
use std::path::Path;

/// The part of a CPU limit that is left for the workers; the rest is for the journal, tables and links.
const WORKERS_PERCENT: u64 = 75;

/// Returns the clock of a node's workers.
pub(crate) fn worker_clock(workers: u16) -> WorkerClock {
    WorkerClock { used_us, core_percent: core_percent(Path::new("/"), workers) }
}

pub(crate) fn used_us() -> u64 {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    time.tv_sec as u64 * 1_000_000 + time.tv_nsec as u64 / 1_000
}

/// Returns how much of a core each worker can get, from the proc and cgroup files under `root`.
fn core_percent(root: &Path, workers: u16) -> u64 {
    let text = |path: &Path| std::fs::read_to_string(path).unwrap_or_default();
    let (top, groups) = (root.join("sys/fs/cgroup"), text(&root.join("proc/self/cgroup")));
    let group = groups.lines().find_map(|line| line.strip_prefix("0::/")).unwrap_or_default();
    let version_2 = Path::new(group).ancestors().map(|it| text(&top.join(it).join("cpu.max")));
    let group = groups
        .lines()
        .filter_map(|line| line.split_once(":/"))
        .find(|(names, _)| names.split([':', ',']).any(|it| it == "cpu"));
    let version_1 = Path::new(group.unwrap_or_default().1).ancestors().map(|group| {
        ["quota", "period"]
            .map(|it| text(&top.join("cpu").join(group).join(format!("cpu.cfs_{it}_us"))))
            .join(" ")
    });
    let percent = |limit: String| {
        let mut numbers = limit.split_whitespace().map(|word| word.parse::<u64>().ok());
        numbers.next()??.saturating_mul(WORKERS_PERCENT).checked_div(numbers.next()??)
    };
    let limit = version_2.chain(version_1).filter_map(percent).min();
    limit.map_or(100, |percent| (percent / u64::from(workers)).clamp(1, 100))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_is_shared_by_the_workers() {
        let v1 = |quota| [("cpu/cpu.cfs_quota_us", quota), ("cpu/cpu.cfs_period_us", "100000\n")];
        for (files, workers, percent) in [
            ([("a/b/cpu.max", "max 100000\n"), ("cpu.max", "")], 1, 100),
            ([("a/b/cpu.max", "400000 100000\n"), ("cpu.max", "")], 2, 100),
            ([("a/b/cpu.max", "400000 100000\n"), ("a/cpu.max", "40000 100000\n")], 2, 15),
            (v1("-1\n"), 1, 100),
            (v1("40000\n"), 1, 30),
            ([("cpu/c/cpu.cfs_quota_us", "20"), ("cpu/c/cpu.cfs_period_us", "100")], 1, 15),
        ] {
            let root = tempfile::tempdir().unwrap();
            let files = files.map(|(name, text)| (format!("sys/fs/cgroup/{name}"), text));
            for (name, text) in files
                .into_iter()
                .chain([("proc/self/cgroup".into(), "1:cpu,cpuacct:/c\n0::/a/b\n")])
            {
                let path = root.path().join(name);
                std::fs::create_dir_all(path.parent().unwrap()).unwrap();
                std::fs::write(path, text).unwrap();
            }
            assert_eq!(core_percent(root.path(), workers), percent);
        }
    }
}
