//! The fault profile of a run, generated from its seed: sizes, kinds of faults and their rates.
//!
//! This is swarm testing: each seed enables only some faults, because enabling all at once hides some bugs.
//! Most seeds have the default of each setting. The distribution is not tuned to any planted bug.

use fastrand::Rng;

use crate::config::Durability;

/// A microsecond in nanoseconds.
pub(super) const US: u64 = 1_000;
/// A millisecond in nanoseconds.
pub const MS: u64 = 1_000_000;

/// A probability of one in n. Zero means never.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq)]
pub struct Odds(pub u32);

impl Odds {
    pub const NEVER: Self = Self(0);

    /// Returns `true` with this probability.
    pub(super) fn hit(self, rng: &mut Rng) -> bool {
        self.0 != 0 && rng.u32(0..self.0) == 0
    }
}

/// The payload sizes of a standard and a jumbo frame.
pub(super) const PAYLOAD_BYTES: [usize; 2] = [256, 700];
/// The clock drift in thousandths. A fast and a slow clock differ by nearly as much as leases tolerate (L12).
const DRIFT: u64 = 100;

const YEAR_MS: i64 = 365 * 86_400_000;

/// The protocol's timeouts.
#[derive(Copy, Clone, Debug, Default)]
pub struct Timeouts {
    pub heartbeat_ns: u64,
    pub resend_ns: u64,
    pub leader_timeout_ns: u64,
    pub view_change_timeout_ns: u64,
}

/// The latency and capacity of each directed link between two replicas.
#[derive(Copy, Clone, Debug)]
pub struct LinkModel {
    /// One-way delay, in addition to the usual jitter.
    pub latency_ns: u64,
    pub bytes_per_second: u64,
    /// Capacity of the tail-drop queue, including the frame that is being sent.
    pub queue_bytes: u64,
    /// A frame is delayed by the time of two more, so that the next one overtakes it.
    pub reorder: Odds,
    /// A second one-way delay, and how long each of the two lasts before the other replaces it.
    pub alternate_latency_ns: Option<(u64, u64)>,
}

/// What the keys of a group do. They rotate during the run, and forged frames lack only the key.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq)]
pub enum Protection {
    /// The group has no keys.
    #[default]
    None,
    /// Members authenticate each other, and clients need no key.
    Authentication,
    /// Members and clients encrypt, as after `paxos-demo init`.
    Encryption,
}

impl Protection {
    pub(super) fn draw(rng: &mut Rng) -> Self {
        match rng.u8(0..8) {
            0 => Self::Authentication,
            7 => Self::None,
            _ => Self::Encryption,
        }
    }
}

/// The configuration and fault rates of one run.
#[derive(Clone, Debug, Default)]
pub struct FaultProfile {
    pub times: Timeouts,
    pub members: usize,
    /// The number of learners, which have the highest indexes.
    pub learners: usize,
    pub durability: Durability,
    pub protection: Protection,
    /// No host has kernel programs.
    pub udp_only: bool,
    /// cluster.toml has host names instead of addresses.
    pub has_names: bool,
    /// The operator's state machine keeps its state on disk.
    pub is_on_disk: bool,
    /// The operator's applications also use ordered writes and tickets, and their state machines can misbehave.
    pub tests_applications: bool,
    /// An operator acts on the group. A recovery or a restore may then discard committed ops, so the operator's
    /// checks take the place of the invariants C1 to C14.
    pub has_operator: bool,
    pub clients: usize,
    /// A client table so small that the operator's callers lose their sessions.
    pub client_sessions_max: Option<usize>,
    pub log_slots: u32,
    pub quorum_window: u32,
    /// Whether each batch holds a single request.
    pub batch_one: bool,
    pub pipeline_batches: usize,
    /// The number of missing ops that a follower requests at once.
    pub repair_ops: u64,
    /// The log size at which compaction starts.
    pub log_bytes_max: usize,
    /// The maximum length of a client's values.
    pub value_bytes_max: usize,
    /// The clients' request timeout.
    pub patience_ms: u64,
    /// How long faults are injected.
    pub faults_ns: u64,
    /// The maximum duration of a state machine job while faults are injected. With `None`, each job runs to its end at once.
    pub job_ns_max: Option<u64>,

