//! The SmallBank workload (Alomari, Cahill, Fekete and Röhm, ICDE 2008), with H-Store's SendPayment
//! transaction and transaction mix. 15 % of the transactions are read-only.

use fastrand::Rng;

use super::procedure::{Procedure, Transaction};
use super::rows::Key;

fn savings(customer: u64) -> Key {
    2 * customer
}

fn checking(customer: u64) -> Key {
    2 * customer + 1
}

/// Returns a customer's initial rows.
pub(super) fn rows(customer: u64, rng: &mut Rng) -> Vec<(Key, i64)> {
    [savings(customer), checking(customer)].map(|key| (key, rng.i64(100..10_000))).into()
}

/// Picks a customer. A hot set of 4 % gets 90 % of the transactions.
fn customer(customers: u64, rng: &mut Rng) -> u64 {
    let candidates = if rng.u8(0..10) < 9 { customers.div_ceil(25) } else { customers };
    rng.u64(0..candidates)
}

pub(super) fn random_transaction(customers: u64, rng: &mut Rng) -> Procedure {
    let (owner, payee, amount) = (customer(customers, rng), customer(customers, rng), rng.i64(1..100));
    let balance =
        move |txn: &Transaction| Ok(txn.get_or_zero(savings(owner))? + txn.get_or_zero(checking(owner))?);
    match rng.u8(0..100) {
        // Balance.
        0..15 => Box::new(move |txn| balance(txn)),
        // DepositChecking, TransactSavings.
        15..30 => Box::new(move |txn| txn.add(checking(owner), amount)),
        30..45 => Box::new(move |txn| txn.add(savings(owner), amount)),
        // Amalgamate.
        45..60 => Box::new(move |txn| {
            let total = balance(txn)?;
            txn.set(savings(owner), Some(0));
            txn.set(checking(owner), Some(0));
            txn.add(checking(payee), total)
        }),
        // WriteCheck, with a penalty of 1 for an overdraft.
        60..75 => Box::new(move |txn| txn.add(checking(owner), -amount - i64::from(balance(txn)? < amount))),
        // SendPayment.
        _ => Box::new(move |txn| {
            if txn.get_or_zero(checking(owner))? < amount {
                return Ok(-1);
            }
            txn.add(checking(owner), -amount)?;
            txn.add(checking(payee), amount)
        }),
    }
}
