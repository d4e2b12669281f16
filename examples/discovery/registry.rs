//! The state of a discovery service: each instance of a service holds a lease, and clients watch a service's instances.

use electrode_replica::{App, At, CacheKey, Changes, Invalidations, read_time_ms};
use imbl::{OrdMap, OrdSet, Vector};
use serde::{Deserialize, Serialize};

/// The registry keeps this many changes of each service. A watcher that lags further gets the whole list.
const CHANGES_MAX: usize = 100;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Instance {
    pub service: String,
    pub address: String,
}

#[derive(Serialize, Deserialize)]
pub enum Command {
    /// Adds the instance, or renews its lease.
    Register {
        instance: Instance,
        ttl_ms: u32,
    },
    Deregister(Instance),
}

#[derive(Serialize, Deserialize)]
pub struct Query {
    pub service: String,
    /// How many of the service's changes the watcher has. A new watcher has no cursor.
    pub cursor: Option<u64>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub enum Answer {
    Done,
    /// The address and the remaining lease of each instance.
    Leases(Vec<(String, u64)>),
    /// The addresses that replace those of the watcher.
    All(Vec<String>),
    /// Each address that has come or gone, and whether it has come.
    Changes(Vec<(String, bool)>),
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Registry {
    /// The end of each lease, and the same in the order of time.
    leases: OrdMap<Instance, u64>,
    deadlines: OrdSet<(u64, Instance)>,
    /// For each service, the number of its changes so far, and the latest of them.
    changes: OrdMap<String, (u64, Vector<(String, bool)>)>,
    /// The total time for which the group could not serve. Leases end in cluster time less this, so an outage postpones them all.
    outage_ms: u64,
}

impl Registry {
    fn set_lease(&mut self, instance: Instance, end_ms: Option<u64>) {
        let old = self.leases.remove(&instance);
        if let Some(end_ms) = old {
            self.deadlines.remove(&(end_ms, instance.clone()));
        }
        if let Some(end_ms) = end_ms {
            self.leases.insert(instance.clone(), end_ms);
            self.deadlines.insert((end_ms, instance.clone()));
        }
        if old.is_some() != end_ms.is_some() {
            let (count, latest) = self.changes.entry(instance.service).or_default();
            if latest.len() == CHANGES_MAX {
                latest.pop_front();
            }
            latest.push_back((instance.address, end_ms.is_some()));
            *count += 1;
        }
    }

    fn leases_of(&self, service: &str) -> impl Iterator<Item = (&Instance, &u64)> {
        let first = Instance { service: service.into(), address: String::new() };
        self.leases.range(first..).take_while(move |(instance, _)| instance.service == service)
    }

    fn expired(&self, at: At) -> impl Iterator<Item = &Instance> {
        let now_ms = at.time_ms() - self.outage_ms;
        self.deadlines.iter().take_while(move |(end_ms, _)| *end_ms <= now_ms).map(|(_, instance)| instance)
    }
}

impl App for Registry {
    type Command = Command;
    type Query = Query;
    type Answer = Answer;
    const MACHINE_ID: &'static str = "discovery";

    fn apply(&mut self, command: Command, at: At) -> Answer {
        match command {
            Command::Register { instance, ttl_ms } => {
                self.set_lease(instance, Some(at.time_ms() - self.outage_ms + u64::from(ttl_ms)))
            }
            Command::Deregister(instance) => self.set_lease(instance, None),
        }
        Answer::Done
    }

    fn read(&self, Query { service, .. }: Query) -> Answer {
        let now_ms = read_time_ms().unwrap_or(0).saturating_sub(self.outage_ms);
        let lease =
            |(instance, end_ms): (&Instance, &u64)| (instance.address.clone(), end_ms.saturating_sub(now_ms));
        Answer::Leases(self.leases_of(&service).map(lease).collect())
    }

    fn watch(&self, Query { service, cursor }: Query) -> Changes<Answer, Query> {
        let (count, latest) = self.changes.get(&service).cloned().unwrap_or_default();
        let missed = cursor
            .and_then(|cursor| count.checked_sub(cursor))
            .filter(|missed| *missed <= latest.len() as u64);
        let response = match missed {
            Some(0) => return Changes::Pending(CacheKey::new(service.as_bytes())),
            Some(missed) => {
                Answer::Changes(latest.skip(latest.len() - missed as usize).into_iter().collect())
            }
            None => {
                Answer::All(self.leases_of(&service).map(|(instance, _)| instance.address.clone()).collect())
            }
        };
        Changes::Ready { response, next: Query { service, cursor: Some(count) } }
    }

    fn invalidations(command: &Command, invalidations: &mut Invalidations) {
        let (Command::Register { instance, .. } | Command::Deregister(instance)) = command;
        invalidations.key(instance.service.as_bytes());
    }

    fn next_timer_ms(&self) -> Option<u64> {
        self.deadlines.get_min().map(|(end_ms, _)| end_ms + self.outage_ms)
    }

    fn timer_invalidations(&self, at: At, invalidations: &mut Invalidations) {
        self.expired(at).for_each(|instance| invalidations.key(instance.service.as_bytes()));
    }

    fn on_timer(&mut self, at: At) {
        Vec::from_iter(self.expired(at).cloned())
            .into_iter()
            .for_each(|instance| self.set_lease(instance, None));
    }

    fn on_outage(&mut self, duration_ms: u64, _: At) {
        self.outage_ms += duration_ms;
    }
}
