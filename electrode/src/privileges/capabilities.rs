//! Reports which of the required capabilities the calling thread has.

use std::fmt;
use std::fs;

use serde::Serialize;

use crate::privileges::{Capability, NEEDED, SYS_ADMIN};

/// The calling thread's effective capabilities. Capabilities held in a user namespace are listed too,
/// although they do not permit loading BPF programs. Only trying to load a program detects that case.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Capabilities {
    /// The names of the relevant capabilities that are held.
    pub held: Vec<&'static str>,
    /// The capabilities that the eBPF backend needs.
    pub needed: Vec<CapabilityStatus>,
    /// The names of the needed capabilities that are not held. CAP_SYS_ADMIN substitutes for all but CAP_NET_ADMIN.
    pub missing: Vec<&'static str>,
}

/// A required capability, and whether the thread holds it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct CapabilityStatus {
    /// The capability and its purpose.
    #[serde(flatten)]
    pub capability: Capability,
    /// Whether this thread has it.
    pub held: bool,
}

impl Capabilities {
    pub(crate) fn probe() -> Self {
        let status = fs::read_to_string("/proc/thread-self/status").unwrap_or_default();
        Self::from_mask(effective(&status).unwrap_or(0))
    }

    pub(crate) fn from_mask(effective: u64) -> Self {
        let has = |bit: u32| effective >> bit & 1 == 1;
        let mut held: Vec<_> = NEEDED.iter().filter(|c| has(c.number)).map(|c| c.name).collect();
        if has(SYS_ADMIN) {
            held.push("CAP_SYS_ADMIN");
        }
        let lacks = |c: &&Capability| !(has(c.number) || c.in_sys_admin && has(SYS_ADMIN));
        let missing = NEEDED.iter().filter(lacks).map(|c| c.name).collect();
        let needed =
            NEEDED.map(|capability| CapabilityStatus { capability, held: has(capability.number) }).to_vec();
        Self { held, needed, missing }
    }
}

impl fmt::Display for CapabilityStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let held = if self.held { "held" } else { "not held" };
        write!(f, "{} ({held}): {}", self.capability.name, self.capability.purpose)
    }
}

/// Parses the `CapEff` mask in the text of `/proc/<pid>/status`.
fn effective(status: &str) -> Option<u64> {
    let line = status.lines().find_map(|line| line.strip_prefix("CapEff:"))?;
    u64::from_str_radix(line.trim(), 16).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::privileges::{BPF, NET_ADMIN, PERFMON};

    #[test]
    fn cap_eff_is_parsed() {
        assert_eq!(effective("Name:\tx\nCapEff:\t000001ffffffffff\n"), Some(0x1ff_ffff_ffff));
        assert_eq!(effective("CapPrm:\t0000000000000001\n"), None);
        assert_eq!(effective("CapEff:\tzz\n"), None);
    }

    #[test]
    fn full_and_empty_sets() {
        assert!(Capabilities::from_mask(u64::MAX).missing.is_empty());
        let none = Capabilities::from_mask(0);
        assert!(none.held.is_empty());
        assert_eq!(none.missing.len(), 3);
    }

    #[test]
    fn sys_admin_substitutes_for_bpf_and_perfmon() {
        let old = Capabilities::from_mask(1 << SYS_ADMIN | NET_ADMIN.bit());
        assert!(old.missing.is_empty(), "{old:?}");
        let new = Capabilities::from_mask(BPF.bit() | PERFMON.bit() | NET_ADMIN.bit());
        assert!(new.missing.is_empty(), "{new:?}");
        assert_eq!(Capabilities::from_mask(1 << SYS_ADMIN).missing, ["CAP_NET_ADMIN"]);
        assert_eq!(Capabilities::from_mask(BPF.bit() | NET_ADMIN.bit()).missing, ["CAP_PERFMON"]);
    }
}
