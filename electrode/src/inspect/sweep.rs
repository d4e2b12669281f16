//! Removes the clsact filters of dead processes. Other attachments end with their process.

use serde::Serialize;

use super::{AttachedEndpoint, AttachedTo, Attachment, Gate, Owners, attached_endpoints};
use crate::error::{Error, Result};
use crate::net::{FilterId, RawTc};

/// The result of [`sweep`].
#[derive(Clone, Debug, Default, Serialize)]
pub struct Sweep {
    /// The orphaned filters that were removed.
    pub removed: Vec<Attachment>,
    /// Interfaces whose clsact qdisc was left empty, and removed.
    pub qdiscs_removed: Vec<String>,
    /// The attachments that were kept, each with the reason.
    pub kept: Vec<(Attachment, String)>,
    /// The orphaned filters that could not be removed, each with the error.
    pub failed: Vec<(Attachment, String)>,
}

/// Removes Electrode's orphaned clsact filters from this network namespace, and leaves all others alone.
/// Needs CAP_SYS_ADMIN and CAP_NET_ADMIN.
pub fn sweep() -> Result<Sweep> {
    let error = std::io::Error::from_raw_os_error;
    let mut tc = RawTc::open().map_err(|errno| Error::io("netlink socket")(error(errno)))?;
    let mut sweep = Sweep::default();
    let mut interfaces: Vec<(u32, String)> = Vec::new();
    for AttachedEndpoint { attachments, owners, gate, .. } in attached_endpoints()? {
        for attachment in attachments {
            if let Err(reason) = check_orphaned(attachment.hook, &owners, gate.as_ref()) {
                sweep.kept.push((attachment, reason));
                continue;
            }
            let (handle, priority) = attachment.filter.unwrap_or_default();
            let Attachment { ifindex, direction, program_id, .. } = attachment;
            match tc.remove_filter(&FilterId::new(ifindex, direction, handle, priority, program_id)) {
                Ok(false) => sweep.kept.push((attachment, "it has just been removed".into())),
                Ok(true) => {
                    let interface = (attachment.ifindex, attachment.interface.clone());
                    if !interfaces.contains(&interface) {
                        interfaces.push(interface);
                    }
                    sweep.removed.push(attachment);
                }
                Err(errno) => sweep.failed.push((attachment, error(errno).to_string())),
            }
        }
    }
    for (ifindex, name) in interfaces {
        // The dead process created the qdisc, but other software may be using it by now.
        if tc.remove_qdisc_if_empty(ifindex) == Ok(true) {
            sweep.qdiscs_removed.push(name);
        }
    }
    Ok(sweep)
}

/// Succeeds if the attachment's owner is dead. Otherwise, returns the reason for keeping it. `gate` is the
/// state that the programs share with their owner.
fn check_orphaned(hook: AttachedTo, owners: &Owners, gate: Option<&Gate>) -> std::result::Result<(), String> {
    if let Some(process) = owners.processes.first() {
        return Err(format!("process {} ({}) owns it", process.pid, process.name));
    }
    if hook != AttachedTo::Clsact {
        return Err("a process still holds its BPF link; it detaches when the link is closed".into());
    }
    let Some(gate) = gate else {
        return Err("another version of Electrode loaded it; use that version's elecctl".into());
    };
    // A live owner keeps renewing the lease that enables its programs (F2), even if /proc does not show the
    // process, for example because it runs in another PID namespace.
    if gate.lease_ms.is_some_and(|left| left > 0) {
        return Err(
            "its lease has not expired: the owner may still be running but not visible from here".into()
        );
    }
    if owners.unreadable > 0 {
        return Err(format!(
            "the descriptors of {} processes cannot be read, and the owner may be among them: run as root",
            owners.unreadable
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::Process;
    use super::*;

    fn gate(lease_ms: Option<i64>) -> Gate {
        Gate { state: "follow", epoch: 1, view: 0, leader: 0, op: 1, lease_ms }
    }

    #[test]
    fn only_provably_orphaned_filters_are_removed() {
        let unowned = Owners::default();
        let process = Process { pid: 7, name: "replica".into() };
        let owned = Owners { processes: vec![process], unreadable: 0 };
        let hidden = Owners { processes: Vec::new(), unreadable: 1 };
        let dead = gate(Some(-600));
        let assert_kept = |hook, owners: &Owners, gate: Option<&Gate>, expected: &str| {
            let reason = check_orphaned(hook, owners, gate).expect_err("must stay");
            assert!(reason.contains(expected), "{reason}");
        };
        check_orphaned(AttachedTo::Clsact, &unowned, Some(&dead)).unwrap();
        check_orphaned(AttachedTo::Clsact, &unowned, Some(&gate(None))).unwrap();
        assert_kept(AttachedTo::Clsact, &owned, Some(&dead), "process 7");
        assert_kept(AttachedTo::Clsact, &hidden, Some(&dead), "cannot be read");
        assert_kept(AttachedTo::Clsact, &unowned, Some(&gate(Some(100))), "lease");
        assert_kept(AttachedTo::Clsact, &unowned, None, "another version");
        assert_kept(AttachedTo::Tcx, &unowned, Some(&dead), "link");
        assert_kept(AttachedTo::Xdp, &owned, Some(&dead), "owns it");
    }
}
