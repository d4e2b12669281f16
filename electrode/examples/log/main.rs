//! A replicated log on `electrode` alone: elections, resends, and members that come back without their log.
//!
//! ```text
//! cargo run -p electrode --features fabric --example log
//! ```
//!
//! Three members on virtual hosts as root, on loopback otherwise, and a client that writes line after line while a
//! tenth of all packets gets lost and leaders are killed. Start reading in `replica.rs`.

mod group;
mod letter;
mod memory;
mod replica;

use std::io::{self, Write};

use electrode::fabric::{Fabric, FabricConfig, FabricError};

use self::group::Group;

/// Of whatever can fail here.
pub type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

const MEMBERS: usize = 3;
/// Leaders that are killed, one after the other: each is needed for a majority once the next one is gone.
const KILLS: usize = 6;
/// Lines that are written under each.
const LINES: usize = 50;

#[allow(dead_code, reason = "the test of this example starts at `run`")]
fn main() -> Result {
    let fabric = Fabric::new(FabricConfig { hosts: MEMBERS, ..FabricConfig::default() });
    run(fabric, 1, 0.1, &mut io::stdout()).map(drop)
}

/// What is left in the end.
pub struct Outcome {
    /// Lines that the client was told are safe, in this order.
    pub acknowledged: Vec<String>,
    /// The log of each member.
    pub logs: Vec<Vec<String>>,
}

/// On virtual hosts if they could be made, on loopback otherwise. `seed` and `loss` say which packets get lost.
pub fn run(
    fabric: std::result::Result<Fabric, FabricError>,
    seed: u64,
    loss: f64,
    out: &mut dyn Write,
) -> Result<Outcome> {
    if let Err(reason) = &fabric {
        writeln!(out, "cannot create virtual hosts: {reason}")?;
    }
    let mut group = Group::found(fabric.ok(), MEMBERS, seed, loss)?;
    writeln!(out, "{MEMBERS} members, backend {}", group.backend())?;
    for kill in 0..KILLS {
        for _ in 0..LINES {
            group.write()?;
        }
        let leader = group.leader()?;
        write!(out, "{:3} lines committed; killed the leader, member {leader}; ", group.acknowledged.len())?;
        group.kill_with_lines_on_their_way(leader)?;
        if kill % 2 == 0 {
            group.write()?;
            writeln!(out, "member {} takes over", group.leader()?)?;
        } else {
            writeln!(out, "it restarts without its log before the others notice")?;
        }
        group.bring_back(leader)?;
    }
    let logs = group.settle()?;
    let equal = logs.windows(2).all(|pair| pair[0] == pair[1]);
    writeln!(out, "{} logs of {} lines, all equal: {equal}", logs.len(), logs[0].len())?;
    Ok(Outcome { acknowledged: group.acknowledged, logs })
}
