//! Whether transactions were serializable: one after the other, in the order of their commits, they do what they did.

use std::collections::BTreeMap;

use super::procedure::{Done, Draft};
use super::rows::{Key, Row};

/// All rows after these transactions, or the first one that returns something else by itself.
pub(super) fn replay(done: &mut [Done]) -> Result<BTreeMap<Key, Row>, String> {
    done.sort_unstable_by_key(|done| (done.commits, !done.wrote));
    let (mut rows, mut version) = (BTreeMap::<Key, Row>::new(), 0);
    for done in done {
        let (draft, result) = Draft::of(&done.procedure, |key| rows.get(&key).copied().unwrap_or_default());
        version += u64::from(!draft.written.is_empty());
        if (result, version) != (done.result, done.commits) {
            return Err(format!(
                "a transaction returned {} at commit {}; serial execution returns {result} at commit {version}",
                done.result, done.commits
            ));
        }
        rows.extend(draft.written.into_iter().map(|(key, value)| (key, Row { version, value })));
    }
    Ok(rows)
}
