//! Replica processes on loopback, which a test starts and operates with the manual's commands.

use std::net::SocketAddr;

use super::*;

const MEMBERS: usize = 8;

/// A group with Redis and metrics listeners, and with ports reserved for later members.
pub struct LoopbackGroup {
    pub running: [Option<KillOnDrop>; MEMBERS],
    pub dir: tempfile::TempDir,
    first_port: u16,
}

impl LoopbackGroup {
    /// Writes the cluster.toml, and starts no replica.
    pub fn new(voters: usize, configure: impl FnOnce(&mut ClusterConfig)) -> Self {
        let (dir, first_port) = (tempfile::tempdir().unwrap(), free_ports(3 * MEMBERS as u16));
        let group = Self { running: Default::default(), dir, first_port };
        let mut config = unprotected(Durability::Memory, (0..voters).map(|id| group.address(id)).collect());
        configure(&mut config);
        config.save(&group.dir.path().join("cluster.toml")).unwrap();
        group
    }

    pub fn address(&self, id: usize) -> SocketAddr {
        ([127, 0, 0, 1], self.first_port + id as u16).into()
    }

    pub fn resp(&self, id: usize) -> SocketAddr {
        self.address(MEMBERS + id)
    }

    pub fn metrics(&self, id: usize) -> SocketAddr {
        self.address(2 * MEMBERS + id)
    }

    pub fn command(&self, line: &str) -> Command {
        let mut command = Command::new(program());
        command.args(line.split_whitespace()).args(["--config", "cluster.toml"]).current_dir(&self.dir);
        command
    }

    pub fn run(&self, line: &str) -> Output {
        self.command(line).output().unwrap()
    }

    pub fn await_success(&self, line: &str) {
        wait_until(line, || self.run(line).status.success());
    }

    pub fn start(&mut self, id: usize) {
        self.start_with(id, "--bootstrap");
    }

    pub fn start_with(&mut self, id: usize, flags: &str) {
        let listeners = format!("--resp {} --metrics {}", self.resp(id), self.metrics(id));
        let line = format!("replica --id {id} --data-dir disk-{id}/data --backend udp {flags} {listeners}");
        self.running[id] = Some(KillOnDrop(self.command(&line).stdout(Stdio::null()).spawn().unwrap()));
    }

    pub fn pid(&self, id: usize) -> u32 {
        self.running[id].as_ref().expect("the replica runs").0.id()
    }

    /// Kills a replica and deletes its data directory.
    pub fn wipe(&mut self, id: usize) {
        self.running[id] = None;
        std::fs::remove_dir_all(self.dir.path().join(format!("disk-{id}"))).unwrap();
    }

    pub fn get(&self, id: usize, path: &str) -> String {
        http_get(TcpStream::connect(self.metrics(id)).unwrap(), path)
    }

    pub fn safe_to_stop(&self, id: usize) -> String {
        self.get(id, "/safe-to-stop")
    }

    /// Waits until the summary of `client status` contains `text`.
    pub fn await_summary(&self, text: &str) {
        wait_until(text, || stderr(&self.run("client status")).contains(text));
    }
}
