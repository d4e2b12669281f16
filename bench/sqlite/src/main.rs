//! Benchmarks single-row SQLite inserts of 64 bytes, each acknowledged after an fsync, and prints a Markdown table.
//!
//! Every run is a new process that holds all three members and the clients, which call the leader. The members communicate over
//! loopback, without eBPF. The files are in `TMPDIR`.

#[path = "../../../examples/sqlite/database.rs"]
mod database;
#[path = "../../../examples/sqlite/digest.rs"]
mod digest;

use std::net::TcpListener;
use std::path::Path;
use std::process::Command;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use database::{Database, Response};
use electrode_replica::{Durability, Group, MachineError, Node};
use tokio::sync::oneshot;
use tokio::task::JoinSet;

const SYSTEMS: [&str; 3] = ["electrode", "hiqlite", "sqlite"];
const ROUNDS: usize = 5;
const WARM_UP: Duration = Duration::from_millis(500);
const MEASURED: Duration = Duration::from_secs(2);
const CREATE: &str = "CREATE TABLE t (id INTEGER PRIMARY KEY, value TEXT)";
const INSERT: &str = "INSERT INTO t (value) VALUES ($1)";
const VALUE: &str = "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef";

/// A running system under test. In the replicated systems, the first list element is the leader.
#[derive(Clone)]
enum System {
    Electrode(Vec<Node<Database>>),
    Hiqlite(Vec<hiqlite::Client>),
    Sqlite(mpsc::Sender<oneshot::Sender<()>>),
}

impl System {
    async fn electrode(dir: &Path) -> Result<Self, MachineError> {
        let mut group = Group::loopback(3)?;
        group.durability = Durability::Disk;
        let builder = |id| Node::on_disk(group.clone(), id, Database::open);
        let start = |id: u8| builder(id).data_dir(dir.join(id.to_string())).bootstrap(true).start();
        let mut nodes = (0..3).map(start).collect::<Result<Vec<_>, _>>()?;
        nodes[0].write(vec![vec![CREATE.into()]]).await?;
        let leader = nodes[0].status().leader.ok_or("no leader")?;
        nodes.swap(0, leader.into());
        Ok(Self::Electrode(nodes))
    }

