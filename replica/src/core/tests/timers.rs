//! Tests of state machine timers (L17).

use super::*;
use crate::{App, At, Factory, Invalidations, StateMachine, Typed};

const START_MS: u64 = 1_700_000_000_000;

/// An application with one timer, due 123 ms after the start. It records when the timer fires, and then
/// clears it if `CLEARS` is true.
#[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
struct Alarm<const CLEARS: bool>(Vec<u64>);

impl<const CLEARS: bool> App for Alarm<CLEARS> {
    type Command = ();
    type Query = ();
    type Answer = ();
    fn apply(&mut self, (): (), _: At) {}
    fn read(&self, (): ()) {}
    fn next_timer_ms(&self) -> Option<u64> {
        (self.0.is_empty() || !CLEARS).then_some(START_MS + 123)
    }
    fn on_timer(&mut self, at: At) {
        self.0.push(at.time_ms() - START_MS);
    }
}

/// Runs a lone leader for a second, and wakes it only at its deadlines.
fn idle_leader<A: App>() -> BoxedReplica {
    let machines = Factory::boxed(Typed::<A>::default);
    let mut replica = BoxedReplica::start_with(0, config(0, 1), StoredState::Nothing, machines).unwrap();
    let mut now = 0;
    replica.track_invalidations(true);
    while now < 1000 * MS {
        replica.set_wall_clock(START_MS + now / MS);
        replica.on_tick(now);
        while let Some(action) = next_action(&mut replica) {
            if let Action::Prepare { last, .. } = action {
                assert!(last < op(100), "no-ops flood the log");
                replica.on_quorum(now, last);
            }
        }
        now = replica.next_deadline().unwrap();
    }
    replica
}

fn fired<const CLEARS: bool>(replica: &BoxedReplica) -> &[u64] {
    &replica.service().machine().app_state().unwrap().downcast_ref::<Alarm<CLEARS>>().unwrap().0
}

#[test]
fn timer_fires_with_one_op_and_invalidates_cache() {
    let (mut replica, mut invalidations) = (idle_leader::<Alarm<true>>(), Invalidations::default());
    assert_eq!(fired::<true>(&replica), [123]);
    assert_eq!(replica.applied(), op(1));
    replica.take_invalidations(&mut invalidations);
    assert!(invalidations.all);
}

#[test]
fn uncleared_timer_fires_once_per_heartbeat() {
    let fired = fired::<false>(&idle_leader::<Alarm<false>>()).len();
    assert!((10..=20).contains(&fired), "{fired}");
}

#[test]
fn read_waits_for_an_op_only_while_a_timer_is_due() {
    let machines = Factory::boxed(Typed::<Alarm<true>>::default);
    let mut replica = BoxedReplica::start_with(0, config(0, 1), StoredState::Nothing, machines).unwrap();
    let mut query = Vec::new();
    crate::app::api::encode::<Alarm<true>>(&(), &mut query).unwrap();
    // The first read waits for the view's first op.
    for (request, (ms, ops)) in (1..).zip([(0, 1), (100, 0), (200, 1), (300, 0)]) {
        replica.set_wall_clock(START_MS + ms);
        replica.on_tick(ms * MS);
        let read = ClientRequest { client: 8, request: READ | request, attempt: 1, command: &query };
        replica.on_request(ms * MS, address(8), read);
        let actions: Vec<_> = std::iter::from_fn(|| next_action(&mut replica)).collect();
        assert_eq!((prepares(&actions).len(), replies(&actions).len()), (ops, 1 - ops), "at {ms} ms");
        replica.on_quorum(ms * MS, replica.log().last_op());
        let actions: Vec<_> = std::iter::from_fn(|| next_action(&mut replica)).collect();
        assert_eq!(replies(&actions).len(), ops, "at {ms} ms");
    }
    assert_eq!(fired::<true>(&replica), [200]);
}
