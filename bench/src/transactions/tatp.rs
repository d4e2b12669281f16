//! TATP, a database of mobile subscribers, reduced to one integer per row. 80 % of the transactions are
//! read-only, and most of those read one row.

use fastrand::Rng;

use super::procedure::Procedure;
use super::rows::Key;

/// Number of access data types, and also of special facility types.
const KINDS: u64 = 4;
/// Number of start times for call forwarding: 0, 8 or 16 o'clock.
const START_TIMES: u64 = 3;

/// Returns the key of a subscriber row, which holds a flag in its lowest bit and the location in the other bits.
fn subscriber(id: u64) -> Key {
    id << 8
}

fn access(id: u64, kind: u64) -> Key {
    id << 8 | 0x10 | kind
}

/// Returns the key of a special facility row, whose lowest bit marks the facility as active.
fn facility(id: u64, kind: u64) -> Key {
    id << 8 | 0x20 | kind
}

/// Returns the key of a call forwarding row, which holds the destination phone number.
fn forwarding(id: u64, kind: u64, start: u64) -> Key {
    id << 8 | 0x40 | kind << 2 | start
}

/// Returns a subscriber's initial rows.
pub(super) fn rows(id: u64, rng: &mut Rng) -> Vec<(Key, i64)> {
    let mut rows = vec![(subscriber(id), rng.i64(0..1 << 32))];
    rows.extend((0..rng.u64(1..=KINDS)).map(|kind| (access(id, kind), rng.i64(0..256))));
    for kind in 0..rng.u64(1..=KINDS) {
        rows.push((facility(id, kind), (rng.u8(0..100) < 85).into()));
        rows.extend(
            (0..rng.u64(0..=START_TIMES)).map(|start| (forwarding(id, kind, start), rng.i64(0..1 << 32))),
        );
    }
    rows
}

/// Picks a transaction from the TATP mix. The transaction returns -1 if a required row is missing, or if the
/// row to insert already exists.
pub(super) fn random_transaction(subscribers: u64, rng: &mut Rng) -> Procedure {
    // The OR skews the distribution of subscribers.
    let id = (rng.u64(0..subscribers.next_power_of_two()) | rng.u64(0..subscribers)) % subscribers;
    let (kind, start, number) = (rng.u64(0..KINDS), rng.u64(0..START_TIMES), rng.i64(0..1 << 31));
    let (subscriber, facility, forwarded) = (subscriber(id), facility(id, kind), forwarding(id, kind, start));
    match rng.u8(0..100) {
        // GetSubscriberData, GetAccessData, GetNewDestination.
        0..35 => Box::new(move |txn| txn.get_or_zero(subscriber)),
        35..70 => Box::new(move |txn| Ok(txn.get(access(id, kind))?.unwrap_or(-1))),
        70..80 => Box::new(move |txn| match txn.get_or_zero(facility)? & 1 {
            0 => Ok(-1),
            _ => (0..=start)
                .try_fold(-1, |found, start| Ok(txn.get(forwarding(id, kind, start))?.unwrap_or(found))),
        }),
        // UpdateSubscriberData.
        80..82 => Box::new(move |txn| {
            let Some(data) = txn.get(facility)? else { return Ok(-1) };
            txn.set(facility, Some(number << 1 | data & 1));
            txn.set(subscriber, Some(txn.get_or_zero(subscriber)? ^ 1));
            Ok(data)
        }),
        // UpdateLocation.
        82..96 => Box::new(move |txn| {
            let before = txn.get_or_zero(subscriber)?;
            txn.set(subscriber, Some(number << 1 | before & 1));
            Ok(before)
        }),
        // InsertCallForwarding.
        96..98 => Box::new(move |txn| {
            if txn.get(facility)?.is_none() || txn.get(forwarded)?.is_some() {
                return Ok(-1);
            }
            txn.set(forwarded, Some(number));
            Ok(number)
        }),
        // DeleteCallForwarding.
        _ => Box::new(move |txn| {
            let Some(before) = txn.get(forwarded)? else { return Ok(-1) };
            txn.set(forwarded, None);
            Ok(before)
        }),
    }
}
