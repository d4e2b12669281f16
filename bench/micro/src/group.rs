//! One consensus group whose members are all driven by the calling thread.

use std::hint::black_box;
use std::time::{Duration, Instant};

use electrode::config::{Backend, EndpointConfig, Offloads};
use electrode::types::{OpNumber, ReplicaId, ReplicaSet, View};
use electrode::{Endpoint, Event, Round, Verdict};

use crate::Testbed;

/// Timeout of every wait. Exceeding it means that a packet was lost.
const TIMEOUT: Duration = Duration::from_secs(20);
/// With kernel acks, followers drain their log after this many ops, as they do with `WakePolicy::Batch`.
const DRAIN_EVERY: u64 = 64;
/// With kernel acks, followers are also polled after this many leader polls without a quorum.
const LEADER_POLLS: u32 = 256;
const LOG_SLOTS: u32 = 1024;

/// The settings of a [`Group`].
#[derive(Copy, Clone, Debug)]
pub struct GroupConfig {
    /// Number of members, including the leader.
    pub members: usize,
    /// The backend of all members.
    pub backend: Backend,
    /// The offloads of the eBPF backend.
    pub offloads: Offloads,
    /// Payload size of each Prepare.
    pub payload_bytes: usize,
}

/// A leader (member 0) and its followers, all active in view 0.
pub struct Group {
    config: GroupConfig,
    endpoints: Vec<Endpoint>,
    payload: Vec<u8>,
    /// Last op sent.
    op: u64,
    /// The last op that [`Self::flush`] has sent.
    flushed_op: u64,
    /// The number of flushes that sent ops.
    bursts: u64,
    /// Last op that a quorum has acknowledged.
    committed: u64,
    /// Last op delivered to each follower, indexed by member.
    logged: Vec<u64>,
}

impl Group {
    /// Opens all members on their hosts.
    ///
    /// # Panics
    /// If an endpoint cannot be opened. [`Testbed::backends`] lists the available backends.
    pub fn open(testbed: &Testbed, config: GroupConfig) -> Self {
        let addresses = testbed.members();
        assert_eq!(addresses.len(), config.members, "the testbed and the group differ in size");
        let open = |member| {
            let mut endpoint = EndpointConfig::new(addresses.clone(), ReplicaId(member as u8));
            (endpoint.protected, endpoint.incarnation) = (false, 1);
            endpoint.backend = config.backend;
            endpoint.offloads = config.offloads;
            endpoint.log_slots = LOG_SLOTS;
            endpoint.quorum_window = LOG_SLOTS;
            testbed.open(endpoint).unwrap_or_else(|e| panic!("member {member} of {config:?}: {e}"))
        };
        let mut endpoints: Vec<_> = (0..config.members).map(open).collect();
        // Opening an endpoint's gate enables its fast path, as leader or follower.
        endpoints[0].gate().lead(View(0), OpNumber(0)).expect("a new endpoint's gate can be opened");
        for follower in &mut endpoints[1..] {
            follower
                .gate()
                .follow(View(0), ReplicaId(0), OpNumber(0))
                .expect("a new endpoint's gate can be opened");
        }
        let logged = vec![0; config.members];
        let payload = vec![0xa5; config.payload_bytes];
        Self { config, endpoints, payload, op: 0, flushed_op: 0, bursts: 0, committed: 0, logged }
    }

    /// Queues the next Prepare to all followers, with a majority as its threshold.
    pub fn queue(&mut self) {
        self.op += 1;
        let peers = ReplicaSet::all(self.config.members).without(ReplicaId(0));
        let round = Round {
            first: OpNumber(self.op),
            last: OpNumber(self.op),
            commit: OpNumber(self.committed),
            tag: 0,
            targets: peers,
            voters: peers,
            threshold: (self.config.members / 2) as u32,
            independent: false,
        };
        self.endpoints[0]
            .elec_broadcast(&round, &self.payload)
            .expect("the quorum window has room for the round");
    }

    /// Sends the leader's queued datagrams.
    pub fn flush(&mut self) {
        self.bursts += u64::from(self.flushed_op < self.op);
        self.flushed_op = self.op;
        self.endpoints[0].flush().expect("the leader's socket works");
    }

