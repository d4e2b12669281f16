//! The eBPF backend: loads the kernel programs, and controls them through shared maps.

mod client_path;
mod fast_path;
mod grace;
mod hooks;
mod layout;
mod memory;
pub(crate) mod object;
mod orphans;
pub(crate) mod pinned_log;
mod read_cache;
#[cfg(feature = "simulation")]
pub(crate) mod test_run;
mod watcher;

use std::hash::{BuildHasher, Hasher, RandomState};
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering, fence};
use std::time::{Duration, Instant};

use electrode_bpf::types::{elec_config, elec_counters, elec_params};
use libbpf_rs::{MapCore, MapFlags, MapHandle, RingBuffer, RingBufferBuilder};

use self::grace::GracePeriod;
use self::hooks::{Hooks, Point, Program};
use self::memory::{Config, Control, KeySlots, Rounds, Slots};
use self::object::{Maps, Object, address_bytes};
pub(crate) use self::orphans::remove_orphaned_filters;
use self::watcher::Watcher;
use super::shared::{self, Log, Memory, Slot, WordId};
use super::{FastPath, RoundSlot};
use crate::abi::Verdict;
use crate::auth::{Key, Keys};
use crate::config::{Acks, EndpointConfig, Hook, TcMechanism};
use crate::error::{Error, Result};
use crate::net::{Direction, Interface, NextHops, TEMPLATE_ADDR_V4};
use crate::types::{OpNumber, ReplicaId, View};
use crate::words::GateWord;

/// The IPv6 counterpart of [`TEMPLATE_ADDR_V4`].
const TEMPLATE_V6: Ipv6Addr = Ipv6Addr::new(0xff12, 0, 0, 0, 0, 0, 0x454c, 0x4342);

/// How long to wait for a program to finish appending, before falling back to an RCU grace period (U1).
const BUSY_TIMEOUT: Duration = Duration::from_millis(1);
/// Duration of the gate lease, for programs that can outlive the process (F2).
const LEASE_NS: u64 = 500_000_000;
/// Time from the last renewal until the programs, which read the coarse clock, see the lease as expired.
const LEASE_EXPIRY_NS: u64 = LEASE_NS + crate::clock::COARSE_LAG_NS;

/// Returns the destination of an endpoint's broadcast templates.
pub(crate) fn template_address(own: SocketAddr) -> SocketAddr {
    let ip: IpAddr = if own.is_ipv4() { TEMPLATE_ADDR_V4.into() } else { TEMPLATE_V6.into() };
    SocketAddr::new(ip, own.port())
}

struct NextHopSink(Arc<Control>);

impl NextHops for NextHopSink {
    fn set(&self, peer: usize, word: u64) {
        self.0.next_hop(peer).store(word, Ordering::Release);
    }

    fn set_own(&self, word: u64) {
        self.0.own_mac().store(word, Ordering::Release);
    }

    fn set_ipsec_active(&self, has_ipsec: bool) {
        self.0.has_ipsec().store(has_ipsec.into(), Ordering::Release);
    }
}

/// The programs, maps and hooks of one endpoint.
pub(crate) struct Ebpf {
    // Declared first, so that the programs are detached before the maps are dropped.
    /// None in a simulation.
    watcher: Option<Watcher>,
    /// The ingress and egress programs.
    programs: Vec<Program>,
    map_bytes: u64,
    control: Arc<Control>,
    config: Config,
    key_slots: KeySlots,
    /// A copy of the keys in `key_slots`.
    keys: Option<Keys>,
    rounds: Rounds,
    slots: Slots,
    counters: MapHandle,
    grace: GracePeriod,
    doorbell: RingBuffer<'static>,
    members: Vec<SocketAddr>,
    template_addr: SocketAddr,
    broadcast: bool,
    fast_ack: bool,
    /// Whether the programs can outlive the process, and so work only while it renews their lease (F2).
    leased: bool,
    opened_ns: u64,
    armed: bool,
    /// `None` if the read cache is disabled.
    read_cache: Option<read_cache::CacheMaps>,
    pinned: Option<pinned_log::PinLock>,
}

impl Drop for Ebpf {
    fn drop(&mut self) {
        // Wipe the keys, unless the next process needs them to read the pinned log. A simulated process,
        // which attaches nothing, behaves as if killed and wipes nothing.
        if self.watcher.take().is_some() && !self.leaves_unreleased_ops() {
            (0..2).for_each(|slot| self.key_slots.wipe(slot));
        }
    }
}

