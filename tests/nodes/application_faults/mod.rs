//! Injects a panic, an error, a delay and a hang into every call of application code, and checks the outcomes
//! that the documentation of `App` and `RawNode` lists.

mod machines;

use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use electrode_replica::{
    Backup, BackupSource, Client, Durability, Group, Health, Node, RawNode, Reason, Role, TypedDisk,
};
use electrode_testkit::by_tier;

use self::machines::{Counter, Disk, Failpoint, FailpointId, Fault, Message, Raw};
use super::{Notices, eventually, metric, try_elect};

const LEADER_TIMEOUT: Duration = Duration::from_millis(150);

/// What the faulty member is doing.
#[derive(Copy, Clone, Debug, PartialEq)]
enum Phase {
    Write,
    Read,
    SendSnapshot,
    Restore,
    BackUp,
    /// Replaces its stored log with a snapshot.
    Compact,
    CheckDivergence,
    Start,
    Stop,
}

#[derive(Copy, Clone, Debug, PartialEq)]
enum Outcome {
    /// Not tested: the call cannot return an error, or a hang would block only its own caller.
    Skip,
    Succeeds,
    /// The request or the start returns an error.
    Fails,
    Warns,
    /// The member warns and is not ready, and the others do its work.
    FailsOver,
    /// The member stops and reports the cause, and the others go on.
    Stops,
}

use Outcome::*;
use Phase::*;

/// Each call, the phases in which it is tested, and the expected outcomes of a panic, an error and a hang. A
/// slow call always succeeds.
///
/// Only the kernel read cache calls `cache_key` and `invalidations`, so the unit tests of `Service` cover those.
#[rustfmt::skip]
const CALLS: &[(&str, &[Phase], [Outcome; 3])] = &[
    ("disk image",           &[SendSnapshot, BackUp], [FailsOver, FailsOver, FailsOver]),
    ("Drop",                 &[Stop],           [Warns,     Skip,      Warns]),
    ("disk Drop",            &[Stop],           [Warns,     Skip,      Warns]),
    ("request Serialize",    &[Write, Read],    [Fails,     Fails,     Skip]),
    ("request Deserialize",  &[Write, Read],    [Fails,     Fails,     FailsOver]),
    ("request Drop",         &[Write, Read],    [Fails,     Skip,      FailsOver]),
    ("response Serialize",   &[Write, Read],    [Fails,     Fails,     FailsOver]),
    ("response Deserialize", &[Write, Read],    [Fails,     Fails,     Skip]),
    ("response Drop",        &[Write, Read],    [Fails,     Skip,      FailsOver]),
    ("grows",                &[Write],          [Fails,     Skip,      FailsOver]),
    ("upgrade_command",      &[Write],          [Fails,     Fails,     FailsOver]),
    ("read",                 &[Read],           [Fails,     Skip,      FailsOver]),
    ("apply",                &[Write],          [Stops,     Skip,      FailsOver]),
    ("on_timer",             &[Write],          [Stops,     Skip,      FailsOver]),
    ("next_timer_ms",        &[Write],          [Stops,     Skip,      FailsOver]),
    ("state_bytes",          &[Write],          [Stops,     Skip,      FailsOver]),
    ("Clone",                &[SendSnapshot, BackUp], [FailsOver, Skip,      FailsOver]),
    ("Clone",                &[CheckDivergence],        [Warns,     Skip,      FailsOver]),
    ("Serialize",            &[SendSnapshot, BackUp], [FailsOver, FailsOver, FailsOver]),
    ("Serialize",            &[CheckDivergence],        [Warns,     Warns,     Warns]),
    ("Serialize",            &[Compact],        [FailsOver, FailsOver, Warns]),
    ("clone Drop",           &[SendSnapshot, BackUp], [Succeeds,  Skip,      Warns]),
    ("Deserialize",          &[Restore],        [Stops,     Stops,     FailsOver]),
    ("Drop",                 &[Restore],        [Stops,     Skip,      FailsOver]),
    ("Default",              &[Start],          [Fails,     Skip,      Skip]),
    ("raw check",            &[Write, Read],    [Fails,     Fails,     FailsOver]),
    ("raw has_room_for",     &[Write],          [Fails,     Fails,     FailsOver]),
    ("raw expires_at_ms",    &[Read],           [Succeeds,  Skip,      FailsOver]),
    ("raw apply",            &[Write],          [Stops,     Stops,     FailsOver]),
    ("raw advance",          &[Write],          [Stops,     Skip,      FailsOver]),
    ("raw reclaim_ops",      &[Write],          [Stops,     Skip,      FailsOver]),
    ("raw image",            &[SendSnapshot, BackUp], [FailsOver, Skip,      FailsOver]),
    ("raw restore",          &[Restore],        [Stops,     Stops,     FailsOver]),
    ("raw upgrade",          &[Restore],        [Stops,     Stops,     FailsOver]),
    ("disk open",            &[Start],          [Fails,     Fails,     Skip]),
    ("disk records",         &[Start],          [Fails,     Fails,     Skip]),
    ("disk read",            &[Read],           [Fails,     FailsOver, FailsOver]),
    ("disk apply",           &[Write],          [Stops,     Stops,     FailsOver]),
    ("disk commit",          &[Write, Restore], [Stops,     Stops,     FailsOver]),
    ("disk sync",            &[Restore],        [Stops,     Stops,     FailsOver]),
    ("disk restore",         &[Restore],        [Stops,     Stops,     FailsOver]),
    ("disk snapshot",        &[SendSnapshot, BackUp], [FailsOver, FailsOver, FailsOver]),
    ("disk state_digest",    &[CheckDivergence],        [Warns,     Warns,     FailsOver]),
    ("disk scan",            &[CheckDivergence],        [Warns,     Warns,     Warns]),
];

