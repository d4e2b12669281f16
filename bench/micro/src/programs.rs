//! Runs the kernel programs in isolation, with prepared maps and `BPF_PROG_TEST_RUN`.
//!
//! The kernel's `repeat` option is unusable here: an ack overwrites its Prepare, and repeated XDP runs go
//! through a specially patched dispatcher. Each run is therefore one call with a fresh packet, which also
//! leaves the caches about as cold as in real traffic. The clock overhead is measured with an empty program
//! and subtracted.

use std::io;
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::time::Duration;

use electrode::internal::words::GateWord;
use electrode::internal::{abi, words};
use electrode::types::{Epoch, OpNumber, ReplicaId};
use electrode::{GateState, Verdict};
use electrode_bpf::types::{elec_config, elec_control, elec_key, elec_keys, elec_params, elec_round};
use electrode_bpf::{ElectrodeSkel, ElectrodeSkelBuilder};
use libbpf_rs::skel::{OpenSkel, SkelBuilder};
use libbpf_rs::{MapCore, MapFlags};

use crate::frames::{self, EPOCH, INCARNATION, LEADER};

/// Number of log slots. It equals the endpoint's default, so that appends miss the CPU cache as often as in production.
const SLOTS: u32 = 16 * 1024;
const WINDOW: u32 = 16 * 1024;
/// Samples taken to measure the clock overhead.
const CLOCK_RUNS: usize = 2000;

/// The hook whose program runs.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub enum Hook {
    /// TC ingress.
    Tc,
    /// XDP.
    Xdp,
    /// TC egress.
    TcEgress,
}

impl Hook {
    /// Returns the name used in reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::Tc => "tc",
            Self::Xdp => "xdp",
            Self::TcEgress => "tc-egress",
        }
    }
}

/// The loaded programs of one member, enabled for view 0.
pub struct Programs {
    skel: ElectrodeSkel<'static>,
    /// The reported duration of an empty program at TC and at XDP, in nanoseconds.
    clock_ns: [f64; 2],
}

impl Programs {
    /// Loads the programs of member `me`, which leads if it is [`LEADER`].
    pub fn load(me: ReplicaId, authenticated: bool) -> io::Result<Self> {
        let to_io_error = |e: libbpf_rs::Error| io::Error::other(format!("{e:#}"));
        // Leaked, so that the skeleton can be `'static`.
        let storage = Box::leak(Box::new(MaybeUninit::uninit()));
        let mut open = ElectrodeSkelBuilder::default().open(storage).map_err(to_io_error)?;
        let constants = open.maps.rodata_data.as_deref_mut();
        constants.ok_or_else(|| io::Error::other("the BPF object has no .rodata"))?.elec_params =
            elec_params { authenticated: authenticated.into(), ..params(me) };
        let slot_bytes = abi::SLOT_HEADER_BYTES + abi::PAYLOAD_BYTES_MAX + 8;
        open.maps.elec_slots.set_max_entries(SLOTS).map_err(to_io_error)?;
        open.maps.elec_slots.set_value_size(slot_bytes as u32).map_err(to_io_error)?;
        open.maps.elec_rounds.set_max_entries(WINDOW).map_err(to_io_error)?;
        let skel = open.load().map_err(to_io_error)?;
        let clock_ns =
            [clock_ns(libbpf_sys::BPF_PROG_TYPE_SCHED_CLS)?, clock_ns(libbpf_sys::BPF_PROG_TYPE_XDP)?];
        let programs = Self { skel, clock_ns };
        programs.enable_fast_path(me);
        Ok(programs)
    }

