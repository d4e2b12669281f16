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
use electrode_replica::internal::client::{Node, RESPONSE_TIMEOUT};

/// A process that has been verified to be the replica.
#[derive(Debug)]
pub(super) struct ReplicaProcess {
    pub pid: u32,
    /// A pidfd, which is immune to PID reuse.
    pidfd: OwnedFd,
}

impl ReplicaProcess {
    /// Opens the reported process, and verifies that it owns the replica's socket and sent the status.
    pub(crate) fn find(
        config: &electrode_replica::Group,
        id: usize,
        reported: &Node,
    ) -> Result<Self, StopError> {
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
        if is_out_of_reach(address) || !has_socket(&directory, address).map_err(inspect_error)? {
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

    /// Finds a replica by its command line: it has this index, and reads this very file. It need not respond.
    pub(crate) fn started_with(config: &Path, id: usize) -> Option<Self> {
        let identity = |path: &Path| fs::metadata(path).ok().map(|file| (file.dev(), file.ino()));
        let config = identity(config)?;
        let open = |entry: fs::DirEntry| {
            let pid: u32 = entry.file_name().to_str()?.parse().ok()?;
            // Open the process first, so that the checks below cannot concern an earlier one with this PID.
            let pidfd = pidfd_open(Pid::from_raw(pid.try_into().ok()?)?, PidfdFlags::empty()).ok()?;
            let process = (replica_id(&entry.path())? == id).then_some(Self { pid, pidfd })?;
            (identity(&process.config_paths().ok()?.1)? == config).then_some(process)
        };
        let mut found = fs::read_dir("/proc").ok()?.flatten().filter_map(open);
        // The guard that removes clsact filters is a fork with the same command line.
        let first = found.next()?;
        Some(found.fold(first, |best, other| if best.parent() == Some(other.pid) { other } else { best }))
    }

    fn status_field(&self, name: &str) -> Option<String> {
        let status = fs::read_to_string(format!("/proc/{}/status", self.pid)).ok()?;
        status.lines().find_map(|line| line.strip_prefix(name)).map(|value| value.trim().to_owned())
    }

    fn parent(&self) -> Option<u32> {
        self.status_field("PPid:")?.parse().ok()
    }

    /// Returns whether a signal or a debugger has stopped the process, so that it handles no signal.
    pub(crate) fn is_paused(&self) -> bool {
        self.status_field("State:").is_some_and(|state| state.starts_with(['T', 't']))
    }

    /// Returns whether the process handles a signal, instead of taking its default action.
    pub(crate) fn handles(&self, signal: Signal) -> bool {
        let mask = self.status_field("SigCgt:").and_then(|mask| u64::from_str_radix(&mask, 16).ok());
        mask.is_some_and(|mask| mask >> (signal.as_raw() - 1) & 1 == 1)
    }

    /// Returns the path of the replica's cluster.toml: as given on its command line, and as accessible from this process.
    pub(crate) fn config_paths(&self) -> io::Result<(PathBuf, PathBuf)> {
        let directory = PathBuf::from(format!("/proc/{}", self.pid));
        let cmdline = fs::read(directory.join("cmdline"))?;
        let name = Path::new(OsStr::from_bytes(option(&cmdline, "--config").unwrap_or(b"cluster.toml")));
        let accessible = match name.strip_prefix("/") {
            Ok(relative) => directory.join("root").join(relative),
            Err(_) => directory.join("cwd").join(name),
        };
        Ok((name.to_owned(), accessible))
    }

    pub(crate) fn signal(&self, signal: Signal) -> io::Result<()> {
        match pidfd_send_signal(&self.pidfd, signal) {
            // The process has already exited.
            Err(Errno::SRCH) => Ok(()),
            other => Ok(other?),
        }
    }

    /// Waits for the process to exit. Returns `false` on timeout.
    pub(crate) fn wait_for_exit(&self, timeout: Duration) -> io::Result<bool> {
        let timeout = Timespec::try_from(timeout).expect("the timeout fits a timespec");
        Ok(poll(&mut [PollFd::new(&self.pidfd, PollFlags::IN)], Some(&timeout))? > 0)
    }
}

/// Returns the value of an option in the contents of /proc/PID/cmdline.
fn option<'a>(cmdline: &'a [u8], name: &str) -> Option<&'a [u8]> {
    let mut args = cmdline.split(|byte| *byte == 0);
    let rest = args
        .by_ref()
        .find_map(|arg| arg.strip_prefix(name.as_bytes()).filter(|rest| matches!(rest, [] | [b'=', ..])))?;
    rest.strip_prefix(b"=").or_else(|| args.next())
}

