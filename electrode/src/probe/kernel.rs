//! Reports the running kernel's version and BPF settings.

use std::fs;
use std::path::Path;

use serde::Serialize;

use super::trial::{self, Trial};
use crate::kernel_version::{TCX, parse_version, release};

/// The minimum kernel version for the fast path, which needs BPF compare-and-swap, `bpf_xdp_load_bytes` and BPF links.
pub const MIN_KERNEL_VERSION: (u32, u32) = (6, 1);
/// The running kernel.
#[derive(Clone, Debug, Serialize)]
pub struct Kernel {
    /// The release string, as printed by `uname -r`.
    pub release: String,
    /// The major and minor version, or `None` if the release could not be parsed.
    pub version: Option<(u32, u32)>,
    /// Whether the version is at least [`MIN_KERNEL_VERSION`].
    pub new_enough: bool,
    /// Whether one ingress program can preempt another on the same CPU, which rules out the fast path (F4).
    pub preempts_programs: bool,
    /// How TC programs are attached: `tcx` or `clsact`.
    pub tc: &'static str,
    /// Whether the kernel has BTF. The programs do not need it, but debugging tools do.
    pub btf: bool,
    /// The sysctl `net.core.bpf_jit_enable`, or `None` if it is not readable.
    pub jit: Option<u32>,
    /// The sysctl `kernel.unprivileged_bpf_disabled`, or `None` if it is not readable.
    pub unprivileged_bpf_disabled: Option<u32>,
    /// RLIMIT_MEMLOCK in bytes, or `None` if unlimited. Since Linux 5.11, the limit does not apply to BPF maps.
    pub memlock_bytes: Option<u64>,
    /// The result of trying to load a trivial BPF program.
    pub trial: Trial,
}

impl Kernel {
    pub(super) fn probe() -> Self {
        let release = release();
        let version = parse_version(&release);
        Self {
            version,
            new_enough: version.is_some_and(|v| v >= MIN_KERNEL_VERSION),
            preempts_programs: preempts_programs(
                version,
                &fs::read_to_string("/proc/sys/kernel/version").unwrap_or_default(),
            ),
            tc: if version.is_some_and(|v| v >= TCX) { "tcx" } else { "clsact" },
            btf: Path::new("/sys/kernel/btf/vmlinux").exists(),
            jit: read_number("/proc/sys/net/core/bpf_jit_enable"),
            unprivileged_bpf_disabled: read_number("/proc/sys/kernel/unprivileged_bpf_disabled"),
            memlock_bytes: memlock_bytes(),
            trial: trial::load(),
            release,
        }
    }

    /// Returns the report's labels and texts.
    pub(super) fn lines(&self) -> Vec<(&'static str, String)> {
        let min_version = format!("{}.{}", MIN_KERNEL_VERSION.0, MIN_KERNEL_VERSION.1);
        let version = match (self.version, self.new_enough) {
            (None, _) => format!("{}: unrecognised version; {min_version} or later is needed", self.release),
            (_, false) => format!("{}: too old, {min_version} or later is needed", self.release),
            (_, true) => format!("{} ({min_version} or later is needed)", self.release),
        };
        let tc = match self.tc {
            "tcx" => "tcx links, which detach when their process exits".to_owned(),
            _ => "clsact filters, because tcx needs 6.6; after a crash the gate lease disables them and \
                 `elecctl detach` removes them"
                .to_owned(),
        };
        let jit = match self.jit {
            Some(0) => "off: programs are interpreted and slow; `sysctl net.core.bpf_jit_enable=1`".into(),
            Some(_) => "on".into(),
            None => "not readable here (needs root in the initial network namespace)".into(),
        };
        let unprivileged = match self.unprivileged_bpf_disabled {
            Some(0) => "allowed, but these programs always need capabilities",
            Some(_) => "disabled, so capabilities are required",
            None => "not readable here",
        };
        let memlock = match self.memlock_bytes {
            None => "unlimited".to_owned(),
            Some(bytes) => {
                format!("{} KiB, which has not applied to BPF maps since Linux 5.11", bytes / 1024)
            }
        };
        let btf =
            if self.btf { "present" } else { "absent; the programs do not need it, but other tools may" };
        vec![
            ("kernel", version),
            ("TC programs", tc),
            ("trial program", self.trial.to_string()),
            ("JIT", jit),
            ("kernel BTF", btf.to_owned()),
            ("unprivileged BPF", unprivileged.to_owned()),
            ("memlock limit", memlock),
        ]
    }
}

/// Before Linux 6.18, PREEMPT_RT still ran the softirq code of one CPU under a lock. `build` is the output of `uname -v`.
fn preempts_programs(version: Option<(u32, u32)>, build: &str) -> bool {
    version >= Some((6, 18)) && build.split_whitespace().any(|word| word == "PREEMPT_RT")
}

fn read_number(path: &str) -> Option<u32> {
    fs::read_to_string(path).ok()?.trim().parse().ok()
}

fn memlock_bytes() -> Option<u64> {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: the pointer refers to a valid `rlimit`.
    let result = unsafe { libc::getrlimit(libc::RLIMIT_MEMLOCK, &raw mut limit) };
    (result == 0 && limit.rlim_cur != libc::RLIM_INFINITY).then_some(limit.rlim_cur)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_recent_realtime_kernels_preempt_programs() {
        let realtime = "#1 SMP PREEMPT_RT Debian 6.18.15-1 (2026-03-01)\n";
        assert!(preempts_programs(Some((6, 18)), realtime) && preempts_programs(Some((7, 0)), realtime));
        assert!(!preempts_programs(Some((6, 12)), realtime));
        assert!(!preempts_programs(Some((7, 3)), "#1 SMP PREEMPT_DYNAMIC"));
    }

    #[test]
    fn release_strings_are_parsed() {
        for (release, version) in [
            ("6.1.0-18-amd64", Some((6, 1))),
            ("6.18.44-fc-v657", Some((6, 18))),
            ("7.3-rc2", Some((7, 3))),
            ("5.10.0+", Some((5, 10))),
            ("10.0", Some((10, 0))),
            ("", None),
            ("linux", None),
            ("6.x", None),
        ] {
            assert_eq!(parse_version(release), version, "{release}");
        }
    }
}