    fn enable_fast_path(&self, me: ReplicaId) {
        let maps = &self.skel.maps;
        let mut config = elec_config { leader: LEADER.0.into(), ..Default::default() };
        for (raw, member) in config.members.iter_mut().zip(frames::members()) {
            (raw.addr, raw.port_be) = (ipv6_mapped_octets(member.ip()), member.port().to_be());
        }
        put(&maps.elec_config, 0, bytes_of(&config));
        let state = if me == LEADER { GateState::Lead } else { GateState::Follow };
        let control = elec_control {
            gate: GateWord { state, busy: false, epoch: EPOCH, op: OpNumber(0) }.pack(),
            // The log is never read, so every slot may be reused at any time (F6).
            released: (1 << abi::OP_BITS) - 1,
            incarnation: [INCARNATION.into(); abi::MEMBERS_MAX],
            own_mac: words::mac_word(Some(frames::MACS[1])),
            ..Default::default()
        };
        put(&maps.elec_control, 0, bytes_of(&control));
        let [k0, k1] = [frames::SECRET[..8].try_into(), frames::SECRET[8..].try_into()]
            .map(|half| u64::from_le_bytes(half.expect("eight bytes")));
        let key = elec_key { valid: 1, k0, k1, id: 0 };
        put(&maps.elec_keys, 0, bytes_of(&elec_keys { key: [key, elec_key::default()] }));
    }

    /// Publishes a round that needs two acks, as the leader does before a broadcast (L1).
    pub fn begin_round(&self, op: u64) {
        let round = elec_round {
            // Records which peers have acknowledged the op.
            vote: words::ack_word(EPOCH, OpNumber(op)),
            op,
            voters: 0b110,
            threshold: 2,
            ..Default::default()
        };
        put(&self.skel.maps.elec_rounds, op as u32 % WINDOW, bytes_of(&round));
    }

    /// Returns the duration of `count` runs, each on a new frame, and asserts that all end in `verdict`. Pass
    /// `None` for the egress program, which counts verdicts only for broadcast templates.
    pub fn run(
        &self,
        hook: Hook,
        verdict: Option<Verdict>,
        count: u64,
        next_frame: impl Fn(&Self) -> Vec<u8>,
    ) -> Duration {
        let before = verdict.map(|verdict| self.verdict_count(verdict));
        let run = |_| self.test_run(hook, &next_frame(self));
        let mut runs: Vec<_> = (0..count).map(run).collect();
        for (verdict, before) in verdict.iter().zip(before) {
            assert_eq!(self.verdict_count(*verdict) - before, count, "{verdict:?} at {hook:?}");
        }
        let ns_per_run = (interquartile_mean(&mut runs) - self.clock_overhead_ns(hook)).max(0.0);
        Duration::from_nanos((ns_per_run * count as f64) as u64)
    }

    /// Returns the clock overhead that [`Self::run`] subtracts, in nanoseconds.
    pub fn clock_overhead_ns(&self, hook: Hook) -> f64 {
        self.clock_ns[usize::from(hook == Hook::Xdp)]
    }

    fn test_run(&self, hook: Hook, frame: &[u8]) -> u32 {
        let program = match hook {
            Hook::Tc => self.skel.progs.elec_rx_tc.as_fd(),
            Hook::Xdp => self.skel.progs.elec_rx_xdp.as_fd(),
            Hook::TcEgress => self.skel.progs.elec_tx.as_fd(),
        };
        test_run(program, frame).unwrap_or_else(|e| panic!("BPF_PROG_TEST_RUN at {hook:?}: {e}"))
    }

    fn verdict_count(&self, verdict: Verdict) -> u64 {
        let key = 0u32.to_ne_bytes();
        let found = self.skel.maps.elec_counters.lookup_percpu(&key, MapFlags::ANY);
        let per_cpu = found.expect("counters can be read").expect("the array has an element");
        let offset = verdict as usize * 8;
        let count =
            |cpu: &Vec<u8>| u64::from_ne_bytes(cpu[offset..offset + 8].try_into().expect("eight bytes"));
        per_cpu.iter().map(count).sum()
    }
}

fn params(me: ReplicaId) -> elec_params {
    let own = frames::members()[me.index()];
    elec_params {
        group: frames::GROUP,
        slots: SLOTS,
        slot_payload_bytes: abi::PAYLOAD_BYTES_MAX as u32,
        window: WINDOW,
        incarnation: INCARNATION,
        port_be: own.port().to_be(),
        // This member's ID (`self` in C).
        slf: me.0,
        members: frames::members().len() as u8,
        offload_broadcast: 1,
        offload_fast_ack: 1,
        offload_quorum: 1,
        addr: ipv6_mapped_octets(own.ip()),
        template_addr: ipv6_mapped_octets([239, 192, 69, 67].into()),
        ..Default::default()
    }
}

