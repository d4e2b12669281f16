//! What one seed draws before it starts: sizes, and which faults there are and how often.
//!
//! Swarm style: a seed that has every fault at once hides what only some of them together show. One mix serves
//! all planted bugs; nothing here knows of them.

use fastrand::Rng;

use crate::config::Durability;

/// A microsecond in nanoseconds.
pub(super) const US: u64 = 1_000;
/// A millisecond in nanoseconds.
pub const MS: u64 = 1_000_000;

/// One in so many; zero: never.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq)]
pub struct Odds(u32);

impl Odds {
    pub(super) const NEVER: Self = Self(0);

    /// Throws the dice.
    pub(super) fn hit(self, rng: &mut Rng) -> bool {
        self.0 != 0 && rng.u32(0..self.0) == 0
    }
}

/// Payload of a plain frame, and of a jumbo frame.
pub(super) const PAYLOAD_BYTES: [usize; 2] = [256, 700];
/// By how many thousandths a clock is fast or slow: two differ by nearly as much as leases allow for (L12).
const DRIFT: u64 = 100;

const YEAR_MS: i64 = 365 * 86_400_000;

/// How soon a replica acts on silence.
#[derive(Copy, Clone, Debug, Default)]
pub struct Times {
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
}

/// What a seed draws, and the times that all seeds share.
#[derive(Clone, Debug, Default)]
pub struct Weather {
    pub times: Times,
    pub members: usize,
    /// So many of them, the last ones, have no vote.
    pub observers: usize,
    pub durability: Durability,
    /// The group has keys, which change while it runs; whoever forges knows everything else.
    pub authenticated: bool,
    pub clients: usize,
    pub log_slots: u32,
    pub quorum_window: u32,
    pub batch_one: bool,
    pub pipeline_batches: usize,
    pub repair_ops: u64,
    /// Payload bytes that a log keeps; what is older is in a snapshot.
    pub log_bytes_max: usize,
    /// Values of clients are up to this long.
    pub value_bytes_max: usize,
    /// Clients give up after so long.
    pub patience_ms: u64,
    /// How long there are faults.
    pub storm_ns: u64,
    /// The longest job of a state machine during the faults. Tests set this; without it, commits are applied at once.
    pub job_ns_max: Option<u64>,

    // The wire.
    /// Tests set this; no seed draws it. It outlasts the faults.
    pub link: Option<LinkModel>,
    pub loss: Odds,
    pub duplicate: Odds,
    pub overtake: Odds,
    pub overtake_ns_max: u64,
    pub replay: Odds,
    pub forge: Odds,
    /// Mean time between two of these; zero: none.
    pub partition_every_ns: u64,
    pub clog_every_ns: u64,
    // The machine.
    pub kill_every_ns: u64,
    pub power_loss_every_ns: u64,
    pub stop_every_ns: u64,
    /// Members are lost for good, up to a minority.
    pub gone_every_ns: u64,
    /// Somebody who has recorded a link plays back what was said on it in earlier lives; also when all else is over.
    pub playback_every_ns: u64,
    /// Replicas are stopped as for an upgrade: a leader gives its view away first.
    pub leave_every_ns: u64,
    /// An older copy of a disk is put back.
    pub restore_every_ns: u64,
    /// A disk is full for a while.
    pub full_every_ns: u64,
    /// Somebody gets a vote, or gives it back.
    pub vote_every_ns: u64,
    /// Clients watch a number before they add to it: the first release does not know that.
    pub watches: bool,
    /// Those without a vote stand in no earlier member's configuration: they come by the log.
    pub grows: bool,
    /// A machine whose time of day is ahead by so many milliseconds.
    pub wrong_clock: Option<(usize, i64)>,
    /// Clocks of these machines, a bit each, run fast, and those of the others slowly; `None`: all are alike.
    pub fast_clocks: Option<u32>,
    /// Replicas ask for jumbo frames, in most of their lives.
    pub jumbo: bool,
    /// Followers answer reads, and each read goes to any member.
    pub follower_reads: bool,
    /// Clients run the expiry workload of `paxos-demo`.
    pub expiry: bool,
    /// How long a killed replica stays away at most.
    pub away_ns_max: u64,
    /// A process is interrupted at an effect.
    pub interrupt: Odds,
    pub interrupt_ns_max: u64,
    /// A kernel program is interrupted.
    pub stall: Odds,
    pub stall_ns_max: u64,
    /// It goes on a little while its process does something.
    pub nudge: Odds,
    pub clone_fails: Odds,
    pub bell_lost: Odds,
    pub socket_loses: Odds,
    pub socket_room: usize,
    /// An fsync takes up to so long.
    pub fsync_ns_max: u64,
    /// Encoding a snapshot takes up to so long; zero: no time.
    pub encode_ns_max: u64,
}

