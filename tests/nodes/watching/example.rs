use std::collections::{BTreeMap, VecDeque};

use electrode_replica::{App, At, Call, Node, Reason};
use serde::{Deserialize, Serialize};

const EVENTS_MAX: usize = 1000;

#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Settings {
    values: BTreeMap<String, String>,
    /// The latest changes, and the number of all changes so far.
    events: VecDeque<(String, String)>,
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

#[derive(Debug, PartialEq)]
pub enum Update {
    Changes(Vec<(String, String)>),
    /// The observer has missed some changes, and must replace its copy.
    All(BTreeMap<String, String>),
}

/// Waits for the changes after `cursor`, which is 0 at first. Returns them with the next cursor.
pub fn next_update(node: &Node<Settings>, cursor: u64) -> Call<(Update, u64), Reason> {
    node.wait_until(move |state| {
        let missed = state.count.checked_sub(cursor).filter(|missed| *missed > 0)?;
        let update = match state.events.len().checked_sub(missed as usize) {
            Some(seen) => Update::Changes(state.events.range(seen..).cloned().collect()),
            None => Update::All(state.values.clone()),
        };
        Some((update, state.count))
    })
}
