//! A replica's process, found by what the replica says of itself, and proven to be it before anybody signals it.
//!
//! A process id proves nothing: it may be one of another host or container, or belong to somebody else by now.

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

use super::stop_replica::StopError;
use crate::store::client::Client;
use crate::store::session::Group;
use electrode_replica::node::config::ClusterConfig;
use electrode_replica::node::process::Node;
use electrode_replica::node::status_client::ANSWER_TIMEOUT;

/// A process that is the replica.
#[derive(Debug)]
pub(super) struct Proven {
    /// Its number.
    pub pid: u32,
    /// Stays with this process, whoever gets its number.
    handle: OwnedFd,
}

impl Proven {
    /// The process that has the replica's address, if it is the one that `said` so.
    pub fn find(config: &ClusterConfig, id: usize, said: &Node) -> Result<Self, StopError> {
        let (pid, address) = (said.pid, config.replicas[id]);
        let elsewhere = || StopError::Elsewhere { id, pid, address };
        let hidden = |source: io::Error| match source.kind() {
            io::ErrorKind::NotFound => elsewhere(),
            _ => StopError::Hidden { id, pid, source },
        };
        let number = i32::try_from(pid).ok().and_then(Pid::from_raw).ok_or_else(elsewhere)?;
        let handle = pidfd_open(number, PidfdFlags::empty()).map_err(|error| match error {
            // No such process, or a thread of one.
            Errno::SRCH | Errno::INVAL => elsewhere(),
            error => hidden(error.into()),
        })?;
        let directory = PathBuf::from(format!("/proc/{pid}"));
        if !has_socket(&directory, address).map_err(hidden)? {
            return Err(elsewhere());
        }
        if !is_asked(&directory, config, id, said).map_err(hidden)? {
            return Err(elsewhere());
        }
        let line = fs::read(directory.join("cmdline")).map_err(hidden)?;
        match line.split(|byte| *byte == 0).nth(1) {
            Some(b"replica") => Ok(Self { pid, handle }),
            _ => Err(StopError::Foreign { id, pid }),
        }
    }

    /// Its cluster.toml: as it calls it, and by which name this process gets there.
    pub fn config(&self) -> io::Result<(PathBuf, PathBuf)> {
        let directory = PathBuf::from(format!("/proc/{}", self.pid));
        let line = fs::read(directory.join("cmdline"))?;
        let mut words = line.split(|byte| *byte == 0);
        let mut name = &b"cluster.toml"[..];
        while let Some(word) = words.next() {
            let given = if word == b"--config" { words.next() } else { word.strip_prefix(b"--config=") };
            name = given.unwrap_or(name);
        }
        let name = Path::new(OsStr::from_bytes(name));
        let here = match name.strip_prefix("/") {
            Ok(below) => directory.join("root").join(below),
            Err(_) => directory.join("cwd").join(name),
        };
        Ok((name.to_owned(), here))
    }

    /// Signals this process and no other.
    pub fn signal(&self, signal: Signal) -> io::Result<()> {
        match pidfd_send_signal(&self.handle, signal) {
            // It has ended by itself.
            Err(Errno::SRCH) => Ok(()),
            other => Ok(other?),
        }
    }

    /// Waits for its end; false if it still runs after `patience`.
    pub fn has_ended(&self, patience: Duration) -> io::Result<bool> {
        let patience = Timespec::try_from(patience).expect("a short time");
        Ok(poll(&mut [PollFd::new(&self.handle, PollFlags::IN)], Some(&patience))? > 0)
    }
}

/// Whether a process that runs as `replica` has this address, as far as this user may know.
pub(super) fn runs_replica(address: SocketAddr) -> bool {
    let is_replica = |process: &Path| {
        let line = fs::read(process.join("cmdline")).unwrap_or_default();
        line.split(|byte| *byte == 0).nth(1) == Some(b"replica")
            && has_socket(process, address).unwrap_or(true)
    };
    fs::read_dir("/proc").is_ok_and(|all| all.flatten().any(|entry| is_replica(&entry.path())))
}

/// Whether the process has the UDP socket with this address, in its network.
fn has_socket(process: &Path, address: SocketAddr) -> io::Result<bool> {
    let table = fs::read_to_string(process.join(if address.is_ipv4() { "net/udp" } else { "net/udp6" }))?;
    let address = as_listed(address);
    let inode = table.lines().find_map(|line| {
        let mut columns = line.split_whitespace();
        columns.nth(1).filter(|local| *local == address).and_then(|_| columns.nth(7))
    });
    let Some(inode) = inode else { return Ok(false) };
    let socket = PathBuf::from(format!("socket:[{inode}]"));
    // A descriptor may be closed before it is looked at.
    let leads_there = |entry: fs::DirEntry| fs::read_link(entry.path()).is_ok_and(|target| target == socket);
    Ok(fs::read_dir(process.join("fd"))?.flatten().any(leads_there))
}

/// An address as in /proc/net/udp: words of four bytes in the order of this machine.
fn as_listed(address: SocketAddr) -> String {
    let bytes = match address.ip() {
        IpAddr::V4(ip) => ip.octets().to_vec(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    };
    let word = |bytes: &[u8]| format!("{:08X}", u32::from_ne_bytes(bytes.try_into().expect("four")));
    format!("{}:{:04X}", bytes.chunks(4).map(word).collect::<String>(), address.port())
}

/// Whether this process is the one that answered. Several networks of one machine may have the same address; asked in its own,
/// nobody else can answer.
fn is_asked(process: &Path, config: &ClusterConfig, id: usize, said: &Node) -> io::Result<bool> {
    let failed = |error: FabricError| io::Error::other(error);
    let network = fs::metadata(process.join("ns/net"))?;
    let own = fs::metadata("/proc/thread-self/ns/net")?;
    if network.ino() == own.ino() {
        return Ok(true);
    }
    let network = NetNs::open(&process.join("ns/net")).map_err(failed)?;
    let group = Group::with_key_of(config).map_err(io::Error::other)?;
    let mut client = network.run(|| Client::open(group)).map_err(failed)??;
    let answer = client.statuses(ANSWER_TIMEOUT)?.swap_remove(id);
    Ok(answer
        .is_some_and(|answer| (answer.node.pid, answer.node.incarnation) == (said.pid, said.incarnation)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::UdpSocket;

    #[test]
    fn who_has_an_address_is_found_by_it() {
        for any in ["127.0.0.1:0", "[::1]:0"] {
            let Ok(socket) = UdpSocket::bind(any) else { continue };
            let address = socket.local_addr().unwrap();
            assert!(has_socket(Path::new("/proc/self"), address).unwrap(), "{address}");
            let other = SocketAddr::new(address.ip(), address.port() ^ 1);
            assert!(!has_socket(Path::new("/proc/self"), other).unwrap(), "{other}");
            assert!(
                !has_socket(Path::new("/proc/1"), address).unwrap_or(false),
                "another process of this network"
            );
        }
    }
}
