use std::collections::BTreeMap;

use electrode_replica::{App, At, CacheKey, Changes, Invalidations};
use serde::{Deserialize, Serialize};

/// The messages of each room.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Rooms(BTreeMap<String, Vec<String>>);

impl App for Rooms {
    type Command = (String, String);
    /// A room and a cursor: how many of its messages the caller has.
    type Query = (String, usize);
    type Answer = Vec<String>;

    fn apply(&mut self, (room, message): (String, String), _: At) -> Vec<String> {
        self.0.entry(room).or_default().push(message);
        Vec::new()
    }

    fn read(&self, (room, seen): (String, usize)) -> Vec<String> {
        self.0.get(&room).into_iter().flatten().skip(seen).take(100).cloned().collect()
    }

    fn watch(&self, (room, seen): (String, usize)) -> Changes<Vec<String>, (String, usize)> {
        match self.read((room.clone(), seen)) {
            messages if messages.is_empty() => Changes::Pending(CacheKey::new(room.as_bytes())),
            messages => Changes::Ready { next: (room, seen + messages.len()), response: messages },
        }
    }

    fn invalidations((room, _): &(String, String), invalidations: &mut Invalidations) {
        invalidations.key(room.as_bytes());
    }
}
