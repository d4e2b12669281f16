//! Reports each interface's usable hooks and attached programs.

use serde::Serialize;

use crate::inspect::{self, Attachment};
use crate::net::{Interface, Netlink, XdpMode, has_template_route, native_xdp};

/// An interface's properties, and the hook that the `auto` setting would choose for it.
#[derive(Clone, Debug, Serialize)]
pub struct InterfaceReport {
    /// The interface name.
    pub name: String,
    /// The interface index.
    pub index: u32,
    /// Kind of a software device; `None` for hardware and loopback.
    pub kind: Option<String>,
    /// Largest IP packet in bytes.
    pub mtu: u32,
    /// Whether frames have an Ethernet header.
    pub ethernet: bool,
    /// Whether the interface is up.
    pub up: bool,
    /// Whether the driver supports native XDP. `None` before Linux 6.3, which does not report it.
    pub native_xdp: Option<bool>,
    /// The attached programs, including those of other software.
    pub programs: Vec<Attachment>,
    /// Hook that `auto` would choose: `tc` or `none`.
    pub hook: &'static str,
    /// The reason for choosing that hook.
    pub reason: String,
    /// Whether the interface has a route for IPv4 broadcast templates ("carriers"), the datagrams that the
    /// egress program clones for each peer. Broadcasts are slightly slower without such a route.
    pub carrier_route: bool,
}

impl InterfaceReport {
    pub(super) fn of(interface: &Interface) -> Self {
        let native_xdp = native_xdp(interface.index);
        let (hook, reason) = choose_hook(interface, native_xdp);
        Self {
            name: interface.name.clone(),
            index: interface.index,
            kind: interface.kind.clone(),
            mtu: interface.mtu,
            ethernet: interface.ethernet,
            up: interface.up,
            native_xdp,
            // The list may be incomplete without privileges, which the report mentions separately.
            programs: inspect::on_interface(interface).unwrap_or_default(),
            hook,
            reason,
            carrier_route: has_template_route(interface.index),
        }
    }

    pub(super) fn lines(&self) -> Vec<String> {
        let kind = match (&self.kind, self.ethernet) {
            (Some(kind), _) => kind.as_str(),
            (None, true) => "hardware",
            (None, false) => "not Ethernet",
        };
        let state = if self.up { "" } else { ", down" };
        let mut lines = vec![format!(
            "{} ({kind}, MTU {}{state}): hook {}: {}",
            self.name, self.mtu, self.hook, self.reason
        )];
        lines.extend(self.programs.iter().map(|program| format!("  already attached: {program}")));
        lines
    }
}

/// Returns the ingress hook that the `auto` setting would choose, and the reason.
fn choose_hook(interface: &Interface, native_xdp: Option<bool>) -> (&'static str, String) {
    if !interface.ethernet {
        return ("none", "not an Ethernet interface, so only UDP sockets work here".into());
    }
    let name = &interface.name;
    if let Some(kind) = &interface.kind {
        return ("tc", format!("{name} is a virtual device ({kind}), where TC is the faster hook"));
    }
    if Netlink::open().and_then(|mut netlink| netlink.has_vlans(interface.index)).unwrap_or(false) {
        return ("tc", format!("{name} carries VLANs, whose tags XDP may not see"));
    }
    if let Some(taken) = interface.xdp.iter().find(|p| p.mode != XdpMode::Offloaded) {
        return ("tc", format!("the XDP hook is in use by program {}", taken.id));
    }
    match native_xdp {
        Some(true) => {
            ("tc", "the default; the hook `xdp` selects native XDP, which can reset the NIC".into())
        }
        Some(false) => ("tc", "its driver has no native XDP".into()),
        None => ("tc", "the default; this kernel does not report native XDP support".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::XdpProgram;

    fn interface(kind: Option<&str>) -> Interface {
        Interface {
            index: 2,
            name: "eth0".into(),
            mtu: 1500,
            ethernet: true,
            loopback: false,
            kind: kind.map(str::to_owned),
            up: true,
            xdp: Vec::new(),
        }
    }

    #[test]
    fn ethernet_interfaces_default_to_tc() {
        assert_eq!(choose_hook(&interface(Some("veth")), Some(true)).0, "tc");
        assert_eq!(choose_hook(&interface(None), Some(true)).0, "tc");
        assert_eq!(choose_hook(&interface(None), Some(false)).0, "tc");
        assert_eq!(choose_hook(&interface(None), None).0, "tc");
        let tunnel = Interface { ethernet: false, ..interface(Some("wireguard")) };
        assert_eq!(choose_hook(&tunnel, None).0, "none");
    }

    #[test]
    fn occupied_xdp_hook_is_reported() {
        let xdp = vec![XdpProgram { mode: XdpMode::Native, id: 77 }];
        let taken = Interface { xdp, ..interface(None) };
        let (hook, reason) = choose_hook(&taken, Some(true));
        assert_eq!(hook, "tc");
        assert!(reason.contains("program 77"), "{reason}");
    }
}
