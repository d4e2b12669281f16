//! The programs of an endpoint, and the interface on which they should be attached.

use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::attach::{self, Attached};
use crate::backend::Attachment;
use crate::config::TcMechanism;
use crate::error::Result;
use crate::net::{Direction, Interface};

/// The pause after a failed attempt doubles between these bounds, because attaching to XDP can reset the NIC.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(32);

/// Where a program runs.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub(super) enum Point {
    Tc(Direction),
    Xdp { is_generic: bool },
}

/// A loaded program.
#[derive(Clone)]
pub(super) struct Program {
    pub fd: Arc<OwnedFd>,
    pub point: Point,
}

impl Program {
    pub(crate) fn new(fd: OwnedFd, point: Point) -> Self {
        Self { fd: fd.into(), point }
    }

    fn attach(&self, ifindex: u32, tc: TcMechanism) -> Result<Attached> {
        match self.point {
            Point::Tc(direction) => attach::tc(self.fd.as_fd(), ifindex, direction, tc),
            Point::Xdp { is_generic } => attach::xdp(self.fd.as_fd(), ifindex, is_generic),
        }
    }
}

struct Backoff {
    ifindex: u32,
    pause: Duration,
    until: Instant,
}

/// Dropping this detaches the programs.
pub(super) struct Hooks {
    /// In the order of attachment, which decides their order on a hook. The ingress program is the first.
    programs: Vec<Program>,
    /// The attachments of a prefix of `programs`.
    attached: Vec<Attached>,
    /// Where those are.
    pub interface: Interface,
    tc: TcMechanism,
    /// Why the programs are not all where they should be.
    cause: Option<String>,
    backoff: Option<Backoff>,
}

impl Hooks {
    /// Attaches the programs, unless they `await_route` and `interface` only has the endpoint's address.
    pub(crate) fn open(
        programs: Vec<Program>,
        interface: Interface,
        tc: TcMechanism,
        await_route: bool,
    ) -> Result<Self> {
        let cause = await_route.then(|| "this replica has started without a route to another member".into());
        let mut hooks = Self { programs, attached: Vec::new(), interface, tc, cause, backoff: None };
        if !await_route {
            hooks.attach_to(&hooks.interface.clone())?;
        }
        Ok(hooks)
    }

    /// Adds programs, and attaches them now if the others are attached. After a failure, it has added none.
    pub(crate) fn add(&mut self, programs: impl IntoIterator<Item = Program>) -> Result<()> {
        let before = self.programs.len();
        self.programs.extend(programs);
        if self.attached.len() < before {
            return Ok(());
        }
        self.attach_to(&self.interface.clone()).inspect_err(|_| {
            self.programs.truncate(before);
            self.keep_attached(before);
        })
    }

    /// Returns the interface if this program is attached.
    pub(crate) fn ifindex_of(&self, program: usize) -> Option<u32> {
        (program < self.attached.len()).then_some(self.interface.index)
    }

    /// Attaches what is missing on `target`, the interface that now leads to the members. Returns the outcome, unless
    /// all is in place or the next attempt is not due. Only BPF links can be attached, because a clsact filter needs privileges.
    pub(crate) fn reconcile(&mut self, target: Option<&Interface>, now: Instant) -> Option<Attachment> {
        let intact = self.attached.iter().take_while(|attached| !attached.is_detached()).count();
        let (name, moved) = (&self.interface.name, target.filter(|it| it.index != self.interface.index));
        if intact < self.attached.len() {
            self.cause = Some(match self.interface.exists() {
                true => format!("another process detached the eBPF programs from {name}"),
                false => format!("{name} was removed or re-created, which detached the eBPF programs"),
            });
        } else if let Some(moved) = moved.filter(|_| self.cause.is_none()) {
            self.cause = Some(format!("this replica's address moved to {} from {name}", moved.name));
        }
        let cause = self.cause.clone()?;
        let is_in_place = intact == self.programs.len() && moved.is_none();
        let outcome = match target {
            _ if is_in_place => Ok("the programs are in place again"),
            _ if self.tc == TcMechanism::Clsact => {
                Err("restart this replica to reattach the programs".into())
            }
            None => {
                self.keep_attached(intact);
                Err("the programs wait for an Ethernet interface that leads to the members".into())
            }
            Some(target) => {
                self.keep_attached(intact);
                let attached = self.attach_unless_paused(target, now)?;
                let failure =
                    |error| format!("attaching to {} fails, and is tried again: {error}", target.name);
                attached.map(|()| "the programs were reattached").map_err(failure)
            }
        };
        self.cause.take_if(|_| outcome.is_ok());
        Some(Attachment {
            is_complete: outcome.is_ok(),
            report: format!("{cause}; {}", outcome.map_or_else(|text: String| text, String::from)),
            interface: (!self.attached.is_empty()).then(|| self.interface.clone()),
        })
    }

