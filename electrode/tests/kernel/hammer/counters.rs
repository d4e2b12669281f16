//! Reads an endpoint's verdict counters per CPU.

use crate::common::hosts::cpus;
use electrode::abi::Verdict;
use electrode::fabric::Host;
use libbpf_rs::query::{ProgInfoIter, ProgInfoQueryOptions};
use libbpf_rs::{MapCore, MapFlags, MapHandle};

/// The counters of the one endpoint that is open on a host.
pub struct Counters(MapHandle);

/// Each incoming packet gets exactly one of these verdicts.
fn is_ingress(verdict: Verdict) -> bool {
    !matches!(verdict, Verdict::Rang)
        && !verdict.name().starts_with("carrier")
        && !verdict.name().starts_with("clone")
}

impl Counters {
    pub fn of(host: &Host) -> Self {
        let attached = host.netns().run(electrode::inspect::attachments).unwrap().unwrap();
        let ids: Vec<_> = attached.iter().filter(|a| a.electrode).map(|a| a.program_id).collect();
        let options = ProgInfoQueryOptions::default().include_map_ids(true);
        let programs = ProgInfoIter::with_query_opts(options).filter(|p| ids.contains(&p.id));
        let mut maps =
            programs.flat_map(|program| program.map_ids).map(|id| MapHandle::from_map_id(id).unwrap());
        Self(maps.find(|map| map.name() == "elec_counters").expect("an endpoint"))
    }

    /// Each CPU's counters, by verdict.
    pub fn by_cpu(&self) -> Vec<Vec<(Verdict, u64)>> {
        let per_cpu = self.0.lookup_percpu(&0u32.to_ne_bytes(), MapFlags::ANY).unwrap().unwrap();
        let counters = |bytes: &Vec<u8>| {
            let words = bytes.chunks_exact(8).map(|word| u64::from_ne_bytes(word.try_into().unwrap()));
            Verdict::ALL.iter().copied().zip(words).collect()
        };
        per_cpu.iter().map(counters).collect()
    }

    /// Returns the number of incoming packets, excluding unrelated traffic.
    pub fn processed(&self) -> u64 {
        let ours = |(verdict, _): &&(Verdict, u64)| is_ingress(*verdict) && *verdict != Verdict::PassForeign;
        self.by_cpu().iter().flatten().filter(ours).map(|(_, count)| count).sum()
    }

    /// Packets with one of these verdicts.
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