struct Cluster {
    call: &'static str,
    phase: Phase,
    group: Group,
    nodes: Vec<RawNode>,
    root: tempfile::TempDir,
    /// The faulty member, and its notices since its last start.
    victim: u8,
    notices: Notices,
    point: FailpointId,
    failpoint: Arc<Failpoint>,
    padding: u64,
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.failpoint.is_armed.store(false, SeqCst);
    }
}

impl Cluster {
    fn new(call: &'static str, phase: Phase, fault: Fault, padding: u64) -> Self {
        Self::configure(call, phase, fault, padding).bootstrap()
    }

    /// Returns a cluster whose members have not started.
    fn configure(call: &'static str, phase: Phase, fault: Fault, padding: u64) -> Self {
        let victim = if matches!(phase, Restore | BackUp | Start) { 2 } else { 0 };
        let (point, failpoint) = FailpointId::new(call, fault, victim);
        let mut group = Group::loopback(3).unwrap();
        group.set_durability(if call.starts_with("disk") && phase != SendSnapshot || phase == Compact {
            Durability::Disk
        } else {
            Durability::Memory
        });
        (group.timeouts.leader_timeout_ms, group.timeouts.heartbeat_interval_ms) =
            (LEADER_TIMEOUT.as_millis() as u64, 25);
        group.timeouts.busy_poll_us = 0;
        // A small window saves memory, but limits the size of a command.
        if phase != Compact {
            (group.log_slots, group.quorum_window) = (64, 64);
        }
        Self {
            call,
            phase,
            group,
            nodes: Vec::new(),
            root: tempfile::tempdir().unwrap(),
            victim,
            notices: Notices::default(),
            point,
            failpoint,
            padding,
        }
    }

    fn bootstrap(mut self) -> Self {
        (0..3).for_each(|id| self.start(id, true).unwrap());
        eventually(|| self.add(0));
        self
    }

