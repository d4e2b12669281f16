//! INFO: what monitors read, in Redis's names and with this replica's figures.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use super::passwords::Passwords;
use super::script_cache::Scripts;
use electrode_replica::core::status::Status;

/// The version of Redis whose words are spoken; clients choose what they ask by it.
pub(super) const REDIS_VERSION: &str = "7.0.0";

/// What all connections of a server share.
#[derive(Debug)]
pub struct Shared {
    /// Connections now.
    pub clients: AtomicUsize,
    /// Most connections at a time.
    pub clients_max: usize,
    /// Connections served so far.
    pub served: AtomicU64,
    /// Requests so far.
    pub commands: AtomicU64,
    /// Errors that were replied so far, by their first word.
    pub errors: Mutex<BTreeMap<String, u64>>,
    /// When the replica was asked last how it is, and whether it serves.
    pub said: Mutex<Option<(Instant, bool)>>,
    /// When the server was started.
    pub started: Instant,
    /// Index of the member that it belongs to.
    pub replica: usize,
    /// Its port.
    pub port: u16,
    /// What EVALSHA knows.
    pub scripts: Scripts,
    /// Who is let in.
    pub passwords: Passwords,
}

impl Shared {
    pub(super) fn errors(&self) -> MutexGuard<'_, BTreeMap<String, u64>> {
        self.errors.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn said(&self) -> MutexGuard<'_, Option<(Instant, bool)>> {
        self.said.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether the replica leads or hears its leader, as far as it is known: clients may write to any that does, for it forwards.
    pub(super) fn serves(&self) -> bool {
        self.said().is_none_or(|(_, serves)| serves)
    }
}

/// The sections that are asked for; all of them if none is. `status` is what the replica says of itself, if it answers.
/// `sizes` has for each database its keys, and those that expire.
pub(super) fn text(shared: &Shared, status: Option<&Status>, sizes: &[[u64; 2]], asked: &[&[u8]]) -> String {
    let is_asked = |name: &str| {
        asked.is_empty()
            || asked.iter().any(|asked| {
                let all = [name, "default", "all", "everything"];
                all.iter().any(|word| asked.eq_ignore_ascii_case(word.as_bytes()))
            })
    };
    let figure = |name: &str, value: u64| format!("{name}:{value}");
    let word = |name: &str, value: &str| format!("{name}:{value}");
    let Shared { clients, clients_max, served, commands, started, replica, port, .. } = shared;
    let mut sections = vec![
        (
            "Server",
            vec![
                word("redis_version", REDIS_VERSION),
                word("paxos_demo_version", env!("CARGO_PKG_VERSION")),
                word("redis_mode", "standalone"),
                figure("process_id", std::process::id().into()),
                figure("tcp_port", (*port).into()),
                figure("uptime_in_seconds", started.elapsed().as_secs()),
                figure("replica", *replica as u64),
            ],
        ),
        (
            "Clients",
            vec![
                figure("connected_clients", clients.load(Ordering::Relaxed) as u64),
                figure("maxclients", *clients_max as u64),
                figure("blocked_clients", 0),
            ],
        ),
        // A replica that is fetching its state passes requests on, and none is ever saved in the background.
        (
            "Persistence",
            ["loading", "rdb_bgsave_in_progress", "aof_rewrite_in_progress"]
                .map(|name| figure(name, 0))
                .into(),
        ),
        (
            "Stats",
            vec![
                figure("total_connections_received", served.load(Ordering::Relaxed)),
                figure("total_commands_processed", commands.load(Ordering::Relaxed)),
                figure("total_error_replies", shared.errors().values().sum()),
            ],
        ),
    ];
    if let Some(status) = status {
        let (scripts, script_bytes) = shared.scripts.size();
        let memory = vec![
            figure("used_memory", status.state_bytes),
            figure("used_memory_scripts", script_bytes as u64),
            figure("number_of_cached_scripts", scripts as u64),
            // 0: no bound.
            figure("maxmemory", status.state_bytes_max.unwrap_or(0)),
            word("maxmemory_policy", "noeviction"),
        ];
        sections.push(("Memory", memory));
    }
    sections.push((
        "Replication",
        match shared.serves() {
            true => vec![word("role", "master"), figure("connected_slaves", 0)],
            false => vec![word("role", "slave"), word("master_link_status", "down")],
        },
    ));
    sections.push(("CPU", cpu()));
    sections.push(("Cluster", vec![figure("cluster_enabled", 0)]));
    let errors =
        shared.errors().iter().map(|(kind, count)| format!("errorstat_{kind}:count={count}")).collect();
    sections.push(("Errorstats", errors));
    // One that cannot say it by database still knows how many there are.
    let all = [[status.map_or(0, |status| status.keys), 0]];
    let sizes = if sizes.is_empty() { &all } else { sizes };
    let sizes = sizes.iter().enumerate().filter(|(_, [keys, _])| *keys > 0);
    let sizes = sizes
        .map(|(database, [keys, expires])| format!("db{database}:keys={keys},expires={expires},avg_ttl=0"));
    sections.push(("Keyspace", sizes.collect()));

    let asked = sections.into_iter().filter(|(name, _)| is_asked(name));
    let texts = asked.map(|(name, lines)| {
        let lines: String = lines.iter().map(|line| format!("{line}\r\n")).collect();
        format!("# {name}\r\n{lines}")
    });
    texts.collect::<Vec<_>>().join("\r\n")
}

/// Seconds that the process has taken.
fn cpu() -> Vec<String> {
    // SAFETY: all-zero is a valid rusage.
    let mut usage: libc::rusage = unsafe { std::mem::zeroed() };
    // SAFETY: a valid pointer; asking for oneself cannot fail.
    unsafe { libc::getrusage(libc::RUSAGE_SELF, &raw mut usage) };
    let times = [("sys", usage.ru_stime), ("user", usage.ru_utime)];
    times.map(|(name, time)| format!("used_cpu_{name}:{}.{:06}", time.tv_sec, time.tv_usec)).into()
}
