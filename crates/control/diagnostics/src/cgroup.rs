//! Finds the memory limit of this process's cgroup, under cgroup v1 and v2.
//!
//! systemd sets a limit on the unit's own cgroup or on a slice above it. A container sees its own
//! cgroup at the mount point. So the lowest limit from the process's cgroup up to that point holds.

use std::path::Path;

#[derive(Clone, Copy)]
enum Version {
    V1,
    V2,
}

/// A mounted cgroup hierarchy.
struct Mount<'a> {
    /// The cgroup that appears at the mount point.
    root: &'a str,
    point: &'a str,
}

impl Version {
    fn limit_file(self) -> &'static str {
        match self {
            Version::V1 => "memory.limit_in_bytes",
            Version::V2 => "memory.max",
        }
    }

    fn usual_mount(self) -> Mount<'static> {
        let point = match self {
            Version::V1 => "/sys/fs/cgroup/memory",
            Version::V2 => "/sys/fs/cgroup",
        };
        Mount { root: "/", point }
    }

    /// Parses a line of `/proc/self/cgroup`, such as `4:memory:/a/b` (v1) or `0::/a/b` (v2).
    fn parse_cgroup(self, line: &str) -> Option<&str> {
        let (_hierarchy_id, rest) = line.split_once(':')?;
        let (controllers, cgroup) = rest.split_once(':')?;

        let is_match = match self {
            Version::V1 => lists_memory(controllers),
            Version::V2 => controllers.is_empty(),
        };
        is_match.then_some(cgroup)
    }

    /// Parses a line of `/proc/self/mountinfo`.
    fn parse_mount(self, line: &str) -> Option<Mount<'_>> {
        let fields: Vec<&str> = line.split(' ').collect();
        let [
            _id,
            _parent,
            _device,
            root,
            point,
            ..,
            file_system,
            _source,
            options,
        ] = fields[..]
        else {
            return None;
        };

        let is_match = match self {
            Version::V1 => file_system == "cgroup" && lists_memory(options),
            Version::V2 => file_system == "cgroup2",
        };
        is_match.then_some(Mount { root, point })
    }
}

fn lists_memory(list: &str) -> bool {
    list.split(',').any(|name| name == "memory")
}

/// Returns the limit in bytes, if there is one.
pub fn memory_limit() -> Option<u64> {
    find_limit(|path| std::fs::read_to_string(path).ok())
}

/// `read` returns the contents of a file.
fn find_limit(read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let cgroups = read(Path::new("/proc/self/cgroup")).unwrap_or_default();
    let mountinfo = read(Path::new("/proc/self/mountinfo")).unwrap_or_default();

    let mut files = Vec::new();
    for version in [Version::V1, Version::V2] {
        let own = cgroups.lines().find_map(|line| version.parse_cgroup(line));
        let own = Path::new(own.unwrap_or("/"));

        let mounts = mountinfo
            .lines()
            .filter_map(|line| version.parse_mount(line));
        for mount in mounts.chain([version.usual_mount()]) {
            let Ok(below_mount) = own.strip_prefix(mount.root) else {
                continue;
            };
            for cgroup in below_mount.ancestors() {
                files.push(
                    Path::new(mount.point)
                        .join(cgroup)
                        .join(version.limit_file()),
                );
            }
        }
    }

    // Without a limit, v2 has the word `max`, and v1 a number above any machine's memory.
    let limits = files
        .iter()
        .filter_map(|file| read(file)?.trim().parse().ok());
    limits.min()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit_with(files: &[(&str, &str)]) -> Option<u64> {
        find_limit(|wanted| {
            let (_, text) = files.iter().find(|(path, _)| Path::new(path) == wanted)?;
            Some(format!("{text}\n"))
        })
    }

    #[test]
    fn lowest_v2_limit_up_to_the_root_holds() {
        for (slice, unit, expected) in [
            ("max", "7", Some(7)),
            ("5", "7", Some(5)),
            ("max", "max", None),
        ] {
            let files = [
                ("/proc/self/cgroup", "0::/db.slice/tikv.service"),
                ("/sys/fs/cgroup/db.slice/memory.max", slice),
                ("/sys/fs/cgroup/db.slice/tikv.service/memory.max", unit),
            ];
            assert_eq!(limit_with(&files), expected);
        }
    }

    #[test]
    fn v1_follows_the_memory_controller() {
        let files = [
            ("/proc/self/cgroup", "5:cpu:/other\n4:memory:/tikv\n0::/"),
            ("/sys/fs/cgroup/memory/other/memory.limit_in_bytes", "1"),
            ("/sys/fs/cgroup/memory/tikv/memory.limit_in_bytes", "7"),
        ];
        assert_eq!(limit_with(&files), Some(7));
    }

    #[test]
    fn container_with_a_namespace_has_its_limit_at_the_root() {
        let files = [
            ("/proc/self/cgroup", "0::/"),
            ("/sys/fs/cgroup/memory.max", "7"),
        ];
        assert_eq!(limit_with(&files), Some(7));
    }

    #[test]
    fn container_without_a_namespace_mounts_a_subtree() {
        let mount = "30 25 0:26 /docker/1 /cg ro master:9 - cgroup cgroup rw,memory";
        let files = [
            ("/proc/self/cgroup", "4:memory:/docker/1/tikv"),
            ("/proc/self/mountinfo", mount),
            ("/cg/memory.limit_in_bytes", "9"),
            ("/cg/tikv/memory.limit_in_bytes", "7"),
        ];
        assert_eq!(limit_with(&files), Some(7));
    }
}
