//! Rehearsals of this process that share a key go one after the other: side by side all but one would be in vain. Nothing but speed
//! depends on it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use tokio::sync::OwnedMutexGuard;
use tokio::time::{Instant, timeout_at};

/// For more keys than these nobody queues.
const KEYS_MAX: usize = 8;
/// Who has waited so long goes ahead.
const PATIENCE: Duration = Duration::from_secs(1);

type Queue = tokio::sync::Mutex<Key>;

static QUEUES: Mutex<BTreeMap<Vec<u8>, Weak<Queue>>> = Mutex::new(BTreeMap::new());

/// What a queue is for; it goes with the last one who stands in it.
pub struct Key(Vec<u8>);

impl Drop for Key {
    fn drop(&mut self) {
        QUEUES.lock().unwrap_or_else(PoisonError::into_inner).remove(&self.0);
    }
}

fn queue_for(key: &[u8]) -> Arc<Queue> {
    let mut queues = QUEUES.lock().unwrap_or_else(PoisonError::into_inner);
    queues.get(key).and_then(Weak::upgrade).unwrap_or_else(|| {
        let queue = Arc::new(Queue::new(Key(key.to_vec())));
        queues.insert(key.to_vec(), Arc::downgrade(&queue));
        queue
    })
}

/// Waits for those who came before. Everybody queues in the order of the keys, so no two wait for each other.
pub async fn wait_for(keys: &BTreeSet<Vec<u8>>) -> Vec<OwnedMutexGuard<Key>> {
    let (until, mut held) = (Instant::now() + PATIENCE, Vec::new());
    for key in keys.iter().take(KEYS_MAX) {
        held.extend(timeout_at(until, queue_for(key).lock_owned()).await);
    }
    held
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_who_shares_a_key_waits_and_nothing_stays() {
        let keys = |names: &[&str]| names.iter().map(|name| name.as_bytes().to_vec()).collect();
        let first = wait_for(&keys(&["a", "b"])).await;
        assert_eq!(wait_for(&keys(&["c"])).await.len(), 1);
        assert_eq!(wait_for(&keys(&["b"])).await.len(), 0, "it goes ahead in the end");
        drop(first);
        assert!(QUEUES.lock().unwrap().is_empty());
    }
}
