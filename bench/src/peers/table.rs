//! Formats the comparison as a table.

use comfy_table::Table;
use paxos_demo::lab::bench::table::table;

use super::ratio::METRICS;
use super::{PeerRun, PeersReport, System};
use crate::versus::{RATIO_COLUMNS, cells};

/// Builds one row per client count and system, with the medians over the repeats and the ratios of eBPF to that system.
pub fn comparison(report: &PeersReport) -> Table {
    let header = ["clients", "system", "batch", "requests/s", "p50 us", "p99 us", "CPU us/req"];
    let mut groups: Vec<_> = report.runs.iter().map(|run| (run.clients, run.system)).collect();
    groups.sort_by_key(|(clients, system)| (*clients, *system as u8));
    groups.dedup();
    let row = |(clients, system): (usize, System)| {
        let runs: Vec<&PeerRun> =
            report.runs.iter().filter(|run| run.clients == clients && run.system == system).collect();
        let ratio = report.ratios.iter().find(|ratio| ratio.clients == clients && ratio.to == system);
        let labels = [clients.to_string(), system.as_str().to_owned(), runs[0].batch.to_string()];
        labels.into_iter().chain(cells(&runs, METRICS, ratio.map(|ratio| &ratio.ratios))).collect()
    };
    table(header.into_iter().chain(RATIO_COLUMNS), 3, groups.into_iter().map(row).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peers::ratio::{ratios, tests::run};
    use paxos_demo::lab::report::Host;

    #[test]
    fn table_has_row_and_ratio_per_system() {
        let runs = vec![
            run(System::Etcd, 16, 0, 2_000.0),
            run(System::Ebpf, 16, 0, 50_000.0),
            run(System::Ebpf, 1, 0, 9_000.0),
        ];
        let host = Host {
            kernel: "6.18".into(),
            cpus: 2,
            hook: "tc".into(),
            fabric: "bridge".into(),
            commit: String::new(),
        };
        let ratios = ratios(&runs);
        let report = PeersReport { schema: crate::versus::SCHEMA, host, notes: Vec::new(), runs, ratios };
        let text = comparison(&report).to_string();
        let line = |word: &str| text.lines().find(|line| line.contains(word)).unwrap_or_default().to_owned();
        assert!(line("etcd").contains("25.00") && line("etcd").contains("2 000"), "{text}");
        assert!(line("9 000").contains("ebpf"), "{text}");
        assert_eq!(
            text.lines().filter(|line| line.contains(" ebpf ")).count(),
            2 + 1,
            "rows and the header: {text}"
        );
    }
}
