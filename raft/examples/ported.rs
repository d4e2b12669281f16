//! Three raft-rs nodes in one process replicate ten values. `channels.rs` uses raft-rs alone, and `ported.rs` uses electrode-raft.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use raft::storage::MemStorage;
use raft::{StateRole, prelude::*};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

const IDS: [u64; 3] = [1, 2, 3];
const VALUES: usize = 10;
const TICK: Duration = Duration::from_millis(20);
/// The number of nodes that have applied all values.
static FINISHED: AtomicUsize = AtomicUsize::new(0);

fn main() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let members = IDS.map(|id| (id, ([127, 0, 0, 1], 7490 + id as u16).into()));
    let networks = IDS.map(|id| electrode_raft::Config::new(members, dir.path().join(id.to_string())));
    let threads: Vec<_> = IDS
        .into_iter()
        .zip(networks)
        .map(|(id, network)| std::thread::spawn(move || run(id, network)))
        .collect();
    for (id, thread) in IDS.into_iter().zip(threads) {
        let applied = thread.join().expect("no node panics")?;
        println!("node {id} applied {applied:?}");
        assert!(applied.into_iter().eq(0..VALUES as u8));
    }
    Ok(())
}

fn run(id: u64, network: electrode_raft::Config) -> Result<Vec<u8>> {
    let storage = MemStorage::new_with_conf_state((IDS, []));
    let logger = slog::Logger::root(slog::Discard, slog::o!());
    let mut node = electrode_raft::Node::new(&Config::new(id), storage.clone(), &logger, network)?;
    let (mut applied, mut tick_at, start) = (Vec::new(), Instant::now(), Instant::now());
    while FINISHED.load(Ordering::Relaxed) < IDS.len() && start.elapsed().as_secs() < 30 {
        node.wait(tick_at.saturating_duration_since(Instant::now()))?;
        if Instant::now() >= tick_at {
            tick_at = Instant::now() + TICK;
            node.tick();
        }
        let is_idle = node.raft.raft_log.applied == node.raft.raft_log.last_index();
        if node.raft.state == StateRole::Leader && is_idle && applied.len() < VALUES {
            node.propose(Vec::new(), vec![applied.len() as u8])?;
        }
        if !node.has_ready() {
            continue;
        }
        let mut ready = node.ready();
        node.send(ready.take_messages());
        apply(&mut applied, ready.take_committed_entries());
        storage.wl().append(ready.entries())?;
        if let Some(state) = ready.hs() {
            storage.wl().set_hardstate(state.clone());
        }
        node.send(ready.take_persisted_messages());
        let mut light = node.advance(ready);
        node.send(light.take_messages());
        apply(&mut applied, light.take_committed_entries());
        node.advance_apply();
    }
    Ok(applied)
}

fn apply(applied: &mut Vec<u8>, entries: Vec<Entry>) {
    for value in entries.into_iter().flat_map(|entry| entry.data) {
        applied.push(value);
        FINISHED.fetch_add(usize::from(applied.len() == VALUES), Ordering::Relaxed);
    }
}

#[test]
fn every_node_applies_every_value() -> Result<()> {
    main()
}
