//! The serializability check, which replays transactions in commit order.

use std::collections::BTreeMap;

use super::procedure::{Committed, Transaction};
use super::rows::{Key, Row};

/// Returns the final rows, or an error for the first transaction whose result differs in the replay.
pub(super) fn replay(committed: &mut [Committed]) -> Result<BTreeMap<Key, Row>, String> {
    committed.sort_unstable_by_key(|committed| (committed.commit_seq, !committed.wrote));
    let (mut rows, mut version) = (BTreeMap::<Key, Row>::new(), 0);
    for committed in committed {
        let (txn, result) =
            Transaction::run_locally(&committed.procedure, |key| rows.get(&key).copied().unwrap_or_default());
        version += u64::from(!txn.written.is_empty());
        if (result, version) != (committed.result, committed.commit_seq) {
            return Err(format!(
                "a transaction returned {} at commit {}; serial execution returns {result} at commit {version}",
                committed.result, committed.commit_seq
            ));
        }
        rows.extend(txn.written.into_iter().map(|(key, value)| (key, Row { version, value })));
    }
    Ok(rows)
}
