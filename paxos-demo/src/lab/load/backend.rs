//! Checks that the whole group ran the backend that a report names.

use electrode_replica::internal::client::{Node, NodeStatus};

use crate::lab::distinct::distinct;
use crate::lab::report::Run;

/// The backend of a run in which the voters used different backends or hooks, or bypassed the fast path.
pub(super) const MIXED: &str = "mixed";

/// Compares the run with the voters' statuses from before and after it, and returns warnings. If a voter
/// contradicts the run's backend, that becomes [`MIXED`].
///
/// This is not an error, because `load` also tests groups during upgrades and faults.
pub(super) fn check(run: &mut Run, voters: &[usize], rounds: [&[Option<NodeStatus>]; 2]) -> Vec<String> {
    let (mut warnings, mut is_mixed) = (Vec::new(), false);
    for id in voters {
        let nodes: Vec<_> = rounds.iter().filter_map(|round| Some(&round.get(*id)?.as_ref()?.node)).collect();
        if nodes.len() < rounds.len() {
            warnings.push(format!("replica {id} did not respond, so it may have missed this run"));
        }
        for difference in distinct(nodes.iter().filter_map(|node| difference(run, node))) {
            warnings.push(format!("the run's backend is reported as `{MIXED}`: replica {id} {difference}"));
            is_mixed = true;
        }
    }
    if is_mixed {
        (run.backend, run.hook, run.offloads) = (MIXED.to_owned(), String::new(), Vec::new());
    }
    warnings
}

fn difference(run: &Run, node: &Node) -> Option<String> {
    if node.backend != run.backend {
        let reason = node.fallback.as_ref().map(|reason| format!(" ({reason})")).unwrap_or_default();
        Some(format!("runs {} instead of {}{reason}", node.backend, run.backend))
    } else if run.offloads.is_empty() {
        None
    } else if node.hook != run.hook {
        Some(format!("uses the hook {} instead of {}", node.hook, run.hook))
    } else {
        node.bypassed.as_ref().map(|reason| format!("bypasses the fast path ({reason})"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lab::fixtures::{run, status};

    /// Returns the backend and the warnings of an eBPF run during which replica 1 changes.
    fn check_after(voters: &[usize], change: fn(&mut Node)) -> (String, String) {
        let mut before = [0, 1].map(status);
        before.iter_mut().for_each(|status| status.node.backend = "ebpf".into());
        let (mut after, mut run) = (before.clone(), run("ebpf", 0, 1.0));
        change(&mut after[1].node);
        let warnings = check(&mut run, voters, [&before.map(Some), &after.map(Some)]);
        (run.backend, warnings.concat())
    }

    #[test]
    fn voter_that_differs_makes_the_run_mixed() {
        let assert_mixed = |text: &str, change| {
            let (backend, warning) = check_after(&[0, 1], change);
            assert!(backend == MIXED && warning.contains(text), "{backend}: {warning}");
            assert_eq!(check_after(&[0], change), ("ebpf".into(), String::new()), "a learner may differ");
        };
        assert_mixed("replica 1 runs udp instead of ebpf", |node| node.backend = "udp".into());
        assert_mixed("uses the hook xdp", |node| node.hook = "xdp".into());
        assert_mixed("bypasses the fast path (a tunnel)", |node| node.bypassed = Some("a tunnel".into()));
    }

    #[test]
    fn silent_voter_is_named() {
        let (backend, warning) = check_after(&[0, 1, 2], |_| ());
        assert!(backend == "ebpf" && warning.starts_with("replica 2 did not respond"), "{warning}");
    }
}
