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
/// Between two tries to start.
const TRY_AGAIN: Duration = Duration::from_secs(1);

/// Addresses by host.
type Book = BTreeMap<String, Vec<IpAddr>>;

/// Reads a cluster.toml for a member, and waits for hosts that are not known yet: those of a new group may start in any order. One that
/// is gone, and its name too, is where it was when this member started last. `tell` hears what is waited for.
pub fn load(path: &Path, data_dir: Option<&Path>, mut tell: impl FnMut(&str)) -> Result<Group, ConfigError> {
    let book: Book = data_dir
        .and_then(|dir| std::fs::read(dir.join(FILE)).ok())
        .and_then(|bytes| serde_json::from_slice(&bytes).ok())
        .unwrap_or_default();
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

impl Group {
    /// Like [`Self::load`], but blocks until all host names resolve, and tells `on_wait` which one does not.
    /// A name that has disappeared keeps the address that the node in `data_dir` last started with.
    pub fn load_when_resolved(
        path: &Path,
        data_dir: Option<&Path>,
        on_wait: impl FnMut(&str),
    ) -> Result<Self, ConfigError> {
        load(path, data_dir, on_wait)
    }
}

/// Writes down where the hosts of a group are, for [`load`].
pub fn remember(group: &Group, data_dir: &Path) -> io::Result<()> {
    let book = book(group);
    if book.is_empty() {
        return Ok(());
    }
    // One that is cut short is as good as none.
    std::fs::write(data_dir.join(FILE), serde_json::to_vec(&book)?)
}

fn book(group: &Group) -> Book {
    let named = group.host_names.addresses.iter();
    let host = |name: &String| name.rsplit_once(':').map_or_else(String::new, |(host, _)| host.to_owned());
    named.map(|(index, name)| (host(name), vec![group.replicas[*index].ip()])).collect()
}

/// What is known of a host.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Answer {
    Wanted,
    Known(Vec<IpAddr>),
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
            let is_lost = matches!((before, &answer), (Some(Answer::Known(_)), Answer::Unknown(_)));
            if !is_lost && before != Some(&answer) {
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

    /// Begins to look.
    pub fn follow(&self) -> io::Result<()> {
        let (shared, (wake, woken)) = (Arc::clone(&self.shared), sync_channel(1));
        self.wake.get_or_init(|| wake);
        let resolve = move || {
            while woken.recv_timeout(PAUSE) != Err(RecvTimeoutError::Disconnected) {
                shared.look();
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
        if let Answer::Known(addresses) = answer {
            return Ok(addresses);
        }
        answers.insert(host.to_owned(), Answer::Wanted);
        let _ = self.wake.get().map(|wake| wake.try_send(()));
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
