//! The visit counter service on Electrode, with all nodes in this process and each on a virtual host.

use std::path::Path;

use electrode::config::{Backend, UdpSend};
use electrode::fabric::{BpfFs, Fabric, FabricConfig};
use electrode_replica::{Durability, Group, Node};
use tokio::runtime::Runtime;

use super::{Service, Spec, System, Visits, VisitsError, WriteTarget};

const PORT: u16 = 7000;

pub(super) struct Nodes {
    nodes: Vec<Node<Visits>>,
    /// The index of the node that receives the writes.
    target: usize,
    /// Dropped after the nodes.
    _fabric: Fabric,
    _kernel_logs: BpfFs,
}

impl Service for Nodes {
    async fn write(&self, page: String) -> Result<u64, String> {
        self.nodes[self.target].write(page).await.map_err(|error| error.to_string())
    }

    async fn count(&self, member: usize, page: &str) -> Result<u64, String> {
        self.nodes[member].read_local(page.to_owned()).await.map_err(|error| error.to_string())
    }
}

/// Starts the nodes and waits for a leader.
pub(super) fn start(
    spec: &Spec,
    durability: Durability,
    dir: &Path,
    runtime: &Runtime,
) -> Result<Nodes, VisitsError> {
    let fabric = Fabric::new(FabricConfig { hosts: spec.members, ..FabricConfig::default() })?
        .with_multicast_routes()?;
    let mut group = Group::new(1, fabric.hosts().iter().map(|host| (host.addr(), PORT).into()).collect());
    group.set_durability(durability);
    group.protected = false;
    let kernel_logs =
        BpfFs::new().map_err(|source| VisitsError::System { action: "create a BPF file system", source })?;
    let backend = if spec.system == System::Ebpf { Backend::Ebpf } else { Backend::Udp(UdpSend::Mmsg) };
    let mut nodes = Vec::with_capacity(spec.members);
    for (id, host) in fabric.hosts().iter().enumerate() {
        let builder = Node::builder(group.clone(), id as u8).endpoint(move |config| config.backend = backend);
        let builder =
            builder.data_dir(dir.join(id.to_string())).kernel_logs(kernel_logs.path()).bootstrap(true);
        let node = host.netns().run(|| builder.start())?;
        nodes.push(node.map_err(|source| VisitsError::Open { id, source })?);
    }
    let mut started = Nodes { nodes, target: 0, _fabric: fabric, _kernel_logs: kernel_logs };
    // This write completes once there is a leader. Its page is not one of the checked ones.
    let served = runtime.block_on(started.write("/".into()));
    let leader = served.and_then(|_| started.nodes[0].status().leader.ok_or_else(|| "no leader".into()));
    let leader = leader.map_err(|reason| VisitsError::NotReady { system: spec.system, reason })?;
    started.target = match spec.at {
        WriteTarget::Leader => leader.into(),
        WriteTarget::Follower => (usize::from(leader) + 1) % spec.members,
    };
    Ok(started)
}
