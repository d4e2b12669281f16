//! What an endpoint is opened with, and the checks that it passes first.

use std::net::SocketAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::abi;
use crate::auth::{self, Keys};
use crate::error::{Error, Result};
use crate::types::{ReplicaId, ReplicaSet};

/// How the `udp` backend sends.
#[derive(Copy, Clone, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum UdpSend {
    /// sendmmsg and recvmmsg: the honest modern baseline.
    #[default]
    Mmsg,
    /// A sendto for each peer, a receive for each datagram: the paper's baseline.
    Sendto,
    /// One send to an IP multicast group for each broadcast.
    Multicast,
}

/// Who runs the fast path.
#[derive(Copy, Clone, Debug, PartialEq, Eq, Default)]
pub enum Backend {
    /// The kernel if it can, else UDP sockets; [`crate::Endpoint::choice`] tells which and why.
    #[default]
    Auto,
    /// eBPF programs, or an error.
    Ebpf,
    /// Sockets.
    Udp(UdpSend),
}

impl Backend {
    /// Name on the command line and in reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::Auto => "auto",
            Self::Ebpf => "ebpf",
            Self::Udp(UdpSend::Mmsg) => "udp",
            Self::Udp(UdpSend::Sendto) => "udp-sendto",
            Self::Udp(UdpSend::Multicast) => "udp-multicast",
        }
    }
}

impl std::str::FromStr for Backend {
    type Err = String;

    fn from_str(s: &str) -> std::result::Result<Self, String> {
        [
            Self::Auto,
            Self::Ebpf,
            Self::Udp(UdpSend::Mmsg),
            Self::Udp(UdpSend::Sendto),
            Self::Udp(UdpSend::Multicast),
        ]
        .into_iter()
        .find(|b| b.name() == s)
        .ok_or_else(|| {
            format!("unknown backend `{s}`; expected one of auto, ebpf, udp, udp-sendto, udp-multicast")
        })
    }
}

/// Where the ingress program runs.
#[derive(Copy, Clone, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Hook {
    /// TC ingress, on every device.
    #[default]
    Auto,
    /// Native XDP. It affects all traffic of the interface: many drivers reset their rings at each attach and detach, and
    /// virtio-net turns receive offloads off.
    Xdp,
    /// Generic XDP.
    XdpGeneric,
    /// TC ingress: a tcx link, clsact before kernel 6.6.
    Tc,
}

impl Hook {
    /// Name on the command line and in reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::Auto => "auto",
            Self::Xdp => "xdp",
            Self::XdpGeneric => "xdp-generic",
            Self::Tc => "tc",
        }
    }
}

impl std::str::FromStr for Hook {
    type Err = String;

    fn from_str(s: &str) -> std::result::Result<Self, String> {
        [Self::Auto, Self::Xdp, Self::XdpGeneric, Self::Tc]
            .into_iter()
            .find(|h| h.name() == s)
            .ok_or_else(|| format!("unknown hook `{s}`; expected one of auto, xdp, xdp-generic, tc"))
    }
}

/// How TC programs are attached.
#[derive(Copy, Clone, Debug, PartialEq, Eq, Default)]
pub enum TcMechanism {
    /// tcx where the kernel has it, else clsact.
    #[default]
    Auto,
    /// A tcx link (kernel 6.6 and later).
    Tcx,
    /// A filter on a clsact qdisc.
    Clsact,
}

/// The three jobs that the kernel can take over, each on its own.
#[derive(Copy, Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Offloads {
    /// One send, a copy a peer at TC egress (paper section 4.1).
    pub broadcast: bool,
    /// A follower's kernel logs and acknowledges (paper section 4.2).
    pub fast_ack: bool,
    /// The leader's kernel counts (paper section 4.3).
    pub quorum: bool,
}

impl Offloads {
    /// All three.
    pub const ALL: Self = Self { broadcast: true, fast_ack: true, quorum: true };
    /// None: the kernel programs pass everything.
    pub const NONE: Self = Self { broadcast: false, fast_ack: false, quorum: false };

