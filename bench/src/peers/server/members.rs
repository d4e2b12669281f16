//! The processes of a group, one per virtual host.

use std::net::IpAddr;

use electrode::fabric::Fabric;
use paxos_demo::lab::cluster::process::{ReplicaProcess, end_all};
use paxos_demo::lab::sync_delay::DiskArgs;
use tempfile::TempDir;

use super::{Server, ServerError};

/// A running group. Dropping it ends the processes.
pub struct Members {
    processes: Vec<ReplicaProcess>,
    dir: TempDir,
}

impl Members {
    /// Starts one member per address in `hosts`, which must be the fabric's first virtual hosts. The
    /// processes are killed if the calling thread exits.
    pub fn start(
        server: &impl Server,
        fabric: &Fabric,
        hosts: &[IpAddr],
        disks: DiskArgs,
    ) -> Result<Self, ServerError> {
        let parent = if disks.is_emulated() { "/dev/shm".into() } else { std::env::temp_dir() };
        let dir = TempDir::with_prefix_in("bench-peers-", parent)
            .map_err(ServerError::system("create a temporary directory"))?;
        let mut members = Self { processes: Vec::new(), dir };
        for id in 0..hosts.len() {
            let mut command = server.command(hosts, id, &members.dir.path().join(format!("member-{id}")));
            command.args(disks.member_options(id));
            fabric.host(id).netns().confine(&mut command);
            let log = members.dir.path().join(format!("member-{id}.log"));
            let process =
                ReplicaProcess::spawn(command, &log).map_err(ServerError::system("start a member"))?;
            members.processes.push(process);
        }
        Ok(members)
    }

    /// Returns an error if a member has exited.
    pub fn check_alive(&mut self) -> Result<(), ServerError> {
        for (id, process) in self.processes.iter_mut().enumerate() {
            if let Some(status) = process.exited().map_err(ServerError::system("poll a child process"))? {
                return Err(ServerError::Died { id, status, log: process.log_tail() });
            }
        }
        Ok(())
    }

    /// Returns the end of a member's log.
    pub fn log_tail(&self, id: usize) -> String {
        self.processes[id].log_tail()
    }
}

impl Drop for Members {
    fn drop(&mut self) {
        end_all(self.processes.iter_mut());
    }
}