    fn start(&mut self, id: u8, is_first: bool) -> Result<(), String> {
        let (point, notices) =
            if id == self.victim { (self.point, self.notices.clone()) } else { Default::default() };
        notices.0.lock().unwrap().clear();
        let padding = self.padding;
        let builder = match self.call.split(' ').next() {
            Some("disk") => RawNode::on_disk(self.group.clone(), id, move |dir| {
                Disk::open(dir, point, padding).map(TypedDisk::new)
            }),
            Some("raw") => RawNode::builder(self.group.clone(), id, move || {
                Raw(point, Counter::new(FailpointId::default()))
            }),
            _ if self.phase == CheckDivergence || self.call == "upgrade_command" => {
                RawNode::builder(self.group.clone(), id, move || Counter::<true>::new(point))
            }
            _ => RawNode::builder(self.group.clone(), id, move || Counter::<false>::new(point)),
        };
        let builder = builder.data_dir(self.root.path().join(id.to_string())).notices(notices.callback());
        self.nodes.push(
            builder
                .bootstrap(is_first)
                .replaces_lost(!is_first && self.phase != SendSnapshot)
                .start()
                .map_err(text)?,
        );
        Ok(())
    }

    /// Returns a typed handle. `Node<Disk>` works for any node, because all the test machines share their
    /// request and response types.
    fn node(&self, id: u8) -> Node<Disk> {
        self.nodes[usize::from(id)].clone().into()
    }

    fn add(&self, id: u8) -> Result<u64, String> {
        self.node(id)
            .write(Message::new(FailpointId::default(), 1))
            .wait()
            .map(|response| response.number)
            .map_err(text)
    }

    /// Repeats the phase's action until the failpoint fires, because elections and compaction have no fixed timing.
    fn trigger_fault(&mut self) -> Result<(), String> {
        let mut result = Ok(());
        // The failpoint can fire after the action has returned, and then member 0 may be unable to lead.
        eventually(|| {
            if !self.has_fired() && try_elect(&self.nodes, 0).is_ok() {
                result = self.act();
            }
            self.has_fired().then_some(()).ok_or_else(|| {
                format!("the failpoint has not fired: {result:?}, {:?}", self.notices.0.lock().unwrap())
            })
        });
        result
    }

    fn has_fired(&self) -> bool {
        self.failpoint.has_fired.load(SeqCst)
    }

    fn act(&mut self) -> Result<(), String> {
        if matches!(self.phase, SendSnapshot | Restore | Start) {
            self.failpoint.is_armed.store(false, SeqCst);
            // Wait until the others have compacted their logs, so that member 2 will need a snapshot.
            for node in &self.nodes[..2] {
                eventually(|| (metric(node, "log_bytes") == 0.0).then_some(()).ok_or("the log has ops"));
            }
            self.nodes.pop();
            // Keep the directory when testing the donor: starting as a replacement causes an election, which
            // would change the donor.
            if self.phase != SendSnapshot {
                std::fs::remove_dir_all(self.root.path().join("2")).unwrap();
            }
        }
        self.failpoint.is_armed.store(true, SeqCst);
        let (client, request) = (Client::<Disk>::connect(&self.group).unwrap(), Message::new(self.point, 1));
        match self.phase {
            Write => client.write(request).wait().map(drop).map_err(text),
            Read => client.read(request).wait().map(drop).map_err(text),
            SendSnapshot | Restore | Start => {
                self.start(2, false)?;
                eventually(|| {
                    (self.has_fired() || self.nodes[2].status().applied > 0)
                        .then_some(())
                        .ok_or("no transfer")
                });
                // Give the donor time to drop its clone of the state after the transfer.
                thread::sleep(LEADER_TIMEOUT);
                Ok(())
            }
            BackUp => {
                let source = eventually(|| BackupSource::group(&self.group));
                // A leader is the source only if no follower can replace it.
                if source.id() != 2 || self.nodes[2].status().role != Role::Follower {
                    return Err(text("member 2 is not a follower that supplies the backup"));
                }
                source.save(self.root.path().join("backup")).map(drop).map_err(text)
            }
            Compact => {
                // Padding fills the log. The version differs, so `upgrade_command` decodes the command and ignores the padding.
                let mut command = vec![1];
                electrode_replica::pack(&request, &mut command).unwrap();
                electrode_replica::pack(&" ".repeat(1 << 19), &mut command).unwrap();
                // A compaction is due after 64 MiB. The data limits this loop, because writing it can take any time.
                // It stops at the fault, because the member is `Failing` only for 10 s after it.
                for _ in (0..512).take_while(|_| !self.has_fired()) {
                    eventually(|| {
                        self.nodes[1]
                            .write(command.clone())
                            .wait()
                            .map(drop)
                            .or_else(|error| self.has_fired().then_some(()).ok_or(error))
                    });
                }
                Ok(())
            }
            CheckDivergence => Ok(()),
            Stop => self.node(0).stop().wait().map_err(text),
        }
    }

