//! `electrode::config`.

use std::fmt::Debug;
use std::net::SocketAddr;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use electrode::auth::Keys;
use electrode::config::{self, Acks, Backend, EndpointConfig, Hook, Offloads, TcMechanism, UdpSend};
use electrode::types::{ReplicaId, ReplicaSet};

pub fn names() {
    let _ = |it: UdpSend| match it {
        UdpSend::Mmsg | UdpSend::Sendto | UdpSend::Multicast => {}
        _ => {}
    };
    implements!(UdpSend: Send + Sync + Copy + Debug + Eq + Default + Serialize + Deserialize<'static>);

    let _: fn(UdpSend) -> Backend = Backend::Udp;
    let _ = |it: Backend| match it {
        Backend::Auto | Backend::Ebpf | Backend::Udp(..) => {}
        _ => {}
    };
    let _: fn(Backend) -> &'static str = Backend::name;
    implements!(Backend: Send + Sync + Copy + Debug + Eq + Default + FromStr);

    let _ = |it: Hook| match it {
        Hook::Auto | Hook::Xdp | Hook::XdpGeneric | Hook::Tc => {}
        _ => {}
    };
    let _: fn(Hook) -> &'static str = Hook::name;
    implements!(Hook: Send + Sync + Copy + Debug + Eq + Default + Serialize + Deserialize<'static> + FromStr);

    let _ = |it: TcMechanism| match it {
        TcMechanism::Auto | TcMechanism::Tcx | TcMechanism::Clsact => {}
        _ => {}
    };
    implements!(TcMechanism: Send + Sync + Copy + Debug + Eq + Default);

    let _ = |broadcast: bool, fast_ack: bool, quorum: bool| Offloads { broadcast, fast_ack, quorum };
    let _: Offloads = Offloads::ALL;
    let _: Offloads = Offloads::NONE;
    implements!(Offloads: Send + Sync + Copy + Debug + Eq + Serialize + Deserialize<'static> + Default);

    let _ = |it: Acks| match it {
        Acks::OnReceipt | Acks::ByCaller => {}
        _ => {}
    };
    implements!(Acks: Send + Sync + Copy + Debug + Eq + Default);

    let _ = |group: u32,
             members: Vec<SocketAddr>,
             me: ReplicaId,
             config_hash: u64,
             keys: Option<Keys>,
             incarnation: u32,
             peer_incarnation: u32,
             interface: Option<String>,
             backend: Backend,
             offloads: Offloads,
             hook: Hook,
             tc: TcMechanism,
             acks: Acks,
             log_slots: u32,
             payload_bytes_max: Option<usize>,
             quorum_window: u32,
             busy_poll: Duration| EndpointConfig {
        group,
        members,
        me,
        config_hash,
        keys,
        incarnation,
        peer_incarnation,
        may_grow: false,
        interface,
        backend,
        offloads,
        hook,
        tc,
        acks,
        log_slots,
        payload_bytes_max,
        quorum_window,
        answers: 0,
        slot_payload_bytes: None,
        client_keys: None,
        busy_poll,
    };
    let _: fn(Vec<SocketAddr>, ReplicaId) -> EndpointConfig = EndpointConfig::new;
    let _: fn(&EndpointConfig) -> SocketAddr = EndpointConfig::addr;
    let _: fn(&EndpointConfig) -> u64 = EndpointConfig::wire_hash;
    let _: fn(&EndpointConfig) -> ReplicaSet = EndpointConfig::peers;
    let _: fn(&EndpointConfig) -> electrode::Result<()> = EndpointConfig::validate;
    let _: fn(&EndpointConfig, usize) -> usize = EndpointConfig::payload_room;
    implements!(EndpointConfig: Send + Sync + Clone + Debug);

    let _: fn(&SocketAddr) -> Result<(), String> = config::reachable;
}