/// Returns the load-time constants of an endpoint's programs.
pub(crate) fn params(
    config: &EndpointConfig,
    ifindex: u32,
    socket_cookie: u64,
    payload_bytes_max: usize,
    leased: bool,
) -> elec_params {
    let own = config.addr();
    elec_params {
        config_hash: config.wire_hash(),
        socket_cookie,
        group: config.group,
        // A map cannot be empty.
        slots: if config.offloads.fast_ack { config.log_slots } else { 1 },
        slot_payload_bytes: config.slot_payload_bytes.unwrap_or(payload_bytes_max) as u32,
        window: config.quorum_window,
        incarnation: config.incarnation,
        ifindex,
        port_be: own.port().to_be(),
        slf: config.me.0,
        // Future members have no address or incarnation yet, so their packets are rejected (F4).
        members: if config.may_grow { crate::abi::MEMBERS_MAX } else { config.members.len() } as u8,
        ipv6: own.is_ipv6().into(),
        offload_broadcast: config.offloads.broadcast.into(),
        offload_fast_ack: config.offloads.fast_ack.into(),
        offload_quorum: config.offloads.quorum.into(),
        lease_required: leased.into(),
        xdp_generic: (config.hook == Hook::XdpGeneric).into(),
        authenticated: config.keys.is_some().into(),
        // `answers` is the size of the kernel read cache.
        cache_slots: config.answers,
        addr: address_bytes(&own),
        template_addr: address_bytes(&template_address(own)),
        ..Default::default()
    }
}

/// Returns whether the endpoint's address is on a host-local device from which no route leads to a peer yet, as before
/// a routing daemon has started. The programs are then attached later, which needs BPF links.
pub(crate) fn awaits_route(config: &EndpointConfig, interface: &Interface, tc: TcMechanism) -> bool {
    let may_get_route = !config.addr().ip().is_loopback() && !config.peers().is_empty();
    interface.is_host_local() && config.interface.is_none() && may_get_route && tc != TcMechanism::Clsact
}

/// Loads and closes the programs of an endpoint with the default settings.
pub(crate) fn try_loading() -> Result<()> {
    let config = EndpointConfig::new(vec![([192, 0, 2, 1], 1).into()], ReplicaId(0));
    Object::load(&params(&config, 1, 0, config.payload_room(1500), false)).map(drop)
}

impl Ebpf {
    /// Loads the programs. If `should_attach` then agrees, attaches them and starts to follow the host's network.
    pub(crate) fn open(
        config: &EndpointConfig,
        interface: &Interface,
        socket_cookie: u64,
        payload_bytes_max: usize,
        tc: TcMechanism,
        should_attach: impl FnOnce() -> Result<bool>,
    ) -> Result<Self> {
        let leased = tc == TcMechanism::Clsact;
        let mut params = params(config, interface.index, socket_cookie, payload_bytes_max, leased);
        // Disable the read cache where it is unsafe. A clsact filter can outlive this process, and could
        // serve reads while the next incarnation votes for another leader. In a time namespace, the programs'
        // clock differs from this process's.
        if leased || crate::clock::is_boot_shifted() {
            params.cache_slots = 0;
        }
        // A secret seed keeps clients from crafting hash collisions.
        params.cache_seed = RandomState::new().build_hasher().finish();
        let Object { tx, rx_tc, rx_xdp, maps } = Object::load(&params)?;
        let mut ebpf = Self::with_maps(config, maps, &params, crate::clock::monotonic_ns())?;
        if !should_attach()? {
            return Ok(ebpf);
        }
        ebpf.programs.push(match config.hook {
            Hook::Auto | Hook::Tc => Program::new(rx_tc, Point::Tc(Direction::Ingress)),
            Hook::Xdp | Hook::XdpGeneric => {
                Program::new(rx_xdp, Point::Xdp { is_generic: config.hook == Hook::XdpGeneric })
            }
        });
        ebpf.programs
            .extend(config.offloads.broadcast.then(|| Program::new(tx, Point::Tc(Direction::Egress))));
        let hooks =
            Hooks::open(ebpf.programs.clone(), interface.clone(), tc, awaits_route(config, interface, tc))?;
        ebpf.watcher = Some(Watcher::start(config, hooks, Box::new(NextHopSink(Arc::clone(&ebpf.control))))?);
        Ok(ebpf)
    }

