//! Where an endpoint's programs are: attached, looked after, attached again.

use std::mem;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};

use crate::attach::{self, Attached};
use crate::backend::Reattached;
use crate::config::{Hook, TcMechanism};
use crate::error::Result;
use crate::net::{Direction, Interface};

/// The programs on their interface; dropping this takes them off.
pub(super) struct Hooks {
    // Dropped first: the ingress filter, which came first, takes the empty clsact qdisc along.
    egress: Option<Attached>,
    ingress: Option<Attached>,
    interface: Interface,
    tc: TcMechanism,
    /// Where packets come in, and why not elsewhere.
    pub(super) hook: Hook,
    pub(super) note: Option<String>,
    rx: OwnedFd,
    /// Where `auto` took XDP: the one for TC, and the one for XDP once it has left.
    rx_other: Option<OwnedFd>,
    /// Makes the copies, if the kernel does.
    tx: Option<OwnedFd>,
}

impl Hooks {
    pub(super) fn attach(
        wanted: Hook,
        interface: &Interface,
        [rx_tc, rx_xdp]: [OwnedFd; 2],
        tx: Option<OwnedFd>,
        tc: TcMechanism,
    ) -> Result<Self> {
        let (hook, ingress, note) = attach_ingress(wanted, interface, &rx_tc, &rx_xdp, tc)?;
        let (rx, rx_other) = match hook {
            Hook::Tc => (rx_tc, None),
            _ => (rx_xdp, (wanted == Hook::Auto).then_some(rx_tc)),
        };
        let mut hooks = Self {
            egress: None,
            ingress: Some(ingress),
            interface: interface.clone(),
            tc,
            hook,
            note,
            rx,
            rx_other,
            tx,
        };
        hooks.egress = hooks.attach_egress(interface)?;
        Ok(hooks)
    }

    fn attach_egress(&self, to: &Interface) -> Result<Option<Attached>> {
        let attach = |tx: &OwnedFd| attach::tc(tx.as_fd(), to.index, Direction::Egress, self.tc);
        self.tx.as_ref().map(attach).transpose()
    }

    pub(super) fn egress_ifindex(&self) -> Option<u32> {
        self.egress.as_ref().map(|_| self.interface.index)
    }

    /// What the programs took so far: runs and nanoseconds. The kernel counts while `kernel.bpf_stats_enabled` is 1.
    pub(super) fn time_of_programs(&self) -> (u64, u64) {
        let mut total = (0, 0);
        for program in [&self.rx].into_iter().chain(&self.rx_other).chain(&self.tx) {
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

    /// Attaches again what is gone, or is where the address was. A link needs no privileges for that, for the programs are loaded; a
    /// filter does.
    pub(super) fn attach_again(&mut self, find: &dyn Fn() -> Result<Interface>) -> Option<Reattached> {
        let is_gone = |attached: &Option<Attached>| attached.as_ref().is_none_or(Attached::is_gone);
        let mut gone = [is_gone(&self.ingress), self.tx.is_some() && is_gone(&self.egress)];
        let name = &self.interface.name;
        let reason = if gone == [false; 2] {
            let now = find().ok().filter(|now| now.index != self.interface.index)?;
            gone = [true, self.tx.is_some()];
            format!("the address of this replica is on {} now, and no longer on {name}", now.name)
        } else if !self.interface.exists() {
            format!("{name} was removed, or made again, and the programs went with it")
        } else if self.ingress.is_none() && self.hook == Hook::Tc && self.rx_other.is_some() {
            format!(
                "the kernel's programs left XDP, which may not see the tags of the VLANs that {name} carries by now"
            )
        } else {
            format!("somebody took the kernel's programs off {name}")
        };
        let later = |why: &str| format!("{reason}; they come back when this replica is started again{why}");
        if self.tc == TcMechanism::Clsact {
            return Some(Reattached { reason: later(""), to: None });
        }
        // An interface that was removed may come back.
        let interface = find().ok()?;
        Some(match self.attach_to(interface, gone) {
            Ok(()) => Reattached {
                reason: format!("{reason}; they are attached again"),
                to: Some(self.interface.clone()),
            },
            Err(error) => Reattached { reason: later(&format!(" ({error})")), to: None },
        })
    }

    /// Takes the ingress program off XDP, if `auto` put it there; it belongs at TC from now on.
    pub(super) fn leave_xdp(&mut self) {
        if let Some(other) = &mut self.rx_other {
            mem::swap(&mut self.rx, other);
            (self.ingress, self.hook) = (None, Hook::Tc);
        }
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

fn attach_ingress(
    wanted: Hook,
    interface: &Interface,
    tc_program: &impl AsFd,
    xdp_program: &impl AsFd,
    tc: TcMechanism,
) -> Result<(Hook, Attached, Option<String>)> {
    let at_tc = || attach::tc(tc_program.as_fd(), interface.index, Direction::Ingress, tc);
    match wanted {
        Hook::Tc => Ok((Hook::Tc, at_tc()?, None)),
        Hook::Xdp | Hook::XdpGeneric => {
            let generic = wanted == Hook::XdpGeneric;
            Ok((wanted, attach::xdp(xdp_program.as_fd(), interface.index, generic)?, None))
        }
        // `probe` foretells this choice.
        Hook::Auto => match interface.prefers_tc() {
            Some(reason) => Ok((Hook::Tc, at_tc()?, Some(reason))),
            None => match attach::xdp(xdp_program.as_fd(), interface.index, false) {
                Ok(attached) => Ok((Hook::Xdp, attached, None)),
                Err(e) => Ok((Hook::Tc, at_tc()?, Some(e.to_string()))),
            },
        },
    }
}
