//! Tests of the standby thread and the watchdog in a running node, whose clock moves only when the test moves it.

use std::io::Read;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Condvar, Mutex, mpsc};
use std::task::{Context, Poll, Waker};
use std::thread;
use std::time::{Duration, Instant};

use super::watchdog::STOP_TIMEOUTS;
use crate::node::clock::Clock;
use crate::{
    At, Call, Group, Halt, Image, RawClient, RawNode, Reason, RequestKind, RestoreError, Role, StateMachine,
    Stopped, WriteError,
};

const MS: Duration = Duration::from_millis(1);
const CALL_TIMEOUT: Duration = Duration::from_secs(3600);
/// Ten leader timeouts.
const HANG_TIMEOUT: Duration = Duration::from_secs(3);
/// Ends a test that waits for something that never happens.
const WAIT_LIMIT: Duration = Duration::from_secs(60);

#[derive(Debug)]
struct ManualClock {
    now: Mutex<Instant>,
    standby_readings: AtomicU64,
}

impl Clock for ManualClock {
    fn now(&self) -> Instant {
        let now = self.now.lock().unwrap();
        if thread::current().name().is_some_and(|name| name.starts_with("standby")) {
            self.standby_readings.fetch_add(1, SeqCst);
        }
        *now
    }
}

impl ManualClock {
    /// Moves the clock at once, as a pause of the whole process would.
    fn jump(&self, time: Duration) {
        *self.now.lock().unwrap() += time;
    }

    /// Waits until the standby thread has acted on the current time. It reads the clock twice per check.
    fn settle(&self) {
        let before = self.standby_readings.load(SeqCst);
        wait_until("the standby's checks", || self.standby_readings.load(SeqCst) > before + 4);
    }

    /// Moves the clock in steps that are too short for the watchdog to take them for a pause.
    fn advance(&self, mut time: Duration) {
        while !time.is_zero() {
            let step = time.min(200 * MS);
            time -= step;
            self.jump(step);
            self.settle();
        }
    }
}

/// Blocks one method of the state machine.
#[derive(Default)]
struct Latch {
    /// The blocked method, and whether a thread waits in it.
    state: Mutex<(&'static str, bool)>,
    changed: Condvar,
}

impl Latch {
    fn block(&self, method: &'static str) {
        *self.state.lock().unwrap() = (method, false);
        self.changed.notify_all();
    }

    fn pass(&self, method: &str) {
        let mut state = self.state.lock().unwrap();
        state.1 |= state.0 == method;
        drop(self.changed.wait_while(state, |state| state.0 == method));
    }
}

struct Machine(Arc<Latch>);

impl StateMachine for Machine {
    fn apply(&mut self, _: &[u8], _: At, _: &mut Vec<u8>) -> Result<(), Halt> {
        self.0.pass("apply");
        Ok(())
    }

    fn read(&self, _: &[u8], _: &mut Vec<u8>) {}

    fn image(&self) -> Image {
        Image::new(0, |_| Ok(()))
    }

    fn restore(&mut self, _: u32, _: &mut dyn Read) -> Result<(), RestoreError> {
        Ok(())
    }

    /// This runs within the protocol, so it blocks the event loop.
    fn check(&self, _: &[u8], kind: RequestKind) -> Option<RequestKind> {
        self.0.pass("check");
        Some(kind)
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        self.0.pass("drop");
    }
}

struct Member {
    group: Group,
    node: RawNode,
    clock: Arc<ManualClock>,
    latch: Arc<Latch>,
    notices: mpsc::Receiver<String>,
}

impl Member {
    fn start() -> Self {
        let mut group = Group::loopback(1).unwrap();
        // The standby thread checks twice per heartbeat.
        (group.timeouts.leader_timeout_ms, group.timeouts.heartbeat_interval_ms) = (300, 2);
        let clock = Arc::new(ManualClock { now: Instant::now().into(), standby_readings: 0.into() });
        let (latch, (sender, notices)) = (Arc::<Latch>::default(), mpsc::channel());
        let machine_latch = Arc::clone(&latch);
        let node = RawNode::builder(group.clone(), 0, move || Machine(Arc::clone(&machine_latch)))
            .clock(clock.clone())
            .timeout(CALL_TIMEOUT)
            .notices(move |notice| _ = sender.send(notice.to_string()))
            .start()
            .unwrap();
        node.write(vec![0]).wait().unwrap();
        Self { group, node, clock, latch, notices }
    }

