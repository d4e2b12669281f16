//! Attaching and reattaching an endpoint's programs.

use std::os::fd::{AsFd, AsRawFd, OwnedFd};

use crate::attach::{self, Attached};
use crate::backend::Reattached;
use crate::config::{Hook, TcMechanism};
use crate::error::Result;
use crate::net::{Direction, Interface};

/// The attached programs. Dropping this detaches them.
pub(super) struct Hooks {
    // Dropped first, so that the clsact qdisc is empty, and can be removed, once the ingress filter is detached.
    egress: Option<Attached>,
    ingress: Option<Attached>,
    pub(super) interface: Interface,
    tc: TcMechanism,
    /// The ingress hook; never `Auto`.
    pub(super) hook: Hook,
    rx: OwnedFd,
    /// The egress program, if broadcasts are offloaded.
    tx: Option<OwnedFd>,
}

impl Hooks {
    pub(super) fn attach(
        requested: Hook,
        interface: &Interface,
        [rx_tc, rx_xdp]: [OwnedFd; 2],
        tx: Option<OwnedFd>,
        tc: TcMechanism,
    ) -> Result<Self> {
        let (hook, rx) = match requested {
            Hook::Auto | Hook::Tc => (Hook::Tc, rx_tc),
            Hook::Xdp | Hook::XdpGeneric => (requested, rx_xdp),
        };
        let mut hooks = Self { egress: None, ingress: None, interface: interface.clone(), tc, hook, rx, tx };
        hooks.attach_to(interface.clone(), [true; 2])?;
        Ok(hooks)
    }

    fn attach_egress(&self, to: &Interface) -> Result<Option<Attached>> {
        let attach = |tx: &OwnedFd| attach::tc(tx.as_fd(), to.index, Direction::Egress, self.tc);
        self.tx.as_ref().map(attach).transpose()
    }

    pub(super) fn egress_ifindex(&self) -> Option<u32> {
        self.egress.as_ref().map(|_| self.interface.index)
    }

    /// Returns the programs' run count and run time in nanoseconds. The kernel counts while `kernel.bpf_stats_enabled` is 1.
    pub(super) fn run_stats(&self) -> (u64, u64) {
        let mut total = (0, 0);
        for program in [&self.rx].into_iter().chain(&self.tx) {
            let info = std::fs::read_to_string(format!("/proc/self/fdinfo/{}", program.as_raw_fd()));
            let info = info.unwrap_or_default();
            let number = |name: &str| {
                let value = info.lines().find_map(|line| line.strip_prefix(name));
                value.and_then(|value| value.trim().parse::<u64>().ok()).unwrap_or(0)
            };
            total = (total.0 + number("run_cnt:"), total.1 + number("run_time_ns:"));
        }
        total
    }

    /// Reattaches the programs if they were detached or the address moved to another interface. This works
    /// only with BPF links, because adding a clsact filter needs privileges.
    pub(super) fn reattach(&mut self, find_interface: &dyn Fn() -> Result<Interface>) -> Option<Reattached> {
        let is_gone = |attached: &Option<Attached>| attached.as_ref().is_none_or(Attached::is_detached);
        let mut detached = [is_gone(&self.ingress), self.tx.is_some() && is_gone(&self.egress)];
        let name = &self.interface.name;
        // An address on `lo` resolves to `lo` itself while the routes to the peers are withdrawn.
        let find_usable = || find_interface().ok().filter(|found| found.ethernet && !found.is_host_local());
        let reason = if detached == [false; 2] {
            let current = find_usable().filter(|current| current.index != self.interface.index)?;
            detached = [true, self.tx.is_some()];
            format!("this replica's address moved to {} from {name}", current.name)
        } else if !self.interface.exists() {
            format!("{name} was removed or re-created, which detached the eBPF programs")
        } else {
            format!("another process detached the eBPF programs from {name}")
        };
        let restart_hint =
            |detail: &str| format!("{reason}; restart this replica to reattach the programs{detail}");
        if self.tc == TcMechanism::Clsact {
            return Some(Reattached { reason: restart_hint(""), to: None });
        }
        // An interface that was removed may come back.
        let interface = find_usable()?;
        Some(match self.attach_to(interface, detached) {
            Ok(()) => Reattached {
                reason: format!("{reason}; the programs were reattached"),
                to: Some(self.interface.clone()),
            },
            Err(error) => Reattached { reason: restart_hint(&format!(" ({error})")), to: None },
        })
    }

    fn attach_to(&mut self, interface: Interface, [ingress, egress]: [bool; 2]) -> Result<()> {
        if ingress {
            self.ingress = Some(match self.hook {
                Hook::Tc => attach::tc(self.rx.as_fd(), interface.index, Direction::Ingress, self.tc)?,
                hook => attach::xdp(self.rx.as_fd(), interface.index, hook == Hook::XdpGeneric)?,
            });
        }
        if egress {
            self.egress = self.attach_egress(&interface)?;
        }
        self.interface = interface;
        Ok(())
    }
}
