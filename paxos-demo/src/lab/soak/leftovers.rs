//! Checks that a stopped cluster left no processes, files, namespaces or BPF objects behind.

use std::collections::BTreeSet;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use electrode::fabric::NetNs;

use super::sample::Usage;
use crate::lab::cluster::Cluster;
use crate::lab::error::BenchError;

/// How long the kernel may take to free unreferenced objects. RCU grace periods and work queues normally take milliseconds.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(10);

/// The resources of a running group, which must be gone after it stops.
#[derive(Debug, Default)]
pub struct Resources {
    pids: Vec<u32>,
    directory: PathBuf,
    namespaces: BTreeSet<u64>,
    programs: BTreeSet<u32>,
    maps: BTreeSet<u32>,
    links: BTreeSet<u32>,
}

impl Resources {
    /// Lists the resources of a running group, including the BPF objects in `samples`.
    pub fn of<'h>(cluster: &Cluster, samples: impl Iterator<Item = &'h Usage>) -> Result<Self, BenchError> {
        let config = cluster.config_path();
        let mut resources = Self {
            pids: (0..cluster.config().replicas.len()).filter_map(|id| cluster.pid(id)).collect(),
            directory: config.parent().map_or_else(PathBuf::new, Path::to_owned),
            ..Self::default()
        };
        if let Some(fabric) = cluster.fabric() {
            let all = fabric.hosts().iter().map(|host| host.netns()).chain([fabric.switch()]);
            let inodes: Result<_, _> = all.map(NetNs::inode).collect();
            resources.namespaces = inodes.map_err(crate::lab::cluster::ClusterError::from)?;
        }
        for usage in samples {
            resources.programs.extend(&usage.programs);
            resources.maps.extend(&usage.maps);
            resources.links.extend(&usage.links);
        }
        Ok(resources)
    }

    /// Waits for the resources to disappear, and describes those that remain after a timeout.
    pub fn left(&self) -> io::Result<Vec<String>> {
        let start = Instant::now();
        loop {
            let left = self.left_now()?;
            if left.is_empty() || start.elapsed() > CLEANUP_TIMEOUT {
                return Ok(left);
            }
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// Describes the resources that still exist.
    pub fn left_now(&self) -> io::Result<Vec<String>> {
        let mut left = Vec::new();
        for pid in &self.pids {
            if Path::new(&format!("/proc/{pid}")).try_exists()? {
                left.push(format!("left behind: process {pid}"));
            }
        }
        if self.directory.try_exists()? {
            left.push(format!("left behind: directory {}", self.directory.display()));
        }
        let namespaces_in_use = namespaces_in_use()?;
        let remaining = self.namespaces.intersection(&namespaces_in_use);
        left.extend(remaining.map(|inode| format!("left behind: a process in network namespace {inode}")));
        #[cfg(feature = "ebpf")]
        {
            use electrode::inspect::{ObjectKind, still_loaded};
            for (kind, name, ids) in [
                (ObjectKind::Program, "program", &self.programs),
                (ObjectKind::Map, "map", &self.maps),
                (ObjectKind::Link, "link", &self.links),
            ] {
                let found = still_loaded(kind, ids.iter().copied())?;
                left.extend(found.iter().map(|id| format!("left behind: BPF {name} {id}")));
            }
        }
        Ok(left)
    }
}

/// Returns the network namespaces that contain a process.
fn namespaces_in_use() -> io::Result<BTreeSet<u64>> {
    let mut found = BTreeSet::new();
    for entry in std::fs::read_dir("/proc")? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().parse::<u32>().is_err() {
            continue;
        }
        match std::fs::metadata(entry.path().join("ns/net")) {
            Ok(namespace) => drop(found.insert(namespace.ino())),
            Err(error) if process_is_gone(&error) => {}
            // The process belongs to another user, so it is not a replica.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {}
            Err(error) => return Err(error),
        }
    }
    // At least this process must have been found.
    if found.is_empty() {
        return Err(io::Error::other("/proc shows no process: is it mounted?"));
    }
    Ok(found)
}

fn process_is_gone(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::NotFound || error.raw_os_error() == Some(libc::ESRCH)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remaining_resources_are_reported() {
        let directory = tempfile::tempdir().unwrap();
        let mut resources = Resources { directory: directory.path().join("none"), ..Resources::default() };
        assert!(resources.left_now().unwrap().is_empty());
        resources.directory = directory.path().to_owned();
        resources.pids = vec![std::process::id()];
        resources.namespaces = namespaces_in_use().unwrap();
        let left = resources.left_now().unwrap();
        assert!(left.len() >= 3 && left[0].contains("process") && left[1].contains("directory"), "{left:?}");
        // A failed check must not count as a successful cleanup.
        resources.directory = PathBuf::from("no\0path");
        assert!(resources.left_now().is_err());
    }
}
