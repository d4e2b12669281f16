//! The replica's system calls that differ between Linux and macOS. See also `electrode::internal::sys`.

mod alarm;
mod event_fd;
mod loopback;

pub(crate) use alarm::Alarm;
pub(crate) use event_fd::EventFd;
pub(crate) use loopback::loopback_ports;
pub(crate) use os::{allocate, lower_thread_priority, set_direct_io, sync_file_system, volatile_file_system};

/// Returns whether an operation has failed at the limit of a volume, of a quota or of a file's size.
pub(crate) fn is_out_of_space(error: &std::io::Error) -> bool {
    use std::io::ErrorKind::{FileTooLarge, QuotaExceeded, StorageFull};
    matches!(error.kind(), StorageFull | QuotaExceeded | FileTooLarge)
}

/// The host's memory in bytes.
pub(crate) fn physical_memory() -> Option<u64> {
    // SAFETY: `sysconf` has no preconditions.
    let read = |name| u64::try_from(unsafe { libc::sysconf(name) }).ok();
    read(libc::_SC_PHYS_PAGES)?.checked_mul(read(libc::_SC_PAGESIZE)?)
}

#[cfg(target_os = "linux")]
mod os {
    use std::fs::File;
    use std::io;

    use rustix::fs::{FallocateFlags, OFlags, fallocate, fcntl_setfl};

    /// Allocates blocks without changing the file's length.
    pub(crate) fn allocate(file: &File, range: std::ops::Range<u64>) -> io::Result<()> {
        let allocate = || fallocate(file, FallocateFlags::KEEP_SIZE, range.start, range.end - range.start);
        Ok(rustix::io::retry_on_intr(allocate)?)
    }

    pub(crate) fn lower_thread_priority() {
        const NICE: i32 = 10;
        let _ = rustix::process::setpriority_process(None, NICE);
    }

    /// Returns the name of the file system of `dir`, if that is in memory or is a container's own layer.
    pub(crate) fn volatile_file_system(dir: &std::path::Path) -> Option<&'static str> {
        const RAMFS_MAGIC: u32 = 0x8584_58f6;
        let known = [
            (libc::TMPFS_MAGIC as u32, "tmpfs"),
            (RAMFS_MAGIC, "ramfs"),
            (libc::OVERLAYFS_SUPER_MAGIC as u32, "overlay"),
        ];
        let found = rustix::fs::statfs(dir).ok()?.f_type as u32;
        known.into_iter().find_map(|(magic, name)| (magic == found).then_some(name))
    }

    /// Enables or disables direct I/O. Fails with `InvalidInput` if the file does not support it.
    pub(crate) fn set_direct_io(file: &File, direct: bool) -> io::Result<()> {
        if electrode::internal::sys::PORTABLE {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        Ok(fcntl_setfl(file, if direct { OFlags::DIRECT } else { OFlags::empty() })?)
    }

    pub(crate) fn sync_file_system(file: &File) -> io::Result<()> {
        Ok(rustix::fs::syncfs(file)?)
    }
}

#[cfg(target_os = "macos")]
mod os {
    use std::fs::File;
    use std::io;

    pub(crate) fn allocate(_: &File, _: std::ops::Range<u64>) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Lowers the thread's QoS class, because on macOS a nice value would apply to the whole process.
    pub(crate) fn lower_thread_priority() {
        // SAFETY: the call takes no pointers.
        unsafe { libc::pthread_set_qos_class_self_np(libc::qos_class_t::QOS_CLASS_UTILITY, 0) };
    }

    pub(crate) fn volatile_file_system(_: &std::path::Path) -> Option<&'static str> {
        None
    }

    pub(crate) fn set_direct_io(_: &File, _: bool) -> io::Result<()> {
        Err(io::ErrorKind::InvalidInput.into())
    }

    /// `sync_all` and `sync_data` use `F_FULLFSYNC`, which flushes the journal and the drive's cache.
    pub(crate) fn sync_file_system(file: &File) -> io::Result<()> {
        rustix::fs::sync();
        file.sync_all()
    }
}

/// Returns the free space of the volume of `dir`, whose statistics these are. Files on tmpfs also count against the memory limit.
pub(crate) fn free_bytes(dir: &std::path::Path, volume: &rustix::fs::StatVfs) -> u64 {
    let is_in_memory = volatile_file_system(dir) == Some("tmpfs");
    let memory =
        is_in_memory.then(|| crate::memory_limits::free_bytes(std::path::Path::new("/"), 0)).flatten();
    // The other half is for the state, whose copies grow meanwhile.
    volume
        .f_bavail
        .saturating_mul(volume.f_frsize)
        .min(memory.map_or(u64::MAX, |bytes| bytes.max(0) as u64 / 2))
}
