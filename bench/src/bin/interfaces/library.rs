//! The typed calls of `electrode-replica`, with all members in this process and each on a virtual host.

use std::sync::Arc;

use bytes::Bytes;
use electrode::fabric::{Fabric, FabricConfig};
use electrode_replica::{Backend, Builder, Client, Group, Node, Writer};
use tempfile::TempDir;

use crate::apps::{InFile, InMemory, Values};
use crate::comparison::{BOTH_ROLES, Caller, Comparisons, ONE_MEMBER, Row, closed_loop};
use crate::resp::{Load, runtime};
use crate::servers::{Redis, SYNCED};
use crate::{LARGE_BYTES, Result, SMALL_BYTES};

const MEMBERS: usize = 3;
const PORT: u16 = 7000;

/// A running group. Its fields are dropped in this order.
pub struct Members<A> {
    nodes: Vec<Node<A>>,
    pub clients: Vec<Client<A>>,
    _fabric: Fabric,
    _dir: TempDir,
}

impl<A: Values> Members<A> {
    /// Starts the members with the settings that `Group::init` writes. The first one leads.
    pub fn start(builder: impl Fn(Group, u8) -> Builder<Node<A>>, clients: usize) -> Result<Self> {
        let fabric = Fabric::new(FabricConfig { hosts: MEMBERS + 1, ..FabricConfig::default() })?;
        let (fabric, dir) = (fabric.with_multicast_routes()?, tempfile::tempdir()?);
        let (hosts, path) = (&fabric.hosts()[..MEMBERS], dir.path().join("cluster.toml"));
        Group::init(&path, hosts.iter().map(|host| std::net::SocketAddr::from((host.addr(), PORT))))?;
        let (group, mut nodes) = (Group::load(path)?, Vec::new());
        for (id, host) in (0..).zip(hosts) {
            let builder =
                builder(group.clone(), id).data_dir(dir.path().join(id.to_string())).bootstrap(true);
            let builder = builder.endpoint(|config| config.backend = Backend::Ebpf);
            nodes.push(host.netns().run(|| builder.start())??);
        }
        let connect = || (0..clients).map(|_| Client::connect(&group)).collect::<std::io::Result<_>>();
        let clients = fabric.host(MEMBERS).netns().run(connect)??;
        nodes[0].write((0, Bytes::new())).wait()?;
        Ok(Self { nodes, clients, _fabric: fabric, _dir: dir })
    }

    fn target(&self, interface: &str, member: usize) -> Target<A> {
        match interface {
            "Client" => Target::Client(self.clients[0].clone()),
            "Writer" => Target::Writer(self.nodes[member].writer()),
            _ => Target::Node(self.nodes[member].clone()),
        }
    }
}

enum Target<A> {
    Node(Node<A>),
    Client(Client<A>),
    Writer(Writer<(u32, Bytes), Bytes>),
}

/// Writes its value, and then either keeps writing it or reads it back.
struct ValueCaller<A> {
    target: Arc<Target<A>>,
    number: u32,
    value: Bytes,
    reads: bool,
    has_written: bool,
}

impl<A: Values> Caller for ValueCaller<A> {
    async fn call(&mut self) -> Result<usize> {
        let is_read = std::mem::replace(&mut self.has_written, true) && self.reads;
        let (command, query) = ((self.number, self.value.clone()), (self.number, self.value.len()));
        let response = match &*self.target {
            Target::Node(node) if is_read => node.read(query).await?,
            Target::Client(client) if is_read => client.read(query).await?,
            Target::Node(node) => node.write(command).await?,
            Target::Client(client) => client.write(command).await?,
            Target::Writer(writer) => writer.write(command).await?,
        };
        let expected = if is_read { &self.value[..] } else { &[] };
        (response == expected).then_some(1).ok_or_else(|| "a response is wrong".into())
    }
}

pub fn compare(comparisons: &mut Comparisons) -> Result<()> {
    compare_app(comparisons, &["Node", "Client", "Writer"], Node::<InMemory>::builder)?;
    compare_app(comparisons, &["DiskApp"], |group, id| Node::on_disk(group, id, InFile::open))
}

fn compare_app<A: Values>(
    comparisons: &mut Comparisons,
    interfaces: &[&'static str],
    builder: impl Fn(Group, u8) -> Builder<Node<A>>,
) -> Result<()> {
    let mut rows = Vec::new();
    for &interface in interfaces {
        for operation in if interface == "Writer" { &["write"][..] } else { &["write", "read"] } {
            for (payload_bytes, clients) in [(SMALL_BYTES, 1), (SMALL_BYTES, 40), (LARGE_BYTES, 6)] {
                rows.push(Row {
                    interface,
                    operation: (*operation).into(),
                    payload_bytes,
                    clients,
                    peer: "Redis",
                });
            }
        }
    }
    rows.retain(|row| comparisons.includes(row));
    if rows.is_empty() {
        return Ok(());
    }
    let (runtime, dir, duration) = (runtime()?, tempfile::tempdir()?, comparisons.duration);
    let (redis, members) = (Redis::start(&runtime, dir.path(), &SYNCED, 0)?, Members::start(builder, 1)?);
    for row @ &Row { interface, payload_bytes: bytes, clients, .. } in &rows {
        let reads = row.operation == "read";
        comparisons.add(row, if interface == "Client" { ONE_MEMBER } else { BOTH_ROLES }, |system| {
            let Some(member) = system.checked_sub(1) else {
                let requests = if reads { "GET @a" } else { "SET @a VALUE" };
                let load = Load { setup: "SET @a VALUE", requests, clients, bytes };
                return load.measure(&runtime, redis.address, duration);
            };
            let target = Arc::new(members.target(interface, member));
            let caller = |number: u32| {
                let value = vec![number as u8; bytes].into();
                ValueCaller { target: Arc::clone(&target), number, value, reads, has_written: false }
            };
            runtime.block_on(closed_loop((0..).take(clients).map(caller).collect(), duration))
        })?;
    }
    Ok(())
}
