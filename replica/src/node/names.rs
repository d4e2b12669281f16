//! The hosts that a cluster.toml names: waited for at the start, and followed from then on by a thread of its own, for a lookup may
//! take seconds.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use crate::client::queue::lock;
use crate::config::group::Group;
use crate::config::{ConfigError, hosts};

/// What a data directory has of them.
const FILE: &str = "hosts.json";
/// Between two lookups.
const PAUSE: Duration = Duration::from_secs(5);
/// Between two tries to start, and between lookups while a name is missing.
pub(super) const TRY_AGAIN: Duration = Duration::from_secs(1);

/// Addresses by host.
pub(super) type Book = BTreeMap<String, Vec<IpAddr>>;

/// Reads a cluster.toml for a member, and waits for hosts that are not known yet: those of a new group may start in any order. One that
/// is gone, and its name too, is where it was when this member started last. `tell` hears what is waited for.
pub fn load(path: &Path, data_dir: Option<&Path>, mut tell: impl FnMut(&str)) -> Result<Group, ConfigError> {
    let book = recall(data_dir);
    let mut told = String::new();
    loop {
        let mut look_up =
            |host: &str| hosts::system(host).or_else(|error| book.get(host).cloned().ok_or(error));
        match Group::load_with(path, &mut look_up) {
            Err(error @ ConfigError::UnknownHost { .. }) => {
                let text = format!("{error} This replica waits until the name resolves");
                if told != text {
                    tell(&text);
                    told = text;
                }
                std::thread::sleep(TRY_AGAIN);
            }
            loaded => return loaded,
        }
    }
}

/// Writes down where the hosts of a group are, for [`load`].
pub fn remember(group: &Group, data_dir: &Path) -> io::Result<()> {
    let mut book = book(group);
    book.retain(|_, addresses| !addresses[0].is_unspecified());
    if book.is_empty() {
        return Ok(());
    }
    // One that is cut short is as good as none.
    std::fs::write(data_dir.join(FILE), serde_json::to_vec(&book)?)
}

fn recall(data_dir: Option<&Path>) -> Book {
    let bytes = data_dir.and_then(|dir| std::fs::read(dir.join(FILE)).ok());
    bytes.and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default()
}

fn book(group: &Group) -> Book {
    let named = group.host_names.addresses.iter();
    named.map(|(index, name)| (hosts::split(name).0.to_owned(), vec![group.replicas[*index].ip()])).collect()
}

/// What is known of a host.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Answer {
    Wanted,
    Known(Vec<IpAddr>),
    /// The last addresses of a name that no longer resolves.
    Stale(Vec<IpAddr>),
    Unknown(String),
}

#[derive(Debug, Default)]
struct Shared {
    answers: Mutex<BTreeMap<String, Answer>>,
    news: AtomicBool,
}

impl Shared {
    fn look(&self) {
        let hosts: Vec<String> = lock(&self.answers).keys().cloned().collect();
        for host in hosts {
            let answer = match hosts::system(&host) {
                Ok(mut addresses) => {
                    addresses.sort_unstable();
                    addresses.dedup();
                    Answer::Known(addresses)
                }
                Err(error) => Answer::Unknown(error.to_string()),
            };
            let mut answers = lock(&self.answers);
            let before = answers.get(&host);
            // Without its name a host stays where it is.
            let answer = match (before, answer) {
                (Some(Answer::Known(last) | Answer::Stale(last)), Answer::Unknown(_)) => {
                    Answer::Stale(last.clone())
                }
                (_, answer) => answer,
            };
            if before != Some(&answer) {
                answers.insert(host, answer);
                self.news.store(true, Ordering::Release);
            }
        }
    }
}

/// Follows the hosts of a group.
#[derive(Debug)]
pub(super) struct Names {
    shared: Arc<Shared>,
    /// Wakes the resolver thread, which ends when this is dropped.
    wake: OnceLock<SyncSender<()>>,
}

impl Names {
    pub fn new(group: &Group) -> Self {
        let shared = Shared::default();
        lock(&shared.answers).extend(book(group).into_iter().map(|(host, ips)| (host, Answer::Known(ips))));
        Self { shared: Arc::new(shared), wake: OnceLock::new() }
    }

    /// Resolves the group's names on this thread, falling back on `earlier`, then on the addresses of the last start.
    pub fn resolve(group: &Group, data_dir: Option<&Path>, earlier: &Book) -> Self {
        let (names, mut last) = (Self::new(group), recall(data_dir));
        last.extend(earlier.clone());
        for (host, answer) in lock(&names.shared.answers).iter_mut() {
            *answer = last.remove(host).map_or(Answer::Wanted, Answer::Stale);
        }
        names.shared.look();
        names
    }

    /// Like [`Self::look_up`], but a peer of `me` counts as unresolved while another member has an equal or better claim to its
    /// address. Orchestrators reuse addresses, so a stale record can point to another member.
    pub fn look_up_for(&self, group: &Group, me: usize, host: &str) -> io::Result<Vec<IpAddr>> {
        let mut addresses = self.look_up(host)?;
        let answers = lock(&self.shared.answers);
        let host_of = |member| group.host_names.addresses.get(&member).map(|name| hosts::split(name).0);
        let is_stale = matches!(answers.get(host), Some(Answer::Stale(_)));
        let claims = |member: usize, ip: &IpAddr| match host_of(member).and_then(|host| answers.get(host)) {
            _ if member == me && group.replicas[me].ip() == *ip => true,
            Some(Answer::Known(ips)) => ips.contains(ip),
            Some(Answer::Stale(ips)) => (is_stale || member == me) && ips.contains(ip),
            _ => group.replicas[member].ip() == *ip,
        };
        let members = 0..group.replicas.len();
        for member in
            members.clone().filter(|member| host_of(*member) == Some(host) && host_of(me) != Some(host))
        {
            let port = group.replicas[member].port();
            for rival in
                members.clone().filter(|rival| *rival != member && group.replicas[*rival].port() == port)
            {
                addresses.retain(|ip| !claims(rival, ip));
            }
        }
        if addresses.is_empty() { hosts::nobody(host) } else { Ok(addresses) }
    }

