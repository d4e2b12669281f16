//! Looks up host names in the background, because one lookup can take seconds.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};

use super::hosts;
use crate::util::lock;

/// The results of finished lookups, by host name.
pub(crate) type Lookups = Arc<Mutex<Vec<(String, io::Result<Vec<IpAddr>>)>>>;

/// Starts a lookup of each host with the system's resolver. A slow one delays no other.
pub(crate) fn start_system(hosts: Vec<String>, results: &Lookups) {
    let (names, sink) = (hosts.clone(), Arc::clone(results));
    // One thread starts the others, so that the caller pays for a single one.
    let start = move || {
        for name in names {
            let sink = Arc::clone(&sink);
            hosts::spawn_lookup(name, move |host, result| lock(&sink).push((host, result)));
        }
    };
    if let Err(error) = std::thread::Builder::new().name("electrode-names".into()).spawn(start) {
        lock(results).extend(hosts.into_iter().map(|host| (host, Err(error.kind().into()))));
    }
}

/// The lookups whose results have not been taken. There is at most one per host.
#[derive(Debug, Default)]
pub(crate) struct PendingLookups {
    hosts: BTreeSet<String>,
    results: Lookups,
}

impl PendingLookups {
    /// Calls `look_up` for the hosts that have no pending lookup.
    pub(crate) fn start<'a>(
        &mut self,
        hosts: impl Iterator<Item = &'a str>,
        look_up: impl FnOnce(Vec<String>, &Lookups),
    ) {
        let hosts: Vec<_> = hosts.map(str::to_owned).filter(|host| self.hosts.insert(host.clone())).collect();
        if !hosts.is_empty() {
            look_up(hosts, &self.results);
        }
    }

    pub(crate) fn take_results(&mut self) -> Vec<(String, io::Result<Vec<IpAddr>>)> {
        let results = if self.is_empty() { Vec::new() } else { std::mem::take(&mut *lock(&self.results)) };
        results.iter().for_each(|(host, _)| _ = self.hosts.remove(host));
        results
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.hosts.is_empty()
    }
}
