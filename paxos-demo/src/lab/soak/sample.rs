//! Samples the resource usage of a process: memory, descriptors, threads and BPF objects.

use std::collections::BTreeSet;
use std::io;

use serde::Serialize;

/// The resource usage of a process at one instant.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Usage {
    /// Resident memory, KiB (`smaps_rollup`, which is exact where `statm` is not).
    pub resident_kib: u64,
    pub descriptors: u64,
    pub threads: u64,
    /// Ids of its BPF maps.
    #[serde(skip)]
    pub maps: BTreeSet<u32>,
    /// Ids of its BPF programs, and of those that its links hold.
    #[serde(skip)]
    pub programs: BTreeSet<u32>,
    /// Ids of its BPF links.
    #[serde(skip)]
    pub links: BTreeSet<u32>,
}

impl Usage {
    /// Reads the usage of a running process from `/proc`.
    pub fn read(pid: u32) -> io::Result<Self> {
        let rollup = std::fs::read_to_string(format!("/proc/{pid}/smaps_rollup"))?;
        let malformed = || io::Error::new(io::ErrorKind::InvalidData, "smaps_rollup has no Rss");
        let mut usage =
            Self { resident_kib: resident_kib(&rollup).ok_or_else(malformed)?, ..Self::default() };
        usage.threads = std::fs::read_dir(format!("/proc/{pid}/task"))?.count() as u64;
        for entry in std::fs::read_dir(format!("/proc/{pid}/fdinfo"))? {
            usage.descriptors += 1;
            // The descriptor may have been closed since it was listed.
            if let Ok(info) = std::fs::read_to_string(entry?.path()) {
                usage.add_fdinfo(&info);
            }
        }
        Ok(usage)
    }

    /// Records the BPF objects in one `/proc/PID/fdinfo` entry.
    fn add_fdinfo(&mut self, info: &str) {
        let id = |field: &str| {
            info.lines()
                .find_map(|line| line.strip_prefix(field)?.strip_prefix(':')?.trim().parse::<u32>().ok())
        };
        self.programs.extend(id("prog_id"));
        self.maps.extend(id("map_id"));
        self.links.extend(id("link_id"));
    }
}

fn resident_kib(rollup: &str) -> Option<u64> {
    let line = rollup.lines().find_map(|line| line.strip_prefix("Rss:"))?;
    line.split_ascii_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fdinfo_yields_bpf_ids() {
        let mut usage = Usage::default();
        usage.add_fdinfo("pos:\t0\nflags:\t02000002\nmap_type:\t2\nmap_id:\t7\n");
        usage.add_fdinfo("pos:\t0\nlink_type:\ttcx\nlink_id:\t3\nprog_tag:\tabc\nprog_id:\t9\n");
        usage.add_fdinfo("pos:\t0\nprog_type:\t3\nprog_id:\t9\n");
        assert_eq!((usage.maps, usage.links, usage.programs), ([7].into(), [3].into(), [9].into()));
    }

    #[test]
    fn new_descriptors_are_counted() {
        let own = || Usage::read(std::process::id()).unwrap();
        assert!(own().resident_kib > 0 && own().threads > 0);
        // Open more files than concurrent tests could close in the meantime.
        let before = own().descriptors;
        let files: Vec<_> = (0..500).map(|_| std::fs::File::open("/dev/null").unwrap()).collect();
        assert!(own().descriptors >= before + 300, "{} more files", files.len());
    }
}
