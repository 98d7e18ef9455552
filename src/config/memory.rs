//! Detects the memory available to the node: the machine's total, or its cgroup limit if that is lower.

use std::fs;
use std::path::{Path, PathBuf};

const MIB: u64 = 1 << 20;

/// The assumed memory if the system does not report it.
const FALLBACK_MEMORY_BYTES: u64 = 1024 * MIB;

/// By default the caches use an eighth of the memory, so that three nodes and other programs fit on one
/// machine.
const CACHE_DIVISOR: u64 = 8;

/// The default size of a node's caches in bytes.
pub(super) fn default_cache_bytes() -> u64 {
    (available_memory(Path::new("/"), physical_memory) / CACHE_DIVISOR).max(32 * MIB)
}

/// Returns the total physical memory in bytes, using `sysinfo(2)`.
#[cfg(target_os = "linux")]
fn physical_memory() -> Option<u64> {
    let memory = rustix::system::sysinfo();
    u64::try_from(u128::from(memory.totalram) * u128::from(memory.mem_unit)).ok()
}

/// Returns the total physical memory in bytes, on macOS. Runs the `sysctl` command, because the system call
/// would need unsafe code.
#[cfg(not(target_os = "linux"))]
fn physical_memory() -> Option<u64> {
    let output = std::process::Command::new("/usr/sbin/sysctl").args(["-n", "hw.memsize"]).output();
    String::from_utf8(output.ok()?.stdout).ok()?.trim().parse().ok()
}

/// Reads the available memory in bytes from the system files under `root`. Falls back to `kernel` if
/// `/proc/meminfo` is hidden, as it is by the packaged service's sandbox.
fn available_memory(root: &Path, kernel: fn() -> Option<u64>) -> u64 {
    let read = |path: &str| fs::read_to_string(root.join(path)).ok();
    let machine = read("proc/meminfo").and_then(|text| parse_mem_total(&text)).or_else(kernel);
    let groups = read("proc/self/cgroup").unwrap_or_default();
    let mounts = read("proc/self/mountinfo").unwrap_or_default();
    let files = HIERARCHIES.iter().flat_map(|hierarchy| hierarchy.limit_files(&groups, &mounts));
    // Without a limit, cgroup v1 reports a huge number and v2 reports `max`.
    let limits =
        files.filter_map(|path| fs::read_to_string(root.join(path)).ok()?.trim().parse().ok());
    machine.into_iter().chain(limits).min().unwrap_or(FALLBACK_MEMORY_BYTES)
}

/// A cgroup hierarchy that can limit memory.
struct Hierarchy {
    file_system: &'static str,
    /// The controller's name in `/proc/self/cgroup`. Empty for cgroup v2.
    controller: &'static str,
    default_mount: &'static str,
    limits: &'static [&'static str],
}

const HIERARCHIES: [Hierarchy; 2] = [
    Hierarchy {
        file_system: "cgroup2",
        controller: "",
        default_mount: "sys/fs/cgroup",
        limits: &["memory.max", "memory.high"],
    },
    Hierarchy {
        file_system: "cgroup",
        controller: "memory",
        default_mount: "sys/fs/cgroup/memory",
        limits: &["memory.limit_in_bytes"],
    },
];

impl Hierarchy {
    /// Returns the paths, relative to `/`, of the limit files for this process's cgroup and its visible
    /// ancestors.
    fn limit_files(&self, groups: &str, mounts: &str) -> Vec<PathBuf> {
        let group = groups.lines().find_map(|line| self.parse_group(line)).unwrap_or("/");
        // A container may have mounted only its own part of the tree.
        let relative_to_mount =
            |(mount_root, mount)| Some((mount, Path::new(group).strip_prefix(mount_root).ok()?));
        let location = mounts
            .lines()
            .filter_map(|line| self.parse_mount(line))
            .rev()
            .find_map(relative_to_mount);
        let (mount, group) =
            location.unwrap_or((self.default_mount, Path::new(group.trim_start_matches('/'))));
        let groups = group.ancestors().map(|group| Path::new(mount).join(group));
        groups.flat_map(|group| self.limits.iter().map(move |name| group.join(name))).collect()
    }

    /// Parses the group from a line such as `4:memory:/system.slice/stator.service`.
    fn parse_group<'a>(&self, line: &'a str) -> Option<&'a str> {
        let (controllers, group) = line.split_once(':')?.1.split_once(':')?;
        controllers.split(',').any(|name| name == self.controller).then_some(group)
    }

    /// Parses the mount's root cgroup and its mount point from a line such as
    /// `40 36 0:36 / /sys/fs/cgroup/memory rw - cgroup cgroup rw,memory`.
    fn parse_mount<'a>(&self, line: &'a str) -> Option<(&'a str, &'a str)> {
        let (mount_fields, fs_fields) = line.split_once(" - ")?;
        let (mut mount_fields, mut fs_fields) =
            (mount_fields.split(' ').skip(3), fs_fields.split(' '));
        let (file_system, options) = (fs_fields.next()?, fs_fields.nth(1)?);
        let has_controller =
            self.controller.is_empty() || options.split(',').any(|name| name == self.controller);
        let root_and_mount = (mount_fields.next()?, mount_fields.next()?.trim_start_matches('/'));
        (file_system == self.file_system && has_controller).then_some(root_and_mount)
    }
}