    /// Names of those that are on, as `bench --json` writes them.
    pub fn names(self) -> Vec<String> {
        [(self.broadcast, "broadcast"), (self.fast_ack, "fast_ack"), (self.quorum, "quorum")]
            .into_iter()
            .filter(|(on, _)| *on)
            .map(|(_, name)| name.to_owned())
            .collect()
    }
}

impl Default for Offloads {
    fn default() -> Self {
        Self::ALL
    }
}

impl std::str::FromStr for Offloads {
    type Err = String;

    /// From a list such as `broadcast,fast-ack`; `none` and `all` are words too.
    fn from_str(text: &str) -> std::result::Result<Self, String> {
        match text {
            "all" => return Ok(Self::ALL),
            "none" | "" => return Ok(Self::NONE),
            _ => {}
        }
        let mut choice = Self::NONE;
        for word in text.split(',') {
            match word.trim() {
                "broadcast" => choice.broadcast = true,
                "fast-ack" | "fast_ack" => choice.fast_ack = true,
                "quorum" => choice.quorum = true,
                other => {
                    return Err(format!(
                        "unknown offload '{other}': use broadcast, fast-ack, quorum, all or none"
                    ));
                }
            }
        }
        Ok(choice)
    }
}

/// Who acknowledges what a follower has logged.
#[derive(Copy, Clone, Debug, PartialEq, Eq, Default)]
pub enum Acks {
    /// Whoever logs, at once: an ack promises memory (mode `memory`, the paper's).
    #[default]
    OnReceipt,
    /// The caller, by [`crate::Endpoint::acknowledge`], once it is durable (mode `disk`).
    ByCaller,
}

/// One replica of one consensus group behind one UDP address.
#[derive(Clone, Debug)]
pub struct EndpointConfig {
    /// Consensus group; members of other groups are not heard.
    pub group: u32,
    /// Address of every member, by index; at most 32, one address family.
    pub members: Vec<SocketAddr>,
    /// Which of them this is.
    pub me: ReplicaId,
    /// Hash of what all members must agree on; a different one is not heard (F1).
    pub config_hash: u64,
    /// Keys of the group, or none: members are known by their addresses alone. All members must agree whether
    /// there are keys; [`crate::Endpoint::set_keys`] changes them.
    pub keys: Option<Keys>,
    /// Keys of which clients need one ([`Keys::for_clients`]); `None`: anybody may ask.
    pub client_keys: Option<Keys>,
    /// This life of the replica, not zero.
    pub incarnation: u32,
    /// The lives of the others that count at first; zero: none until [`crate::Endpoint::expect_incarnation`].
    pub peer_incarnation: u32,
    /// Members may be [added](crate::Endpoint::move_members) later: the kernel programs are made for as many as there can be.
    pub may_grow: bool,
    /// Interface that carries the address; found by itself if not named.
    pub interface: Option<String>,
    /// Who runs the fast path.
    pub backend: Backend,
    /// Which jobs the kernel takes.
    pub offloads: Offloads,
    /// Where the ingress program runs.
    pub hook: Hook,
    /// How TC programs are attached.
    pub tc: TcMechanism,
    /// Who acknowledges.
    pub acks: Acks,
    /// Slots of the kernel log, a power of two. The default and the default slot size take 24 MiB.
    pub log_slots: u32,
    /// Largest payload in bytes, up to what a jumbo frame holds; `None`: what the interface's MTU holds at the opening, 1500 at most.
    pub payload_bytes_max: Option<usize>,
    /// Room of a slot of the kernel log; `None`: the largest payload. A longer Prepare is logged and acknowledged by the process.
    pub slot_payload_bytes: Option<usize>,
    /// Rounds that may be in flight, in ops; a power of two below 2^19.
    pub quorum_window: u32,
    /// Answers that a leader's kernel can give by itself ([`crate::Endpoint::answers`]): a power of two, of which each takes 1.4 KiB,
    /// or 0.
    pub answers: u32,
    /// How long [`crate::Endpoint::wait`] looks before it sleeps, after a poll that brought something. A
    /// sleeper on an idle CPU takes tens of microseconds to wake; zero never looks.
    pub busy_poll: Duration,
}

