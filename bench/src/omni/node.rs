//! The node's single-threaded event loop.

use std::time::{Duration, Instant};

use electrode::config::{Backend, UdpSend};
use electrode::transport::Config;

use super::core::Core;
use crate::harness::Process;
use microbench::node::Result;

/// Maximum datagrams received per iteration.
const POLL_BUDGET: usize = 256;
/// The library's tick interval. Only elections and retransmissions depend on it.
const TICK: Duration = Duration::from_millis(100);

/// Runs a node until SIGTERM or SIGINT.
pub fn run(process: Process) -> Result<()> {
    let mut core = Core::open(Config::new(process.endpoint.clone(), &process.dir))?;
    let commit_delay = Duration::from_millis(process.cluster.timeouts.commit_notice_delay_ms);
    // Plain sockets return one datagram per poll, so poll repeatedly to let requests be batched.
    let polls = if process.endpoint.backend == Backend::Udp(UdpSend::Sendto) { POLL_BUDGET } else { 1 };
    let (mut tick_at, mut send_all_at) = (Instant::now() + TICK, None);
    while process.is_running() {
        for _ in 0..polls {
            if core.poll()? == 0 {
                break;
            }
        }
        let now = Instant::now();
        if now >= tick_at {
            tick_at = now + TICK;
            core.tick()?;
        }
        core.step()?;
        let has_more = core.send(send_all_at.take_if(|at| now >= *at).is_some())?;
        send_all_at = has_more.then(|| send_all_at.unwrap_or(now + commit_delay));
        core.wait(send_all_at.unwrap_or(tick_at).min(tick_at).saturating_duration_since(Instant::now()))?;
    }
    Ok(())
}
