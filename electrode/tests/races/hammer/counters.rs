//! Reads an endpoint's per-CPU counters of verdicts, the outcomes of packets in the eBPF programs.

use crate::common::hosts::cpus;
use crate::common::map_snapshot::endpoint_maps;
use electrode::Verdict;
use electrode::fabric::Host;
use libbpf_rs::{MapCore, MapFlags, MapHandle};

/// The counters of the one endpoint that is open on a host.
pub struct Counters(MapHandle);

/// Returns whether `verdict` is the outcome of an incoming packet. Each incoming packet gets exactly one such
/// verdict. The other counters are for wake-ups (`Rang`), outgoing broadcasts (`carrier*`) and their clones.
fn is_ingress(verdict: Verdict) -> bool {
    !matches!(verdict, Verdict::Rang)
        && !verdict.name().starts_with("carrier")
        && !verdict.name().starts_with("clone")
}

impl Counters {
    pub fn of(host: &Host) -> Self {
        Self(endpoint_maps(host).remove("elec_counters").expect("an endpoint"))
    }

    /// Returns the counters of each CPU.
    pub fn by_cpu(&self) -> Vec<Vec<(Verdict, u64)>> {
        let per_cpu = self.0.lookup_percpu(&0u32.to_ne_bytes(), MapFlags::ANY).unwrap().unwrap();
        let counters = |bytes: &Vec<u8>| {
            let words = bytes.as_chunks().0.iter().copied().map(u64::from_ne_bytes);
            Verdict::ALL.iter().copied().zip(words).collect()
        };
        per_cpu.iter().map(counters).collect()
    }

    /// Returns the number of incoming packets, excluding unrelated traffic.
    pub fn processed(&self) -> u64 {
        let ours = |(verdict, _): &&(Verdict, u64)| is_ingress(*verdict) && *verdict != Verdict::PassForeign;
        self.by_cpu().iter().flatten().filter(ours).map(|(_, count)| count).sum()
    }

    /// Returns the number of packets with any of these verdicts.
    pub fn count(&self, verdicts: &[Verdict]) -> u64 {
        self.by_cpu().iter().flatten().filter(|(v, _)| verdicts.contains(v)).map(|(_, count)| count).sum()
    }

    /// Asserts that the programs ran on each sending CPU.
    pub fn assert_parallel(&self, senders: usize, verdicts: &[Verdict]) {
        let by_cpu = self.by_cpu();
        for cpu in cpus().iter().take(senders) {
            let count: u64 =
                by_cpu[*cpu].iter().filter(|(v, _)| verdicts.contains(v)).map(|(_, count)| count).sum();
            assert!(count > 0, "no program on CPU {cpu}: {by_cpu:?}");
            println!("CPU {cpu}: {count} of {verdicts:?}");
        }
    }
}
