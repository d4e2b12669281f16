//! Resolves the host names in cluster.toml: at startup, and then periodically on a separate thread, because a
//! lookup can take seconds.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, Condvar, Mutex, OnceLock};
use std::time::{Duration, Instant};

use electrode::types::ReplicaId;

use crate::config::group::Group;
use crate::config::{ConfigError, hosts};
use crate::util::lock;

/// The file in the data directory that caches the resolved addresses.
const FILE: &str = "hosts.json";
const REFRESH_INTERVAL: Duration = Duration::from_secs(5);
/// The interval between startup attempts, and between lookups while a name is missing.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Addresses by host.
pub(super) type HostAddresses = BTreeMap<String, Vec<IpAddr>>;

/// Reads a member's cluster.toml, and waits until its host names resolve, because the hosts of a new group
/// start in any order. A name that no longer resolves keeps its address from the last start. `notify` gets
/// the reason for waiting.
pub fn load(
    path: &Path,
    data_dir: Option<&Path>,
    mut notify: impl FnMut(&str),
) -> Result<Group, ConfigError> {
    let cached = read_cached(data_dir);
    let mut last_message = String::new();
    loop {
        let mut look_up =
            |host: &str| hosts::system(host).or_else(|error| cached.get(host).cloned().ok_or(error));
        match Group::load_with(path, &mut look_up) {
            Err(error @ ConfigError::UnknownHost { .. }) => {
                let text = format!("{error} This replica waits until the name resolves");
                if last_message != text {
                    notify(&text);
                    last_message = text;
                }
                std::thread::sleep(RETRY_INTERVAL);
            }
            loaded => return loaded,
        }
    }
}

/// Caches the group's resolved addresses for [`load`].
pub fn remember(group: &Group, data_dir: &Path) -> io::Result<()> {
    write_cached(host_addresses(group), data_dir)
}

fn write_cached(mut cached: HostAddresses, data_dir: &Path) -> io::Result<()> {
    cached.retain(|_, addresses| !addresses[0].is_unspecified());
    if cached.is_empty() {
        return Ok(());
    }
    // The write need not be atomic, because a truncated file is ignored.
    electrode::sys::files::create(data_dir.join(FILE))?.write_all(&serde_json::to_vec(&cached)?)
}

/// Returns the cached addresses of the members that have host names.
pub(super) fn last_addresses(group: &Group, data_dir: Option<&Path>) -> Vec<(ReplicaId, SocketAddr)> {
    let cached = read_cached(data_dir);
    let last_address = |(member, name): (&usize, &String)| {
        let (host, port) = hosts::split(name);
        Some((ReplicaId(*member as u8), (*cached.get(host)?.first()?, port).into()))
    };
    group.host_names.addresses.iter().filter_map(last_address).collect()
}

fn read_cached(data_dir: Option<&Path>) -> HostAddresses {
    let bytes = data_dir.and_then(|dir| std::fs::read(dir.join(FILE)).ok());
    bytes.and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default()
}

