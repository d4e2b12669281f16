//! Three raft-rs nodes on tokio replicate ten values. Each node stores its `Ready`s on another task, so its
//! loop never waits for the disk.
//!
//! Without arguments, all nodes run in this process. With IDs as arguments, only those nodes run.

use std::time::Duration;

use electrode_raft::Node;
use raft::storage::MemStorage;
use raft::{StateRole, prelude::*};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::JoinSet;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

const IDS: [u64; 3] = [1, 2, 3];
const VALUES: u8 = 10;
const TICK: Duration = Duration::from_millis(20);
/// A node that has applied all values keeps running for this many ticks, so that the others can finish.
const LINGER_TICKS: u32 = 100;

/// A `Ready` on its way to the disk.
struct Write {
    number: u64,
    /// The messages that may be sent only once the write is durable.
    messages: Vec<Message>,
}

fn main() -> Result<()> {
    let ids = std::env::args().skip(1).map(|id| id.parse()).collect::<std::result::Result<Vec<u64>, _>>()?;
    run_nodes(if ids.is_empty() { &IDS } else { &ids })
}

#[tokio::main]
async fn run_nodes(ids: &[u64]) -> Result<()> {
    let (dir, mut nodes) = (tempfile::tempdir()?, JoinSet::new());
    let members = IDS.map(|id| (id, ([127, 0, 0, 1], 7494 + id as u16).into()));
    for id in ids {
        let network = electrode_raft::Config::new(members, dir.path().join(id.to_string()));
        nodes.spawn(tokio::time::timeout(Duration::from_secs(60), run(*id, network)));
    }
    while let Some(result) = nodes.join_next().await {
        result???;
    }
    Ok(())
}

async fn run(id: u64, network: electrode_raft::Config) -> Result<()> {
    let storage = MemStorage::new_with_conf_state((IDS, []));
    let logger = slog::Logger::root(slog::Discard, slog::o!());
    let mut node = Node::new(&Config::new(id), storage.clone(), &logger, network)?;
    let ((writes, to_sync), (synced_sender, mut synced)) = (unbounded_channel(), unbounded_channel());
    tokio::spawn(sync(to_sync, synced_sender));

    let (mut applied, mut ticks, mut idle_ticks) = (Vec::new(), tokio::time::interval(TICK), 0);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    while idle_ticks < LINGER_TICKS {
        tokio::select! {
            result = node.wait_async() => result?,
            _ = ticks.tick() => {
                node.tick();
                idle_ticks += u32::from(applied.len() == VALUES.into());
            }
            Some(Write { number, messages }) = synced.recv() => {
                node.on_persist_ready(number);
                node.send(messages);
            }
        }
        let is_idle = node.raft.raft_log.applied == node.raft.raft_log.last_index();
        if node.raft.state == StateRole::Leader && is_idle && applied.len() < VALUES.into() {
            node.propose(Vec::new(), vec![applied.len() as u8])?;
        }
        if !node.has_ready() {
            continue;
        }
        let mut ready = node.ready();
        node.send(ready.take_messages());
        applied.extend(ready.take_committed_entries().into_iter().flat_map(|entry| entry.data));
        // raft-rs must be able to read the entries at once, but they need not be durable yet.
        storage.wl().append(ready.entries())?;
        if let Some(state) = ready.hs() {
            storage.wl().set_hardstate(state.clone());
        }
        writes.send(Write { number: ready.number(), messages: ready.take_persisted_messages() })?;
        node.advance_append_async(ready);
        node.advance_apply();
    }
    println!("node {id} applied {applied:?}");
    assert!(applied.into_iter().eq(0..VALUES));
    Ok(())
}

/// Makes the writes durable, in order.
async fn sync(mut writes: UnboundedReceiver<Write>, synced: UnboundedSender<Write>) {
    let mut group = Vec::new();
    while writes.recv_many(&mut group, usize::MAX).await > 0 {
        // A storage on disk would sync its log here, once for the whole group, with `spawn_blocking`.
        tokio::time::sleep(Duration::from_millis(1)).await;
        group.drain(..).for_each(|write| _ = synced.send(write));
    }
}

#[test]
fn every_node_applies_every_value() -> Result<()> {
    run_nodes(&IDS)
}
