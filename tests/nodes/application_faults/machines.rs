//! A counter, implemented as an `App`, a raw `StateMachine` and a `DiskApp`. Each of its methods has a failpoint.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use electrode_replica::{
    Api, App, At, Batch, DiskApp, Halt, Image, MachineError, RequestKind, RestoreError, StateDigest,
    StateMachine, Typed, pack, unpack,
};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

#[derive(Copy, Clone, Debug, PartialEq)]
pub enum Fault {
    Panic,
    Error,
    Slow(Duration),
    Hang,
}

pub struct Failpoint {
    call: &'static str,
    fault: Fault,
    /// The faulty member.
    victim: u8,
    pub is_armed: AtomicBool,
    pub has_fired: AtomicBool,
    /// The number of threads that this failpoint is currently delaying.
    pub delayed_threads: AtomicUsize,
}

static FAILPOINTS: Mutex<Vec<Arc<Failpoint>>> = Mutex::new(Vec::new());

/// An index into `FAILPOINTS`. Machines and requests carry an index rather than a reference, because they pass through serde.
#[derive(Copy, Clone, Default, Serialize, Deserialize)]
pub struct FailpointId(Option<usize>);

impl FailpointId {
    pub fn new(call: &'static str, fault: Fault, victim: u8) -> (Self, Arc<Failpoint>) {
        let failpoint = Arc::new(Failpoint {
            call,
            fault,
            victim,
            is_armed: false.into(),
            has_fired: false.into(),
            delayed_threads: 0.into(),
        });
        let mut failpoints = FAILPOINTS.lock().unwrap();
        failpoints.push(Arc::clone(&failpoint));
        (Self(Some(failpoints.len() - 1)), failpoint)
    }

    /// Injects the fault if the failpoint is armed for `call`. Panics and errors occur every time, but a delay or hang only once.
    fn try_call(self, call: &str) -> io::Result<()> {
        let failpoint = self.0.map(|index| Arc::clone(&FAILPOINTS.lock().unwrap()[index]));
        let Some(failpoint) =
            failpoint.filter(|failpoint| failpoint.call == call && failpoint.is_armed.load(SeqCst))
        else {
            return Ok(());
        };
        // A request takes its failpoint to any member that leads, but only the faulty one may hang.
        if failpoint.fault == Fault::Hang && current_member().is_some_and(|id| id != failpoint.victim) {
            return Ok(());
        }
        let delays = usize::from(!matches!(failpoint.fault, Fault::Panic | Fault::Error));
        failpoint.delayed_threads.fetch_add(delays, SeqCst);
        match (failpoint.fault, failpoint.has_fired.swap(true, SeqCst)) {
            (Fault::Panic, _) if !std::thread::panicking() => std::panic::resume_unwind(Box::new("injected")),
            (Fault::Error, _) => return Err(io::Error::other("injected")),
            (Fault::Slow(time), false) => std::thread::sleep(time),
            (Fault::Hang, false) => {
                while failpoint.is_armed.load(SeqCst) {
                    std::thread::sleep(Duration::from_millis(20));
                }
            }
            _ => {}
        }
        failpoint.delayed_threads.fetch_sub(delays, SeqCst);
        Ok(())
    }

    fn call(self, call: &str) {
        self.try_call(call).expect("this call cannot fail");
    }
}

/// Returns the member whose event loop runs on this thread.
fn current_member() -> Option<u8> {
    let thread = std::thread::current();
    ["electrode-node-", "standby-"]
        .iter()
        .find_map(|prefix| thread.name()?.strip_prefix(prefix)?.parse().ok())
}

const MESSAGES: [&str; 2] = ["request", "response"];

/// A request (`KIND` 0) or response (`KIND` 1).
///
/// A response must be the same on all members. Otherwise the faulty member diverges, and backups avoid it.
pub struct Message<const KIND: usize> {
    /// The failpoint that the client chose. A response repeats that of its request.
    client_point: FailpointId,
    pub number: u64,
    /// The failpoint of a member's copy, which is not serialized. The client's copy has none, so it drops harmlessly.
    member_point: FailpointId,
}

impl Message<0> {
    pub fn new(client_point: FailpointId, number: u64) -> Self {
        Self { client_point, number, member_point: FailpointId::default() }
    }

    fn response(&self, member_point: FailpointId, number: u64) -> Message<1> {
        Message { client_point: self.client_point, number, member_point }
    }
}

