//! Runs all members in one thread, and acts as their client.

use std::net::{SocketAddr, UdpSocket};
use std::time::{Duration, Instant};

use electrode::config::EndpointConfig;
use electrode::fabric::Fabric;
use electrode::types::ReplicaId;
use tempfile::TempDir;

use super::Result;
use super::hard_state::HardState;
use super::replica::Replica;

const PORT: u16 = 7000;
const TIMEOUT: Duration = Duration::from_secs(60);

pub struct Group {
    /// The members by ID. A killed member's entry is `None`.
    replicas: Vec<Option<Replica>>,
    /// The lines that were reported to the client as committed.
    pub acknowledged: Vec<String>,
    lines_written: usize,
    members: Vec<SocketAddr>,
    seed: u64,
    loss: f64,
    started: Instant,
    data_dir: TempDir,
    fabric: Option<Fabric>,
}

impl Group {
    /// Starts a new group.
    pub fn bootstrap(fabric: Option<Fabric>, members: usize, seed: u64, loss: f64) -> Result<Self> {
        let members = match &fabric {
            Some(fabric) => fabric.hosts().iter().map(|host| (host.addr(), PORT).into()).collect(),
            None => free_ports(members)?,
        };
        let mut group = Self {
            replicas: vec![],
            acknowledged: vec![],
            lines_written: 0,
            members,
            seed,
            loss,
            started: Instant::now(),
            data_dir: TempDir::new()?,
            fabric,
        };
        for i in 0..group.members.len() {
            let hard_state = HardState::create(&group.data_dir.path().join(i.to_string()))?;
            let replica = group.open(i, hard_state)?;
            group.replicas.push(Some(replica));
        }
        Ok(group)
    }

    /// Opens member `i` in its host's network namespace. Its socket and eBPF programs stay in that namespace.
    fn open(&mut self, i: usize, hard_state: HardState) -> Result<Replica> {
        let mut config = EndpointConfig::new(self.members.clone(), ReplicaId(i as u8));
        // No other machine can reach these hosts. On a real network, set `keys` instead.
        config.protected = false;
        self.seed += 1;
        let loss = (self.loss, fastrand::Rng::with_seed(self.seed));
        match &self.fabric {
            Some(fabric) => fabric.host(i).netns().run(|| Replica::open(config, hard_state, loss))?,
            None => Replica::open(config, hard_state, loss),
        }
    }

    pub fn backend(&self) -> &'static str {
        self.replicas.iter().flatten().next().map_or("none", |replica| replica.endpoint().choice().backend)
    }

    /// Polls each member once. The polls must not block, because all members share this thread.
    fn step(&mut self) -> Result {
        if self.started.elapsed() > TIMEOUT {
            return Err(format!("timed out after {TIMEOUT:?}").into());
        }
        self.replicas.iter_mut().flatten().try_for_each(|replica| replica.step(Duration::ZERO))
    }

    /// Waits for a leader, and returns the one with the highest view.
    pub fn leader(&mut self) -> Result<usize> {
        loop {
            let views = self.replicas.iter().enumerate();
            let views = views.filter_map(|(i, replica)| Some((replica.as_ref()?.leading_view()?, i)));
            if let Some((_, leader)) = views.max() {
                return Ok(leader);
            }
            self.step()?;
        }
    }

    /// Writes lines until one is committed. If the leader changes first, the outcome of that line is unknown,
    /// and the client moves on to the next.
    pub fn write(&mut self) -> Result {
        loop {
            let leader = self.leader()?;
            let (line, view) =
                (self.new_line(), self.replicas[leader].as_ref().and_then(Replica::leading_view));
            let Some(replica) = &mut self.replicas[leader] else { continue };
            let op = replica.append(&line)?;
            while let Some(replica) =
                self.replicas[leader].as_ref().filter(|replica| replica.leading_view() == view)
            {
                if replica.commit() >= op {
                    self.acknowledged.push(line);
                    return Ok(());
                }
                self.step()?;
            }
        }
    }

    fn new_line(&mut self) -> String {
        self.lines_written += 1;
        format!("line {}", self.lines_written)
    }

    /// Lets member `i` broadcast five lines, then kills it. The member loses its log.
    pub fn kill_during_writes(&mut self, i: usize) -> Result {
        let lines: Vec<_> = (0..5).map(|_| self.new_line()).collect();
        if let Some(mut replica) = self.replicas[i].take() {
            lines.iter().try_for_each(|line| replica.append(line).map(drop))?;
            replica.step(Duration::ZERO)?;
        }
        Ok(())
    }

    /// Starts a killed member again and waits until it has a log.
    pub fn restart(&mut self, i: usize) -> Result {
        let hard_state = HardState::reopen(&self.data_dir.path().join(i.to_string()))?;
        self.replicas[i] = Some(self.open(i, hard_state)?);
        while self.replicas[i].as_ref().is_some_and(|replica| replica.log().is_empty()) {
            self.step()?;
        }
        Ok(())
    }

    /// Waits until every member has committed everything, and returns their logs.
    pub fn wait_for_convergence(&mut self) -> Result<Vec<Vec<String>>> {
        loop {
            let replicas = || self.replicas.iter().flatten();
            let longest = replicas().map(|replica| replica.log().len()).max().unwrap_or(0);
            if replicas().all(|replica| replica.commit().0 == longest as u64) {
                return Ok(replicas().map(|replica| replica.log().to_vec()).collect());
            }
            self.step()?;
        }
    }
}

/// Returns `n` loopback addresses with unused ports. The ports are not reserved.
fn free_ports(n: usize) -> Result<Vec<SocketAddr>> {
    let sockets = (0..n).map(|_| UdpSocket::bind("127.0.0.1:0")).collect::<std::io::Result<Vec<_>>>()?;
    Ok(sockets.iter().map(UdpSocket::local_addr).collect::<std::io::Result<_>>()?)
}
