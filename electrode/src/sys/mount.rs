//! Identifies one mount of a volume. A volume that fails or is detached can lose unsynced writes without a reboot (D12).

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustix::fs::{AtFlags, StatxFlags, fstatfs, major, minor, statx};

/// `STATX_MNT_ID_UNIQUE`, from Linux 6.8. Older kernels return an ID that they may reuse.
const UNIQUE_MOUNT_ID: StatxFlags = StatxFlags::from_bits_retain(0x4000);

/// Returns a value that changes when the file system of `dir` is mounted again.
pub fn mount_id(dir: &File) -> io::Result<String> {
    // tmpfs has no device that could fail, and an overlay hides its device.
    if [libc::TMPFS_MAGIC, libc::OVERLAYFS_SUPER_MAGIC].contains(&(fstatfs(dir)?.f_type as _)) {
        return Ok(String::new());
    }
    let device = dir.metadata()?.dev();
    // Fall back on the kernel's mount ID. That also changes with each bind mount, so a replica in a killed
    // container then recovers as it would after a power loss.
    let kernel_id = || Some(statx(dir, "", AtFlags::EMPTY_PATH, UNIQUE_MOUNT_ID).ok()?.stx_mnt_id);
    Ok(format!("{device:x}-{:x}", sysfs_inode(device).or_else(kernel_id).unwrap_or(0)))
}

/// Identifies a mounted ext4, XFS or F2FS file system by the inode of its sysfs directory. That directory
/// exists while the file system is mounted anywhere, and sysfs never reuses inode numbers.
fn sysfs_inode(device: u64) -> Option<u64> {
    let link = fs::read_link(format!("/sys/dev/block/{}:{}", major(device), minor(device))).ok()?;
    let entry = |kind| Path::new("/sys/fs").join(kind).join(link.file_name()?).metadata().ok();
    ["ext4", "xfs", "f2fs"].into_iter().find_map(entry).map(|entry| entry.ino())
}