impl<const KIND: usize> Serialize for Message<KIND> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        let point = if KIND == 0 { self.client_point } else { self.member_point };
        point.try_call(&format!("{} Serialize", MESSAGES[KIND])).map_err(serde::ser::Error::custom)?;
        (self.client_point, self.number).serialize(out)
    }
}

impl<'de, const KIND: usize> Deserialize<'de> for Message<KIND> {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        let (client_point, number): (FailpointId, u64) = Deserialize::deserialize(input)?;
        client_point
            .try_call(&format!("{} Deserialize", MESSAGES[KIND]))
            .map_err(serde::de::Error::custom)?;
        let member_point = if KIND == 0 { client_point } else { FailpointId::default() };
        Ok(Self { client_point, number, member_point })
    }
}

impl<const KIND: usize> Drop for Message<KIND> {
    fn drop(&mut self) {
        self.member_point.call(&format!("{} Drop", MESSAGES[KIND]));
    }
}

thread_local! {
    /// The failpoint of this thread's newest machine, for use by `deserialize` and `upgrade`.
    static LAST_CREATED: Cell<FailpointId> = Cell::default();
}

#[derive(Default)]
pub struct Counter<const CHECKS: bool> {
    point: FailpointId,
    count: u64,
    has_timer: bool,
    is_clone: bool,
}

impl<const CHECKS: bool> Counter<CHECKS> {
    pub fn new(point: FailpointId) -> Typed<Self> {
        point.call("Default");
        LAST_CREATED.set(point);
        Typed(Self { point, count: 0, has_timer: false, is_clone: false })
    }
}

impl<const CHECKS: bool> Clone for Counter<CHECKS> {
    fn clone(&self) -> Self {
        self.point.call("Clone");
        Self { is_clone: true, ..*self }
    }
}

impl<const CHECKS: bool> Drop for Counter<CHECKS> {
    fn drop(&mut self) {
        self.point.call(if self.is_clone { "clone Drop" } else { "Drop" });
    }
}

impl<const CHECKS: bool> Serialize for Counter<CHECKS> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        self.point.try_call("Serialize").map_err(serde::ser::Error::custom)?;
        (self.count, self.has_timer).serialize(out)
    }
}

impl<'de, const CHECKS: bool> Deserialize<'de> for Counter<CHECKS> {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        LAST_CREATED.get().try_call("Deserialize").map_err(serde::de::Error::custom)?;
        Deserialize::deserialize(input).map(|(count, has_timer)| Self {
            point: LAST_CREATED.get(),
            count,
            has_timer,
            is_clone: false,
        })
    }
}

impl<const CHECKS: bool> App for Counter<CHECKS> {
    type Command = Message<0>;
    type Query = Message<0>;
    type Answer = Message<1>;
    const CHECKS_STATE: bool = CHECKS;
    /// If `CHECKS` (divergence checks) is set, the version is 1. Clients send version 0, so `upgrade_command` runs.
    const VERSION: u32 = CHECKS as u32;

    fn upgrade(_: u32, old: &mut dyn Read) -> Result<Self, RestoreError> {
        LAST_CREATED.get().try_call("raw upgrade")?;
        unpack(old)
    }

    fn upgrade_command(_: u32, mut old: &[u8]) -> Result<Message<0>, RestoreError> {
        let command: Message<0> = unpack(&mut old)?;
        command.client_point.try_call("upgrade_command")?;
        Ok(command)
    }

    fn apply(&mut self, command: Message<0>, _: At) -> Message<1> {
        self.point.call("apply");
        (self.count, self.has_timer) = (self.count + command.number, true);
        command.response(self.point, self.count)
    }

    fn read(&self, query: Message<0>) -> Message<1> {
        self.point.call("read");
        query.response(self.point, self.count)
    }

    fn next_timer_ms(&self) -> Option<u64> {
        self.point.call("next_timer_ms");
        self.has_timer.then_some(0)
    }

    fn on_timer(&mut self, _: At) {
        self.point.call("on_timer");
        self.has_timer = false;
    }

    /// Reports a size above the limit, so that the leader calls `grows`.
    fn state_bytes(&self) -> Option<u64> {
        self.point.call("state_bytes");
        Some(1 << 60)
    }

    fn grows(command: &Message<0>) -> bool {
        command.client_point.call("grows");
        false
    }
}

/// A raw machine with the methods that an `App` lacks. It does not restore concurrently.
pub struct Raw(pub FailpointId, pub Typed<Counter<false>>);

impl StateMachine for Raw {
    fn apply(&mut self, command: &[u8], at: At, response: &mut Vec<u8>) -> Result<(), Halt> {
        self.0.try_call("raw apply").map_err(|error| Halt(error.to_string()))?;
        self.1.apply(command, at, response)
    }

