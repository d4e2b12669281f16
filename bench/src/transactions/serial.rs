//! The serializability check, which replays transactions in commit order.

use std::collections::BTreeMap;

use super::procedure::{Committed, Transaction};
use super::rows::{Key, Row};

/// Returns the final rows, or an error for the first transaction whose result differs in the replay.
pub(super) fn replay(done: &mut [Committed]) -> Result<BTreeMap<Key, Row>, String> {
    done.sort_unstable_by_key(|done| (done.commits, !done.wrote));
    let (mut rows, mut version) = (BTreeMap::<Key, Row>::new(), 0);
    for done in done {
        let (txn, result) =
            Transaction::run_locally(&done.procedure, |key| rows.get(&key).copied().unwrap_or_default());
        version += u64::from(!txn.written.is_empty());
        if (result, version) != (done.result, done.commits) {
            return Err(format!(
                "a transaction returned {} at commit {}; serial execution returns {result} at commit {version}",
                done.result, done.commits
            ));
        }
        rows.extend(txn.written.into_iter().map(|(key, value)| (key, Row { version, value })));
    }
    Ok(rows)
}