/// Returns the index that a `replica` process was started with.
fn replica_id(process: &Path) -> Option<usize> {
    let cmdline = fs::read(process.join("cmdline")).ok()?;
    cmdline.split(|byte| *byte == 0).nth(1).filter(|command| *command == b"replica")?;
    let environment = fs::read(process.join("environ")).ok()?;
    let id = option(&cmdline, "--id").or_else(|| option(&environment, "ELECTRODE_ID"))?;
    let host_name = |process: &Path| fs::read_link(process.join("ns/uts")).ok();
    if id == b"hostname" && host_name(process) != host_name(Path::new("/proc/self")) {
        return None;
    }
    crate::server::replica_id::parse(str::from_utf8(id).ok()?).ok().map(usize::from)
}

/// Returns whether the address is bound only in another network namespace, which only root can enter. Containers that
/// share a PID namespace see each other's replicas in this way.
fn is_out_of_reach(address: SocketAddr) -> bool {
    !rustix::process::geteuid().is_root()
        && !bound_addresses().iter().any(|bound| (bound.ip(), bound.port()) == (address.ip(), address.port()))
}

/// Returns the addresses of the UDP sockets in this thread's network namespace.
pub(super) fn bound_addresses() -> Vec<SocketAddr> {
    let tables = ["udp", "udp6"]
        .map(|name| fs::read_to_string(format!("/proc/thread-self/net/{name}")).unwrap_or_default());
    // A replica has several sockets on one address.
    let addresses: std::collections::BTreeSet<_> = tables
        .iter()
        .flat_map(|table| table.lines())
        .filter_map(|line| parse_address(line.split_whitespace().nth(1)?))
        .collect();
    addresses.into_iter().collect()
}

/// Returns whether a `replica` process is bound to this address. Also returns true if there is a `replica`
/// process whose sockets this user cannot inspect.
pub(super) fn runs_replica(address: SocketAddr) -> bool {
    let is_replica = |process: &Path| {
        let runs = || {
            let cmdline = fs::read(process.join("cmdline")).unwrap_or_default();
            cmdline.split(|byte| *byte == 0).nth(1) == Some(b"replica")
        };
        // The inspection also fails if the process has just exited, and its command line is then gone.
        runs() && has_socket(process, address).unwrap_or_else(|_| runs())
    };
    !is_out_of_reach(address)
        && fs::read_dir("/proc").is_ok_and(|all| all.flatten().any(|entry| is_replica(&entry.path())))
}

/// Returns whether the process owns the UDP socket with this address in its network namespace.
fn has_socket(process: &Path, address: SocketAddr) -> io::Result<bool> {
    let path = process.join(if address.is_ipv4() { "net/udp" } else { "net/udp6" });
    let address = SocketAddr::new(address.ip(), address.port());
    let find_inode = |table: String| {
        table.lines().find_map(|line| {
            let mut columns = line.split_whitespace();
            columns.nth(1).filter(|local| parse_address(local) == Some(address))?;
            columns.nth(7).map(String::from)
        })
    };
    // The kernel lists the table in pieces, and can skip a line if another socket closes in between.
    let inode = (0..3).find_map(|_| fs::read_to_string(&path).map(find_inode).transpose());
    let Some(inode) = inode.transpose()? else { return Ok(false) };
    let socket = PathBuf::from(format!("socket:[{inode}]"));
    // A descriptor may be closed during the scan.
    let is_socket = |entry: fs::DirEntry| fs::read_link(entry.path()).is_ok_and(|target| target == socket);
    Ok(fs::read_dir(process.join("fd"))?.flatten().any(is_socket))
}

/// Parses an address in /proc/net/udp, which consists of 32-bit words in native byte order.
fn parse_address(text: &str) -> Option<SocketAddr> {
    let (ip, port) = text.split_once(':')?;
    let word = |at| Some(u32::from_str_radix(ip.get(at..at + 8)?, 16).ok()?.to_ne_bytes());
    let bytes = (0..ip.len()).step_by(8).map(word).collect::<Option<Vec<_>>>()?.concat();
    let ip = <[u8; 4]>::try_from(&bytes[..])
        .map(IpAddr::from)
        .or_else(|_| <[u8; 16]>::try_from(&bytes[..]).map(IpAddr::from));
    Some((ip.ok()?, u16::from_str_radix(port, 16).ok()?).into())
}

/// Returns whether this process sent the status. Several namespaces may use the same address, so this repeats
/// the query inside the process's namespace.
fn sent_status(
    process: &Path,
    config: &electrode_replica::Group,
    id: usize,
    reported: &Node,
) -> io::Result<bool> {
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
            assert!(bound_addresses().contains(&address));
            let other = SocketAddr::new(address.ip(), address.port() ^ 1);
            assert!(!has_socket(Path::new("/proc/self"), other).unwrap(), "{other}");
            assert!(
                !has_socket(Path::new("/proc/1"), address).unwrap_or(false),
                "PID 1 does not own the socket"
            );
        }
    }
}