impl Weather {
    /// Draws what most seeds are without. It has its own generator, so that those keep their course whatever is added here.
    fn draw_rare(rng: &mut Rng, usual_members: usize) -> Self {
        Self {
            // Sizes with another quorum arithmetic: no minority at all, an even group, and a large one.
            members: match rng.u8(0..24) {
                0..3 => 2,
                3..6 => 4,
                6 => 7,
                _ => usual_members,
            },
            encode_ns_max: [0, 0, 0, MS, 20 * MS, 200 * MS][rng.usize(0..6)],
            gone_every_ns: [0, 0, 0, 0, 300 * MS, 1500 * MS][rng.usize(0..6)],
            authenticated: rng.u8(0..3) == 0,
            playback_every_ns: [0, 0, 0, 10 * MS, 20 * MS, 80 * MS][rng.usize(0..6)],
            leave_every_ns: [0, 0, 0, 100 * MS, 400 * MS][rng.usize(0..5)],
            restore_every_ns: [0, 0, 0, 100 * MS, 400 * MS][rng.usize(0..5)],
            wrong_clock: match rng.u8(0..6) {
                0 => Some((rng.usize(0..2), YEAR_MS)),
                1 => Some((rng.usize(0..2), -YEAR_MS)),
                _ => None,
            },
            durability: if rng.u8(0..3) == 0 { Durability::Process } else { Durability::Disk },
            full_every_ns: [0, 0, 0, 100 * MS, 400 * MS][rng.usize(0..5)],
            observers: [0, 0, 0, 0, 0, 1, 1, 2][rng.usize(0..8)],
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
        let pick = |rng: &mut Rng, of: &[u32]| Odds(of[rng.usize(0..of.len())]);
        // Each fault is there in about two seeds of three.
        let often = |rng: &mut Rng, ms: &[u64]| match rng.u8(0..3) {
            0 => 0,
            _ => ms[rng.usize(0..ms.len())] * MS,
        };
        // Values of several ops, in one seed of six; the others are as they are without.
        let large = Rng::with_seed(!rng.clone().u64(..)).u8(0..6) == 0;
        // Likewise: seeds in which none of this is drawn keep their course.
        let rare_rng = &mut Rng::with_seed(rng.clone().u64(..).rotate_left(32));
        let rare = Self::draw_rare(rare_rng, [3, 3, 5][rng.usize(0..3)]);
        let size = members.unwrap_or(rare.members);
        // Where no clocks are drawn, one is slow, as a leader's has to be for its lease to outlast the others' grants.
        let slow_clock = (rare_rng.u8(0..3) > 0).then_some(rare_rng.usize(..) % size);
        Self {
            times: Times {
                heartbeat_ns: 3 * MS,
                resend_ns: 3 * MS,
                leader_timeout_ns: 9 * MS,
                view_change_timeout_ns: 15 * MS,
            },
            members: size,
            // Whoever asks for so many wants them all to vote.
            observers: if members.is_some() { 0 } else { rare.observers.min(size - 2) },
            durability: durability.unwrap_or([Durability::Memory, rare.durability][rng.usize(0..2)]),
            clients: rng.usize(1..7),
            log_slots: [4, 4, 8, 16][rng.usize(0..4)],
            quorum_window: [8, 16, 32][rng.usize(0..3)],
            batch_one: rng.bool(),
            pipeline_batches: rng.usize(1..5),
            repair_ops: rng.u64(1..20),
            log_bytes_max: [600, 3000, 60_000][rng.usize(0..3)],
            value_bytes_max: if large { 600 } else { [8, 40][rng.usize(0..2)] },
            patience_ms: [150, 60_000][rng.usize(0..2)],
            storm_ns: rng.u64(1000..6000) * MS,
            job_ns_max: None,
            link: None,
            loss: pick(rng, &[0, 200, 40, 12, 6]),
            duplicate: pick(rng, &[0, 100, 20, 5]),
            overtake: pick(rng, &[0, 50, 10, 3]),
            overtake_ns_max: [MS, 5 * MS, 40 * MS][rng.usize(0..3)],
            replay: pick(rng, &[0, 300, 50]),
            forge: pick(rng, &[0, 200, 30]),
            partition_every_ns: often(rng, &[30, 120]),
            clog_every_ns: often(rng, &[30, 120]),
            kill_every_ns: often(rng, &[60, 150, 400]),
            power_loss_every_ns: often(rng, &[150, 400]),
            stop_every_ns: often(rng, &[30, 120]),
            // They could not while a member is missing that may be of that release.
            grows: rare.grows && rare.vote_every_ns > 0,
            watches: rare.watches && rare.gone_every_ns == 0,
            fast_clocks: rare.fast_clocks.or(slow_clock.map(|slow| !(1 << slow))),
            expiry: false,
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
            ..rare
        }
    }

    /// Members with a vote.
    pub(super) fn voters(&self) -> usize {
        self.members - self.observers
    }

    /// What a machine's clock counts in a thousand nanoseconds.
    pub(super) fn speed_of(&self, node: usize) -> u64 {
        self.fast_clocks.map_or(1000, |fast| if fast >> node & 1 == 1 { 1000 + DRIFT } else { 1000 - DRIFT })
    }

    /// What it says at this time.
    pub(super) fn time_of(&self, node: usize, now: u64) -> u64 {
        now * self.speed_of(node) / 1000
    }

    /// By how much the fastest clock is ahead at this time.
    pub(super) fn gained_ms(&self, now: u64) -> u64 {
        self.fast_clocks.map_or(0, |_| now * DRIFT / 1000 / MS)
    }

    /// Room of a replica's log slots in one of its lives.
    pub(super) fn slot_bytes(&self, node: usize, incarnation: u32) -> usize {
        PAYLOAD_BYTES[usize::from(self.jumbo && !(incarnation as usize + node).is_multiple_of(8))]
    }

    /// The faults are over: what is left is a machine that works, and whoever plays back what it recorded.
    pub(super) fn calm(&mut self) {
        *self = Self {
            loss: Odds::NEVER,
            duplicate: Odds::NEVER,
            overtake: Odds::NEVER,
            replay: Odds::NEVER,
            forge: Odds::NEVER,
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
            // A process shares its CPU also where nothing is wrong.
            interrupt: Odds(30),
            interrupt_ns_max: 100 * US,
            stall: Odds::NEVER,
            clone_fails: Odds::NEVER,
            bell_lost: Odds::NEVER,
            socket_loses: Odds::NEVER,
            socket_room: 256,
            ..self.clone()
        };
    }
}
