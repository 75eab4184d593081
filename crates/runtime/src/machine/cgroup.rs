//! Reads limits of memory and processor time from control groups. Inside a container,
//! `/proc/meminfo` shows the whole machine.

use std::fs;
use std::path::{Path, PathBuf};

/// Where control groups are mounted.
const ROOT: &str = "/sys/fs/cgroup";

/// The lowest memory limit of this process's group and its parents in bytes, if there is one.
pub fn memory_max() -> Option<u64> {
    lowest_limit(&own_cgroup(), Path::new(ROOT))
}

/// Number of processes in this group that the kernel has killed for lack of memory; `None` if it
/// cannot be read.
pub fn oom_kills() -> Option<u64> {
    count_oom_kills(&own_cgroup(), Path::new(ROOT))
}

/// The limit of a group's processor time.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct CpuQuota {
    pub cores: f64,
    /// The processor time of all processes in the group so far.
    pub used_seconds: f64,
}

/// The lowest quota of this process's group and its parents, if there is one.
pub fn cpu_quota() -> Option<CpuQuota> {
    lowest_quota(&own_cgroup(), Path::new(ROOT))
}

fn lowest_quota(groups: &str, root: &Path) -> Option<CpuQuota> {
    folders(groups, root, "cpu")
        .iter()
        .filter_map(|folder| read_quota(folder))
        .filter(|quota| quota.cores > 0.0) // version 1 has -1 for no limit
        .min_by(|a, b| a.cores.total_cmp(&b.cores))
}

fn read_quota(folder: &Path) -> Option<CpuQuota> {
    let number = |file: &str, word: usize| -> Option<f64> {
        let text = fs::read_to_string(folder.join(file)).ok()?;
        text.split_whitespace().nth(word)?.parse().ok()
    };
    Some(match number("cpu.max", 0) {
        Some(quota) => CpuQuota {
            cores: quota / number("cpu.max", 1)?,
            used_seconds: number("cpu.stat", 1)? / 1e6, // the first line is `usage_usec`
        },
        None => CpuQuota {
            cores: number("cpu.cfs_quota_us", 0)? / number("cpu.cfs_period_us", 0)?,
            used_seconds: number("cpuacct.usage", 0)? / 1e9,
        },
    })
}

fn own_cgroup() -> String {
    fs::read_to_string("/proc/self/cgroup").unwrap_or_default()
}

/// The folders of this process's control group and its parents, for a controller such as `memory`.
///
/// - `groups`: the text of `/proc/PID/cgroup`.
///
/// Inside a container, the text may have paths that only exist outside. They are left out.
fn folders(groups: &str, root: &Path, controller: &str) -> Vec<PathBuf> {
    let mut folders = Vec::new();
    for line in groups.lines() {
        let mut parts = line.splitn(3, ':').skip(1);
        let (Some(controllers), Some(path)) = (parts.next(), parts.next()) else {
            continue;
        };
        let mount = match controllers {
            "" => root.to_owned(), // version 2
            v1 if v1.split(',').any(|name| name == controller) => root.join(controller),
            _ => continue,
        };
        let group = mount.join(path.trim_start_matches('/'));
        let with_parents = group
            .ancestors()
            .take_while(|folder| folder.starts_with(&mount));
        folders.extend(
            with_parents
                .filter(|folder| folder.is_dir())
                .map(Path::to_owned),
        );
    }
    folders
}

fn lowest_limit(groups: &str, root: &Path) -> Option<u64> {
    let read = |folder: PathBuf| {
        let limit = fs::read_to_string(folder.join("memory.max"))
            .or_else(|_| fs::read_to_string(folder.join("memory.limit_in_bytes")));
        limit.ok()?.trim().parse().ok() // "max": none
    };
    folders(groups, root, "memory")
        .into_iter()
        .filter_map(read)
        .min()
}

fn count_oom_kills(groups: &str, root: &Path) -> Option<u64> {
    let read = |folder: PathBuf| {
        let events = fs::read_to_string(folder.join("memory.events"))
            .or_else(|_| fs::read_to_string(folder.join("memory.oom_control")));
        parse_oom_kills(&events.ok()?)
    };
    folders(groups, root, "memory").into_iter().find_map(read)
}

/// Parses the number of processes that were killed for lack of memory, from lines such as
/// `oom_kill 2`.
pub fn parse_oom_kills(text: &str) -> Option<u64> {
    let mut lines = text.lines();
    let count = lines.find_map(|line| line.strip_prefix("oom_kill "))?;
    count.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn the_lowest_quota_counts_with_the_time_of_its_whole_group() {
        let root = tempfile::tempdir().unwrap();
        for (path, text) in [
            ("pod/cpu.max", "250000 100000"),
            ("pod/cpu.stat", "usage_usec 7000000\nuser_usec 5"),
            ("pod/worker/cpu.max", "max 100000"),
            ("cpu/cpu.cfs_quota_us", "-1"),
            ("cpu/cpu.cfs_period_us", "100000"),
            ("cpu/cpuacct.usage", "9000000000"),
            ("cpu/pod/cpu.cfs_quota_us", "250000"),
            ("cpu/pod/cpu.cfs_period_us", "100000"),
            ("cpu/pod/cpuacct.usage", "7000000000"),
        ] {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }

        let expected = Some(CpuQuota {
            cores: 2.5,
            used_seconds: 7.0,
        });
        assert_eq!(lowest_quota("0::/pod/worker", root.path()), expected);
        assert_eq!(lowest_quota("3:cpu,cpuacct:/pod", root.path()), expected);
        assert_eq!(lowest_quota("3:cpu,cpuacct:/", root.path()), None);
    }

    /// `files`: paths below the mount, with their text. `expected`: the limit and the number of
    /// kills.
    #[track_caller]
    fn check(groups: &str, files: &[(&str, &str)], expected: (Option<u64>, Option<u64>)) {
        let root = tempfile::tempdir().unwrap();
        for (path, text) in files {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        let found = (
            lowest_limit(groups, root.path()),
            count_oom_kills(groups, root.path()),
        );
        assert_eq!(found, expected, "{groups}");
    }

    #[test]
    fn lowest_limit_of_a_group_and_its_parents_applies() {
        let events = "oom 3\noom_kill 2\noom_group_kill 0\n";
        let files = [
            ("pod/memory.max", "2000\n"),
            ("pod/job/memory.max", "max\n"),
            ("pod/job/memory.events", events),
        ];
        check("0::/pod/job\n", &files, (Some(2_000), Some(2)));
        check("0::/\n", &files, (None, None));
        // In a container, its group is mounted as the root.
        check(
            "0::/pod/job\n",
            &[("memory.max", "700\n")],
            (Some(700), None),
        );
    }

    #[test]
    fn cgroup_v1_memory_controller_is_read() {
        let groups = "9:name=systemd:/\n4:cpu,memory:/docker/ab\n3:cpuset:/\n0::/\n";
        let files = [
            ("memory/memory.limit_in_bytes", "9223372036854771712\n"),
            ("memory/docker/ab/memory.limit_in_bytes", "500\n"),
            (
                "memory/docker/ab/memory.oom_control",
                "under_oom 0\noom_kill 4\n",
            ),
            ("memory.max", "max\n"),
        ];
        check(groups, &files, (Some(500), Some(4)));
        check("", &files, (None, None));
    }
}
