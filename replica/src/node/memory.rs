//! How much memory there is: the machine's, or what the control groups leave to this process.

use std::fs::read_to_string;
use std::net::SocketAddr;
use std::path::Path;

/// A state takes at most this part of the memory. While a snapshot is taken or fetched there are up to three copies of it, and
/// logs and clients need some, too.
const PART: u64 = 4;

/// How large a state a member can hold if so many share the memory; `None` if nobody says how much there is.
pub(super) fn state_bytes_max(members: usize) -> Option<u64> {
    let bytes = if electrode::sys::PORTABLE {
        crate::platform::physical_memory()
    } else {
        memory_bytes(Path::new("/"))
    }?;
    Some(bytes / PART / members.max(1) as u64)
}

/// How many of a group share a machine with member `id`, by their addresses.
pub(super) fn members_beside(replicas: &[SocketAddr], id: usize) -> usize {
    let own = replicas[id].ip();
    let is_here = |other: &&SocketAddr| other.ip() == own || own.is_loopback() && other.ip().is_loopback();
    replicas.iter().filter(is_here).count()
}

/// The least of what bounds this process, under the root of a file system.
fn memory_bytes(root: &Path) -> Option<u64> {
    let groups = read_to_string(root.join("proc/self/cgroup")).unwrap_or_default();
    let bounds = groups.lines().filter_map(|line| {
        let (_, line) = line.split_once(':')?;
        let (controllers, path) = line.split_once(':')?;
        group_bytes(root, controllers, path)
    });
    bounds.chain(machine_bytes(root)).min()
}

fn machine_bytes(root: &Path) -> Option<u64> {
    let text = read_to_string(root.join("proc/meminfo")).ok()?;
    let total = text.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    Some(total.trim().strip_suffix("kB")?.trim().parse::<u64>().ok()? * 1024)
}

/// A group is bounded by those that it is in as well. In a container the path may be one that only the host sees; what bounds the
/// container is then at the top.
fn group_bytes(root: &Path, controllers: &str, path: &str) -> Option<u64> {
    let (mounts, file): (&[&str], _) = if controllers.is_empty() {
        (&["sys/fs/cgroup", "sys/fs/cgroup/unified"], "memory.max")
    } else if controllers.split(',').any(|name| name == "memory") {
        (&["sys/fs/cgroup/memory"], "memory.limit_in_bytes")
    } else {
        return None;
    };
    let groups = Path::new(path.trim_start_matches('/')).ancestors();
    let files =
        groups.flat_map(|group| mounts.iter().map(move |mount| root.join(mount).join(group).join(file)));
    // A group without a bound says "max".
    files.filter_map(|file| read_to_string(file).ok()?.trim().parse().ok()).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    /// What is found in a file system that holds these files.
    fn found(files: &[(&str, &str)]) -> Option<u64> {
        let root = tempfile::tempdir().unwrap();
        for (path, text) in files {
            let path = root.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        memory_bytes(root.path())
    }

    #[test]
    fn the_least_bound_counts() {
        let machine = ("proc/meminfo", "MemTotal:        8388608 kB\nMemFree:         100 kB\n");
        assert_eq!(found(&[]), None);
        assert_eq!(found(&[machine]), Some(8 * GIB));

        let second = |own, parent, top| {
            found(&[
                machine,
                ("proc/self/cgroup", "0::/a.slice/b.service\n"),
                ("sys/fs/cgroup/a.slice/b.service/memory.max", own),
                ("sys/fs/cgroup/a.slice/memory.max", parent),
                ("sys/fs/cgroup/memory.max", top),
            ])
        };
        assert_eq!(second("max\n", "max\n", "max\n"), Some(8 * GIB));
        assert_eq!(second("1073741824\n", "max\n", "max\n"), Some(GIB));
        assert_eq!(second("max\n", "2147483648\n", "max\n"), Some(2 * GIB), "of the group around it");
        assert_eq!(second("99999999999\n", "max\n", "max\n"), Some(8 * GIB), "more than there is");

        let first = ("proc/self/cgroup", "5:cpu,cpuacct:/x\n4:memory:/docker/1\n1:name=systemd:/\n0::/\n");
        let boundless = ("sys/fs/cgroup/memory/docker/1/memory.limit_in_bytes", "9223372036854771712\n");
        let container = ("sys/fs/cgroup/memory/memory.limit_in_bytes", "536870912\n");
        assert_eq!(found(&[machine, first, boundless]), Some(8 * GIB));
        assert_eq!(found(&[machine, first, container]), Some(GIB / 2));
    }

    #[test]
    fn members_at_one_address_share_the_memory() {
        let beside = |addresses: &[&str]| {
            let replicas: Vec<SocketAddr> = addresses.iter().map(|a| a.parse().unwrap()).collect();
            members_beside(&replicas, 0)
        };
        assert_eq!(beside(&["10.0.0.1:7100", "10.0.0.2:7100", "10.0.0.3:7100"]), 1);
        assert_eq!(beside(&["10.0.0.1:7100", "10.0.0.1:7101", "10.0.0.3:7100"]), 2);
        assert_eq!(beside(&["127.0.0.1:7100", "127.0.0.2:7100", "127.3.0.1:7100"]), 3);
        assert_eq!(beside(&["[::1]:7100", "[::1]:7101"]), 2);
    }
}
