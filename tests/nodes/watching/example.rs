use electrode_replica::{App, At, Node};
use imbl::{OrdMap, Vector};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

const EVENTS_MAX: usize = 1000;

#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Settings {
    values: OrdMap<String, String>,
    /// The latest changes, and the number of all changes so far.
    events: Vector<(String, String)>,
    count: u64,
}

impl App for Settings {
    type Command = (String, String);
    type Query = String;
    type Answer = Option<String>;

    fn apply(&mut self, (key, value): (String, String), _: At) -> Option<String> {
        if self.events.len() == EVENTS_MAX {
            self.events.pop_front();
        }
        self.events.push_back((key.clone(), value.clone()));
        self.count += 1;
        self.values.insert(key, value)
    }

    fn read(&self, key: String) -> Option<String> {
        self.values.get(&key).cloned()
    }
}

/// Passes the changed state to all observers, until the node stops. Run this once per process.
pub async fn publish(node: Node<Settings>, latest: watch::Sender<Settings>) {
    let mut seen = 0;
    while let Ok(state) = node.wait_until(move |state| (state.count != seen).then(|| state.clone())).await {
        seen = state.count;
        latest.send_replace(state);
    }
}

#[derive(Debug, PartialEq)]
pub enum Update {
    Changes(Vec<(String, String)>),
    /// The observer has missed some changes, and must replace its copy.
    All(OrdMap<String, String>),
}

/// Waits for the changes after `cursor`, which is 0 at first. Returns them with the next cursor, unless the node has stopped.
pub async fn next_update(latest: &mut watch::Receiver<Settings>, cursor: u64) -> Option<(Update, u64)> {
    let state = latest.wait_for(|state| state.count > cursor).await.ok()?;
    let update = match state.events.len().checked_sub((state.count - cursor) as usize) {
        Some(seen) => Update::Changes(state.events.focus().narrow(seen..).into_iter().cloned().collect()),
        None => Update::All(state.values.clone()),
    };
    Some((update, state.count))
}