    /// Starts a member, and sends it a write that gets stuck in `method`.
    fn blocked_in(method: &'static str) -> Self {
        let member = Self::start();
        member.latch.block(method);
        let client = RawClient::connect(&member.group).unwrap();
        thread::spawn(move || client.write(vec![1]).wait());
        member.wait_until_blocked();
        member
    }

    fn wait_until_blocked(&self) {
        wait_until("the blocked call", || self.latch.state.lock().unwrap().1);
        self.clock.settle();
    }

    /// Returns the next notice that contains `text`.
    fn notice(&self, text: &str) -> String {
        let notices = std::iter::from_fn(|| self.notices.recv_timeout(WAIT_LIMIT).ok());
        notices.into_iter().find(|notice| notice.contains(text)).expect(text)
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.latch.block("");
    }
}

#[track_caller]
fn wait_until(what: &str, mut is_done: impl FnMut() -> bool) {
    electrode_testkit::wait_for(what, WAIT_LIMIT, || is_done().then_some(()));
}

/// Polls the call, which also sends it.
fn poll<T, E>(call: &mut Call<T, E>) -> Poll<Result<T, E>> {
    Pin::new(call).poll(&mut Context::from_waker(Waker::noop()))
}

fn is_pending<T, E>(call: &mut Call<T, E>) -> bool {
    poll(call).is_pending()
}

/// Waits for the call to fail. `Call::wait` could block forever, because the node's timeouts follow the test's clock.
fn error_of<T, E>(mut call: Call<T, E>) -> E {
    let mut result = Poll::Pending;
    wait_until("the end of a call", || {
        result = poll(&mut call);
        result.is_ready()
    });
    let Poll::Ready(Err(error)) = result else { panic!("the call succeeded") };
    error
}

#[test]
fn standby_takes_over_when_a_job_has_lasted_one_interval() {
    let member = Member::blocked_in("apply");
    // Whichever thread runs the event loop refuses a transfer to a member that does not exist.
    let mut transfer = member.node.admin().transfer_leadership(Some(7));
    assert!(is_pending(&mut transfer));
    member.clock.advance(MS - Duration::from_nanos(1));
    assert!(is_pending(&mut transfer));
    member.clock.advance(Duration::from_nanos(1));
    error_of(transfer);
}

#[test]
fn calls_time_out_while_the_event_loop_is_blocked() {
    let member = Member::blocked_in("check");
    let (mut write, mut read) = (member.node.write(vec![2]), member.node.read_local(vec![3]));
    assert!(is_pending(&mut write) && is_pending(&mut read));
    member.clock.jump(CALL_TIMEOUT - MS);
    member.clock.settle();
    assert!(is_pending(&mut read));
    member.clock.jump(MS);
    assert!(matches!(error_of(read), Reason::TimedOut { .. }));
    // The write's timeout began when the watchdog took it from the queue.
    member.clock.jump(CALL_TIMEOUT);
    assert!(matches!(error_of(write), WriteError::NotApplied(_)));
}

#[test]
fn watchdog_warns_after_the_hang_timeout_but_not_after_a_pause() {
    let member = Member::blocked_in("check");
    member.clock.jump(100 * HANG_TIMEOUT);
    member.clock.settle();
    // The pause counts as 200 ms.
    member.clock.advance(2 * HANG_TIMEOUT);
    assert!(member.notice("event loop").contains("has been blocked for 3000 ms"));
}

#[test]
fn stop_abandons_a_blocked_event_loop() {
    let member = Member::blocked_in("check");
    let mut stop = member.node.clone().stop();
    assert!(is_pending(&mut stop));
    member.clock.advance(STOP_TIMEOUTS * HANG_TIMEOUT - MS);
    assert_ne!(member.node.status().role, Role::Stopped);
    member.clock.jump(MS);
    assert!(matches!(*error_of(stop), Stopped::Hung));
    member.latch.block("");
    wait_until("the socket to close", || std::net::UdpSocket::bind(member.group.replicas[0]).is_ok());
}

#[test]
fn stop_abandons_a_state_that_hangs_when_it_is_dropped() {
    let member = Member::start();
    member.latch.block("drop");
    member.node.admin().abort();
    member.wait_until_blocked();
    member.clock.jump(HANG_TIMEOUT - MS);
    member.clock.settle();
    assert_ne!(member.node.status().role, Role::Stopped);
    member.clock.jump(MS);
    member.notice("the stop is waiting for the application");
    member.clock.settle();
    assert!(member.node.status().stopped.is_none());
    member.clock.jump((STOP_TIMEOUTS - 1) * HANG_TIMEOUT);
    assert!(matches!(*error_of(member.node.clone().join()), Stopped::Hung));
}