    // Network faults.
    /// Limits on each link's latency and bandwidth, which also apply after the faults end. Only tests set them.
    pub link: Option<LinkModel>,
    pub loss: Odds,
    pub duplicate: Odds,
    /// A frame is delayed, so that later frames overtake it.
    pub overtake: Odds,
    pub overtake_ns_max: u64,
    pub replay: Odds,
    pub forge: Odds,
    pub dns_fails: Odds,
    /// For copies, acks, Tails and cached responses, a bitmap of the hosts whose programs send them in vain. This
    /// continues after the other faults have ended.
    pub vanishing: [u32; 4],
    /// Each `_every_ns` field is a mean interval between faults. Zero disables the fault.
    pub partition_every_ns: u64,
    /// A link holds back its frames for a while.
    pub clog_every_ns: u64,
    // Host faults.
    pub kill_every_ns: u64,
    pub power_loss_every_ns: u64,
    /// A process is paused, as by `SIGSTOP`.
    pub stop_every_ns: u64,
    /// Half of those pauses halt a whole host with its clocks, as a hypervisor does, unless the host uses leases.
    pub halts_hosts: bool,
    /// Members are lost for good, up to a minority.
    pub gone_every_ns: u64,
    /// Frames of earlier incarnations are replayed, even after the other faults have ended.
    pub playback_every_ns: u64,
    /// Replicas shut down gracefully, so a leader transfers leadership first.
    pub leave_every_ns: u64,
    /// A disk is restored from a backup.
    pub restore_every_ns: u64,
    /// A disk is full for a while.
    pub full_every_ns: u64,
    /// The disks of one host or of all become slow, uneven or quick again, or stall.
    pub slow_disk_every_ns: u64,
    /// A member is promoted or demoted.
    pub vote_every_ns: u64,
    /// Clients use `WATCH` before incrementing a key, which 0.1.0 does not support.
    pub watches: bool,
    /// Learners are added through the log, instead of being listed in the earlier members' configuration.
    pub grows: bool,
    /// A host with a wrong wall clock, and its offset in milliseconds.
    pub wrong_clock: Option<(usize, i64)>,
    /// A bitmap of the hosts with fast clocks; the others are slow. `None` disables drift.
    pub fast_clocks: Option<u32>,
    /// Most incarnations enable jumbo frames.
    pub jumbo: bool,
    /// Followers answer reads, and each read goes to any member.
    pub follower_reads: bool,
    /// A bitmap of the hosts with `read_leases`.
    pub leases: u32,
    /// A bitmap of the hosts that, like release 0.1.6, grant no lease unless they have `read_leases`.
    pub withheld_grants: u32,
    /// Clients run the expiry workload of `paxos-demo`.
    pub expiry: bool,
    /// The longest time until the supervisor restarts a process. Zero means that there is no supervisor.
    pub away_ns_max: u64,
    /// A process is preempted before a side effect.
    pub interrupt: Odds,
    pub interrupt_ns_max: u64,
    /// A kernel program stalls.
    pub stall: Odds,
    pub stall_ns_max: u64,
    /// At a freeze, a program stalls until the gate has opened again.
    pub gate_race: Odds,
    /// A stalled program advances a few steps at a side effect of its process.
    pub nudge: Odds,
    /// The egress program fails to clone a broadcast for a peer.
    pub clone_fails: Odds,
    /// A doorbell wake-up is lost.
    pub bell_lost: Odds,
    /// The socket drops a received datagram.
    pub socket_loses: Odds,
    /// The capacity of a socket's receive queue, in datagrams.
    pub socket_room: usize,
    /// The longest duration of an fsync.
    pub fsync_ns_max: u64,
    /// The longest time to encode a snapshot.
    pub encode_ns_max: u64,
}

impl FaultProfile {
    /// Draws the rare features. They use a separate generator, so that adding a feature does not change the
    /// runs that do not enable it.
    fn draw_rare(rng: &mut Rng, usual_members: usize) -> Self {
        Self {
            // Edge cases of quorum arithmetic: no tolerated failure, an even size, and a large group.
            members: match rng.u8(0..24) {
                0..3 => 2,
                3..6 => 4,
                6 => 7,
                _ => usual_members,
            },
            encode_ns_max: [0, 0, 0, MS, 20 * MS, 200 * MS][rng.usize(0..6)],
            gone_every_ns: [0, 0, 0, 0, 300 * MS, 1500 * MS][rng.usize(0..6)],
            protection: Protection::draw(rng),
            playback_every_ns: [0, 0, 0, 10 * MS, 20 * MS, 80 * MS][rng.usize(0..6)],
            leave_every_ns: [0, 0, 0, 100 * MS, 400 * MS][rng.usize(0..5)],
            restore_every_ns: [0, 0, 0, 100 * MS, 400 * MS][rng.usize(0..5)],
            wrong_clock: match rng.u8(0..6) {
                0 => Some((rng.usize(0..2), YEAR_MS)),
                1 => Some((rng.usize(0..2), -YEAR_MS)),
                _ => None,
            },
            durability: if rng.u8(0..4) == 0 { Durability::Process } else { Durability::Disk },
            full_every_ns: [0, 0, 0, 100 * MS, 400 * MS][rng.usize(0..5)],
            learners: [0, 0, 0, 0, 0, 1, 1, 2][rng.usize(0..8)],
            vote_every_ns: [0, 0, 0, 60 * MS, 200 * MS][rng.usize(0..5)],
            watches: rng.u8(0..5) == 0,
            grows: rng.u8(0..3) > 0,
            fast_clocks: (rng.u8(0..4) == 0).then_some(rng.u32(..)),
            jumbo: rng.u8(0..6) == 0,
            follower_reads: rng.u8(0..4) == 0,
            ..Self::default()
        }
    }

