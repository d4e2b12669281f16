//! A replica over raft-rs, for `scripts/bench --peers` and the fault tests.

use std::time::{Duration, Instant};

use microbench::node::Result;
use microbench::raft_rs::{Durability, Member};
pub use microbench::raft_rs::{KERNEL_ACKS, Network};

use crate::harness::{Process, StoreFrontend};

const TICK: Duration = Duration::from_millis(50);

/// Runs a member until SIGTERM or SIGINT.
pub fn run(process: Process, network: Network) -> Result<()> {
    let Process { cluster, endpoint, dir, pin_dir, .. } = &process;
    let durability = match cluster.durability {
        electrode_replica::Durability::Memory => Durability::Memory,
        electrode_replica::Durability::Process => Durability::Process,
        electrode_replica::Durability::Disk => {
            Durability::Disk { before_sync: paxos_demo::lab::sync_delay::wait }
        }
    };
    let mut member =
        Member::<StoreFrontend>::open(network, endpoint.clone(), durability, dir, pin_dir.clone())?;
    let mut tick_at = Instant::now() + TICK;
    while process.is_running() {
        let now = Instant::now();
        if now >= tick_at {
            tick_at = now + TICK;
            member.tick();
        }
        member.step(tick_at - now)?;
    }
    Ok(())
}
