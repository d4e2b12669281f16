//! The members in one process, who takes turns, and the client that writes.

use std::net::{SocketAddr, UdpSocket};
use std::time::{Duration, Instant};

use electrode::config::EndpointConfig;
use electrode::fabric::Fabric;
use electrode::types::ReplicaId;
use tempfile::TempDir;

use super::Result;
use super::memory::Memory;
use super::replica::Replica;

const PORT: u16 = 7000;
/// Far beyond what it takes.
const PATIENCE: Duration = Duration::from_secs(60);

pub struct Group {
    /// `None` where a member was killed.
    replicas: Vec<Option<Replica>>,
    /// Lines that are safe.
    pub acknowledged: Vec<String>,
    written: usize,
    members: Vec<SocketAddr>,
    seed: u64,
    loss: f64,
    since: Instant,
    disks: TempDir,
    fabric: Option<Fabric>,
}

impl Group {
    /// A group that never was before.
    pub fn found(fabric: Option<Fabric>, members: usize, seed: u64, loss: f64) -> Result<Self> {
        let members = match &fabric {
            Some(fabric) => fabric.hosts().iter().map(|host| (host.addr(), PORT).into()).collect(),
            None => free_ports(members)?,
        };
        let mut group = Self {
            replicas: vec![],
            acknowledged: vec![],
            written: 0,
            members,
            seed,
            loss,
            since: Instant::now(),
            disks: TempDir::new()?,
            fabric,
        };
        for i in 0..group.members.len() {
            let memory = Memory::found(&group.disks.path().join(i.to_string()))?;
            let replica = group.open(i, memory)?;
            group.replicas.push(Some(replica));
        }
        Ok(group)
    }

    /// A socket stays in the namespace in which it is opened, and so do the programs of its endpoint.
    fn open(&mut self, i: usize, memory: Memory) -> Result<Replica> {
        let config = EndpointConfig::new(self.members.clone(), ReplicaId(i as u8));
        self.seed += 1;
        let loss = (self.loss, fastrand::Rng::with_seed(self.seed));
        match &self.fabric {
            Some(fabric) => fabric.host(i).netns().run(|| Replica::open(config, memory, loss))?,
            None => Replica::open(config, memory, loss),
        }
    }

    pub fn backend(&self) -> &'static str {
        self.replicas.iter().flatten().next().map_or("none", |replica| replica.endpoint().choice().backend)
    }

    /// Everybody's turn. On hosts of their own members would wait here, not look.
    fn step(&mut self) -> Result {
        if self.since.elapsed() > PATIENCE {
            return Err(format!("timed out after {PATIENCE:?}").into());
        }
        self.replicas.iter_mut().flatten().try_for_each(|replica| replica.step(Duration::ZERO))
    }

    /// Who leads the latest view, as soon as somebody does.
    pub fn leader(&mut self) -> Result<usize> {
        loop {
            let views = self.replicas.iter().enumerate();
            let views = views.filter_map(|(i, replica)| Some((replica.as_ref()?.leads()?, i)));
            if let Some((_, leader)) = views.max() {
                return Ok(leader);
            }
            self.step()?;
        }
    }

    /// Gives the leader a new line. If it is still the leader when that is committed, the line is safe; otherwise nobody
    /// knows, and the client goes on to the next line until one is.
    pub fn write(&mut self) -> Result {
        loop {
            let leader = self.leader()?;
            let (line, view) = (self.new_line(), self.replicas[leader].as_ref().and_then(Replica::leads));
            let Some(replica) = &mut self.replicas[leader] else { continue };
            let op = replica.append(&line)?;
            while let Some(replica) = self.replicas[leader].as_ref().filter(|replica| replica.leads() == view)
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
        self.written += 1;
        format!("line {}", self.written)
    }

    /// Its process is gone, and with it the log.
    pub fn kill_with_lines_on_their_way(&mut self, i: usize) -> Result {
        let lines: Vec<_> = (0..5).map(|_| self.new_line()).collect();
        if let Some(mut replica) = self.replicas[i].take() {
            lines.iter().try_for_each(|line| replica.append(line).map(drop))?;
            replica.step(Duration::ZERO)?;
        }
        Ok(())
    }

    /// Starts a killed member again and waits until it has a log.
    pub fn bring_back(&mut self, i: usize) -> Result {
        let memory = Memory::next_life(&self.disks.path().join(i.to_string()))?;
        self.replicas[i] = Some(self.open(i, memory)?);
        while self.replicas[i].as_ref().is_some_and(|replica| replica.log().is_empty()) {
            self.step()?;
        }
        Ok(())
    }

    /// The log of each member, once all of them know that everything is committed.
    pub fn settle(&mut self) -> Result<Vec<Vec<String>>> {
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

/// Ports that were free a moment ago.
fn free_ports(n: usize) -> Result<Vec<SocketAddr>> {
    let sockets = (0..n).map(|_| UdpSocket::bind("127.0.0.1:0")).collect::<std::io::Result<Vec<_>>>()?;
    Ok(sockets.iter().map(UdpSocket::local_addr).collect::<std::io::Result<_>>()?)
}
