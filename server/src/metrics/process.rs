//! The process metrics that Prometheus's client libraries export, under the same names.

use std::fs;

use rustix::process::{Resource, getrlimit};

/// Returns the metrics that are available, as OpenMetrics text without the final marker.
pub(super) fn metrics() -> String {
    let stat = fs::read_to_string("/proc/self/stat").unwrap_or_default();
    // The fields are numbered as in proc_pid_stat(5). The second, the program's name, may contain spaces.
    let field = |number: usize| stat.rsplit_once(") ")?.1.split(' ').nth(number - 3)?.parse::<f64>().ok();
    // SAFETY: `sysconf` has no preconditions.
    let [ticks_per_s, page_bytes] =
        [libc::_SC_CLK_TCK, libc::_SC_PAGESIZE].map(|name| unsafe { libc::sysconf(name) } as f64);
    let cpu_s = field(14).zip(field(15)).map(|(user, system)| (user + system) / ticks_per_s);
    let start_s = field(22).zip(boot_time_s()).map(|(ticks, boot_s)| boot_s + ticks / ticks_per_s);
    let open_fds = fs::read_dir("/proc/self/fd").ok().map(|entries| entries.count() as f64);
    let families = [
        ("cpu_seconds", "counter", "User and system CPU time", cpu_s),
        ("resident_memory_bytes", "gauge", "Resident memory", field(24).map(|pages| pages * page_bytes)),
        ("virtual_memory_bytes", "gauge", "Virtual memory", field(23)),
        ("threads", "gauge", "Number of threads", field(20)),
        ("open_fds", "gauge", "Number of open file descriptors", open_fds),
        (
            "max_fds",
            "gauge",
            "Limit on open file descriptors",
            getrlimit(Resource::Nofile).current.map(|max| max as f64),
        ),
        ("start_time_seconds", "gauge", "Start time since the Unix epoch", start_s),
    ];
    let render = |(name, kind, help, value): (&str, &str, &str, Option<f64>)| {
        let suffix = if kind == "counter" { "_total" } else { "" };
        Some(format!(
            "# HELP process_{name} {help}\n# TYPE process_{name} {kind}\nprocess_{name}{suffix} {:?}\n",
            value?
        ))
    };
    families.into_iter().filter_map(render).collect()
}

fn boot_time_s() -> Option<f64> {
    fs::read_to_string("/proc/stat").ok()?.lines().find_map(|line| line.strip_prefix("btime "))?.parse().ok()
}