fn host_addresses(group: &Group) -> HostAddresses {
    let named = group.host_names.addresses.iter();
    named.map(|(index, name)| (hosts::split(name).0.to_owned(), vec![group.replicas[*index].ip()])).collect()
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Resolution {
    Pending,
    Known(Vec<IpAddr>),
    /// The last addresses of a name that no longer resolves.
    Stale(Vec<IpAddr>),
    Unknown(String),
}

#[derive(Debug, Default)]
struct Shared {
    resolutions: Mutex<BTreeMap<String, Resolution>>,
    changed: AtomicBool,
    /// The hosts that are being looked up.
    in_flight: Mutex<BTreeSet<String>>,
    finished: Condvar,
    /// The addresses for the cache file, and whether they have changed since it was written.
    cached: Mutex<(HostAddresses, bool)>,
}

impl Shared {
    /// Starts a lookup of each host, so that a slow one delays no other.
    fn refresh(self: &Arc<Self>) {
        let hosts: Vec<String> = lock(&self.resolutions).keys().cloned().collect();
        for host in hosts.into_iter().filter(|host| lock(&self.in_flight).insert(host.clone())) {
            let shared = Arc::clone(self);
            hosts::spawn_lookup(host, move |host, result| {
                shared.record(&host, result);
                lock(&shared.in_flight).remove(&host);
                shared.finished.notify_all();
            });
        }
    }

    fn record(&self, host: &str, result: io::Result<Vec<IpAddr>>) {
        let mut resolutions = lock(&self.resolutions);
        let before = resolutions.get(host);
        let resolution = match (before, result) {
            (_, Ok(mut addresses)) => {
                addresses.sort_unstable();
                addresses.dedup();
                Resolution::Known(addresses)
            }
            // A name that stops resolving keeps its last addresses.
            (Some(Resolution::Known(last) | Resolution::Stale(last)), Err(_)) => {
                Resolution::Stale(last.clone())
            }
            (_, Err(error)) => Resolution::Unknown(error.to_string()),
        };
        if before != Some(&resolution) {
            resolutions.insert(host.to_owned(), resolution);
            self.changed.store(true, Ordering::Release);
        }
    }

    fn save(&self, data_dir: &Path) {
        let changed = {
            let (cached, has_changed) = &mut *lock(&self.cached);
            std::mem::take(has_changed).then(|| cached.clone())
        };
        if let Some(Err(error)) = changed.map(|cached| write_cached(cached, data_dir)) {
            tracing::warn!("cannot save the member addresses: {error}");
        }
    }
}

/// Tracks the addresses of a group's host names.
#[derive(Debug)]
pub(super) struct NameCache {
    shared: Arc<Shared>,
    /// Wakes the resolver thread, which ends when this is dropped.
    wake: OnceLock<SyncSender<()>>,
}

impl NameCache {
    pub fn new(group: &Group) -> Self {
        let shared = Shared { cached: Mutex::new((host_addresses(group), false)), ..Shared::default() };
        lock(&shared.resolutions)
            .extend(host_addresses(group).into_iter().map(|(host, ips)| (host, Resolution::Known(ips))));
        Self { shared: Arc::new(shared), wake: OnceLock::new() }
    }

    /// Resolves the group's names, falling back on `fallback`, then on the addresses of the last start. If all
    /// `required` hosts have such an address, this does not wait for a slow resolver. With `None`, it always waits.
    pub fn resolve(
        group: &Group,
        data_dir: Option<&Path>,
        fallback: &HostAddresses,
        required: Option<&[&str]>,
    ) -> Self {
        let (names, mut last) = (Self::new(group), read_cached(data_dir));
        last.extend(fallback.clone());
        let can_do_without = required.is_some_and(|hosts| hosts.iter().all(|host| last.contains_key(*host)));
        let timeout = if can_do_without { hosts::SLOW_LOOKUP } else { Duration::MAX };
        for (host, resolution) in lock(&names.shared.resolutions).iter_mut() {
            *resolution = last.remove(host).map_or(Resolution::Pending, Resolution::Stale);
        }
        names.shared.refresh();
        drop(
            names
                .shared
                .finished
                .wait_timeout_while(lock(&names.shared.in_flight), timeout, |hosts| !hosts.is_empty()),
        );
        names
    }

    /// Like [`Self::look_up`], but resolves conflicts for member `me`. Orchestrators reuse addresses, so two
    /// names can resolve to the same address and port. Member `me` always keeps its own address. Between two
    /// peers, a current DNS record wins over a stale one; otherwise neither keeps the address. A peer with no
    /// address left counts as unresolved.
    pub fn look_up_for(&self, group: &Group, me: usize, host: &str) -> io::Result<Vec<IpAddr>> {
        let mut addresses = self.look_up(host)?;
        let resolutions = lock(&self.shared.resolutions);
        let host_of = |member| group.host_names.addresses.get(&member).map(|name| hosts::split(name).0);
        let is_stale = matches!(resolutions.get(host), Some(Resolution::Stale(_)));
        let owns_address =
            |member: usize, ip: &IpAddr| match host_of(member).and_then(|host| resolutions.get(host)) {
                _ if member == me && group.replicas[me].ip() == *ip => true,
                Some(Resolution::Known(ips)) => ips.contains(ip),
                Some(Resolution::Stale(ips)) => (is_stale || member == me) && ips.contains(ip),
                _ => group.replicas[member].ip() == *ip,
            };
        let members = 0..group.replicas.len();
        for member in
            members.clone().filter(|member| host_of(*member) == Some(host) && host_of(me) != Some(host))
        {
            let port = group.replicas[member].port();
            for other in
                members.clone().filter(|other| *other != member && group.replicas[*other].port() == port)
            {
                addresses.retain(|ip| !owns_address(other, ip));
            }
        }
        if addresses.is_empty() { hosts::unspecified(host) } else { Ok(addresses) }
    }

    /// Returns another member that has the address and port to which the name of `member` currently resolves.
    pub fn conflict(&self, group: &Group, member: usize) -> Option<usize> {
        let resolutions = lock(&self.shared.resolutions);
        let resolved =
            |member| match resolutions.get(hosts::split(group.host_names.addresses.get(&member)?).0) {
                Some(Resolution::Known(ips)) => Some(ips),
                _ => None,
            };
        let (ips, port) = (resolved(member)?, group.replicas[member].port());
        group.replicas.iter().enumerate().position(|(other, address)| {
            let mut other_ips = resolved(other).into_iter().flatten().copied().chain([address.ip()]);
            other != member && address.port() == port && other_ips.any(|ip| ips.contains(&ip))
        })
    }

    /// Starts the resolver thread. It also keeps the cache file in `data_dir` current.
    pub fn start_resolver(&self, data_dir: Option<PathBuf>) -> io::Result<()> {
        let (shared, (wake, woken)) = (Arc::clone(&self.shared), sync_channel(1));
        self.wake.get_or_init(|| wake);
        let resolve = move || {
            let mut refresh_at = Instant::now();
            while let wake @ (Ok(()) | Err(RecvTimeoutError::Timeout)) = woken.recv_timeout(RETRY_INTERVAL) {
                data_dir.iter().for_each(|dir| shared.save(dir));
                let is_missing = lock(&shared.resolutions)
                    .values()
                    .any(|resolution| matches!(resolution, Resolution::Stale(_)));
                if wake.is_ok() || is_missing || Instant::now() >= refresh_at {
                    refresh_at = Instant::now() + REFRESH_INTERVAL;
                    shared.refresh();
                }
            }
        };
        std::thread::Builder::new().name("electrode-names".into()).spawn(resolve).map(drop)
    }

    /// Caches the address at which a host was reached, for the next start.
    pub fn remember(&self, host: &str, address: IpAddr) {
        let (cached, has_changed) = &mut *lock(&self.shared.cached);
        if cached.insert(host.to_owned(), vec![address]) != Some(vec![address]) {
            *has_changed = true;
            self.wake.get().into_iter().for_each(|wake| _ = wake.try_send(()));
        }
    }

    /// Returns whether the result of any lookup has changed since the last call.
    pub fn take_changed(&self) -> bool {
        self.shared.changed.load(Ordering::Relaxed) && self.shared.changed.swap(false, Ordering::Acquire)
    }

    /// Returns the cached addresses of `host`, or `WouldBlock` if the lookup is pending.
    pub fn look_up(&self, host: &str) -> io::Result<Vec<IpAddr>> {
        let mut resolutions = lock(&self.shared.resolutions);
        let resolution = resolutions.get(host).cloned().unwrap_or(Resolution::Pending);
        if let Resolution::Known(addresses) | Resolution::Stale(addresses) = resolution {
            return Ok(addresses);
        }
        if let Some(wake) = self.wake.get() {
            resolutions.insert(host.to_owned(), Resolution::Pending);
            let _ = wake.try_send(());
        }
        match resolution {
            Resolution::Unknown(reason) => Err(io::Error::new(io::ErrorKind::NotFound, reason)),
            _ => Err(io::ErrorKind::WouldBlock.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NAMED: &str = "group = 1\n[[replicas]]\nindex = 0\naddress = \"localhost:7100\"\n";

    #[test]
    fn unresolvable_host_keeps_cached_address() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("cluster.toml");
        std::fs::write(&file, NAMED).unwrap();
        let group = load(&file, Some(dir.path()), |text| panic!("{text}")).unwrap();
        assert!(group.replicas[0].ip().is_loopback());
        remember(&group, dir.path()).unwrap();

        let cached = std::fs::read_to_string(dir.path().join(FILE)).unwrap();
        // Names under `.invalid` never resolve.
        let gone = |text: &str| text.replace("localhost", "gone.invalid");
        std::fs::write(dir.path().join(FILE), gone(&cached)).unwrap();
        std::fs::write(&file, gone(NAMED)).unwrap();
        assert_eq!(load(&file, Some(dir.path()), |text| panic!("{text}")).unwrap().replicas, group.replicas);
    }

    #[test]
    fn reused_address_prefers_current_dns_record() {
        let entries = [0, 1, 2].map(|id| format!("{{ index = {id}, address = 'db{id}:7100' }}")).join(",");
        let group: Group =
            crate::ClusterConfig::parse(&format!("group = 1\nreplicas = [{entries}]")).unwrap().into();
        let ip = |host| IpAddr::from([host; 4]);
        let (known, stale) =
            (|host| Resolution::Known(vec![ip(host)]), |host| Resolution::Stale(vec![ip(host)]));
        for (resolutions, expected, conflict) in [
            ([known(1), known(2), stale(3)], [1, 2, 3], None),
            ([known(1), known(3), stale(3)], [1, 3, 0], None),
            ([known(1), stale(3), known(3)], [1, 0, 3], None),
            ([known(1), known(3), known(3)], [1, 0, 0], Some(2)),
            ([known(1), known(1), stale(1)], [1, 0, 0], Some(0)),
            ([stale(1), known(1), known(3)], [1, 0, 3], Some(0)),
        ] {
            let names = NameCache::new(&group);
            lock(&names.shared.resolutions)
                .values_mut()
                .zip(resolutions)
                .for_each(|(slot, resolution)| *slot = resolution);
            let found = group.resolve_all(&mut |host| names.look_up_for(&group, 0, host)).unwrap();
            assert_eq!(found, expected.map(|host| (ip(host), 7100).into()));
            let mut located = group.clone();
            located.replicas = found;
            assert_eq!(names.conflict(&located, 1), conflict);
        }
    }

    #[test]
    fn lookup_runs_in_background() {
        let names = NameCache::new(&Group::new(1, vec![([127, 0, 0, 1], 7100).into()]));
        names.start_resolver(None).unwrap();
        assert_eq!(names.look_up("localhost").unwrap_err().kind(), io::ErrorKind::WouldBlock);
        while !names.take_changed() {
            std::thread::yield_now();
        }
        assert!(names.look_up("localhost").unwrap()[0].is_loopback());
    }
}