impl EndpointConfig {
    /// Member `me` of a group with all three offloads and the backend chosen automatically.
    pub fn new(members: Vec<SocketAddr>, me: ReplicaId) -> Self {
        Self {
            group: 1,
            members,
            me,
            config_hash: 0,
            keys: None,
            client_keys: None,
            incarnation: 1,
            peer_incarnation: 1,
            may_grow: false,
            interface: None,
            backend: Backend::Auto,
            offloads: Offloads::ALL,
            hook: Hook::Auto,
            tc: TcMechanism::Auto,
            acks: Acks::OnReceipt,
            log_slots: 16 * 1024,
            payload_bytes_max: None,
            slot_payload_bytes: None,
            quorum_window: 16 * 1024,
            answers: 0,
            busy_poll: Duration::ZERO,
        }
    }

    /// The endpoint's own address.
    pub fn addr(&self) -> SocketAddr {
        self.members[self.me.index()]
    }

    /// The configuration hash in every header: the caller's, and whether there are keys.
    pub fn wire_hash(&self) -> u64 {
        auth::config_hash(self.config_hash, self.keys.is_some())
    }

    /// Everybody else.
    pub fn peers(&self) -> ReplicaSet {
        ReplicaSet::all(self.members.len()).without(self.me)
    }

    /// Refuses what cannot work, and says why.
    pub fn validate(&self) -> Result<()> {
        let bad = |reason: String| Err(Error::Config(reason));
        let n = self.members.len();
        if n == 0 || n > abi::MEMBERS_MAX {
            return bad(format!("{n} members; a group has 1 to {}", abi::MEMBERS_MAX));
        }
        if self.me.index() >= n {
            return bad(format!(
                "member {} of {n} is out of range; valid indices are 0 to {}",
                self.me,
                n - 1
            ));
        }
        for (i, addr) in self.members.iter().enumerate() {
            if addr.is_ipv4() != self.members[0].is_ipv4() {
                return bad(format!("member {i} ({addr}) has a different address family from member 0"));
            }
            if let Err(why) = reachable(addr) {
                return bad(format!("member {i}: {why}"));
            }
            if self.members[..i].contains(addr) {
                return bad(format!("members share the address {addr}"));
            }
        }
        if self.incarnation == 0 {
            return bad("incarnation 0 is reserved; incarnations start at 1".into());
        }
        if !self.log_slots.is_power_of_two() || self.log_slots > 1 << 20 {
            return bad(format!("log_slots {} is not a power of two up to 2^20", self.log_slots));
        }
        if !self.quorum_window.is_power_of_two() || self.quorum_window > 1 << 18 {
            return bad(format!("quorum_window {} is not a power of two up to 2^18", self.quorum_window));
        }
        if self.answers != 0 && (!self.answers.is_power_of_two() || self.answers > 1 << 20) {
            return bad(format!("answers {} is neither 0 nor a power of two up to 2^20", self.answers));
        }
        let room = self.jumbo_room(abi::JUMBO_MTU);
        for (name, bytes) in
            [("payload_bytes_max", self.payload_bytes_max), ("slot_payload_bytes", self.slot_payload_bytes)]
        {
            if let Some(bytes) = bytes.filter(|bytes| *bytes > room) {
                return bad(format!("{name} {bytes} exceeds the {room} bytes that fit an MTU of 9000"));
            }
        }
        Ok(())
    }

    /// Payload that an IP packet of `mtu` bytes, 1500 at most, holds behind all headers.
    pub fn payload_room(&self, mtu: usize) -> usize {
        self.jumbo_room(mtu.min(1500))
    }

