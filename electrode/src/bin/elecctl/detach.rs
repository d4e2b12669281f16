//! `elecctl detach`
#![cfg(ebpf)]

use std::io::Write;

use crate::Failure;

/// Returns false if something should have gone and did not.
pub fn run(out: &mut dyn Write, kept_logs: bool) -> Result<bool, Failure> {
    let done = electrode::inspect::sweep()?;
    for attachment in &done.removed {
        writeln!(out, "removed  {attachment}")?;
    }
    for interface in &done.qdiscs_removed {
        writeln!(out, "removed  {interface}: empty clsact qdisc")?;
    }
    for (attachment, reason) in &done.kept {
        writeln!(out, "kept     {attachment}: {reason}")?;
    }
    for (attachment, reason) in &done.failed {
        eprintln!("elecctl: cannot remove {attachment}: {reason}");
    }
    if done.removed.is_empty() && done.failed.is_empty() {
        writeln!(out, "nothing to remove in this network namespace")?;
    }
    for log in electrode::kept::list()?.iter().filter(|log| !log.in_use) {
        let path = log.path.display();
        if kept_logs {
            electrode::kept::remove(&log.path)?;
            writeln!(out, "removed  {path}: pinned log of a stopped replica")?;
        } else {
            writeln!(
                out,
                "kept     {path}: pinned log of a stopped replica, which needs it to restart; --kept-logs \
                 removes it"
            )?;
        }
    }
    Ok(done.failed.is_empty())
}
