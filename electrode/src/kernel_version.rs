//! The running kernel's version.

use std::fs;

/// The first kernel version with tcx links. On older kernels, TC programs attach as filters on a clsact qdisc.
pub const TCX: (u32, u32) = (6, 6);

pub(crate) fn release() -> String {
    fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default().trim().to_owned()
}

/// Returns the running kernel's major and minor version.
pub fn kernel_version() -> Option<(u32, u32)> {
    parse_version(&release())
}

/// Parses the major and minor version from a release string such as `6.1.0-18-amd64` or `6.18-rc1`.
pub(crate) fn parse_version(release: &str) -> Option<(u32, u32)> {
    let (major, rest) = release.split_once('.')?;
    let digits = rest.find(|c: char| !c.is_ascii_digit()).unwrap_or(rest.len());
    Some((major.parse().ok()?, rest[..digits].parse().ok()?))
}

/// Returns whether the running kernel has tcx links.
#[cfg(ebpf)]
pub(crate) fn has_tcx() -> bool {
    kernel_version() >= Some(TCX)
}
