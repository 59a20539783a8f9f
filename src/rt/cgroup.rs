//! The memory limit and the CPU quota of this process' cgroup. Supports cgroup v1 and v2.
//!
//! The limits of ancestor cgroups also apply, so the effective limit is the lowest on the path to the root.

use std::fs;
use std::path::{Component, Path, PathBuf};

/// The memory limit in bytes, if there is one.
pub fn memory_limit_bytes() -> Option<u64> {
    CgroupMembership::current().memory_limit_bytes()
}

/// The CPU quota in CPUs, if there is one.
pub fn cpu_quota() -> Option<f64> {
    CgroupMembership::current().cpu_quota()
}

/// The contents of `/proc/self/cgroup` and `/proc/self/mountinfo`.
struct CgroupMembership {
    cgroups: String,
    mounts: String,
}

impl CgroupMembership {
    fn current() -> CgroupMembership {
        CgroupMembership {
            cgroups: read_or_empty(Path::new("/proc/self/cgroup")),
            mounts: read_or_empty(Path::new("/proc/self/mountinfo")),
        }
    }

    fn memory_limit_bytes(&self) -> Option<u64> {
        let groups = self.cgroup_dirs("memory");
        let files = groups
            .iter()
            .flat_map(|group| ["memory.max", "memory.limit_in_bytes"].map(|name| group.join(name)));
        files
            .filter_map(|file| parse_number(&read_or_empty(&file)))
            .min()
    }

    fn cpu_quota(&self) -> Option<f64> {
        let quota = |group: &PathBuf| {
            let [both, quota, period] = ["cpu.max", "cpu.cfs_quota_us", "cpu.cfs_period_us"]
                .map(|name| read_or_empty(&group.join(name)));
            // "max" and -1 mean no quota.
            let (quota, period) = both.split_once(' ').unwrap_or((&quota, &period));
            Some(parse_number(quota)? as f64 / parse_number(period)?.max(1) as f64)
        };
        self.cgroup_dirs("cpu")
            .iter()
            .filter_map(quota)
            .reduce(f64::min)
    }

    /// The directories of the process' cgroup and of its visible ancestors, in each hierarchy that can have
    /// `controller`.
    fn cgroup_dirs(&self, controller: &str) -> Vec<PathBuf> {
        let has = |list: &str| list.split(',').any(|name| name == controller);
        let mut groups = Vec::new();
        for mount in self.mounts.lines().filter_map(Mount::parse) {
            let cgroup = self.cgroups.lines().find_map(|line| {
                let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
                let is_match = match mount.fs_type {
                    "cgroup2" => controllers.is_empty(),
                    "cgroup" => has(controllers) && has(mount.options),
                    _ => false,
                };
                is_match.then_some(Path::new(path))
            });
            // A container mounts only its own part of the hierarchy. A path with `..` lies outside its cgroup
            // namespace.
            let below = cgroup.and_then(|cgroup| cgroup.strip_prefix(&mount.root).ok());
            let is_visible = |below: &&Path| !below.components().any(|c| c == Component::ParentDir);
            if let Some(below) = below.filter(is_visible) {
                groups.extend(below.ancestors().map(|group| mount.mount_point.join(group)));
            }
        }
        groups
    }
}

/// A line of `/proc/self/mountinfo`; see proc_pid_mountinfo(5).
struct Mount<'l> {
    root: PathBuf,
    mount_point: PathBuf,
    fs_type: &'l str,
    options: &'l str,
}

impl Mount<'_> {
    fn parse(line: &str) -> Option<Mount<'_>> {
        let (mount, file_system) = line.split_once(" - ")?;
        let (mut paths, mut fields) = (mount.split(' ').skip(3), file_system.split(' '));
        Some(Mount {
            root: unescape_mount_path(paths.next()?),
            mount_point: unescape_mount_path(paths.next()?),
            fs_type: fields.next()?,
            options: fields.nth(1)?,
        })
    }
}

fn unescape_mount_path(path: &str) -> PathBuf {
    let path = path.replace("\\040", " ").replace("\\011", "\t");
    path.replace("\\012", "\n").replace("\\134", "\\").into()
}

/// Reads a file; empty if it is missing.
fn read_or_empty(file: &Path) -> String {
    String::from_utf8_lossy(&fs::read(file).unwrap_or_default()).into_owned()
}

fn parse_number(text: &str) -> Option<u64> {
    text.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Creates `files` in a temporary directory, and returns the memory and CPU limits. In `mounts`, `@` stands for
    /// that directory.
    fn read_limits(
        cgroups: &str,
        mounts: &str,
        files: &[(&str, &str)],
    ) -> (Option<u64>, Option<f64>) {
        let root = tempfile::Builder::new().prefix("a b").tempdir().unwrap();
        for (name, text) in files {
            let file = root.path().join(name);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, format!("{text}\n")).unwrap();
        }
        let escaped = root.path().to_str().unwrap().replace(' ', "\\040");
        let membership = CgroupMembership {
            cgroups: cgroups.into(),
            mounts: mounts.replace('@', &escaped),
        };
        (membership.memory_limit_bytes(), membership.cpu_quota())
    }

    const CGROUP_V2_MOUNTINFO: &str = "22 1 8:1 / / rw - ext4 /dev/sda1 rw\n\
                                       30 22 0:26 / @ rw,nosuid shared:4 - cgroup2 cgroup2 rw,nsdelegate\n";

    #[test]
    fn a_systemd_service_gets_the_lowest_limit_of_its_cgroup_and_its_parent_slices() {
        let files = [
            ("db.slice/memory.max", "1000"),
            ("db.slice/cpu.max", "400000 100000"),
            ("db.slice/a:b.service/memory.max", "max"),
            ("db.slice/a:b.service/cpu.max", "75000 50000"),
            ("other.slice/memory.max", "5"),
        ];
        let cgroup = "0::/db.slice/a:b.service\n";
        assert_eq!(
            read_limits(cgroup, CGROUP_V2_MOUNTINFO, &files),
            (Some(1000), Some(1.5))
        );
        assert_eq!(
            read_limits("0::/\n", CGROUP_V2_MOUNTINFO, &files),
            (None, None)
        );
    }

    #[test]
    fn a_cgroup_namespace_has_its_limits_at_the_root() {
        let files = [("memory.max", "2000"), ("cpu.max", "max 100000")];
        assert_eq!(
            read_limits("0::/\n", CGROUP_V2_MOUNTINFO, &files),
            (Some(2000), None)
        );
        assert_eq!(
            read_limits("0::/../other\n", CGROUP_V2_MOUNTINFO, &files),
            (None, None)
        );
        assert_eq!(read_limits("", "", &files), (None, None));
    }

    #[test]
    fn cgroup_v1_limits_are_found_in_a_container() {
        let cgroup = "5:cpuset:/\n4:cpu,cpuacct:/pods/x\n3:memory:/pods/x/sub\n0::/\n";
        let mounts = "31 30 0:27 /pods/x @/cpu rw - cgroup cgroup rw,cpu,cpuacct\n\
                      32 30 0:28 /pods/x @/memory rw - cgroup cgroup rw,memory\n";
        let mut files = [
            ("cpu/cpu.cfs_quota_us", "250000"),
            ("cpu/cpu.cfs_period_us", "100000"),
            ("memory/memory.limit_in_bytes", "9223372036854771712"),
            ("memory/sub/memory.limit_in_bytes", "3000"),
        ];
        assert_eq!(read_limits(cgroup, mounts, &files), (Some(3000), Some(2.5)));
        files[0].1 = "-1";
        assert_eq!(read_limits(cgroup, mounts, &files), (Some(3000), None));
    }
}
