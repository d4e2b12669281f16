//! Lists the endpoints that have eBPF programs attached in this network namespace, with their identities, states and counters.

use std::net::{Ipv6Addr, SocketAddr};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use electrode_bpf::types::{elec_config, elec_control, elec_params};
use serde::Serialize;
use serde::ser::Serializer;

use super::object::{Maps, Program};
use super::owner::{Holders, Owners};
use super::{Attachment, attachments};
use crate::abi::Verdict;
use crate::clock::monotonic_ns;
use crate::config::Offloads;
use crate::endpoint::monitor::Cause;
use crate::error::{Error, Result};
use crate::words::{GateState, GateWord};

/// An endpoint with attached programs.
#[derive(Clone, Debug, Serialize)]
pub struct AttachedEndpoint {
    /// The attached programs.
    pub attachments: Vec<Attachment>,
    /// The processes that have the endpoint open. There are none after a crash.
    pub owners: Owners,
    /// The endpoint's identity, or `None` if another version of the library loaded it.
    pub identity: Option<Identity>,
    /// Whether and in which role the programs are enabled, or `None` if another version of the library loaded the endpoint.
    pub gate: Option<Gate>,
    /// Packet counts by outcome, summed over all CPUs. Empty if another version of the library loaded the endpoint.
    #[serde(serialize_with = "serialize_counters")]
    pub counters: Vec<(Verdict, u64)>,
}

/// An endpoint's identity and load-time settings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Identity {
    /// Consensus group.
    pub group: u32,
    /// The endpoint's member index.
    pub member: u8,
    /// Size of the group.
    pub members: u8,
    /// The endpoint's address.
    pub addr: SocketAddr,
    /// The endpoint's incarnation.
    pub incarnation: u32,
    /// Whether packets are authenticated (F4). The keys are never reported.
    pub authenticated: bool,
    /// The enabled offloads.
    pub offloads: Offloads,
}

/// The state of a gate, the shared word through which user space enables and freezes the programs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Gate {
    /// `frozen`, `follow` or `lead`.
    pub state: &'static str,
    /// The epoch, which changes each time user space enables the programs.
    pub epoch: u16,
    /// The current view, or the last one if the gate is frozen.
    pub view: u64,
    /// Leader of that view.
    pub leader: u8,
    /// The tail, which is the last op in the kernel log.
    pub op: u64,
    /// Milliseconds until the programs disable themselves unless their owner renews the gate lease (F2).
    /// Negative once the lease has expired, and `None` if no lease is needed.
    pub lease_ms: Option<i64>,
}

/// Returns the inode of this thread's network namespace, as shown by `readlink /proc/PID/ns/net`.
pub fn network_namespace() -> Result<u64> {
    let namespace = std::fs::metadata("/proc/thread-self/ns/net");
    Ok(namespace.map_err(Error::io("inspecting /proc/thread-self/ns/net"))?.ino())
}

/// Lists the endpoints with attached programs in this network namespace. Needs CAP_SYS_ADMIN and CAP_NET_ADMIN.
pub fn attached_endpoints() -> Result<Vec<AttachedEndpoint>> {
    crate::backend::ebpf::object::quiet_libbpf();
    let capabilities = crate::privileges::capabilities::Capabilities::probe();
    for name in ["CAP_SYS_ADMIN", "CAP_NET_ADMIN"] {
        if !capabilities.held.contains(&name) {
            return Err(Error::Kernel {
                what: "list the programs in the kernel".into(),
                reason: format!("this process lacks {name}"),
                hint: "run as root".into(),
            });
        }
    }
    let holders = Holders::read(Path::new("/proc")).map_err(Error::io("reading /proc"))?;
    let mut found: Vec<(u32, AttachedEndpoint)> = Vec::new();
    for attachment in attachments()?.into_iter().filter(|a| a.electrode) {
        // The program may have been unloaded since it was listed.
        let Ok(program) = Program::by_id(attachment.program_id) else { continue };
        let Some(maps) = Maps::of(&program) else { continue };
        let id = maps.control_id;
        if !found.iter().any(|(known, _)| *known == id) {
            found.push((id, describe(&maps)));
        }
        let (_, endpoint) = found.iter_mut().find(|(known, _)| *known == id).expect("inserted above");
        endpoint.attachments.push(attachment);
    }
    for (control_id, endpoint) in &mut found {
        // The owner keeps the control map open, but not the constants or scratch maps.
        let programs: Vec<_> = endpoint.attachments.iter().map(|a| a.program_id).collect();
        endpoint.owners = holders.owners(&programs, &[*control_id]);
    }
    Ok(found.into_iter().map(|(_, endpoint)| endpoint).collect())
}