    pub fn draw(rng: &mut Rng, members: Option<usize>, durability: Option<Durability>) -> Self {
        let pick = |rng: &mut Rng, choices: &[u32]| Odds(choices[rng.usize(0..choices.len())]);
        // Each fault is enabled in about two thirds of the seeds.
        let interval = |rng: &mut Rng, ms: &[u64]| match rng.u8(0..3) {
            0 => 0,
            _ => ms[rng.usize(0..ms.len())] * MS,
        };
        // One seed in six has values that span several ops. Another has values that fit one, and a window in which the
        // leader can split them to fill its batches. Cloning the generator leaves the other draws unchanged.
        let value_class = Rng::with_seed(!rng.clone().u64(..)).u8(0..6);
        let (large, fills_batches) = (value_class == 0, value_class == 1);
        let rare_rng = &mut Rng::with_seed(rng.clone().u64(..).rotate_left(32));
        let rare = Self::draw_rare(rare_rng, [3, 3, 5][rng.usize(0..3)]);
        let size = members.unwrap_or(rare.members);
        // Without other drift, make one clock slow: only then can a leader's lease outlast the followers' grants.
        let slow_clock = (rare_rng.u8(0..3) > 0).then_some(rare_rng.usize(..) % size);
        let mut profile = Self {
            times: Timeouts {
                heartbeat_ns: 3 * MS,
                resend_ns: 3 * MS,
                leader_timeout_ns: 9 * MS,
                view_change_timeout_ns: 15 * MS,
            },
            members: size,
            // An explicit group size counts voters.
            learners: if members.is_some() { 0 } else { rare.learners.min(size - 2) },
            durability: durability.unwrap_or(if rng.usize(0..4) == 0 {
                Durability::Memory
            } else {
                rare.durability
            }),
            clients: rng.usize(1..7),
            log_slots: [4, 4, 8, 16][rng.usize(0..4)],
            quorum_window: [8, 16, 32][rng.usize(0..3)],
            batch_one: rng.u8(0..3) == 0,
            pipeline_batches: rng.usize(1..5),
            repair_ops: rng.u64(1..20),
            log_bytes_max: [600, 3000, 60_000][rng.usize(0..3)],
            value_bytes_max: if large { 600 } else { [8, 40][rng.usize(0..2)] },
            patience_ms: [150, 60_000][rng.usize(0..2)],
            faults_ns: rng.u64(1000..6000) * MS,
            loss: pick(rng, &[0, 200, 40, 12, 6]),
            duplicate: pick(rng, &[0, 100, 20, 5]),
            overtake: pick(rng, &[0, 50, 10, 3]),
            overtake_ns_max: [MS, 5 * MS, 40 * MS][rng.usize(0..3)],
            replay: pick(rng, &[0, 300, 50]),
            forge: pick(rng, &[0, 200, 30]),
            partition_every_ns: interval(rng, &[30, 120]),
            clog_every_ns: interval(rng, &[30, 120]),
            slow_disk_every_ns: interval(rare_rng, &[30, 120]),
            kill_every_ns: interval(rng, &[60, 150, 400]),
            power_loss_every_ns: interval(rng, &[150, 400]),
            stop_every_ns: interval(rng, &[30, 120]),
            grows: rare.grows && rare.vote_every_ns > 0,
            // `WATCH` works only once every member's protocol version is known, so disable it if a member can
            // be lost before reporting its version.
            watches: rare.watches && rare.gone_every_ns == 0,
            fast_clocks: rare.fast_clocks.or(slow_clock.map(|slow| !(1 << slow))),
            away_ns_max: [5 * MS, 60 * MS, 300 * MS][rng.usize(0..3)],
            interrupt: pick(rng, &[0, 400, 100, 30]),
            interrupt_ns_max: [100 * US, 2 * MS, 20 * MS][rng.usize(0..3)],
            stall: pick(rng, &[0, 100, 30, 10]),
            nudge: pick(rng, &[0, 4, 40]),
            stall_ns_max: [200 * US, 5 * MS, 30 * MS][rng.usize(0..3)],
            clone_fails: pick(rng, &[0, 100, 10]),
            bell_lost: pick(rng, &[0, 50, 5]),
            socket_loses: pick(rng, &[0, 100, 20]),
            socket_room: [4, 16, 256][rng.usize(0..3)],
            fsync_ns_max: [100 * US, 2 * MS, 20 * MS][rng.usize(0..3)],
            udp_only: rare_rng.u8(0..8) == 0,
            has_names: rare_rng.u8(0..4) == 0,
            dns_fails: pick(rare_rng, &[0, 20, 3]),
            gate_race: pick(rare_rng, &[0, 4, 1]),
            leases: rare.draw_leases(rare_rng),
            withheld_grants: [0, 0, 0, rare_rng.u32(..)][rare_rng.usize(0..4)],
            halts_hosts: rare_rng.u8(0..4) > 0,
            ..rare
        };
        if fills_batches {
            (profile.value_bytes_max, profile.quorum_window, profile.batch_one) = (150, 128, false);
            // Writes share a batch only if they queue up.
            (profile.clients, profile.pipeline_batches) = (6, 1);
        }
        profile
    }

