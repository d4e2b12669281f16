//! A replicated log that uses only the `electrode` crate. It shows elections, resends, and the recovery of
//! members that restart without their log.
//!
//! ```text
//! cargo run -p electrode --features fabric --example log
//! ```
//!
//! With root privileges, the three members run on virtual hosts. Otherwise they run on loopback. A client
//! writes lines while a tenth of all packets are lost and leaders are killed. Start reading in `replica.rs`.

mod group;
mod hard_state;
mod message;
mod replica;

use std::io::{self, Write};

use electrode::fabric::{Fabric, FabricConfig, FabricError};

use self::group::Group;

/// The result type of this example.
pub type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

const MEMBERS: usize = 3;
/// The number of leaders to kill in turn. Each killed member must recover, or the next kill would leave no majority.
const KILLS: usize = 6;
/// Lines written per leader.
const LINES: usize = 50;

#[allow(dead_code, reason = "the test of this example starts at `run`")]
fn main() -> Result {
    let fabric = Fabric::new(FabricConfig { hosts: MEMBERS, ..FabricConfig::default() });
    run(fabric, 1, 0.1, &mut io::stdout()).map(drop)
}

/// The final state of a run.
pub struct Outcome {
    /// The lines that were reported to the client as committed, in order.
    pub acknowledged: Vec<String>,
    /// The log of each member.
    pub logs: Vec<Vec<String>>,
}

/// Runs the example on `fabric`, or on loopback if there is none. `seed` and `loss` determine which packets are lost.
pub fn run(
    fabric: std::result::Result<Fabric, FabricError>,
    seed: u64,
    loss: f64,
    out: &mut dyn Write,
) -> Result<Outcome> {
    if let Err(reason) = &fabric {
        writeln!(out, "cannot create virtual hosts: {reason}")?;
    }
    let mut group = Group::bootstrap(fabric.ok(), MEMBERS, seed, loss)?;
    writeln!(out, "{MEMBERS} members, backend {}", group.backend())?;
    for kill in 0..KILLS {
        for _ in 0..LINES {
            group.write()?;
        }
        let leader = group.leader()?;
        write!(out, "{:3} lines committed; killed the leader, member {leader}; ", group.acknowledged.len())?;
        group.kill_during_writes(leader)?;
        if kill % 2 == 0 {
            group.write()?;
            writeln!(out, "member {} takes over", group.leader()?)?;
        } else {
            writeln!(out, "it restarts without its log before the others notice")?;
        }
        group.restart(leader)?;
    }
    let logs = group.wait_for_convergence()?;
    let equal = logs.windows(2).all(|pair| pair[0] == pair[1]);
    writeln!(out, "{} logs of {} lines, all equal: {equal}", logs.len(), logs[0].len())?;
    Ok(Outcome { acknowledged: group.acknowledged, logs })
}