    fn health(&self) -> Health {
        self.nodes[usize::from(self.victim)].probes().health(Duration::from_secs(1))
    }
}

fn text(error: impl ToString) -> String {
    error.to_string()
}

fn timed_out(result: &Result<(), String>) -> bool {
    result.as_ref().is_err_and(|error| error.starts_with("outcome unknown") || error.contains("in time"))
}

fn check(call: &'static str, phase: Phase, fault: Fault, outcome: Outcome) {
    let mut cluster = Cluster::new(call, phase, fault, 0);
    let result = cluster.trigger_fault();
    if (phase, fault) == (Stop, Fault::Hang) {
        // If the stop falls into a call of the state machine, that call's thread drops the state. The stop then detaches it, and succeeds.
        if result.is_ok() {
            cluster.notices.expect("its thread and its state are left behind");
        }
    } else {
        // The request may time out during an election. Otherwise it must fail only if that is the expected outcome.
        assert!(timed_out(&result) || result.is_err() == (outcome == Fails), "{result:?}");
    }
    if outcome == FailsOver {
        eventually(|| {
            Some(cluster.health())
                .filter(|health| matches!(health, Health::Hung | Health::Failing | Health::Unresponsive))
                .ok_or("it is ready")
        });
    }
    if matches!(outcome, Warns | FailsOver | Stops) && fault == Fault::Hang {
        let phrases = ["hangs", "has been blocked", "no progress", "held up"];
        eventually(|| phrases.iter().find(|phrase| cluster.notices.contain(phrase)).ok_or("no notice"));
    } else if matches!(outcome, Warns | FailsOver | Stops) {
        cluster.notices.expect("injected");
    }
    match outcome {
        Stops => cluster.notices.expect("this node has stopped"),
        Fails => cluster.failpoint.is_armed.store(false, SeqCst),
        _ => {}
    }
    let count = eventually(|| cluster.add(1));
    // The healthy members catch up. So does the faulty one once its failpoint is disarmed, unless it has stopped.
    for id in [1, 2 - cluster.victim, cluster.victim] {
        if id == cluster.victim && (outcome == Stops || phase == Stop || (phase, outcome) == (Start, Fails)) {
            break;
        }
        cluster.failpoint.is_armed.fetch_and(id != cluster.victim, SeqCst);
        let read = || {
            cluster
                .node(id)
                .read_local(Message::new(FailpointId::default(), 0))
                .wait()
                .map(|response| response.number)
        };
        eventually(|| match read() {
            Ok(found) if found >= count => Ok(()),
            other => Err((id, other)),
        });
    }
}

#[test]
fn every_call_has_its_outcome() {
    let faults = [Fault::Panic, Fault::Error, Fault::Hang, Fault::Slow(LEADER_TIMEOUT * 3 / 2)];
    let cases = CALLS.iter().flat_map(|(call, phases, outcomes)| {
        let cases = faults
            .into_iter()
            .zip(outcomes.iter().copied().chain([Succeeds]))
            .filter(|(_, outcome)| *outcome != Skip);
        cases
            .flat_map(move |(fault, outcome)| phases.iter().map(move |phase| (*call, *phase, fault, outcome)))
    });
    // Each compaction takes 64 MiB of writes.
    let cases =
        cases.filter(|(_, phase, fault, _)| *phase != Compact || by_tier(*fault == Fault::Error, true));
    let (cases, failed) = (Mutex::new(cases), Mutex::new(Vec::new()));
    let next = || cases.lock().unwrap().next();
    // The cases mostly sleep, so many run at a time.
    thread::scope(|scope| {
        for _ in 0..by_tier(16, 8) {
            scope.spawn(|| {
                while let Some(case @ (call, phase, fault, outcome)) = next() {
                    let run = thread::Builder::new()
                        .name(format!("{case:?}"))
                        .spawn(move || check(call, phase, fault, outcome));
                    if run.unwrap().join().is_err() {
                        failed.lock().unwrap().push(case);
                    }
                }
            });
        }
    });
    assert_eq!(*failed.lock().unwrap(), []);
}