    /// Most groups have no leases, which is the default. In the others, all hosts use them, or only some. The few groups
    /// that do not encrypt have leases more often, because only they can use the kernel read cache.
    pub fn draw_leases(&self, rng: &mut Rng) -> u32 {
        match rng.u8(0..if self.encrypts() { 9 } else { 4 }) {
            0 | 1 => u32::MAX,
            2 => rng.u32(..),
            _ => 0,
        }
    }

    pub(super) fn has_keys(&self) -> bool {
        self.protection != Protection::None
    }

    pub(super) fn encrypts(&self) -> bool {
        self.protection == Protection::Encryption
    }

    pub(super) fn uses_leases(&self, node: usize) -> bool {
        self.leases.rotate_right(node as u32) & 1 == 1
    }

    pub(super) fn grants_leases(&self, node: usize) -> bool {
        self.uses_leases(node) || self.withheld_grants.rotate_right(node as u32) & 1 == 0
    }

    pub(super) fn voters(&self) -> usize {
        self.members - self.learners
    }

    /// Returns a host's clock rate, in thousandths of real time.
    pub(super) fn clock_rate(&self, node: usize) -> u64 {
        self.fast_clocks.map_or(1000, |fast| if fast >> node & 1 == 1 { 1000 + DRIFT } else { 1000 - DRIFT })
    }

    /// Returns how far the fastest clock is ahead at `now`.
    pub(super) fn gained_ms(&self, now: u64) -> u64 {
        self.fast_clocks.map_or(0, |_| now * DRIFT / 1000 / MS)
    }

    /// Returns the payload size of the log slots at a host's `start`.
    pub(super) fn slot_bytes(&self, node: usize, start: u32) -> usize {
        PAYLOAD_BYTES[usize::from(self.jumbo && !(start as usize + node).is_multiple_of(8))]
    }

    /// Disables all faults except replays from earlier incarnations.
    pub(super) fn disable_faults(&mut self) {
        *self = Self {
            loss: Odds::NEVER,
            duplicate: Odds::NEVER,
            overtake: Odds::NEVER,
            replay: Odds::NEVER,
            forge: Odds::NEVER,
            dns_fails: Odds::NEVER,
            partition_every_ns: 0,
            clog_every_ns: 0,
            kill_every_ns: 0,
            power_loss_every_ns: 0,
            stop_every_ns: 0,
            gone_every_ns: 0,
            leave_every_ns: 0,
            restore_every_ns: 0,
            full_every_ns: 0,
            vote_every_ns: 0,
            // Even a healthy process is preempted.
            interrupt: Odds(30),
            interrupt_ns_max: 100 * US,
            stall: Odds::NEVER,
            gate_race: Odds::NEVER,
            clone_fails: Odds::NEVER,
            bell_lost: Odds::NEVER,
            socket_loses: Odds::NEVER,
            socket_room: 256,
            ..self.clone()
        };
    }
}
