//! `scripts/bench --transactions`: optimistic transactions on a custom state machine ([`rows`]), as DINT
//! (NSDI '24) measures them.
//!
//! The members and one [`Client`] run in this process, each on a virtual host. Each client task runs one
//! transaction at a time. Afterwards, all transactions are replayed serially and every row is compared.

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
use electrode_replica::internal::client::session::Group as Members;
use electrode_replica::{Client, Group, Node};
use fastrand::Rng;
use paxos_demo::lab::report::Repeat;
use paxos_demo::lab::stop::Stop;

use self::procedure::{Committed, Procedure, read, transact};
use self::rows::{Key, Rows};

const PORT: u16 = 7000;
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);

/// Transaction workloads.
#[derive(Copy, Clone, Debug, PartialEq, Eq, ValueEnum)]
pub enum Workload {
    /// Bank accounts; most transactions write.
    Smallbank,
    /// Mobile phone subscribers; most transactions read one row.
    Tatp,
}

impl Workload {
    fn rows(self, owner: u64, rng: &mut Rng) -> Vec<(Key, i64)> {
        match self {
            Self::Smallbank => smallbank::rows(owner, rng),
            Self::Tatp => tatp::rows(owner, rng),
        }
    }

    fn random_transaction(self, owners: u64, rng: &mut Rng) -> Procedure {
        match self {
            Self::Smallbank => smallbank::random_transaction(owners, rng),
            Self::Tatp => tatp::random_transaction(owners, rng),
        }
    }
}

/// The read path and replication backend.
#[derive(Copy, Clone, Debug, PartialEq, Eq, ValueEnum)]
pub enum System {
    /// eBPF with the kernel read cache.
    Kernel,
    /// eBPF, with reads served by the leader's process.
    Process,
    /// Kernel UDP.
    Udp,
}

/// The parameters of one run.
#[derive(Copy, Clone, Debug)]
pub struct Spec {
    /// The system to measure.
    pub system: System,
    /// The transaction mix.
    pub workload: Workload,
    /// Number of members in the group.
    pub members: usize,
    /// Concurrent transactions.
    pub clients: usize,
    /// Number of row owners: customers in SmallBank, subscribers in TATP. Must be at least 1.
    pub owners: u64,
    /// Transactions per client.
    pub per_client: u64,
    /// Whether commits validate their read set. Tests disable this to show that the serializability check can fail.
    pub validate: bool,
    /// Index of the repetition, from 0.
    pub repeat: usize,
}

/// The results of one run.
#[derive(Clone, Debug)]
pub struct Run {
    /// The run's parameters.
    pub spec: Spec,
    /// Committed transactions.
    pub transactions: u64,
    /// Committed transactions per second.
    pub per_second: f64,
    /// Aborted attempts.
    pub aborts: u64,
    /// Reads served by the kernel read cache.
    pub kernel_reads: u64,
    /// The serializability violation, if any.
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

/// Starts and populates a group, runs the transactions and checks them.
pub fn measure(spec: &Spec, stop: &Stop) -> Result<Run, Box<dyn Error>> {
    let fabric = Fabric::new(FabricConfig { hosts: spec.members + 1, ..FabricConfig::default() })?
        .with_multicast_routes()?;
    let (hosts, client_netns) = (&fabric.hosts()[..spec.members], fabric.host(spec.members).netns());
    let mut group = Group::new(1, hosts.iter().map(|host| (host.addr(), PORT).into()).collect());
    group.set_durability(electrode_replica::Durability::Memory);
    (group.protected, group.read_leases) = (false, true);
    let dir = tempfile::tempdir()?;
    let backend = if spec.system == System::Udp { Backend::Udp(UdpSend::Mmsg) } else { Backend::Ebpf };
    let mut nodes: Vec<Node<Rows>> = Vec::new();
    for (id, host) in hosts.iter().enumerate() {
        let builder = Node::builder(group.clone(), id as u8)
            .data_dir(dir.path().join(id.to_string()))
            .bootstrap(true)
            .read_cache(spec.system == System::Kernel)
            .endpoint(move |config| config.backend = backend);
        nodes.push(host.netns().run(|| builder.start())??);
    }
    let client = client_netns.run(|| Client::connect(&group))??;
    let mut status_client =
        client_netns.run(|| electrode_store::client::Client::open(Members::new(&group)))??;
    let runtime = tokio::runtime::Builder::new_current_thread().build()?;

    let mut history = runtime.block_on(populate(&client, spec))?;
    let start = Instant::now();
    let committed = runtime.block_on(run_load(&client, spec, stop))?;
    let (transactions, seconds) = (committed.len() as u64, start.elapsed().as_secs_f64());
    let aborts = committed.iter().map(|committed| committed.aborts).sum();
    let statuses = status_client.statuses(STATUS_TIMEOUT)?;
    let kernel_reads =
        statuses.iter().flatten().filter_map(|status| status.node.verdicts.get("tx_answer")).sum();
    history.extend(committed);
    let problem = runtime.block_on(check(&client, &mut history)).err();
    Ok(Run {
        spec: *spec,
        transactions,
        per_second: transactions as f64 / seconds,
        aborts,
        kernel_reads,
        problem,
    })
}

/// Writes the initial rows.
async fn populate(client: &Client<Rows>, spec: &Spec) -> Result<Vec<Committed>, String> {
    let (mut rng, mut committed) = (Rng::with_seed(0), Vec::new());
    for owner in 0..spec.owners {
        let rows = spec.workload.rows(owner, &mut rng);
        let procedure: Procedure = Box::new(move |txn| {
            rows.iter().for_each(|(key, value)| txn.set(*key, Some(*value)));
            Ok(0)
        });
        committed.push(transact(client, procedure, true).await?);
    }
    Ok(committed)
}

async fn run_load(client: &Client<Rows>, spec: &Spec, stop: &Stop) -> Result<Vec<Committed>, Box<dyn Error>> {
    let mut tasks = tokio::task::JoinSet::new();
    for number in 0..spec.clients {
        let (client, spec, stop) = (client.clone(), *spec, stop.clone());
        tasks.spawn(async move {
            let (mut rng, mut committed) = (Rng::with_seed((spec.repeat << 16 | number) as u64), Vec::new());
            for _ in 0..spec.per_client {
                if stop.requested() {
                    return Err("interrupted; all temporary resources were removed".to_owned());
                }
                committed.push(
                    transact(&client, spec.workload.random_transaction(spec.owners, &mut rng), spec.validate)
                        .await?,
                );
            }
            Ok(committed)
        });
    }
    let mut committed = Vec::new();
    while let Some(result) = tasks.join_next().await {
        committed.extend(result??);
    }
    Ok(committed)
}

/// Compares all results and rows with a serial replay.
async fn check(client: &Client<Rows>, committed: &mut [Committed]) -> Result<(), String> {
    for (key, expected) in serial::replay(committed)? {
        let row = read(client, key).await?;
        if row != expected {
            return Err(format!("row {key} is {row:?}; the replay leaves {expected:?}"));
        }
    }
    Ok(())
}