fn ipv6_mapped_octets(ip: std::net::IpAddr) -> [u8; 16] {
    match ip {
        std::net::IpAddr::V4(v4) => v4.to_ipv6_mapped().octets(),
        std::net::IpAddr::V6(v6) => v6.octets(),
    }
}

/// Runs the program once and returns the nanoseconds that the kernel reports.
fn test_run(program: BorrowedFd<'_>, frame: &[u8]) -> io::Result<u32> {
    let mut options = libbpf_sys::bpf_test_run_opts {
        sz: size_of::<libbpf_sys::bpf_test_run_opts>(),
        data_in: frame.as_ptr().cast(),
        data_size_in: frame.len() as u32,
        repeat: 1,
        ..Default::default()
    };
    // SAFETY: `program` is an open descriptor, and `options` holds the address and length of `frame`, which outlives the call.
    let result = unsafe { libbpf_sys::bpf_prog_test_run_opts(program.as_raw_fd(), &raw mut options) };
    if result < 0 { Err(io::Error::from_raw_os_error(-result)) } else { Ok(options.duration) }
}

/// Measures the reported duration of an empty program.
fn clock_ns(kind: libbpf_sys::bpf_prog_type) -> io::Result<f64> {
    /// The opcodes of `r0 = 0; exit`: `BPF_ALU64 | BPF_MOV | BPF_K` and `BPF_JMP | BPF_EXIT`.
    const RETURN_ZERO: [u8; 2] = [0xb7, 0x95];
    let program = RETURN_ZERO.map(|code| libbpf_sys::bpf_insn { code, ..Default::default() });
    // SAFETY: the names are static C strings, and the count matches the instruction array.
    let fd = unsafe {
        libbpf_sys::bpf_prog_load(
            kind,
            c"elec_nothing".as_ptr(),
            c"GPL".as_ptr(),
            program.as_ptr(),
            program.len(),
            std::ptr::null_mut(),
        )
    };
    let program = crate::run_stats::into_owned_fd(fd)?;
    let frame = frames::foreign(64);
    let run = |_| test_run(program.as_fd(), &frame);
    let mut runs = (0..CLOCK_RUNS).map(run).collect::<io::Result<Vec<_>>>()?;
    Ok(interquartile_mean(&mut runs))
}

/// Returns the mean of the middle half. This excludes interrupted runs and averages out the clock's
/// granularity (10 ns on some machines).
fn interquartile_mean(ns: &mut [u32]) -> f64 {
    ns.sort_unstable();
    let middle = &ns[ns.len() / 4..ns.len() - ns.len() / 4];
    middle.iter().map(|ns| f64::from(*ns)).sum::<f64>() / middle.len() as f64
}

fn put(map: &impl MapCore, index: u32, value: &[u8]) {
    map.update(&index.to_ne_bytes(), value, MapFlags::ANY).expect("the index is within the array map");
}

/// Structs of the C headers: plain integers without padding.
trait Plain: Copy {}
impl Plain for elec_control {}
impl Plain for elec_config {}
impl Plain for elec_round {}
impl Plain for elec_keys {}

fn bytes_of<T: Plain>(value: &T) -> &[u8] {
    // SAFETY: `T` is plain integers without padding, so all of its bytes are initialised.
    unsafe { std::slice::from_raw_parts(std::ptr::from_ref(value).cast(), size_of::<T>()) }
}

const _: () = assert!(EPOCH.0 <= Epoch::MAX);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interquartile_mean_ignores_outliers() {
        assert_eq!(interquartile_mean(&mut [90, 100, 90, 100, 90, 100, 70, 50_000]), 95.0);
        assert_eq!(interquartile_mean(&mut [80]), 80.0);
    }
}