    /// The same, up to a jumbo frame.
    pub fn jumbo_room(&self, mtu: usize) -> usize {
        let ip = if self.members[0].is_ipv4() { 20 } else { 40 };
        mtu.min(abi::JUMBO_MTU).saturating_sub(ip + 8 + abi::HEADER_BYTES)
    }
}

/// Whether others can reach a replica under this address; otherwise why not, and what to write instead.
pub fn reachable(addr: &SocketAddr) -> std::result::Result<(), String> {
    let not = |what: &str, instead: &str| {
        Err(format!("other members cannot reach {addr}, because it is {what}: use {instead}"))
    };
    const UNICAST: &str = "the unicast address of the replica's interface";
    if addr.port() == 0 {
        return not("missing a port", "a non-zero port");
    }
    if addr.ip().is_unspecified() {
        return not("the wildcard address", UNICAST);
    }
    if addr.ip().is_multicast() {
        return not("a multicast address", UNICAST);
    }
    match addr {
        SocketAddr::V4(v4) if v4.ip().is_broadcast() => not("the broadcast address", UNICAST),
        SocketAddr::V6(v6) => match v6.ip().to_ipv4_mapped() {
            Some(ip) => not("an IPv4-mapped IPv6 address", &format!("{ip}:{}", v6.port())),
            None if v6.ip().is_unicast_link_local() && v6.scope_id() == 0 => {
                not("link-local without an interface", "a global or unique local address (fd00::/8)")
            }
            None => Ok(()),
        },
        SocketAddr::V4(_) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(members: &[&str]) -> EndpointConfig {
        EndpointConfig::new(members.iter().map(|m| m.parse().unwrap()).collect(), ReplicaId(0))
    }

    fn refusal(config: &EndpointConfig) -> String {
        config.validate().expect_err("must be refused").to_string()
    }

    #[test]
    fn a_sound_configuration_passes() {
        config(&["10.0.0.1:1", "10.0.0.2:1"]).validate().unwrap();
        config(&["[fd00::1]:1", "[fd00::2]:1"]).validate().unwrap();
    }

    #[test]
    fn contradictions_are_named() {
        assert!(refusal(&config(&[])).contains("0 members"));
        assert!(refusal(&config(&["10.0.0.1:1", "[fd00::2]:1"])).contains("family"));
        assert!(refusal(&config(&["10.0.0.1:1", "10.0.0.1:1"])).contains("share"));
        assert!(refusal(&config(&["0.0.0.0:1"])).contains("reach"));
        for (addr, instead) in [
            ("10.0.0.1:0", "a non-zero port"),
            ("[::]:1", "unicast"),
            ("224.0.0.1:1", "unicast"),
            ("[ff02::1]:1", "unicast"),
            ("255.255.255.255:1", "unicast"),
            ("[::ffff:10.0.0.1]:7", "use 10.0.0.1:7"),
            ("[fe80::1]:1", "fd00::/8"),
        ] {
            let said = refusal(&config(&[addr]));
            assert!(said.contains(addr) && said.contains(instead), "{said}");
        }
        let mut c = config(&["10.0.0.1:1"]);
        c.log_slots = 1000;
        assert!(refusal(&c).contains("power of two"));
        let mut c = config(&["10.0.0.1:1"]);
        c.me = ReplicaId(3);
        assert!(refusal(&c).contains("member 3 of 1"));
        let mut c = config(&["[fd00::1]:1"]);
        c.payload_bytes_max = Some(8873);
        assert!(refusal(&c).contains("8872"));
        (c.payload_bytes_max, c.slot_payload_bytes) = (None, Some(8873));
        assert!(refusal(&c).contains("slot_payload_bytes 8873"));
    }

    #[test]
    fn names_round_trip() {
        for name in ["auto", "ebpf", "udp", "udp-sendto", "udp-multicast"] {
            assert_eq!(name.parse::<Backend>().unwrap().name(), name);
        }
        assert!("tcp".parse::<Backend>().unwrap_err().contains("udp-sendto"));
    }
}