/// Returns the address of the running endpoint that owns a program, and its reason, if its packets miss the fast path.
pub(super) fn bypassed(program_id: u32) -> Option<(SocketAddr, &'static str)> {
    let maps = Maps::of(&Program::by_id(program_id).ok()?)?;
    let (params, control) = (maps.params()?, maps.control()?);
    let is_orphaned = params.lease_required != 0 && control.lease_ns < monotonic_ns();
    let cause = Cause::from_code(control.bypass_cause).filter(|_| !is_orphaned)?;
    Some((identity(&params).addr, cause.text()))
}

fn describe(maps: &Maps) -> AttachedEndpoint {
    let params = maps.params();
    // Count the configured members, because `params.members` is only the capacity.
    let members =
        maps.config().map(|config| config.members.iter().filter(|member| member.port_be != 0).count() as u8);
    let lease_required = params.as_ref().is_some_and(|p| p.lease_required != 0);
    AttachedEndpoint {
        attachments: Vec::new(),
        owners: Owners::default(),
        gate: params
            .as_ref()
            .and(maps.control().zip(maps.config()))
            .map(|(control, config)| gate(&control, &config, lease_required, monotonic_ns())),
        identity: params
            .as_ref()
            .map(identity)
            .map(|loaded| Identity { members: members.unwrap_or(loaded.members), ..loaded }),
        counters: maps.counters().unwrap_or_default(),
    }
}

fn identity(params: &elec_params) -> Identity {
    let ip = Ipv6Addr::from(params.addr).to_canonical();
    Identity {
        group: params.group,
        member: params.slf,
        members: params.members,
        addr: SocketAddr::new(ip, u16::from_be(params.port_be)),
        incarnation: params.incarnation,
        authenticated: params.authenticated != 0,
        offloads: Offloads {
            broadcast: params.offload_broadcast != 0,
            fast_ack: params.offload_fast_ack != 0,
            quorum: params.offload_quorum != 0,
        },
    }
}

fn gate(control: &elec_control, config: &elec_config, lease_required: bool, now_ns: u64) -> Gate {
    let word = GateWord::unpack(control.gate);
    Gate {
        state: match word.state {
            GateState::Frozen => "frozen",
            GateState::Follow => "follow",
            GateState::Lead => "lead",
        },
        epoch: word.epoch.0,
        view: config.view,
        leader: config.leader as u8,
        op: word.op.0,
        lease_ms: lease_required.then(|| (control.lease_ns.wrapping_sub(now_ns) as i64) / 1_000_000),
    }
}

fn serialize_counters<S: Serializer>(
    counters: &[(Verdict, u64)],
    serializer: S,
) -> std::result::Result<S::Ok, S::Error> {
    serializer.collect_map(counters.iter().map(|(verdict, count)| (verdict.name(), count)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Epoch, OpNumber};

    #[test]
    fn identity_is_read_from_params() {
        let params = elec_params {
            group: 3,
            slf: 1,
            members: 5,
            port_be: 7000u16.to_be(),
            addr: std::net::Ipv4Addr::new(10, 76, 0, 2).to_ipv6_mapped().octets(),
            offload_quorum: 1,
            ..Default::default()
        };
        let identity = identity(&params);
        assert_eq!(identity.addr, "10.76.0.2:7000".parse().unwrap());
        assert_eq!((identity.group, identity.member, identity.members), (3, 1, 5));
        assert!(identity.offloads.quorum && !identity.offloads.broadcast);
    }

    #[test]
    fn lease_counts_down_past_zero() {
        let word = GateWord { state: GateState::Follow, busy: false, epoch: Epoch(4), op: OpNumber(9) };
        let control = elec_control { gate: word.pack(), lease_ns: 5_000_000_000, ..Default::default() };
        let config = elec_config { view: 12, leader: 2, ..Default::default() };
        let read = |lease_required, now| gate(&control, &config, lease_required, now);
        assert_eq!(read(true, 4_000_000_000).lease_ms, Some(1000));
        assert_eq!(read(true, 7_000_000_000).lease_ms, Some(-2000));
        assert_eq!(read(false, 0).lease_ms, None);
        let gate = read(false, 0);
        assert_eq!((gate.state, gate.epoch, gate.view, gate.leader, gate.op), ("follow", 4, 12, 2, 9));
    }
}