    fn attach_unless_paused(&mut self, target: &Interface, now: Instant) -> Option<Result<()>> {
        let backoff = self.backoff.as_ref().filter(|backoff| backoff.ifindex == target.index);
        if backoff.is_some_and(|backoff| now < backoff.until) {
            return None;
        }
        let pause = backoff.map_or(PAUSE_MIN, |backoff| PAUSE_MAX.min(2 * backoff.pause));
        let attached = self.attach_to(target);
        self.backoff =
            attached.is_err().then(|| Backoff { ifindex: target.index, pause, until: now + pause });
        Some(attached)
    }

    /// Attaches the programs that are missing. They leave their old interface only once the first is on the new one.
    fn attach_to(&mut self, interface: &Interface) -> Result<()> {
        if interface.index != self.interface.index {
            let first = self.programs[0].attach(interface.index, self.tc)?;
            self.keep_attached(0);
            self.attached.push(first);
        }
        self.interface = interface.clone();
        for program in &self.programs[self.attached.len()..] {
            self.attached.push(program.attach(interface.index, self.tc)?);
        }
        Ok(())
    }

    /// Detaches in reverse order, so that a clsact qdisc is empty, and can be removed, once the ingress filter is gone.
    fn keep_attached(&mut self, count: usize) {
        while self.attached.len() > count {
            self.attached.pop();
        }
    }
}

impl Drop for Hooks {
    fn drop(&mut self) {
        self.keep_attached(0);
    }
}

#[cfg(all(test, feature = "fabric"))]
mod tests {
    use super::super::object::Object;
    use super::*;
    use crate::config::EndpointConfig;
    use crate::fabric::{self, Fabric, FabricConfig};
    use crate::types::ReplicaId;

    #[test]
    fn failed_attempts_back_off_and_resume_where_they_stopped() {
        if !electrode_testkit::check_root(fabric::available) {
            return;
        }
        if !crate::kernel_version::has_tcx() {
            return electrode_testkit::skip_on_this_kernel("reattaching needs Linux 6.6");
        }
        let fabric = Fabric::new(FabricConfig { hosts: 2, ..FabricConfig::default() }).unwrap();
        let (own, start) = (fabric.host(0).addr(), Instant::now());
        let test = || {
            let config = EndpointConfig::new(vec![(own, 7100).into()], ReplicaId(0));
            let Object { rx_tc, tx, .. } =
                Object::load(&super::super::params(&config, 1, 0, 100, false)).unwrap();
            let programs = [(rx_tc, Direction::Ingress), (tx, Direction::Egress)]
                .map(|(fd, direction)| Program::new(fd, Point::Tc(direction)));
            let [lo, uplink] = [[127, 0, 0, 1].into(), own].map(|ip| Interface::find(ip, None).unwrap());
            // tcx refuses a program that is on the hook already.
            let obstacle = programs[1].attach(uplink.index, TcMechanism::Tcx).unwrap();
            let mut hooks = Hooks::open(programs.into(), lo, TcMechanism::Tcx, true).unwrap();
            let mut attempt = |second| hooks.reconcile(Some(&uplink), start + Duration::from_secs(second));
            let failures = (0..100).filter(|second| attempt(*second).is_some_and(|it| !it.is_complete));
            assert_eq!(failures.collect::<Vec<_>>(), [0, 1, 3, 7, 15, 31, 63, 95]);
            drop(obstacle);
            assert!(attempt(127).is_some_and(|it| it.is_complete) && attempt(128).is_none());
            assert_eq!(hooks.ifindex_of(1), Some(uplink.index));
        };
        fabric.host(0).netns().run(test).unwrap();
    }
}
