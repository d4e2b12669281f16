//! `elecctl detach`: removes what crashed processes left in the kernel.
#![cfg(ebpf)]

use std::io::Write;

use crate::Failure;

/// Removes orphaned filters and, if requested, unused pinned logs. Returns false if a filter could not be removed.
pub fn run(out: &mut dyn Write, remove_pinned_logs: bool) -> Result<bool, Failure> {
    let report = electrode::inspect::sweep()?;
    for attachment in &report.removed {
        writeln!(out, "removed  {attachment}")?;
    }
    for interface in &report.qdiscs_removed {
        writeln!(out, "removed  {interface}: empty clsact qdisc")?;
    }
    for (attachment, reason) in &report.kept {
        writeln!(out, "kept     {attachment}: {reason}")?;
    }
    for (attachment, reason) in &report.failed {
        eprintln!("elecctl: cannot remove {attachment}: {reason}");
    }
    if report.removed.is_empty() && report.failed.is_empty() {
        writeln!(out, "nothing to remove in this network namespace")?;
    }
    for log in electrode::pinned_log::list()?.iter().filter(|log| !log.in_use) {
        let path = log.path.display();
        if remove_pinned_logs {
            electrode::pinned_log::remove(&log.path)?;
            writeln!(out, "removed  {path}: pinned log of a stopped replica")?;
        } else {
            writeln!(
                out,
                "kept     {path}: pinned log of a stopped replica, which needs it to restart; --kept-logs \
                 removes it"
            )?;
        }
    }
    Ok(report.failed.is_empty())
}
