//! Replica processes on loopback, which a test starts and operates with the manual's commands.

use std::net::SocketAddr;

use super::launcher::MEMBERS;
use super::*;

/// A group with Redis and metrics listeners, and with ports reserved for later members.
pub struct LoopbackGroup {
    launcher: Launcher,
    first_port: u16,
}

deref_to_launcher!(LoopbackGroup);

impl LoopbackGroup {
    /// Writes the cluster.toml, and starts no replica.
    pub fn new(voters: usize, configure: impl FnOnce(&mut electrode_replica::Group)) -> Self {
        let group = Self {
            launcher: Launcher::new(|_| Command::new(program())),
            first_port: free_ports(3 * MEMBERS as u16),
        };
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
        self.command_on(0, &format!("{line} --config cluster.toml"))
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
        self.start_on(id, 0, &format!("--backend udp {flags} {listeners} --config cluster.toml"));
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
