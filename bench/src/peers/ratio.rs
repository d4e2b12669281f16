//! Performance ratios of Electrode with eBPF to each other system, computed from pairs of runs in the same repetition.

use paxos_demo::lab::report::{Pairs, Repeat};
use serde::Serialize;

use super::{PeerRun, System};
use crate::versus::{Metrics, Ratios};

pub(super) const METRICS: Metrics<PeerRun> = [
    |run| run.throughput_rps,
    |run| run.latency_us.p50,
    |run| run.latency_us.p99,
    |run| run.cpu_us_per_request,
];

/// The ratios of eBPF to one other system at one client count.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Ratio {
    /// The other system.
    pub to: System,
    /// Closed-loop clients.
    pub clients: usize,
    /// The ratios.
    #[serde(flatten)]
    pub ratios: Ratios,
}

/// Returns the ratios for all systems and client counts, in order of first appearance. A pair is omitted if
/// one of its runs completed no request.
pub fn ratios(runs: &[PeerRun]) -> Vec<Ratio> {
    let mut groups: Vec<(System, usize)> = Vec::new();
    for run in runs {
        if run.system != System::Ebpf && !groups.contains(&(run.system, run.clients)) {
            groups.push((run.system, run.clients));
        }
    }
    groups.into_iter().filter_map(|(to, clients)| ratio(runs, to, clients)).collect()
}

fn ratio(runs: &[PeerRun], to: System, clients: usize) -> Option<Ratio> {
    let runs_of = |system| runs.iter().filter(move |run| run.system == system && run.clients == clients);
    let pairs = Pairs::of(runs_of(System::Ebpf), runs_of(to));
    Some(Ratio { to, clients, ratios: Ratios::of(&pairs, METRICS)? })
}

impl Repeat for PeerRun {
    fn repeat(&self) -> usize {
        self.repeat
    }

    fn requests(&self) -> u64 {
        self.requests
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use electrode_replica::Batching;
    use paxos_demo::lab::report::{Batch, Latency};

    pub fn run(system: System, clients: usize, repeat: usize, throughput_rps: f64) -> PeerRun {
        PeerRun {
            system,
            replicas: 5,
            clients,
            payload_bytes: 64,
            batch: Batch(Batching::Auto),
            repeat,
            seconds: 2.0,
            requests: throughput_rps as u64 * 2,
            errors: 0,
            throughput_rps,
            latency_us: Latency {
                p50: 1e6 / throughput_rps,
                p99: 3e6 / throughput_rps,
                ..Latency::default()
            },
            cpu_us_per_request: 2e6 / throughput_rps,
        }
    }

    /// A slowdown of the machine during one repetition affects both runs of the pair, so the ratio does not change.
    #[test]
    fn runs_are_paired_by_repeat_and_client_count() {
        let mut runs = Vec::new();
        for (repeat, speed) in [(0, 1.0), (1, 0.5), (2, 1.0)] {
            for clients in [1, 16] {
                let rate = speed * clients as f64 * 1000.0;
                runs.push(run(System::Ebpf, clients, repeat, 4.0 * rate));
                runs.push(run(
                    System::Omnipaxos,
                    clients,
                    repeat,
                    if clients == 1 { 2.0 } else { 1.0 } * rate,
                ));
            }
        }
        let found: Vec<_> = ratios(&runs)
            .iter()
            .map(|r| (r.to, r.clients, r.ratios.pairs, r.ratios.throughput, r.ratios.p50, r.ratios.cpu))
            .collect();
        let to = System::Omnipaxos;
        assert_eq!(found, [(to, 1, 3, 2.0, 0.5, 0.5), (to, 16, 3, 4.0, 0.25, 0.25)]);
    }

    #[test]
    fn incomplete_pairs_are_omitted() {
        let runs = [
            run(System::Ebpf, 1, 0, 3000.0),
            run(System::Udp, 1, 0, 1000.0),
            run(System::Ebpf, 1, 1, 9000.0),
            run(System::Udp, 1, 1, 0.0),
            run(System::Ebpf, 1, 2, 9000.0),
            run(System::Etcd, 16, 0, 10.0),
        ];
        let ratios = ratios(&runs);
        assert_eq!(ratios.len(), 1, "etcd ran with a different client count");
        assert_eq!((ratios[0].ratios.pairs, ratios[0].ratios.throughput), (1, 3.0));
        assert_eq!(ratios[0].ratios.throughput_quartiles, [3.0, 3.0]);
    }
}
