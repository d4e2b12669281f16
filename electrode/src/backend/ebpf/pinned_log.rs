//! The pinned log: the kernel log's maps on a BPF file system, from which the next incarnation reads the ops
//! that were not drained.

use std::fs::{self, File};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering, fence};
use std::time::{Duration, Instant};

use libbpf_rs::MapHandle;

use super::grace::GracePeriod;
use super::memory::{Control, KeySlots, Slots};
use super::object::load_error;
use super::{BUSY_TIMEOUT, Ebpf};
use crate::auth::Cipher;
use crate::backend::Logged;
use crate::backend::shared::{self, Log, Slot, WordId};
use crate::error::{Error, Result};
use crate::types::{OpNumber, View};

/// File names of the pinned maps. The suffix changes with the layout, so that an incompatible log is ignored.
const CONTROL: &str = "control-1";
const SLOTS: &str = "slots-1";
/// File name of the pinned key map. The keys are pinned with the log, because the key file may change before
/// the log is read (E2).
const KEYS: &str = "keys-1";

/// The lock on the directory of a pinned log that is in use.
pub(crate) struct PinLock(#[expect(dead_code, reason = "held for its lock")] File);

/// The log of the previous incarnation.
struct PreviousLog {
    control: Control,
    slots: Slots,
}

impl Log for PreviousLog {
    type Word = AtomicU64;

    fn word(&self, id: WordId) -> &AtomicU64 {
        self.control.word(id)
    }

    fn slot<R>(&self, first: OpNumber, read: impl FnOnce(Slot<'_>) -> R) -> R {
        read(self.slots.read(first.0))
    }

    fn fence(&self) {
        fence(Ordering::SeqCst);
    }
}

impl Ebpf {
    /// Pins the log in `dir`. Call this before the programs are first enabled.
    pub(super) fn pin(&mut self, dir: &Path) -> Result<()> {
        remove(dir)?;
        create(dir)?;
        let lock = lock(dir).map_err(|e| unavailable(dir, &e.to_string()))?;
        if self.keys.is_some() {
            self.key_slots.pin(&dir.join(KEYS)).map_err(|e| load_error("pin the keys", &e))?;
        }
        let pinned = self.slots.pin(&dir.join(SLOTS)).and_then(|()| self.control.pin(&dir.join(CONTROL)));
        pinned.map_err(|e| load_error("pin the log", &e))?;
        self.pinned = Some(PinLock(lock));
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
    if !is_bpffs(dir) {
        // Leave no stray directory below the future mount point.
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

pub(crate) fn is_bpffs(dir: &Path) -> bool {
    const BPF_FS_MAGIC: u32 = 0xcafe_4a11;
    let Ok(path) = std::ffi::CString::new(dir.as_os_str().as_bytes()) else { return false };
    // SAFETY: the struct consists of integers, for which zero is valid.
    let mut stat: libc::statfs = unsafe { std::mem::zeroed() };
    // SAFETY: the path is NUL-terminated, and `stat` is writable.
    unsafe { libc::statfs(path.as_ptr(), &raw mut stat) == 0 && stat.f_type as u32 == BPF_FS_MAGIC }
}

/// Takes an `flock`, which the kernel releases however the process exits.
fn lock(dir: &Path) -> io::Result<File> {
    let file = File::open(dir)?;
    file.lock()?;
    Ok(file)
}

/// Returns whether a process may be using this log. The check briefly delays a process that is about to lock it.
pub(crate) fn is_in_use(dir: &Path) -> bool {
    !File::open(dir).is_ok_and(|file| file.try_lock_shared().is_ok())
}

/// Freezes the previous incarnation's log, and passes its batches of `view` after `from` to `sink`. Returns
/// `false` if the log is missing or unreadable.
pub(crate) fn take(dir: &Path, from: OpNumber, view: View, sink: &mut dyn FnMut(Logged<'_>)) -> Result<bool> {
    // A permission error must not be mistaken for a missing log.
    if !dir.join(CONTROL).try_exists().map_err(Error::io("looking for the pinned log"))? {
        return Ok(false);
    }
    let map =
        |name| MapHandle::from_pinned_path(dir.join(name)).map_err(|e| load_error("open the pinned log", &e));
    let previous = PreviousLog { control: Control::new(map(CONTROL)?)?, slots: Slots::new(map(SLOTS)?)? };
    shared::freeze(&previous);
    let start = Instant::now();
    let wait = || {
        std::thread::sleep(Duration::from_micros(10));
        start.elapsed() <= BUSY_TIMEOUT
    };
    shared::await_writers(&previous, wait, || GracePeriod::new()?.wait())?;
    let gate = shared::gate(&previous);
    if gate.op <= from {
        return Ok(true);
    }
    let (epoch, first, slot_view) =
        previous.slot(from.next(), |slot| (slot.epoch, slot.batch.first, slot.batch.view));
    if slot_view != view {
        // The slot is from an earlier view. The replica drained the log before it left that view, and may
        // since have truncated those ops.
        return Ok(true);
    }
    if epoch != u64::from(gate.epoch.0) || first != from.next() {
        return Ok(false);
    }
    let has_keys = dir.join(KEYS).try_exists().map_err(Error::io("looking for the pinned keys"))?;
    let keys = has_keys.then(|| KeySlots::new(map(KEYS)?)).transpose()?;
    let ciphers = [0, 1].map(|slot| keys.as_ref()?.cipher(slot));
    let (mut is_readable, mut plaintext) = (true, Vec::new());
    shared::drain(&previous, from, &mut |logged| {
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

/// Unpins the log. The kernel frees it once no process has it open.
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
