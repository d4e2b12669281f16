//! A simulated host that can lose power. It has its own ext4 image, BPF file system and boot ID, and needs root.

use std::fs::{self, File};
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::harness::succeed;

/// `EXT4_IOC_SHUTDOWN`, and its flag that discards the journal and all dirty pages.
const SHUTDOWN: libc::c_ulong = 0x8004_587d;
const NO_LOG_FLUSH: u32 = 2;

/// Moves this thread and its future children into new mount and network namespaces, so that no mount or
/// firewall rule outlives the test.
pub fn enter_namespaces() {
    // SAFETY: `unshare` takes only flags, and no pointers.
    assert_eq!(unsafe { libc::unshare(libc::CLONE_NEWNS | libc::CLONE_NEWNET) }, 0);
    succeed(Command::new("ip").args(["link", "set", "lo", "up"]));
    succeed(Command::new("mount").args(["--make-rprivate", "/"]));
}

pub struct Host {
    dir: PathBuf,
    /// Whether the next mount uses `data=journal`. ext4 then buffers direct writes too, so a power cut loses them
    /// unless they were synced. Otherwise they reach the image at once, as on a disk without a volatile cache.
    pub journals_data: bool,
}

impl Host {
    pub fn new(dir: PathBuf) -> Self {
        fs::create_dir_all(dir.join("disk")).unwrap();
        fs::create_dir(dir.join("bpf")).unwrap();
        File::create(dir.join("image")).unwrap().set_len(1 << 30).unwrap();
        succeed(
            Command::new("mkfs.ext4")
                .args(["-q", "-E", "lazy_journal_init=1", "-m", "5"])
                .arg(dir.join("image")),
        );
        let host = Self { dir, journals_data: false };
        host.boot();
        host
    }

    pub fn disk(&self) -> PathBuf {
        self.dir.join("disk")
    }

    pub fn pin_dir(&self) -> PathBuf {
        self.dir.join("bpf/electrode")
    }

    pub fn has_pinned_log(&self) -> bool {
        fs::read_dir(self.pin_dir()).is_ok_and(|mut pins| pins.next().is_some())
    }

    /// A command that sees this host's boot ID.
    pub fn command(&self, program: &Path) -> Command {
        let mut command = Command::new("unshare");
        command.args([
            "--mount",
            "sh",
            "-c",
            r#"mount --bind "$0" /proc/sys/kernel/random/boot_id && exec "$@""#,
        ]);
        command.arg(self.dir.join("boot_id")).arg(program);
        command
    }

    /// Shuts the file system down, so that no further write reaches the image.
    pub fn cut_power(&self) {
        let disk = File::open(self.disk()).unwrap();
        assert_ne!(
            disk.metadata().unwrap().dev(),
            self.dir.metadata().unwrap().dev(),
            "the image is not mounted"
        );
        // SAFETY: the descriptor is open, and the pointer refers to the `u32` that this ioctl reads.
        assert_eq!(unsafe { libc::ioctl(disk.as_raw_fd(), SHUTDOWN, std::ptr::from_ref(&NO_LOG_FLUSH)) }, 0);
    }

    /// Simulates a reboot. This mounts a copy of the image, because the original is still mounted in the
    /// namespaces of other hosts' processes.
    pub fn reboot(&self) {
        let (image, copy) = (self.dir.join("image"), self.dir.join("copy"));
        succeed(Command::new("cp").arg("--sparse=always").args([&image, &copy]));
        succeed(Command::new("umount").arg("--lazy").args([self.disk(), self.dir.join("bpf")]));
        fs::rename(copy, image).unwrap();
        self.boot();
    }

    /// Mounts the image again, without a reboot. No replica may be running.
    pub fn mount_again(&self) {
        succeed(Command::new("umount").arg(self.disk()));
        self.mount();
    }

    /// Moves the image into a pool that allocates free blocks only when they are written. No replica may be running.
    pub fn move_to_thin_pool(&self) {
        let (image, pool) = (self.dir.join("image"), self.dir.join("pool"));
        succeed(Command::new("umount").arg(self.disk()));
        fs::create_dir(&pool).unwrap();
        succeed(Command::new("mount").args(["-t", "tmpfs", "-o", "size=2g", "pool"]).arg(&pool));
        succeed(Command::new("cp").arg("--sparse=never").args([&image, &pool]));
        fs::remove_file(&image).and_then(|()| std::os::unix::fs::symlink(pool.join("image"), image)).unwrap();
        self.mount();
        succeed(Command::new("fstrim").arg(self.disk()));
    }

    /// Runs `action` while the thin pool is full, so that only writes to allocated blocks succeed.
    pub fn with_full_pool(&self, action: impl FnOnce()) {
        let pool = self.dir.join("pool");
        let resize =
            |bytes: u64| succeed(Command::new("mount").arg(format!("-oremount,size={bytes}")).arg(&pool));
        resize(fs::metadata(pool.join("image")).unwrap().blocks() * 512);
        action();
        resize(2 << 30);
    }

    /// Fills the volume with a file until only `bytes` are free for the replica.
    pub fn leave_free(&self, bytes: u64) {
        let stat = rustix::fs::statvfs(self.disk()).unwrap();
        let (filler, length) =
            (File::create(self.disk().join("filler")).unwrap(), stat.f_bavail * stat.f_frsize - bytes);
        rustix::fs::fallocate(filler, rustix::fs::FallocateFlags::empty(), 0, length).unwrap();
    }

    /// Also fills root's share of the volume, so that the replica does not get back what it frees.
    pub fn overfill(&self) {
        let filler = File::create(self.disk().join("filler")).unwrap();
        let error =
            rustix::fs::fallocate(filler, rustix::fs::FallocateFlags::empty(), 0, 1 << 30).unwrap_err();
        assert_eq!(error, rustix::io::Errno::NOSPC);
    }

    /// Runs `action` while every write to the volume hangs.
    pub fn with_frozen_volume<T>(&self, action: impl FnOnce() -> T) -> T {
        succeed(Command::new("fsfreeze").arg("--freeze").arg(self.disk()));
        let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(action));
        succeed(Command::new("fsfreeze").arg("--unfreeze").arg(self.disk()));
        result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }

    pub fn remount(&self, option: &str) {
        succeed(Command::new("mount").args(["-o", &format!("remount,bind,{option}")]).arg(self.disk()));
    }

    fn boot(&self) {
        fs::write(self.dir.join("boot_id"), fastrand::u64(..).to_string()).unwrap();
        succeed(Command::new("mount").args(["-t", "bpf", "bpf"]).arg(self.dir.join("bpf")));
        self.mount();
    }

    fn mount(&self) {
        succeed(
            Command::new("mount")
                // Root's share goes to another user, so that the replicas are treated like any ordinary user.
                .args(["-o", "loop,noinit_itable,resuid=1,resgid=1"])
                .args(self.journals_data.then_some("-odata=journal"))
                .arg(self.dir.join("image"))
                .arg(self.disk()),
        );
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        let _ = Command::new("umount")
            .args(["--lazy", "--quiet"])
            .args(["disk", "bpf", "pool"].map(|name| self.dir.join(name)))
            .output();
    }
}