    /// Polls the leader once.
    pub fn poll_leader(&mut self) {
        let committed = &mut self.committed;
        let mut on_event = |event: Event<'_>| {
            if let Event::Quorum { last, .. } = event {
                *committed = last.0;
            }
        };
        self.endpoints[0].elec_poll_message(1024, &mut on_event).expect("the leader's socket works");
    }

    /// Polls a follower once and returns its last logged op.
    pub fn poll_follower(&mut self, member: usize) -> u64 {
        let logged = &mut self.logged[member];
        let mut on_event = |event: Event<'_>| {
            if let Event::Logged { first, last, payload, .. } = event {
                assert_eq!(first.0, *logged + 1, "ops are delivered in order, once");
                *logged = last.0;
                black_box(payload.first());
            }
        };
        self.endpoints[member].elec_poll_message(1024, &mut on_event).expect("a follower's socket works");
        *logged
    }

    /// Polls a follower until it holds the last op.
    pub fn wait_until_logged(&mut self, member: usize) {
        let mut spin = SpinWait::default();
        while self.poll_follower(member) < self.op {
            spin.poll(|| format!("member {member} does not hold op {}", self.op), self);
        }
    }

    /// Polls the members until the last op has its quorum.
    pub fn wait_for_quorum(&mut self) {
        let user_space_acks = !self.kernel_acknowledges();
        let mut spin = SpinWait::default();
        while self.committed < self.op {
            if user_space_acks || spin.polls % LEADER_POLLS == LEADER_POLLS - 1 {
                self.poll_followers();
            }
            self.poll_leader();
            spin.poll(|| format!("op {} has no quorum", self.op), self);
        }
        if !user_space_acks && self.op.is_multiple_of(DRAIN_EVERY) {
            self.poll_followers();
        }
    }

    /// Runs `count` sequential rounds and returns their total duration.
    pub fn rounds(&mut self, count: u64) -> Duration {
        let start = Instant::now();
        for _ in 0..count {
            self.queue();
            self.flush();
            self.wait_for_quorum();
        }
        start.elapsed()
    }

    /// Polls all members until the leader has every follower's ack for the last op.
    pub fn wait_for_all_acks(&mut self) {
        let mut spin = SpinWait::default();
        while !self.all_acked() {
            self.poll_followers();
            self.poll_leader();
            spin.poll(|| format!("some follower lacks op {}: {:?}", self.op, self.logged), self);
        }
    }

    fn kernel_acknowledges(&self) -> bool {
        self.config.backend == Backend::Ebpf && self.config.offloads.fast_ack
    }

    fn all_acked(&self) -> bool {
        let acked = |member| self.endpoints[0].acked(ReplicaId(member as u8)).0;
        self.committed == self.op
            && (1..self.config.members).all(|f| self.logged[f] == self.op && acked(f) == self.op)
    }

    fn poll_followers(&mut self) {
        for member in 1..self.config.members {
            self.poll_follower(member);
        }
    }

    /// Checks that the backend under test did the work. Call this after [`Self::wait_for_all_acks`].
    ///
    /// # Panics
    /// If the kernel left more than a tenth of the offloaded work to user space, or user space did not log its ops.
    pub fn verify(&self) {
        let assert_mostly = |what: &str, count: u64, total: u64| {
            assert!(count * 10 >= total * 9, "{what}: {count} of {total} in {:?}", self.config);
        };
        let stats = |member: usize| self.endpoints[member].stats().expect("counters can be read");
        let (leader, peers) = (stats(0), self.config.members as u64 - 1);
        let offloads = match self.config.backend {
            Backend::Ebpf => self.config.offloads,
            _ => Offloads::NONE,
        };
        // A burst can travel as one GSO batch, which the kernel copies and acknowledges only once (F12).
        if offloads.broadcast && peers > 1 {
            assert_mostly("copies by the kernel", leader.kernel(Verdict::CloneSent), self.bursts * peers);
        }
        if offloads.quorum {
            // The verdicts of acks that the kernel counted. The last two complete a quorum, without and with a wake-up.
            let ack_verdicts = [Verdict::DropVote, Verdict::DropQuorumQuiet, Verdict::PassQuorum];
            let counted: u64 = ack_verdicts.iter().map(|verdict| leader.kernel(*verdict)).sum();
            assert_mostly("acks in the kernel", counted, self.bursts * (self.config.members as u64 / 2));
        }
        for follower in 1..self.config.members {
            let stats = stats(follower);
            if offloads.fast_ack {
                assert_mostly("acks by the kernel", stats.kernel(Verdict::TxAck), self.bursts);
                assert_mostly("batches logged by the kernel", stats.logged_by_kernel, self.op);
            } else {
                assert_eq!(stats.logged_by_user, self.op, "{:?}", self.config);
            }
        }
    }

    /// Unicasts `count` application messages from the leader to each follower.
    pub fn send_messages(&mut self, count: usize) {
        for _ in 0..count {
            for member in 1..self.config.members {
                self.endpoints[0]
                    .send_to_member(ReplicaId(member as u8), &[0; 64])
                    .expect("the member exists");
            }
            self.flush();
            self.poll_followers();
        }
    }
}

/// A busy wait with a deadline.
#[derive(Default)]
struct SpinWait {
    polls: u32,
    start: Option<Instant>,
}

impl SpinWait {
    /// Counts one poll, yields the CPU and checks the deadline. The first few calls only count, because one
    /// poll is normally enough.
    fn poll(&mut self, describe: impl Fn() -> String, group: &Group) {
        self.polls += 1;
        if self.polls < 16 {
            return;
        }
        // Softirq work may have been deferred to ksoftirqd, which needs this CPU.
        std::thread::yield_now();
        let start = *self.start.get_or_insert_with(Instant::now);
        assert!(start.elapsed() < TIMEOUT, "{} after {TIMEOUT:?}; {:?}", describe(), group.config);
    }
}
