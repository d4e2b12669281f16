//! Tests that the protocol keeps running while application code blocks.

use std::io::Read;
use std::sync::{Arc, Condvar, Mutex, mpsc};

use electrode_replica::{
    At, Builder, Group, Halt, Health, Image, Node, NotSafe, RawNode, Reason, RestoreError, Role, StateMachine,
};

use super::{Visits, WAIT_LIMIT, metric};

/// Blocks one kind of call, and records whether a call has arrived.
#[derive(Default)]
struct Latch(Mutex<(&'static str, bool)>, Condvar);

impl Latch {
    fn block(&self, call: &'static str) {
        *self.0.lock().unwrap() = (call, false);
        self.1.notify_all();
    }

    fn release(&self) {
        self.block("");
    }

    fn wait_if_blocked(&self, call: &str) {
        let mut state = self.0.lock().unwrap();
        state.1 |= state.0 == call;
        drop(self.1.wait_timeout_while(state, 2 * WAIT_LIMIT, |state| state.0 == call));
    }

    fn wait_for_call(&self) {
        wait_for("the call starts", || self.0.lock().unwrap().1);
    }
}

/// Counts its commands. Its snapshot is larger than the receiver's buffer in a state transfer.
struct Counter(u8, Arc<Latch>);

impl StateMachine for Counter {
    fn apply(&mut self, _: &[u8], _: At, response: &mut Vec<u8>) -> Result<(), Halt> {
        self.1.wait_if_blocked("apply");
        self.0 += 1;
        response.push(self.0);
        Ok(())
    }

    fn read(&self, _: &[u8], response: &mut Vec<u8>) {
        self.1.wait_if_blocked("read");
        response.push(self.0);
    }

    fn image(&self) -> Image {
        self.1.wait_if_blocked("snapshot");
        let bytes = vec![self.0; 14 << 20];
        Image::new(0, move |out| out.write_all(&bytes))
    }

    fn restore(&mut self, _: u32, image: &mut dyn Read) -> Result<(), RestoreError> {
        self.1.wait_if_blocked("restore");
        let mut bytes = Vec::new();
        image.read_to_end(&mut bytes)?;
        self.0 = bytes[0];
        self.1.wait_if_blocked("index");
        Ok(())
    }

    fn restores_concurrently(&self) -> bool {
        true
    }
}

fn builder(group: &Group, id: u8, latch: &Arc<Latch>) -> Builder<RawNode> {
    let latch = Arc::clone(latch);
    RawNode::builder(group.clone(), id, move || Counter(0, Arc::clone(&latch))).timeout(WAIT_LIMIT)
}

/// Starts three members and applies one write. The leader is returned first.
fn start(mut builder: impl FnMut(u8, &Arc<Latch>) -> Builder<RawNode>) -> [(RawNode, Arc<Latch>); 3] {
    let mut members = [0, 1, 2]
        .map(|id| (id, Arc::default()))
        .map(|(id, latch)| (builder(id, &latch).start().unwrap(), latch));
    assert_eq!(write(&members[0].0), 1);
    members.iter().for_each(|(node, _)| wait_for_count(node, 1));
    let leader = members[0].0.status().leader.unwrap_or(0);
    members.rotate_left(leader.into());
    members
}

fn write(node: &RawNode) -> u8 {
    node.write(b"add".to_vec()).wait().unwrap()[0]
}

fn wait_for_count(node: &RawNode, count: u8) {
    wait_for("the member catches up", || node.inspect(|counter: &Counter| counter.0).wait() == Ok(count));
}

fn wait_for(what: &str, condition: impl Fn() -> bool) {
    super::eventually(|| condition().then_some(()).ok_or(what));
}

fn wait_for_slow_call(node: &RawNode, call: &str) {
    wait_for(call, || metric(node, &format!("machine_slow_calls_total{{call=\"{call}\"}}")) > 0.0);
}

#[test]
fn a_blocked_follower_votes_and_acknowledges_but_does_not_lead() {
    for call in ["apply", "read"] {
        let group = Group::loopback(3).unwrap();
        let [(leader, _), (blocked, latch), (other, _)] = start(|id, latch| builder(&group, id, latch));
        latch.block(call);
        let read = blocked.read_local(Vec::new());
        let read = std::thread::spawn(move || read.wait());
        assert_eq!(write(&leader), 2);
        wait_for_slow_call(&blocked, call);
        drop(leader);
        assert_eq!(write(&other), 3);
        assert_eq!(write(&blocked), 4, "it also forwards requests");
        latch.release();
        read.join().unwrap().unwrap();
        wait_for_count(&blocked, 4);
    }
}

/// The follower acknowledges, but could serve no request as the next leader.
#[test]
fn a_stop_waits_until_a_needed_voter_has_applied_its_log() {
    let group = Group::loopback(3).unwrap();
    let [(leader, _), (blocked, latch), _other] = start(|id, latch| builder(&group, id, latch));
    latch.block("apply");
    assert_eq!(write(&leader), 2);
    latch.wait_for_call();
    let lagging = NotSafe::Lagging(blocked.status().id);
    assert_eq!(leader.admin().prepare_stop(|reason| *reason != lagging), Err(lagging));
    assert_eq!(blocked.probes().safe_to_stop(WAIT_LIMIT), Ok(()));
    latch.release();
    assert_eq!(leader.admin().prepare_stop(|_| true), Ok(()));
}

#[test]
fn a_leader_that_hangs_is_replaced_and_can_be_stopped() {
    let (group, (sender, notices)) = (Group::loopback(3).unwrap(), mpsc::channel());
    let [(leader, latch), (follower, _), _other] = start(|id, latch| {
        let sender = sender.clone();
        builder(&group, id, latch).notices(move |notice| _ = sender.send(notice.to_string()))
    });
    let waiter = leader.wait_applied(u64::MAX);
    let waiter = std::thread::spawn(move || waiter.wait());
    latch.block("apply");
    assert_eq!(write(&follower), 2);
    wait_for("it reports the hang", || leader.probes().health(WAIT_LIMIT) == Health::Hung);
    leader.stop().wait().unwrap();
    assert!(matches!(waiter.join().unwrap(), Err(Reason::Stopped(_))));
    assert!(notices.iter().any(|notice| notice.contains("the state machine hangs: one apply call")));
    latch.release();
}

#[test]
fn both_ends_of_a_state_transfer_respond_while_their_machines_block() {
    let (group, directory) = (Group::loopback(3).unwrap(), tempfile::tempdir().unwrap());
    let builder =
        |id: u8, latch: &_| builder(&group, id, latch).data_dir(directory.path().join(id.to_string()));
    let [(leader, donor), (other, _), (lost, receiver)] =
        start(|id, latch| builder(id, latch).bootstrap(true));
    wait_for("the logs are compacted", || metric(&leader, "log_bytes") + metric(&other, "log_bytes") == 0.0);
    let id = lost.status().id;
    drop(lost);
    donor.block("snapshot");
    receiver.block("restore");
    let restarted = builder(id, &receiver).start().unwrap();
    wait_for_slow_call(&leader, "snapshot");
    donor.release();
    wait_for("the queue fills", || metric(&restarted, "transfer_bytes") > f64::from(8 << 20));
    assert_eq!(write(&leader), 2);
    assert!(metric(&restarted, "transfer_bytes") < f64::from(13 << 20));
    receiver.block("index");
    receiver.wait_for_call();
    assert_eq!(restarted.probes().health(WAIT_LIMIT), Health::NotReady(Role::Recovering));
    receiver.release();
    wait_for_count(&restarted, 2);
}

#[test]
fn callbacks_may_use_the_node_and_panic() {
    let ((handles, handle), (results, result)) = (mpsc::channel::<Node<Visits>>(), mpsc::channel());
    let shared = Arc::new(Mutex::new(handle));
    let callback = move || {
        let Ok(node) = shared.lock().unwrap().recv() else { return None };
        results.send(node.write("home".into()).wait()).unwrap();
        panic!("in a callback")
    };
    let (on_notice, group) = (callback.clone(), Group::loopback(1).unwrap());
    let node = Node::<Visits>::builder(group, 0)
        .timeout(WAIT_LIMIT)
        .notices(move |notice| _ = notice.to_string().starts_with("leads").then(&on_notice))
        .on_reload(move |_| callback())
        .start()
        .unwrap();
    handles.send(node.clone()).unwrap();
    assert_eq!(result.recv().unwrap(), Ok(1));
    handles.send(node.clone()).unwrap();
    let _ = node.admin().reload().wait();
    assert_eq!(result.try_recv().unwrap(), Ok(2));
    node.stop().wait().unwrap();
}
