//! The kernel's log, where it outlives the process: its maps have names on a BPF file system, under which the next life finds
//! what the last one had not taken yet.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering, fence};
use std::time::{Duration, Instant};

use libbpf_rs::MapHandle;

use super::grace::Grace;
use super::memory::{Control, KeySlots, Slots};
use super::object::failed;
use super::{BUSY_PATIENCE, Ebpf};
use crate::auth::Cipher;
use crate::backend::Logged;
use crate::backend::shared::{self, At, Log, Slot};
use crate::error::{Error, Result};
use crate::types::{OpNumber, View};

/// Names of the two maps. They change with the layout of what is in them: a log that another release wrote is none.
const CONTROL: &str = "control-1";
const SLOTS: &str = "slots-1";
/// E2: the keys, if there are any. The key file may have changed by the time that the log is read.
const KEYS: &str = "keys-1";

/// The directory of a log that is in use, locked for as long.
pub(crate) struct Pinned(#[expect(dead_code, reason = "the lock is what counts")] File);

/// What the last life left.
struct Left {
    control: Control,
    slots: Slots,
}

impl Log for Left {
    type Word = AtomicU64;

    fn word(&self, at: At) -> &AtomicU64 {
        self.control.word(at)
    }

    fn slot<R>(&self, first: OpNumber, read: impl FnOnce(Slot<'_>) -> R) -> R {
        read(self.slots.read(first.0))
    }

    fn fence(&self) {
        fence(Ordering::SeqCst);
    }
}

impl Ebpf {
    /// Gives the log its names. The gate has not been open yet.
    pub(super) fn pin(&mut self, dir: &Path) -> Result<()> {
        remove(dir)?;
        create(dir)?;
        let lock = lock(dir, libc::LOCK_EX).map_err(|e| unavailable(dir, &e.to_string()))?;
        if self.keys.is_some() {
            self.key_slots.pin(&dir.join(KEYS)).map_err(|e| failed("pin the keys", &e))?;
        }
        let pinned = self.slots.pin(&dir.join(SLOTS)).and_then(|()| self.control.pin(&dir.join(CONTROL)));
        pinned.map_err(|e| failed("pin the log", &e))?;
        self.pinned = Some(Pinned(lock));
        Ok(())
    }

    /// Freezes a pinned log, and returns whether the next process may need the keys to read it.
    pub(super) fn leaves_unreleased_ops(&self) -> bool {
        self.pinned.is_some() && {
            shared::freeze(self);
            self.gate().op.0 > self.control.released().load(Ordering::Acquire)
        }
    }
}

fn create(dir: &Path) -> Result<()> {
    fs::create_dir_all(dir).map_err(|e| unavailable(dir, &e.to_string()))?;
    if !is_bpf(dir) {
        // What was made is in the way of whoever mounts one there.
        let _ = fs::remove_dir(dir);
        return Err(unavailable(dir, "no BPF file system is mounted there"));
    }
    Ok(())
}

/// Checks that `dir` can be created on a BPF file system.
pub(crate) fn check(dir: &Path) -> Result<()> {
    create(dir)?;
    // This fails, as it should, if the directory holds a log.
    let _ = fs::remove_dir(dir);
    Ok(())
}

fn unavailable(dir: &Path, reason: &str) -> Error {
    Error::Unavailable {
        reason: format!("the log cannot be pinned in {}: {reason}", dir.display()),
        hint: "run `mount -t bpf bpf /sys/fs/bpf` on the host, and give the replica's user write access. In a container, \
               bind-mount the host's /sys/fs/bpf: a BPF file system mounted inside the container loses the log when the container exits"
            .into(),
    }
}

pub(crate) fn is_bpf(dir: &Path) -> bool {
    const BPF_FS_MAGIC: u32 = 0xcafe_4a11;
    let Ok(path) = std::ffi::CString::new(dir.as_os_str().as_bytes()) else { return false };
    // SAFETY: plain integers, for which zero is a value.
    let mut stat: libc::statfs = unsafe { std::mem::zeroed() };
    // SAFETY: a path that ends with zero, and room for the answer.
    unsafe { libc::statfs(path.as_ptr(), &raw mut stat) == 0 && stat.f_type as u32 == BPF_FS_MAGIC }
}

/// The kernel gives it up with the process, however that dies.
fn lock(dir: &Path, how: libc::c_int) -> io::Result<File> {
    let file = File::open(dir)?;
    // SAFETY: an open descriptor.
    let locked = unsafe { libc::flock(file.as_raw_fd(), how) };
    if locked == 0 { Ok(file) } else { Err(io::Error::last_os_error()) }
}

/// Whether a process has this log now, or may have it. Asking keeps one that is just about to take it waiting, and no longer than that.
pub(crate) fn is_in_use(dir: &Path) -> bool {
    lock(dir, libc::LOCK_SH | libc::LOCK_NB).is_err()
}

/// Hands over what the last life logged in `view` after `from`. Its programs log no more when this returns. False if nothing is
/// there that could say what it logged.
pub(crate) fn take(dir: &Path, from: OpNumber, view: View, sink: &mut dyn FnMut(Logged<'_>)) -> Result<bool> {
    // Who may not look does not know.
    if !dir.join(CONTROL).try_exists().map_err(Error::io("looking for the pinned log"))? {
        return Ok(false);
    }
    let map =
        |name| MapHandle::from_pinned_path(dir.join(name)).map_err(|e| failed("open the pinned log", &e));
    let left = Left { control: Control::new(map(CONTROL)?)?, slots: Slots::new(map(SLOTS)?)? };
    shared::freeze(&left);
    let since = Instant::now();
    let wait = || {
        std::thread::sleep(Duration::from_micros(10));
        since.elapsed() <= BUSY_PATIENCE
    };
    shared::await_writers(&left, wait, || Grace::new()?.period())?;
    let gate = shared::gate(&left);
    if gate.op <= from {
        return Ok(true);
    }
    let (epoch, first, of) = left.slot(from.next(), |slot| (slot.epoch, slot.batch.first, slot.batch.view));
    if of != view {
        // All of it was taken before the replica left that view, and in the next one less of it counts.
        return Ok(true);
    }
    if epoch != u64::from(gate.epoch.0) || first != from.next() {
        return Ok(false);
    }
    let has_keys = dir.join(KEYS).try_exists().map_err(Error::io("looking for the pinned keys"))?;
    let keys = has_keys.then(|| KeySlots::new(map(KEYS)?)).transpose()?;
    let ciphers = [0, 1].map(|slot| keys.as_ref()?.cipher(slot));
    let (mut is_readable, mut plaintext) = (true, Vec::new());
    shared::drain(&left, from, &mut |logged| {
        let is_encrypted = has_keys && logged.leader_epoch.marks_encrypted();
        let decrypts =
            |cipher: &Cipher| cipher.decrypt_prepare(logged.position(), logged.payload, &mut plaintext);
        is_readable &= !is_encrypted || ciphers.iter().flatten().any(decrypts);
        if is_readable {
            sink(if is_encrypted { Logged { payload: &plaintext, ..logged } } else { logged });
        }
    });
    Ok(is_readable)
}

/// Takes the log's names away, and with them the log once no process has it.
pub(crate) fn remove(dir: &Path) -> Result<()> {
    let remove = || -> io::Result<()> {
        for entry in fs::read_dir(dir)? {
            fs::remove_file(entry?.path())?;
        }
        fs::remove_dir(dir)
    };
    match remove() {
        Err(e) if e.kind() != io::ErrorKind::NotFound => Err(Error::io("removing a pinned log")(e)),
        _ => Ok(()),
    }
}