    /// Returns another member that has the address and port to which the name of `member` currently resolves.
    pub fn conflict(&self, group: &Group, member: usize) -> Option<usize> {
        let answers = lock(&self.shared.answers);
        let resolved = |member| match answers.get(hosts::split(group.host_names.addresses.get(&member)?).0) {
            Some(Answer::Known(ips)) => Some(ips),
            _ => None,
        };
        let (ips, port) = (resolved(member)?, group.replicas[member].port());
        group.replicas.iter().enumerate().position(|(other, address)| {
            let mut theirs = resolved(other).into_iter().flatten().copied().chain([address.ip()]);
            other != member && address.port() == port && theirs.any(|ip| ips.contains(&ip))
        })
    }

    /// Begins to look.
    pub fn follow(&self) -> io::Result<()> {
        let (shared, (wake, woken)) = (Arc::clone(&self.shared), sync_channel(1));
        self.wake.get_or_init(|| wake);
        let resolve = move || {
            let mut pause = TRY_AGAIN;
            while woken.recv_timeout(pause) != Err(RecvTimeoutError::Disconnected) {
                shared.look();
                let is_missing =
                    lock(&shared.answers).values().any(|answer| matches!(answer, Answer::Stale(_)));
                pause = if is_missing { TRY_AGAIN } else { PAUSE };
            }
        };
        std::thread::Builder::new().name("electrode-names".into()).spawn(resolve).map(drop)
    }

    /// Whether something has changed since the last time.
    pub fn take_news(&self) -> bool {
        self.shared.news.load(Ordering::Relaxed) && self.shared.news.swap(false, Ordering::Acquire)
    }

    /// What is known. `WouldBlock`: there will be news.
    pub fn look_up(&self, host: &str) -> io::Result<Vec<IpAddr>> {
        let mut answers = lock(&self.shared.answers);
        let answer = answers.get(host).cloned().unwrap_or(Answer::Wanted);
        if let Answer::Known(addresses) | Answer::Stale(addresses) = answer {
            return Ok(addresses);
        }
        if let Some(wake) = self.wake.get() {
            answers.insert(host.to_owned(), Answer::Wanted);
            let _ = wake.try_send(());
        }
        match answer {
            Answer::Unknown(reason) => Err(io::Error::new(io::ErrorKind::NotFound, reason)),
            _ => Err(io::ErrorKind::WouldBlock.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NAMED: &str = "group = 1\n[[replicas]]\nindex = 0\naddress = \"localhost:7100\"\n";

    #[test]
    fn a_host_without_its_name_is_where_it_was() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("cluster.toml");
        std::fs::write(&file, NAMED).unwrap();
        let group = load(&file, Some(dir.path()), |text| panic!("{text}")).unwrap();
        assert!(group.replicas[0].ip().is_loopback());
        remember(&group, dir.path()).unwrap();

        let book = std::fs::read_to_string(dir.path().join(FILE)).unwrap();
        // No name server knows a name that ends so.
        let gone = |text: &str| text.replace("localhost", "gone.invalid");
        std::fs::write(dir.path().join(FILE), gone(&book)).unwrap();
        std::fs::write(&file, gone(NAMED)).unwrap();
        assert_eq!(load(&file, Some(dir.path()), |text| panic!("{text}")).unwrap().replicas, group.replicas);
    }

    #[test]
    fn a_reused_address_goes_to_the_member_with_the_better_claim() {
        let entries = [0, 1, 2].map(|id| format!("{{ index = {id}, address = 'db{id}:7100' }}")).join(",");
        let group: Group =
            crate::ClusterConfig::parse(&format!("group = 1\nreplicas = [{entries}]")).unwrap().into();
        let ip = |host| IpAddr::from([host; 4]);
        let (known, stale) = (|host| Answer::Known(vec![ip(host)]), |host| Answer::Stale(vec![ip(host)]));
        for (answers, expected, conflict) in [
            ([known(1), known(2), stale(3)], [1, 2, 3], None),
            ([known(1), known(3), stale(3)], [1, 3, 0], None),
            ([known(1), stale(3), known(3)], [1, 0, 3], None),
            ([known(1), known(3), known(3)], [1, 0, 0], Some(2)),
            ([known(1), known(1), stale(1)], [1, 0, 0], Some(0)),
            ([stale(1), known(1), known(3)], [1, 0, 3], Some(0)),
        ] {
            let names = Names::new(&group);
            lock(&names.shared.answers).values_mut().zip(answers).for_each(|(slot, answer)| *slot = answer);
            let found = group.locate(&mut |host| names.look_up_for(&group, 0, host)).unwrap();
            assert_eq!(found, expected.map(|host| (ip(host), 7100).into()));
            let mut located = group.clone();
            located.replicas = found;
            assert_eq!(names.conflict(&located, 1), conflict);
        }
    }

    #[test]
    fn what_is_asked_for_is_looked_up_elsewhere() {
        let names = Names::new(&Group::new(1, vec![([127, 0, 0, 1], 7100).into()]));
        names.follow().unwrap();
        assert_eq!(names.look_up("localhost").unwrap_err().kind(), io::ErrorKind::WouldBlock);
        while !names.take_news() {
            std::thread::yield_now();
        }
        assert!(names.look_up("localhost").unwrap()[0].is_loopback());
    }
}
