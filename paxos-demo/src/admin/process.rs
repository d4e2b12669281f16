//! Finds a replica's process from its status, and verifies the PID before signalling it.
//!
//! The reported PID may belong to another host or container, or may have been reused.

use std::ffi::OsStr;
use std::fs;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use electrode::fabric::{FabricError, NetNs};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

use super::stop::StopError;
use crate::store::client::Client;
use crate::store::session::Group;
use electrode_replica::ClusterConfig;
use electrode_replica::client::node_status::Node;
use electrode_replica::client::status_client::RESPONSE_TIMEOUT;

/// A process that has been verified to be the replica.
#[derive(Debug)]
pub(super) struct ReplicaProcess {
    pub pid: u32,
    /// A pidfd, which is immune to PID reuse.
    pidfd: OwnedFd,
}

impl ReplicaProcess {
    /// Opens the reported process, and verifies that it owns the replica's socket and sent the status.
    pub fn find(config: &ClusterConfig, id: usize, reported: &Node) -> Result<Self, StopError> {
        let (pid, address) = (reported.pid, config.replicas[id]);
        let not_local = || StopError::Elsewhere { id, pid, address };
        let inspect_error = |source: io::Error| match source.kind() {
            io::ErrorKind::NotFound => not_local(),
            _ => StopError::Hidden { id, pid, source },
        };
        let raw_pid = i32::try_from(pid).ok().and_then(Pid::from_raw).ok_or_else(not_local)?;
        let pidfd = pidfd_open(raw_pid, PidfdFlags::empty()).map_err(|error| match error {
            // The PID does not exist, or is a thread ID.
            Errno::SRCH | Errno::INVAL => not_local(),
            error => inspect_error(error.into()),
        })?;
        let directory = PathBuf::from(format!("/proc/{pid}"));
        if !has_socket(&directory, address).map_err(inspect_error)? {
            return Err(not_local());
        }
        if !sent_status(&directory, config, id, reported).map_err(inspect_error)? {
            return Err(not_local());
        }
        let cmdline = fs::read(directory.join("cmdline")).map_err(inspect_error)?;
        match cmdline.split(|byte| *byte == 0).nth(1) {
            Some(b"replica") => Ok(Self { pid, pidfd }),
            _ => Err(StopError::Foreign { id, pid }),
        }
    }

    /// Returns the path of the replica's cluster.toml: as given on its command line, and as accessible from this process.
    pub fn config_paths(&self) -> io::Result<(PathBuf, PathBuf)> {
        let directory = PathBuf::from(format!("/proc/{}", self.pid));
        let cmdline = fs::read(directory.join("cmdline"))?;
        let mut args = cmdline.split(|byte| *byte == 0);
        let mut name = &b"cluster.toml"[..];
        while let Some(arg) = args.next() {
            let given = if arg == b"--config" { args.next() } else { arg.strip_prefix(b"--config=") };
            name = given.unwrap_or(name);
        }
        let name = Path::new(OsStr::from_bytes(name));
        let accessible = match name.strip_prefix("/") {
            Ok(relative) => directory.join("root").join(relative),
            Err(_) => directory.join("cwd").join(name),
        };
        Ok((name.to_owned(), accessible))
    }

    pub fn signal(&self, signal: Signal) -> io::Result<()> {
        match pidfd_send_signal(&self.pidfd, signal) {
            // The process has already exited.
            Err(Errno::SRCH) => Ok(()),
            other => Ok(other?),
        }
    }

    /// Waits for the process to exit. Returns `false` on timeout.
    pub fn wait_for_exit(&self, timeout: Duration) -> io::Result<bool> {
        let timeout = Timespec::try_from(timeout).expect("the timeout fits a timespec");
        Ok(poll(&mut [PollFd::new(&self.pidfd, PollFlags::IN)], Some(&timeout))? > 0)
    }
}

/// Returns whether a `replica` process is bound to this address. Also returns true if there is a `replica`
/// process whose sockets this user cannot inspect.
pub(super) fn runs_replica(address: SocketAddr) -> bool {
    let is_replica = |process: &Path| {
        let cmdline = fs::read(process.join("cmdline")).unwrap_or_default();
        cmdline.split(|byte| *byte == 0).nth(1) == Some(b"replica")
            && has_socket(process, address).unwrap_or(true)
    };
    fs::read_dir("/proc").is_ok_and(|all| all.flatten().any(|entry| is_replica(&entry.path())))
}

/// Returns whether the process owns the UDP socket with this address in its network namespace.
fn has_socket(process: &Path, address: SocketAddr) -> io::Result<bool> {
    let table = fs::read_to_string(process.join(if address.is_ipv4() { "net/udp" } else { "net/udp6" }))?;
    let address = proc_net_address(address);
    let inode = table.lines().find_map(|line| {
        let mut columns = line.split_whitespace();
        columns.nth(1).filter(|local| *local == address).and_then(|_| columns.nth(7))
    });
    let Some(inode) = inode else { return Ok(false) };
    let socket = PathBuf::from(format!("socket:[{inode}]"));
    // A descriptor may be closed during the scan.
    let is_socket = |entry: fs::DirEntry| fs::read_link(entry.path()).is_ok_and(|target| target == socket);
    Ok(fs::read_dir(process.join("fd"))?.flatten().any(is_socket))
}

/// Formats an address as /proc/net/udp does: 32-bit words in native byte order.
fn proc_net_address(address: SocketAddr) -> String {
    let bytes = match address.ip() {
        IpAddr::V4(ip) => ip.octets().to_vec(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    };
    let word = |bytes: &[u8]| format!("{:08X}", u32::from_ne_bytes(bytes.try_into().expect("four bytes")));
    format!("{}:{:04X}", bytes.chunks(4).map(word).collect::<String>(), address.port())
}

/// Returns whether this process sent the status. Several namespaces may use the same address, so this repeats
/// the query inside the process's namespace.
fn sent_status(process: &Path, config: &ClusterConfig, id: usize, reported: &Node) -> io::Result<bool> {
    let failed = |error: FabricError| io::Error::other(error);
    let network = fs::metadata(process.join("ns/net"))?;
    let own = fs::metadata("/proc/thread-self/ns/net")?;
    if network.ino() == own.ino() {
        return Ok(true);
    }
    let network = NetNs::open(&process.join("ns/net")).map_err(failed)?;
    let group = Group::with_key_of(config).map_err(io::Error::other)?;
    let mut client = network.run(|| Client::open(group)).map_err(failed)??;
    let status = client.statuses(RESPONSE_TIMEOUT)?.swap_remove(id);
    Ok(status.is_some_and(|status| {
        (status.node.pid, status.node.incarnation) == (reported.pid, reported.incarnation)
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::UdpSocket;

    #[test]
    fn finds_owner_of_socket() {
        for any in ["127.0.0.1:0", "[::1]:0"] {
            let Ok(socket) = UdpSocket::bind(any) else { continue };
            let address = socket.local_addr().unwrap();
            assert!(has_socket(Path::new("/proc/self"), address).unwrap(), "{address}");
            let other = SocketAddr::new(address.ip(), address.port() ^ 1);
            assert!(!has_socket(Path::new("/proc/self"), other).unwrap(), "{other}");
            assert!(
                !has_socket(Path::new("/proc/1"), address).unwrap_or(false),
                "PID 1 does not own the socket"
            );
        }
    }
}