    fn read(&self, query: &[u8], response: &mut Vec<u8>) {
        self.1.read(query, response);
    }

    fn image(&self) -> Image {
        self.0.call("raw image");
        self.1.image()
    }

    fn restore(&mut self, version: u32, image: &mut dyn Read) -> Result<(), RestoreError> {
        self.0.try_call("raw restore")?;
        // Pass a different version, so that the counter's `upgrade` runs.
        LAST_CREATED.set(self.0);
        self.1.restore(version + 1, image)
    }

    fn check(&self, _: &[u8], kind: RequestKind) -> Option<RequestKind> {
        self.0.try_call("raw check").ok().map(|()| kind)
    }

    fn has_room_for(&self, _: &[u8], _: usize) -> bool {
        self.0.try_call("raw has_room_for").is_ok()
    }

    fn expires_at_ms(&self, _: &[u8]) -> Option<u64> {
        self.0.call("raw expires_at_ms");
        None
    }

    fn reclaim_ops(&self, _: u64) -> u64 {
        self.0.call("raw reclaim_ops");
        0
    }

    fn advance(&mut self, _: At) {
        self.0.call("raw advance");
    }
}

pub struct Disk {
    point: FailpointId,
    path: PathBuf,
    contents: (u64, BTreeMap<u64, Vec<u8>>),
    padding: u64,
}

impl Disk {
    pub fn open(dir: &Path, point: FailpointId, padding: u64) -> Result<Self, MachineError> {
        point.try_call("disk open")?;
        std::fs::write(dir.with_file_name("point"), serde_json::to_vec(&point)?)?;
        let path = dir.join("contents");
        let contents =
            std::fs::read(&path).map_or(Ok(Default::default()), |bytes| serde_json::from_slice(&bytes))?;
        Ok(Self { point, path, contents, padding })
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        self.point.call("disk Drop");
    }
}

impl Api for Disk {
    type Command = Message<0>;
    type Query = Message<0>;
    type Response = Message<1>;
}

impl DiskApp for Disk {
    const NAME: &str = "injected";

    fn apply(&mut self, command: Message<0>, _: At) -> Result<Message<1>, MachineError> {
        self.point.try_call("disk apply")?;
        self.contents.0 += command.number;
        Ok(command.response(FailpointId::default(), self.contents.0))
    }

    fn read(&self, query: Message<0>) -> Result<Message<1>, MachineError> {
        self.point.try_call("disk read").and(query.client_point.try_call("disk read everywhere"))?;
        Ok(query.response(FailpointId::default(), self.contents.0))
    }

    fn commit(&mut self, batch: Batch<'_>) -> Result<(), MachineError> {
        self.point.try_call("disk commit")?;
        self.contents.1.insert(batch.op, batch.record.into());
        Ok(std::fs::write(&self.path, serde_json::to_vec(&self.contents)?)?)
    }

    fn records(&mut self) -> Result<Vec<(u64, Vec<u8>)>, MachineError> {
        self.point.try_call("disk records")?;
        Ok(Vec::from_iter(self.contents.1.clone()))
    }

    fn sync(&mut self) -> Result<(), MachineError> {
        Ok(self.point.try_call("disk sync")?)
    }

    fn snapshot(&self) -> Result<Image, MachineError> {
        let Self { point, contents: (count, _), padding, .. } = *self;
        point.try_call("disk snapshot")?;
        Ok(Image::new(0, move |out| {
            point.try_call("disk image")?;
            pack(&count, out)?;
            io::copy(&mut io::repeat(0).take(padding), out).map(drop)
        }))
    }

    fn restore(dir: &Path, _: u32, snapshot: &mut dyn Read) -> Result<(), MachineError> {
        serde_json::from_slice::<FailpointId>(&std::fs::read(dir.with_file_name("point"))?)?
            .try_call("disk restore")?;
        std::fs::write(dir.join("contents"), format!("[{}, {{}}]", unpack::<u64>(snapshot)?))?;
        Ok(io::copy(snapshot, &mut io::sink()).map(drop)?)
    }

    fn state_digest(&self) -> Result<Option<StateDigest>, MachineError> {
        let Self { point, contents: (count, _), .. } = *self;
        point.try_call("disk state_digest")?;
        let is_wrong = point.try_call("disk contents").is_err();
        Ok(Some(StateDigest::new(0, move |hasher| {
            point.try_call("disk scan")?;
            hasher.add(&(count, is_wrong))
        })))
    }
}
