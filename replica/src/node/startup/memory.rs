//! Derives the default size limit of the state from the host's memory and the cgroup limits.

use std::fs::read_to_string;
use std::net::SocketAddr;
use std::path::Path;

/// The default state limit is the available memory divided by this. Taking or fetching a snapshot needs up to
/// three copies of the state, and logs and clients need memory too.
const MEMORY_DIVISOR: u64 = 4;

/// Returns the state limit if `members` share this host, or `None` if the memory size is unknown.
pub(super) fn state_bytes_max(members: usize) -> Option<u64> {
    let bytes = if electrode::sys::PORTABLE {
        crate::platform::physical_memory()
    } else {
        memory_bytes(Path::new("/"))
    }?;
    Some(bytes / MEMORY_DIVISOR / members.max(1) as u64)
}

/// Counts the members on the host of member `id`, including itself, by their addresses.
pub(super) fn colocated_members(replicas: &[SocketAddr], id: usize) -> usize {
    let own = replicas[id].ip();
    let is_colocated =
        |other: &&SocketAddr| other.ip() == own || own.is_loopback() && other.ip().is_loopback();
    replicas.iter().filter(is_colocated).count()
}

/// Returns the lowest memory limit of this process, reading `/proc` and `/sys` under `root`.
fn memory_bytes(root: &Path) -> Option<u64> {
    let cgroups = read_to_string(root.join("proc/self/cgroup")).unwrap_or_default();
    let limits = cgroups.lines().filter_map(|line| {
        let (_, line) = line.split_once(':')?;
        let (controllers, path) = line.split_once(':')?;
        cgroup_bytes(root, controllers, path)
    });
    limits.chain(host_bytes(root)).min()
}

fn host_bytes(root: &Path) -> Option<u64> {
    let text = read_to_string(root.join("proc/meminfo")).ok()?;
    let total = text.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    Some(total.trim().strip_suffix("kB")?.trim().parse::<u64>().ok()? * 1024)
}

/// Returns the lowest limit of a cgroup and its ancestors. In a container, the path may exist only on the
/// host, and the container's limit is at the root.
fn cgroup_bytes(root: &Path, controllers: &str, path: &str) -> Option<u64> {
    let (mounts, file): (&[&str], _) = if controllers.is_empty() {
        (&["sys/fs/cgroup", "sys/fs/cgroup/unified"], "memory.max")
    } else if controllers.split(',').any(|name| name == "memory") {
        (&["sys/fs/cgroup/memory"], "memory.limit_in_bytes")
    } else {
        return None;
    };
    let cgroups = Path::new(path.trim_start_matches('/')).ancestors();
    let files =
        cgroups.flat_map(|group| mounts.iter().map(move |mount| root.join(mount).join(group).join(file)));
    // An unlimited cgroup has "max", which does not parse.
    files.filter_map(|file| read_to_string(file).ok()?.trim().parse().ok()).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    /// Returns the limit found in a file system with these files.
    fn limit_with(files: &[(&str, &str)]) -> Option<u64> {
        let root = tempfile::tempdir().unwrap();
        for (path, text) in files {
            let path = root.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        memory_bytes(root.path())
    }

    #[test]
    fn lowest_limit_applies() {
        let meminfo = ("proc/meminfo", "MemTotal:        8388608 kB\nMemFree:         100 kB\n");
        assert_eq!(limit_with(&[]), None);
        assert_eq!(limit_with(&[meminfo]), Some(8 * GIB));

        let v2 = |own, parent, top| {
            limit_with(&[
                meminfo,
                ("proc/self/cgroup", "0::/a.slice/b.service\n"),
                ("sys/fs/cgroup/a.slice/b.service/memory.max", own),
                ("sys/fs/cgroup/a.slice/memory.max", parent),
                ("sys/fs/cgroup/memory.max", top),
            ])
        };
        assert_eq!(v2("max\n", "max\n", "max\n"), Some(8 * GIB));
        assert_eq!(v2("1073741824\n", "max\n", "max\n"), Some(GIB));
        assert_eq!(v2("max\n", "2147483648\n", "max\n"), Some(2 * GIB), "the parent's limit");
        assert_eq!(v2("99999999999\n", "max\n", "max\n"), Some(8 * GIB), "above physical memory");

        let v1 = ("proc/self/cgroup", "5:cpu,cpuacct:/x\n4:memory:/docker/1\n1:name=systemd:/\n0::/\n");
        let unlimited = ("sys/fs/cgroup/memory/docker/1/memory.limit_in_bytes", "9223372036854771712\n");
        let container = ("sys/fs/cgroup/memory/memory.limit_in_bytes", "536870912\n");
        assert_eq!(limit_with(&[meminfo, v1, unlimited]), Some(8 * GIB));
        assert_eq!(limit_with(&[meminfo, v1, container]), Some(GIB / 2));
    }

    #[test]
    fn members_at_one_address_share_the_memory() {
        let colocated = |addresses: &[&str]| {
            let replicas: Vec<SocketAddr> = addresses.iter().map(|a| a.parse().unwrap()).collect();
            colocated_members(&replicas, 0)
        };
        assert_eq!(colocated(&["10.0.0.1:7100", "10.0.0.2:7100", "10.0.0.3:7100"]), 1);
        assert_eq!(colocated(&["10.0.0.1:7100", "10.0.0.1:7101", "10.0.0.3:7100"]), 2);
        assert_eq!(colocated(&["127.0.0.1:7100", "127.0.0.2:7100", "127.3.0.1:7100"]), 3);
        assert_eq!(colocated(&["[::1]:7100", "[::1]:7101"]), 2);
    }
}
