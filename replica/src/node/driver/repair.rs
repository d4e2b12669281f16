//! Starts the repair of a state that is known to differ, once the files that it replaces have been kept (H3).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, TryRecvError, channel};
use std::thread::{self, JoinHandle};

use super::Driver;
use crate::ambient;
use crate::storage::files::Files;
use crate::storage::{StorageError, replaced};
use crate::util::REPLACED;

/// The thread that copies the files.
pub(super) struct Copying {
    result: Receiver<Result<bool, String>>,
    thread: Option<JoinHandle<()>>,
    is_cancelled: Arc<AtomicBool>,
}

impl Drop for Copying {
    /// Waits for the thread, because that keeps the directory locked.
    fn drop(&mut self) {
        self.is_cancelled.store(true, Ordering::Relaxed);
        // The panic hook has already reported any panic of the thread.
        self.thread.take().into_iter().for_each(|thread| _ = thread.join());
    }
}

impl Driver {
    #[inline]
    pub(super) fn poll_repair(&mut self) {
        if self.replica.is_repair_due() {
            if self.has_kept_files() {
                self.replica.start_repair();
            }
        } else if let Some(copying) = &self.copying {
            // The files may change from now on.
            copying.is_cancelled.store(true, Ordering::Relaxed);
            self.has_kept_files();
        }
    }

    /// Returns whether the attempt to keep the files has ended.
    #[cold]
    fn has_kept_files(&mut self) -> bool {
        let has_state_files = self.replica.config().durable || self.persistence.state_dirs.is_some();
        let Some(volume) = self.volume.as_ref().filter(|_| has_state_files) else { return true };
        let Some(copying) = &self.copying else {
            if !self.persistence.status.has_obsolete_files {
                self.start_copying();
            }
            return false;
        };
        let result = match copying.result.try_recv() {
            Err(TryRecvError::Empty) => return false,
            result => result.unwrap_or_else(|_| Err("its thread has failed".into())),
        };
        let (dir, was_cancelled) = (volume.files.path(""), copying.is_cancelled.load(Ordering::Relaxed));
        self.copying = None;
        match result {
            Err(_) if was_cancelled => return false,
            Ok(true) => self.events.alarm(&format!(
                "the files that the repair replaces are kept as {}. Delete them once you have checked the data",
                dir.join(format!("*{REPLACED}")).display()
            )),
            Ok(false) => {}
            Err(cause) => self.events.alarm(&format!("the repair cannot keep the files that it replaces: {cause}")),
        }
        true
    }

    fn start_copying(&mut self) {
        let Some(volume) = &self.volume else { return };
        let (files, spare_bytes, state_dirs) =
            (Arc::clone(&volume.files), volume.needed_bytes, self.persistence.state_dirs.clone());
        let ((sender, result), is_cancelled) = (channel(), Arc::<AtomicBool>::default());
        let flag = Arc::clone(&is_cancelled);
        let keep = move || {
            let is_first = replaced::keep(&*files, spare_bytes, &flag)?;
            if let Some(dirs) = state_dirs.filter(|_| is_first) {
                dirs.keep_when_replaced().map_err(StorageError::io("writing", files.path("")))?;
            }
            Ok(is_first)
        };
        let run = move || _ = sender.send(keep().map_err(|error: StorageError| error.to_string()));
        // If the thread does not start, its closed channel reports that.
        let thread =
            ambient::spawn(thread::Builder::new().name("keep-files".into()), || (), run).ok().flatten();
        self.copying = Some(Copying { result, thread, is_cancelled });
    }
}