#[test]
fn query_failing_everywhere_stops_no_member() {
    let mut cluster = Cluster::new("disk read everywhere", Read, Fault::Error, 0);
    // Each failure causes an election, during which the request may time out.
    let result = eventually(|| Some(cluster.act()).filter(|result| !timed_out(result)).ok_or("timeout"));
    assert_eq!(result, Err(text(Reason::ReadFailed("injected".into()))));
    let local = cluster.node(1).read_local(Message::new(cluster.point, 0)).wait();
    assert_eq!(local.err(), Some(Reason::ReadFailed("injected".into())));
    (0..3).for_each(|id| _ = eventually(|| cluster.add(id)));
}

#[test]
fn slow_restore_outlasts_donor_idle_timeout() {
    let mut cluster = Cluster::new("disk restore", Restore, Fault::Hang, 30 << 20);
    cluster.trigger_fault().unwrap();
    eventually(|| cluster.add(0));
    cluster.notices.expect("held up");
    // The donor drops a snapshot that is unused for 10 s.
    thread::sleep(Duration::from_secs(11));
    cluster.failpoint.is_armed.store(false, SeqCst);
    cluster.notices.expect("has caught up");
    assert!(!cluster.notices.contain("starts again"));
}

#[test]
fn a_stop_waits_for_the_encoder_of_a_backup() {
    let cluster = Cluster::new("disk image", BackUp, Fault::Slow(Duration::from_secs(1)), 30 << 20);
    cluster.failpoint.is_armed.store(true, SeqCst);
    let source = eventually(|| BackupSource::member(&cluster.group, 2));
    thread::spawn(|| source.write_to(std::io::sink()));
    eventually(|| cluster.has_fired().then_some(()).ok_or("no backup"));
    cluster.node(2).stop().wait().unwrap();
    assert_eq!(cluster.failpoint.delayed_threads.load(SeqCst), 0);
}

#[test]
fn a_backup_warns_while_a_machine_on_disk_has_diverged() {
    let mut cluster = Cluster::configure("disk contents", BackUp, Fault::Error, 0);
    // Followers compare themselves with the leader, so member 2 must never lead.
    cluster.group.timeouts.leader_timeout_ms = 60_000;
    // The first state check must find the difference, because the pause after a check grows with its duration.
    cluster.failpoint.is_armed.store(true, SeqCst);
    let cluster = cluster.bootstrap();
    cluster.notices.expect("their states differ");
    eventually(|| {
        let source = cluster.nodes[2].admin().backup().map_err(text)?;
        (source.warnings().concat().contains("[2] have diverged") && source.id() != 2)
            .then_some(())
            .ok_or(text("no warning"))
    });
    cluster.notices.expect("may hold the wrong state");
}

#[test]
fn offline_backups_return_panics_as_errors() {
    let (mut group, root) = (Group::loopback(1).unwrap(), tempfile::tempdir().unwrap());
    group.set_durability(Durability::Disk);
    let (dir, file) = (root.path().join("0"), root.path().join("backup"));
    let node =
        Node::<Counter<false>>::builder(group.clone(), 0).data_dir(&dir).bootstrap(true).start().unwrap();
    node.write(Message::new(FailpointId::default(), 1)).wait().unwrap();
    node.stop().wait().unwrap();
    for call in ["apply", "Clone", "Serialize", "Deserialize"] {
        let (point, failpoint) = FailpointId::new(call, Fault::Panic, 0);
        failpoint.is_armed.store(true, SeqCst);
        let machine = || Counter::<false>::new(point);
        let saved =
            BackupSource::data_dir(&group, 0, &dir, None, machine()).and_then(|source| source.save(&file));
        let error = text(saved.and_then(|_| Backup::open(&file)?.load(machine())).err().unwrap());
        assert!(error.contains("panicked: injected"), "{call}: {error}");
    }
}
