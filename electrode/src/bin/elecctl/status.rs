//! `elecctl status`: lists attached programs, and the kernel logs that are pinned on a BPF file system.
#![cfg(ebpf)]

use std::io::Write;

use crate::Failure;

pub fn run(out: &mut dyn Write, json: bool) -> Result<(), Failure> {
    let endpoints = electrode::inspect::attached_endpoints()?;
    let netns = electrode::inspect::network_namespace()?;
    let logs = electrode::pinned_log::list()?;
    if json {
        let document =
            serde_json::json!({ "schema": 1, "netns": netns, "endpoints": endpoints, "kept_logs": logs });
        writeln!(out, "{document:#}")?;
        return Ok(());
    }
    if endpoints.is_empty() {
        writeln!(
            out,
            "no Electrode programs are attached in this network namespace; use --netns /proc/PID/ns/net \
             for a replica in another namespace"
        )?;
    } else {
        writeln!(out, "network namespace net:[{netns}]")?;
    }
    for endpoint in &endpoints {
        write!(out, "{}", text::endpoint(endpoint))?;
    }
    for log in &logs {
        writeln!(out, "pinned log  {}", text::log(log))?;
    }
    Ok(())
}

/// Human-readable output.
pub mod text {
    use std::fmt::Write;

    use electrode::Verdict;
    use electrode::inspect::{AttachedEndpoint, Gate, Identity, Owners};
    use electrode::pinned_log::PinnedLog;

    pub fn identity(identity: Option<&Identity>) -> String {
        match identity {
            Some(i) => format!("{} (group {}, member {} of {})", i.addr, i.group, i.member, i.members),
            None => "an endpoint of another version of Electrode".into(),
        }
    }

    /// Formats the state of a gate, the shared word through which user space enables the programs.
    pub fn gate(gate: Option<&Gate>) -> String {
        let Some(gate) = gate else { return "unknown".into() };
        let lease = match gate.lease_ms {
            None => String::new(),
            Some(left) if left > 0 => format!(", lease expires in {left} ms"),
            Some(_) => ", lease expired: the kernel acknowledges nothing".into(),
        };
        let Gate { state, epoch, view, leader, op, .. } = gate;
        format!("{state}, epoch {epoch}, view {view}, leader {leader}, tail {op}{lease}")
    }

    /// Formats the non-zero counters.
    pub fn counters(counters: &[(Verdict, u64)]) -> String {
        let nonzero: Vec<_> = counters
            .iter()
            .filter(|(_, count)| *count > 0)
            .map(|(verdict, count)| format!("{} {count}", verdict.name()))
            .collect();
        if nonzero.is_empty() { "all zero".into() } else { nonzero.join(", ") }
    }

    fn owners(owners: &Owners) -> String {
        let names: Vec<_> =
            owners.processes.iter().map(|p| format!("process {} ({})", p.pid, p.name)).collect();
        match (names.is_empty(), owners.unreadable) {
            (false, _) => names.join(", "),
            (true, 0) => "none: the process has exited; `elecctl detach` removes its programs".into(),
            (true, n) => format!("not found ({n} processes cannot be inspected; run as root)"),
        }
    }

    pub fn log(log: &PinnedLog) -> String {
        let state =
            if log.in_use { "in use" } else { "left by a stopped replica, which needs it to restart" };
        format!("{}: {state}", log.path.display())
    }

    pub fn endpoint(endpoint: &AttachedEndpoint) -> String {
        let mut text = identity(endpoint.identity.as_ref());
        text.push('\n');
        if let Some(identity) = &endpoint.identity {
            let offloads = identity.offloads.names();
            let offloads =
                if offloads.is_empty() { "none".into() } else { offloads.join(", ").replace('_', "-") };
            let keys = if identity.authenticated { "; authenticated" } else { "" };
            let _ = writeln!(text, "  offloads  {offloads}; incarnation {}{keys}", identity.incarnation);
        }
        for attachment in &endpoint.attachments {
            let _ = writeln!(text, "  program   {attachment}");
        }
        let _ = writeln!(text, "  owner     {}", owners(&endpoint.owners));
        let _ = writeln!(text, "  gate      {}", gate(endpoint.gate.as_ref()));
        let _ = writeln!(text, "  verdicts  {}", counters(&endpoint.counters));
        text
    }

    #[cfg(test)]
    mod tests {
        use super::*;

        #[test]
        fn orphaned_endpoint_suggests_detach() {
            let endpoint = AttachedEndpoint {
                attachments: Vec::new(),
                owners: Owners::default(),
                identity: None,
                gate: Some(Gate {
                    state: "follow",
                    epoch: 2,
                    view: 7,
                    leader: 1,
                    op: 40,
                    lease_ms: Some(-3),
                }),
                counters: vec![(Verdict::TxAck, 40), (Verdict::DropVote, 0)],
            };
            let text = super::endpoint(&endpoint);
            assert!(text.contains("elecctl detach"), "{text}");
            assert!(text.contains("follow, epoch 2, view 7, leader 1, tail 40, lease expired"), "{text}");
            assert!(text.contains("tx_ack 40") && !text.contains("drop_vote"), "{text}");
        }
    }
}
