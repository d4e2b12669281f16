//! `scripts/bench --transactions`: optimistic transactions on a service of one's own ([`rows`]), as DINT (NSDI '24) measures them.
//!
//! Members live in this process, each on a virtual host, and so does one [`Client`] whose tasks run transactions one after the other.
//! Afterwards all of them are replayed by themselves, and every row is compared.

mod procedure;
pub mod rows;
mod serial;
mod smallbank;
mod tatp;

use std::error::Error;
use std::time::{Duration, Instant};

use clap::ValueEnum;
use electrode::config::{Backend, UdpSend};
use electrode::fabric::{Fabric, FabricConfig};
use electrode_replica::client::session::Group as Members;
use electrode_replica::{Client, Group, Node};
use fastrand::Rng;
use paxos_demo::report::Repeat;
use paxos_demo::stop::Stop;

use self::procedure::{Done, Procedure, read, transact};
use self::rows::{Key, Rows};

const PORT: u16 = 7000;
/// For the members to say how they are.
const STATUS_TIME: Duration = Duration::from_secs(5);

/// Transaction workloads.
#[derive(Copy, Clone, Debug, PartialEq, Eq, ValueEnum)]
pub enum Workload {
    /// Accounts; most transactions write.
    Smallbank,
    /// Subscribers; most transactions read one row.
    Tatp,
}

impl Workload {
    fn rows(self, owner: u64, rng: &mut Rng) -> Vec<(Key, i64)> {
        match self {
            Self::Smallbank => smallbank::rows(owner, rng),
            Self::Tatp => tatp::rows(owner, rng),
        }
    }

    fn draw(self, owners: u64, rng: &mut Rng) -> Procedure {
        match self {
            Self::Smallbank => smallbank::draw(owners, rng),
            Self::Tatp => tatp::draw(owners, rng),
        }
    }
}

/// Who answers reads, and how commits travel.
#[derive(Copy, Clone, Debug, PartialEq, Eq, ValueEnum)]
pub enum System {
    /// The leader's kernel, where it can; eBPF.
    Kernel,
    /// The leader's process; eBPF.
    Process,
    /// The leader's process; kernel UDP.
    Udp,
}

/// One run.
#[derive(Copy, Clone, Debug)]
pub struct Spec {
    /// Of what.
    pub system: System,
    /// Which transactions.
    pub workload: Workload,
    /// Members of the group.
    pub members: usize,
    /// Transactions at a time.
    pub clients: usize,
    /// Customers or subscribers, at least one.
    pub owners: u64,
    /// Transactions of each client.
    pub each: u64,
    /// Commits name the versions that they rely on. Without that they are not serializable, which has to be noticed.
    pub checks: bool,
    /// Number of the repeat, from 0.
    pub repeat: usize,
}

/// What a run found.
#[derive(Clone, Debug)]
pub struct Run {
    /// What was run.
    pub spec: Spec,
    /// Transactions that count.
    pub transactions: u64,
    /// The same in a second.
    pub per_second: f64,
    /// Attempts that did not count.
    pub aborts: u64,
    /// Reads that a kernel answered.
    pub by_kernel: u64,
    /// Why the transactions were not serializable.
    pub problem: Option<String>,
}

impl Repeat for Run {
    fn repeat(&self) -> usize {
        self.spec.repeat
    }

    fn requests(&self) -> u64 {
        self.transactions
    }
}

/// Starts a group, fills it, runs the transactions, checks them, and removes it.
pub fn measure(spec: &Spec, stop: &Stop) -> Result<Run, Box<dyn Error>> {
    let fabric = Fabric::new(FabricConfig { hosts: spec.members + 1, ..FabricConfig::default() })?
        .with_multicast_routes()?;
    let (hosts, outside) = (&fabric.hosts()[..spec.members], fabric.host(spec.members).netns());
    let group = Group::new(1, hosts.iter().map(|host| (host.addr(), PORT).into()).collect());
    let backend = if spec.system == System::Udp { Backend::Udp(UdpSend::Mmsg) } else { Backend::Ebpf };
    let mut nodes: Vec<Node<Rows>> = Vec::new();
    for (id, host) in hosts.iter().enumerate() {
        let builder = Node::builder(group.clone(), id as u8)
            .answers_again(spec.system == System::Kernel)
            .endpoint(move |config| config.backend = backend);
        nodes.push(host.netns().run(|| builder.start())??);
    }
    let client = outside.run(|| Client::connect(&group))??;
    let mut asker = outside.run(|| paxos_demo::client::Client::open(Members::new(&group)))??;
    let runtime = tokio::runtime::Builder::new_current_thread().build()?;

    let mut all = runtime.block_on(fill(&client, spec))?;
    let start = Instant::now();
    let done = runtime.block_on(load(&client, spec, stop))?;
    let (transactions, seconds) = (done.len() as u64, start.elapsed().as_secs_f64());
    let aborts = done.iter().map(|done| done.aborts).sum();
    let statuses = asker.statuses(STATUS_TIME)?;
    let by_kernel =
        statuses.iter().flatten().filter_map(|status| status.node.verdicts.get("tx_answer")).sum();
    all.extend(done);
    let problem = runtime.block_on(check(&client, &mut all)).err();
    Ok(Run {
        spec: *spec,
        transactions,
        per_second: transactions as f64 / seconds,
        aborts,
        by_kernel,
        problem,
    })
}

/// Writes the rows of the start.
async fn fill(client: &Client<Rows>, spec: &Spec) -> Result<Vec<Done>, String> {
    let (mut rng, mut done) = (Rng::with_seed(0), Vec::new());
    for owner in 0..spec.owners {
        let rows = spec.workload.rows(owner, &mut rng);
        let procedure: Procedure = Box::new(move |draft| {
            rows.iter().for_each(|(key, value)| draft.set(*key, Some(*value)));
            Ok(0)
        });
        done.push(transact(client, procedure, true).await?);
    }
    Ok(done)
}

async fn load(client: &Client<Rows>, spec: &Spec, stop: &Stop) -> Result<Vec<Done>, Box<dyn Error>> {
    let mut tasks = tokio::task::JoinSet::new();
    for number in 0..spec.clients {
        let (client, spec, stop) = (client.clone(), *spec, stop.clone());
        tasks.spawn(async move {
            let (mut rng, mut done) = (Rng::with_seed((spec.repeat << 16 | number) as u64), Vec::new());
            for _ in 0..spec.each {
                if stop.requested() {
                    return Err("interrupted; all temporary resources were removed".to_owned());
                }
                done.push(transact(&client, spec.workload.draw(spec.owners, &mut rng), spec.checks).await?);
            }
            Ok(done)
        });
    }
    let mut done = Vec::new();
    while let Some(of_one) = tasks.join_next().await {
        done.extend(of_one??);
    }
    Ok(done)
}

/// Every result is that of the replay, and so is every row.
async fn check(client: &Client<Rows>, done: &mut [Done]) -> Result<(), String> {
    for (key, expected) in serial::replay(done)? {
        let row = read(client, key).await?;
        if row != expected {
            return Err(format!("row {key} is {row:?}; the replay leaves {expected:?}"));
        }
    }
    Ok(())
}