    async fn hiqlite(dir: &Path) -> Result<Self, MachineError> {
        let listeners = (0..6).map(|_| TcpListener::bind("127.0.0.1:0")).collect::<Result<Vec<_>, _>>()?;
        let mut addresses = listeners.into_iter().flat_map(|listener| listener.local_addr());
        let mut address = || addresses.next().expect("two for each node").to_string();
        let nodes: Vec<_> =
            (1..=3).map(|id| hiqlite::Node { id, addr_raft: address(), addr_api: address() }).collect();
        let start = |node_id: u64| {
            hiqlite::start_node(hiqlite::NodeConfig {
                node_id,
                nodes: nodes.clone(),
                listen_addr_api: "127.0.0.1".into(),
                listen_addr_raft: "127.0.0.1".into(),
                data_dir: dir.join(node_id.to_string()).display().to_string().into(),
                wal_sync: hiqlite::LogSync::Immediate,
                secret_raft: VALUE.into(),
                secret_api: VALUE.into(),
                ..Default::default()
            })
        };
        let mut clients: [_; 3] = tokio::try_join!(start(1), start(2), start(3))?.into();
        while clients[0].metrics_db().await?.membership_config.voter_ids().count() < 3 {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        clients[0].execute(CREATE, Vec::new()).await?;
        let leader = clients[0].metrics_db().await?.current_leader.ok_or("no leader")?;
        clients.swap(0, leader as usize - 1);
        Ok(Self::Hiqlite(clients.into()))
    }

    /// Starts unreplicated SQLite. Concurrent inserts share a transaction and its fsync, as they do in `examples/sqlite`.
    fn sqlite(dir: &Path) -> Result<Self, MachineError> {
        let mut connection = rusqlite::Connection::open(dir.join("data.sqlite"))?;
        connection
            .execute_batch(&format!("PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL; {CREATE}"))?;
        let (sender, requests) = mpsc::channel::<oneshot::Sender<()>>();
        std::thread::spawn(move || -> rusqlite::Result<()> {
            for first in &requests {
                let (transaction, mut batch) = (connection.transaction()?, Vec::new());
                for request in std::iter::once(first).chain(requests.try_iter()) {
                    transaction.prepare_cached(INSERT)?.execute([VALUE])?;
                    batch.push(request);
                }
                transaction.commit()?;
                batch.into_iter().for_each(|done| _ = done.send(()));
            }
            Ok(())
        });
        Ok(Self::Sqlite(sender))
    }

    async fn insert(&self) -> Result<(), MachineError> {
        match self {
            Self::Electrode(nodes) => {
                let response = nodes[0].write(vec![vec![INSERT.into(), VALUE.into()]]).await?;
                assert!(matches!(response, Response::Rows(_)))
            }
            Self::Hiqlite(clients) => assert_eq!(clients[0].execute(INSERT, vec![VALUE.into()]).await?, 1),
            Self::Sqlite(requests) => {
                let (done, committed) = oneshot::channel();
                requests.send(done)?;
                committed.await?;
            }
        }
        Ok(())
    }
}

/// Prints the inserts per second, and ends the process without waiting for a graceful shutdown.
#[tokio::main]
async fn run(system: &str, clients: usize, dir: &Path) -> Result<(), MachineError> {
    let system = match system {
        "electrode" => System::electrode(dir).await?,
        "hiqlite" => System::hiqlite(dir).await?,
        _ => System::sqlite(dir)?,
    };
    let start = Instant::now() + WARM_UP;
    let client = move |system: System| async move {
        let mut inserts = 0;
        while start.elapsed() < MEASURED {
            system.insert().await?;
            inserts += u32::from((start..start + MEASURED).contains(&Instant::now()));
        }
        Ok(inserts)
    };
    let clients: JoinSet<Result<u32, MachineError>> = (0..clients).map(|_| client(system.clone())).collect();
    let inserts = clients.join_all().await.into_iter().sum::<Result<u32, _>>()?;
    println!("{}", f64::from(inserts) / MEASURED.as_secs_f64());
    std::process::exit(0)
}

fn measure(system: &str, clients: usize) -> Result<f64, MachineError> {
    let dir = tempfile::tempdir()?;
    let output = Command::new(std::env::current_exe()?)
        .args([system, &clients.to_string()])
        .arg(dir.path())
        .output()?;
    let rate = String::from_utf8(output.stdout)?.trim().parse();
    Ok(rate.map_err(|_| format!("{system} failed: {}", String::from_utf8_lossy(&output.stderr)))?)
}

fn quartiles(mut values: [f64; ROUNDS]) -> [f64; 3] {
    values.sort_by(f64::total_cmp);
    [1, 2, 3].map(|quarter| values[(ROUNDS - 1) * quarter / 4])
}

fn main() -> Result<(), MachineError> {
    if let [_, system, clients, dir] = &std::env::args().collect::<Vec<_>>()[..] {
        return run(system, clients.parse()?, Path::new(dir));
    }
    println!("| clients | example | hiqlite | unreplicated | example / hiqlite | example / unreplicated |");
    println!("|---|---|---|---|---|---|");
    for clients in [1, 16, 64] {
        let mut rounds = [[0.0; 3]; ROUNDS];
        for (round, rates) in rounds.iter_mut().enumerate() {
            for system in (round..round + 3).map(|turn| turn % 3) {
                rates[system] = measure(SYSTEMS[system], clients)?;
            }
        }
        let rates = [0, 1, 2].map(|system| format!("{:.0}", quartiles(rounds.map(|rates| rates[system]))[1]));
        let ratios = [1, 2].map(|other| quartiles(rounds.map(|rates| rates[0] / rates[other])));
        let ratios = ratios.map(|[low, median, high]| format!("x{median:.2} ({low:.2}-{high:.2})"));
        println!("| {clients} | {} | {} |", rates.join(" | "), ratios.join(" | "));
    }
    Ok(())
}
