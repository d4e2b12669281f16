//! Retries that arrive after their session was evicted from the client table.

use super::*;

fn first_write(replica: &mut Replica, client: u64) -> ReplyStatus {
    submit(replica, 0, client, 1, &set("v"));
    let mut actions = drain(replica);
    replica.on_quorum(0, replica.log().last_op());
    actions.extend(drain(replica));
    replies(&actions)[0].1
}

#[test]
fn evicted_first_write_is_not_reapplied() {
    const CAPACITY: u64 = 4;
    let mut replica = leading_with(ReplicaConfig { client_sessions_max: CAPACITY as usize, ..config(0, 3) });
    for newest in 1..=30 * CAPACITY {
        assert_eq!(first_write(&mut replica, newest), ReplyStatus::Ok, "a new session is never refused");
        for age in 0..newest.min(8 * CAPACITY) {
            let expected = if age < CAPACITY { ReplyStatus::Ok } else { ReplyStatus::SessionUnknown };
            assert_eq!(first_write(&mut replica, newest - age), expected, "{age} sessions before {newest}");
        }
        assert_eq!(replica.applied(), op(newest));
    }
}
