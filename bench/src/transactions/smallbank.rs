//! SmallBank (Alomari, Cahill, Fekete and Röhm, ICDE 2008), with H-Store's payments and mix: 15 % of the transactions only read.

use fastrand::Rng;

use super::procedure::{Draft, Procedure};
use super::rows::Key;

fn savings(customer: u64) -> Key {
    2 * customer
}

fn checking(customer: u64) -> Key {
    2 * customer + 1
}

/// The rows of a customer at the start.
pub(super) fn rows(customer: u64, rng: &mut Rng) -> Vec<(Key, i64)> {
    [savings(customer), checking(customer)].map(|key| (key, rng.i64(100..10_000))).into()
}

/// Nine transactions of ten are about one customer in 25.
fn customer(customers: u64, rng: &mut Rng) -> u64 {
    let among = if rng.u8(0..10) < 9 { customers.div_ceil(25) } else { customers };
    rng.u64(0..among)
}

/// The next transaction.
pub(super) fn draw(customers: u64, rng: &mut Rng) -> Procedure {
    let (one, other, amount) = (customer(customers, rng), customer(customers, rng), rng.i64(1..100));
    let balance = move |rows: &Draft| Ok(rows.number(savings(one))? + rows.number(checking(one))?);
    match rng.u8(0..100) {
        // Balance.
        0..15 => Box::new(move |rows| balance(rows)),
        // DepositChecking, TransactSavings.
        15..30 => Box::new(move |rows| rows.add(checking(one), amount)),
        30..45 => Box::new(move |rows| rows.add(savings(one), amount)),
        // Amalgamate.
        45..60 => Box::new(move |rows| {
            let all = balance(rows)?;
            rows.set(savings(one), Some(0));
            rows.set(checking(one), Some(0));
            rows.add(checking(other), all)
        }),
        // WriteCheck: an overdraft costs one more.
        60..75 => Box::new(move |rows| rows.add(checking(one), -amount - i64::from(balance(rows)? < amount))),
        // SendPayment.
        _ => Box::new(move |rows| {
            if rows.number(checking(one))? < amount {
                return Ok(-1);
            }
            rows.add(checking(one), -amount)?;
            rows.add(checking(other), amount)
        }),
    }
}