/// Parses the total in bytes from a line such as `MemTotal: 24036404 kB`.
fn parse_mem_total(meminfo: &str) -> Option<u64> {
    let line = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    line.trim().strip_suffix("kB")?.trim().parse::<u64>().ok()?.checked_mul(1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn machine(files: &[(&str, &str)]) -> u64 {
        with_kernel(|| None, files)
    }

    fn with_kernel(kernel: fn() -> Option<u64>, files: &[(&str, &str)]) -> u64 {
        let root = tempfile::tempdir().expect("a folder");
        for (path, text) in files {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().expect("below the root")).expect("made");
            fs::write(path, text).expect("written");
        }
        available_memory(root.path(), kernel)
    }

    const MEMINFO: (&str, &str) =
        ("proc/meminfo", "MemTotal:        4194304 kB\nMemFree:          262144 kB\n");

    #[test]
    fn cgroup_limit_caps_machine_memory() {
        let v2 = "sys/fs/cgroup/memory.max";
        let v1 = "sys/fs/cgroup/memory/memory.limit_in_bytes";
        assert_eq!(machine(&[MEMINFO]), 4096 * MIB);
        assert_eq!(machine(&[MEMINFO, (v2, "max\n")]), 4096 * MIB);
        assert_eq!(machine(&[MEMINFO, (v2, "1073741824\n")]), 1024 * MIB);
        assert_eq!(machine(&[MEMINFO, (v1, "536870912\n")]), 512 * MIB);
        assert_eq!(machine(&[MEMINFO, (v1, "9223372036854771712\n")]), 4096 * MIB);
    }

    #[test]
    fn uses_lowest_limit_of_group_and_ancestors() {
        for (line, mount, name) in [
            ("0::", "sys/fs/cgroup", "memory.max"),
            ("0::", "sys/fs/cgroup", "memory.high"),
            ("5:cpu:/other\n4:hugetlb,memory:", "sys/fs/cgroup/memory", "memory.limit_in_bytes"),
        ] {
            let effective_mib = |limits: [u64; 2]| {
                let [slice, service] = limits.map(|limit| (limit * MIB).to_string());
                let size = machine(&[
                    MEMINFO,
                    ("proc/self/cgroup", &format!("{line}/system.slice/stator.service\n")),
                    (&format!("{mount}/system.slice/{name}"), &slice),
                    (&format!("{mount}/system.slice/stator.service/{name}"), &service),
                    (&format!("{mount}/other/{name}"), "1"),
                ]);
                size / MIB
            };
            let actual = [[2048, 512], [1024, 2048], [8192, 8192]].map(effective_mib);
            assert_eq!(actual, [512, 1024, 4096], "{name}");
        }
    }

    #[test]
    fn finds_group_under_subtree_mount() {
        let mounts = "37 36 0:33 /docker/ab /cg/cpu rw - cgroup cgroup rw,cpu\n\
                      40 36 0:36 /docker/ab /cg/memory rw shared:7 - cgroup cgroup rw,memory\n\
                      41 36 0:36 /docker/cd /other rw - cgroup cgroup rw,memory\n";
        let files = [
            MEMINFO,
            ("proc/self/cgroup", "4:memory:/docker/ab/node\n"),
            ("proc/self/mountinfo", mounts),
            ("cg/memory/node/memory.limit_in_bytes", "536870912\n"),
        ];
        assert_eq!(machine(&files), 512 * MIB);
    }

    #[test]
    fn falls_back_to_kernel_without_meminfo() {
        let kernel = || Some(8192 * MIB);
        assert_eq!(with_kernel(kernel, &[]), 8192 * MIB);
        assert_eq!(with_kernel(kernel, &[MEMINFO]), 4096 * MIB);
        assert_eq!(with_kernel(kernel, &[("sys/fs/cgroup/memory.max", "1073741824")]), 1024 * MIB);
        assert!(physical_memory().is_some_and(|bytes| bytes > 64 * MIB));
    }

    #[test]
    fn uses_fallback_when_memory_is_unknown() {
        assert_eq!(machine(&[]), FALLBACK_MEMORY_BYTES);
        assert_eq!(machine(&[("proc/meminfo", "MemTotal: much\n")]), FALLBACK_MEMORY_BYTES);
    }
}