    /// Creates the backend for programs that are loaded but not attached.
    fn with_maps(config: &EndpointConfig, maps: Maps, params: &elec_params, opened_ns: u64) -> Result<Self> {
        let map_bytes = maps.bytes();
        let control = Arc::new(Control::new(maps.control)?);
        let now_ns = match params.virtual_clock {
            0 => |_: &Control| crate::clock::boot_ns(),
            _ => |control: &Control| control.virtual_now_ns().load(Ordering::Relaxed),
        };
        let read_cache = (params.cache_slots > 0).then(|| {
            read_cache::CacheMaps::new(
                [maps.cache_entries, maps.cache_clients],
                Arc::clone(&control),
                params.cache_seed,
                now_ns,
            )
        });
        let doorbell_error = |e: libbpf_rs::Error| Error::Kernel {
            what: "map the doorbell".into(),
            reason: e.to_string(),
            hint: "`elecctl doctor` shows what this kernel supports".into(),
        };
        let mut doorbell = RingBufferBuilder::new();
        doorbell.add(&maps.doorbell, |_| 0).map_err(doorbell_error)?;
        let doorbell = doorbell.build().map_err(doorbell_error)?;

        let mut ebpf = Self {
            watcher: None,
            programs: Vec::new(),
            map_bytes,
            config: Config::new(maps.config)?,
            key_slots: KeySlots::new(maps.keys)?,
            keys: config.keys.clone(),
            rounds: Rounds::new(maps.rounds)?,
            slots: Slots::new(maps.slots)?,
            counters: maps.counters,
            grace: GracePeriod::new()?,
            doorbell,
            members: config.members.clone(),
            template_addr: template_address(config.addr()),
            broadcast: config.offloads.broadcast,
            fast_ack: config.offloads.fast_ack,
            leased: params.lease_required != 0,
            opened_ns,
            armed: false,
            read_cache: read_cache.transpose()?,
            pinned: None,
            control,
        };
        ebpf.set_log_only(config.acks == Acks::ByCaller);
        (0..2).for_each(|slot| ebpf.key_slots.write(slot, ebpf.key(slot)));
        // The first broadcast needs the member addresses. The view and leader are set when the gate opens.
        ebpf.write_config(View(0), ReplicaId(0));
        Ok(ebpf)
    }

    fn gate(&self) -> GateWord {
        shared::gate(self)
    }

    fn write_config(&self, view: View, leader: ReplicaId) {
        self.config.write(&self.config_of(view, leader));
    }

    fn config_of(&self, view: View, leader: ReplicaId) -> elec_config {
        let mut config = elec_config { view: view.0, leader: leader.0.into(), ..Default::default() };
        for (member, addr) in config.members.iter_mut().zip(&self.members) {
            member.addr = address_bytes(addr);
            member.port_be = addr.port().to_be();
        }
        config
    }

    fn key(&self, slot: usize) -> Option<&Key> {
        self.keys.as_ref().and_then(|keys| keys.in_slot(slot))
    }

    /// Waits until no program holds the busy bit (U1).
    fn wait_for_writers(&self) -> Result<()> {
        let start = Instant::now();
        let wait = || {
            std::hint::spin_loop();
            start.elapsed() <= BUSY_TIMEOUT
        };
        shared::await_writers(self, wait, || self.grace.wait())
    }
}

impl Log for Ebpf {
    type Word = AtomicU64;

    fn word(&self, id: WordId) -> &AtomicU64 {
        match id {
            WordId::Acks(op) => self.rounds.ack_word(op.0),
            id => self.control.word(id),
        }
    }

    fn slot<R>(&self, first: OpNumber, read: impl FnOnce(Slot<'_>) -> R) -> R {
        read(self.slots.read(first.0))
    }

    fn fence(&self) {
        fence(Ordering::SeqCst);
    }
}

impl Memory for Ebpf {
    fn write_round(&self, round: &RoundSlot) {
        self.rounds.write_fields(round);
    }

    fn window(&self) -> u32 {
        self.rounds.len()
    }

    fn configure(&self, view: View, leader: ReplicaId) {
        self.write_config(view, leader);
    }

    fn members(&self) -> usize {
        self.members.len()
    }
}

/// Sums the verdict counters over all CPUs.
pub(crate) fn sum_counters(counters: &MapHandle) -> Result<Vec<(Verdict, u64)>> {
    let per_cpu = counters
        .lookup_percpu(&0u32.to_ne_bytes(), MapFlags::ANY)
        .map_err(|e| Error::Kernel {
            what: "read the counters".into(),
            reason: e.to_string(),
            hint: "CAP_BPF may have been dropped".into(),
        })?
        .unwrap_or_default();
    let mut totals = [0u64; size_of::<elec_counters>() / 8];
    for cpu in &per_cpu {
        for (total, bytes) in totals.iter_mut().zip(cpu.as_chunks().0) {
            *total += u64::from_ne_bytes(*bytes);
        }
    }
    Ok(Verdict::ALL.iter().copied().zip(totals).collect())
}
