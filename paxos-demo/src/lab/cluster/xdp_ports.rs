//! Native XDP on virtual hosts. A veth delivers `XDP_TX` packets only if its peer, the bridge port, also runs an XDP program.

use std::fmt;

use electrode::fabric::Fabric;

use crate::server::choices::HookChoice;

/// The programs on the bridge ports, which are detached on drop.
#[derive(Default)]
pub struct XdpPorts {
    #[cfg(feature = "ebpf")]
    _stubs: Vec<electrode::internal::PassStub>,
}

impl fmt::Debug for XdpPorts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("XdpPorts").finish_non_exhaustive()
    }
}

impl XdpPorts {
    /// Attaches a pass-through program to the ports of the first `members` hosts, if `hook` is native XDP.
    #[cfg(feature = "ebpf")]
    pub fn prepare(fabric: &Fabric, members: usize, hook: HookChoice) -> Result<Self, String> {
        if hook != HookChoice::Xdp {
            return Ok(Self::default());
        }
        let attach =
            || (0..members).map(|i| electrode::internal::attach_pass_stub(&fabric.port_name(i))).collect();
        let stubs: electrode::Result<Vec<_>> = fabric.switch().run(attach).map_err(|e| e.to_string())?;
        stubs.map(|stubs| Self { _stubs: stubs }).map_err(|e| e.to_string())
    }

    /// Does nothing, because this build has no eBPF support.
    #[cfg(not(feature = "ebpf"))]
    pub fn prepare(_: &Fabric, _: usize, _: HookChoice) -> Result<Self, String> {
        Ok(Self::default())
    }
}
