//! Detects leaks in the resource samples of a process.

use super::sample::Usage;

/// The minimum run duration for checking memory growth. In shorter runs, allocators and tables are still filling.
pub const MEMORY_SECONDS_MIN: f64 = 60.0;
/// The allowed growth of resident memory after the warm-up, in KiB, by linear regression.
///
/// Memory should be flat after the warm-up: the workload has a fixed number of sessions and keys, each
/// session stores one response, and snapshots compact the log, whose slots are all touched within the first
/// second. The allowance only covers the allocator's delay in returning freed memory. A group completes tens
/// of millions of requests in ten minutes, so this limit detects a leak of 0.05 bytes per request.
pub const MEMORY_GROWTH_MAX_KIB: f64 = 1024.0;

/// The samples of one replica, each with the seconds since the load started.
pub type Series = Vec<(f64, Usage)>;

/// Returns a description of each leak in a replica. `end` is its usage after the load.
pub fn find_leaks(id: usize, series: &Series, end: &Usage) -> Vec<String> {
    let Some(&(duration, _)) = series.last() else {
        return vec![format!("replica {id}: no samples were taken")];
    };
    // The first quarter is the warm-up. Its median is the baseline, so that a brief spike does not hide a leak.
    let warm = |at: f64| at <= duration / 4.0;
    let mut findings = Vec::new();
    type Count = (&'static str, fn(&Usage) -> u64);
    let counts: [Count; 5] = [
        ("descriptors", |u| u.descriptors),
        ("threads", |u| u.threads),
        ("BPF maps", |u| u.maps.len() as u64),
        ("BPF programs", |u| u.programs.len() as u64),
        ("BPF links", |u| u.links.len() as u64),
    ];
    for (name, count) in counts {
        let mut warm: Vec<_> =
            series.iter().filter(|(at, _)| warm(*at)).map(|(_, usage)| count(usage)).collect();
        warm.sort_unstable();
        let before = warm.get(warm.len() / 2).copied().unwrap_or_else(|| count(&series[0].1));
        if count(end) > before {
            findings.push(format!(
                "replica {id}: {name} grew from {before} after the warm-up to {} at the end",
                count(end)
            ));
        }
    }
    if can_check_memory(series) {
        let after_warm_up: Vec<_> = series.iter().filter(|(at, _)| !warm(*at)).collect();
        let points: Vec<_> =
            after_warm_up.iter().map(|(at, usage)| (*at, usage.resident_kib as f64)).collect();
        let span = points.last().map_or(0.0, |last| last.0 - points[0].0);
        let growth = slope(&points) * span;
        if growth > MEMORY_GROWTH_MAX_KIB {
            findings.push(format!(
                "replica {id}: resident memory grew by {growth:.0} KiB in {span:.0} s after the warm-up, more than \
                 {MEMORY_GROWTH_MAX_KIB}"
            ));
        }
    }
    findings
}

/// Returns whether the samples span enough time to check memory growth.
pub fn can_check_memory(series: &Series) -> bool {
    series.last().is_some_and(|(duration, _)| *duration >= MEMORY_SECONDS_MIN)
}

/// Returns the least-squares slope, or 0 for fewer than two points.
pub fn slope(points: &[(f64, f64)]) -> f64 {
    let n = points.len().max(1) as f64;
    let mean_x = points.iter().map(|(x, _)| x).sum::<f64>() / n;
    let mean_y = points.iter().map(|(_, y)| y).sum::<f64>() / n;
    let covariance = points.iter().map(|(x, y)| (x - mean_x) * (y - mean_y)).sum::<f64>();
    let variance = points.iter().map(|(x, _)| (x - mean_x).powi(2)).sum::<f64>();
    if variance > 0.0 { covariance / variance } else { 0.0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn series(seconds: u32, at: impl Fn(u32) -> Usage) -> Series {
        (1..=seconds).map(|second| (f64::from(second), at(second))).collect()
    }

    fn steady_usage() -> Usage {
        Usage { resident_kib: 50_000, descriptors: 30, threads: 3, ..Usage::default() }
    }

    #[test]
    fn steady_usage_passes() {
        let noisy = |second: u32| Usage {
            // Memory grows during the warm-up and then fluctuates by 1 MiB.
            resident_kib: 40_000 + u64::from(second.min(100)) * 100 + u64::from(second % 7) * 170,
            ..steady_usage()
        };
        assert!(find_leaks(0, &series(600, noisy), &steady_usage()).is_empty());
        // A short-lived thread is not a leak.
        let busy = |second: u32| Usage { threads: 3 + u64::from(second == 300), ..steady_usage() };
        assert!(find_leaks(0, &series(600, busy), &steady_usage()).is_empty());
    }

    #[test]
    fn leak_is_reported() {
        let leaky = |second: u32| Usage { resident_kib: 50_000 + u64::from(second) * 6, ..steady_usage() };
        let found = find_leaks(2, &series(600, leaky), &steady_usage());
        assert!(found.len() == 1 && found[0].contains("replica 2: resident memory grew by 2"), "{found:?}");
        assert!(
            find_leaks(2, &series(50, leaky), &steady_usage()).is_empty(),
            "the run is too short to check memory"
        );
        assert!(can_check_memory(&series(60, leaky)) && !can_check_memory(&series(59, leaky)));

        let end = Usage { descriptors: 31, ..steady_usage() };
        let found = find_leaks(1, &series(8, |_| steady_usage()), &end);
        assert_eq!(found, ["replica 1: descriptors grew from 30 after the warm-up to 31 at the end"]);
        for (end, word) in [
            (Usage { threads: 4, ..steady_usage() }, "threads"),
            (Usage { maps: [1].into(), ..steady_usage() }, "BPF maps"),
            (Usage { programs: [1].into(), ..steady_usage() }, "BPF programs"),
            (Usage { links: [1].into(), ..steady_usage() }, "BPF links"),
        ] {
            let found = find_leaks(1, &series(8, |_| steady_usage()), &end);
            assert!(found.len() == 1 && found[0].contains(word), "{found:?}");
        }
    }

    #[test]
    fn spike_during_warm_up_hides_no_leak() {
        let busy = |second: u32| Usage { descriptors: 30 + 5 * u64::from(second == 3), ..steady_usage() };
        let end = Usage { descriptors: 35, ..steady_usage() };
        assert_eq!(find_leaks(0, &series(40, busy), &end).len(), 1);
    }

    #[test]
    fn missing_samples_are_reported() {
        assert_eq!(find_leaks(0, &Vec::new(), &steady_usage()), ["replica 0: no samples were taken"]);
    }
}
