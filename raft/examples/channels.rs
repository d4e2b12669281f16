//! Three raft-rs nodes in one process replicate ten values. `channels.rs` uses raft-rs alone, and `ported.rs` uses electrode-raft.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc;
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
    let (peers, inboxes): (Vec<_>, Vec<_>) = IDS.iter().map(|_| mpsc::channel()).unzip();
    let networks = inboxes.into_iter().map(|inbox| (peers.clone(), inbox));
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

fn run(id: u64, (peers, inbox): (Vec<mpsc::Sender<Message>>, mpsc::Receiver<Message>)) -> Result<Vec<u8>> {
    let storage = MemStorage::new_with_conf_state((IDS, []));
    let logger = slog::Logger::root(slog::Discard, slog::o!());
    let mut node = RawNode::new(&Config::new(id), storage.clone(), &logger)?;
    let send =
        |batch: Vec<Message>| batch.into_iter().for_each(|msg| _ = peers[msg.to as usize - 1].send(msg));
    let (mut applied, mut tick_at, start) = (Vec::new(), Instant::now(), Instant::now());
    while FINISHED.load(Ordering::Relaxed) < IDS.len() && start.elapsed().as_secs() < 30 {
        if let Ok(message) = inbox.recv_timeout(tick_at.saturating_duration_since(Instant::now())) {
            node.step(message)?;
        }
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
        send(ready.take_messages());
        apply(&mut applied, ready.take_committed_entries());
        storage.wl().append(ready.entries())?;
        if let Some(state) = ready.hs() {
            storage.wl().set_hardstate(state.clone());
        }
        send(ready.take_persisted_messages());
        let mut light = node.advance(ready);
        send(light.take_messages());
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
