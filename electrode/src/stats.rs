//! An endpoint's counters.

use crate::abi::{Kind, Verdict};
use crate::net::socket::SocketStats;

/// Datagram counts by kind. A broadcast counts once per destination.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Prepares.
    pub prepares: u64,
    /// Acks sent or received in user space.
    pub acks: u64,
    /// Commits.
    pub commits: u64,
    /// Application messages between members, and the requests and responses of quorum reads.
    pub messages: u64,
    /// Application messages to or from non-members.
    pub outside: u64,
}

impl Traffic {
    /// Returns the sum of all counts.
    pub fn total(&self) -> u64 {
        self.prepares + self.acks + self.commits + self.messages + self.outside
    }

    /// Counts `n` datagrams to or from a member.
    pub(crate) fn add(&mut self, kind: Kind, n: u64) {
        *match kind {
            Kind::Prepare => &mut self.prepares,
            Kind::PrepareOk => &mut self.acks,
            Kind::Commit => &mut self.commits,
            Kind::Message | Kind::AskTail | Kind::Tail => &mut self.messages,
        } += n;
    }
}

/// The packets that the kernel dropped at an endpoint's receive queues, normally because they were full.
///
/// A GRO batch counts as one packet. The counters wrap at 32 bits, and stay 0 on macOS.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct QueueDrops {
    /// Drops at the members' queue. Where the kernel cannot steer packets, clients use this queue too.
    pub members: u64,
    /// Drops at the clients' queue.
    pub clients: u64,
}

/// The counters of the [client path](crate::Endpoint::enable_client_path).
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClientPathStats {
    /// Datagrams taken from the ring.
    pub requests: u64,
    /// Datagrams that the egress program has sent.
    pub replies: u64,
    /// The system calls that made it send them.
    pub triggers: u64,
    /// How often the socket took back a client that had repeated a request.
    pub fallbacks: u64,
}

/// Counters since the endpoint was opened.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Stats {
    /// Socket counters.
    pub socket: SocketStats,
    /// The packets that the kernel has dropped because this endpoint did not poll them fast enough.
    pub queue_drops: QueueDrops,
    /// The counters of the client path, or `None` if it is off.
    pub client_path: Option<ClientPathStats>,
    /// Kernel verdicts (F11), summed over all CPUs. Empty without kernel programs.
    pub kernel: Vec<(Verdict, u64)>,
    /// Packets that user space rejected, by verdict.
    pub refused: Vec<(Verdict, u64)>,
    /// Runs of the kernel programs. Counted only with `kernel.bpf_stats_enabled`.
    pub program_runs: u64,
    /// The total duration of those runs, in nanoseconds.
    pub program_ns: u64,
    /// Batches that the kernel logged.
    pub logged_by_kernel: u64,
    /// Batches that user space logged.
    pub logged_by_user: u64,
    /// Times that user space froze the kernel log in order to append (U8).
    pub taken_over: u64,
    /// Datagrams that are not valid Electrode packets.
    pub malformed: u64,
    /// Out-of-order batches dropped because the buffer was full or they partly overlapped the log.
    pub dropped_early: u64,
    /// Broadcast templates (datagrams that the kernel copies to each peer) that a filter or another program
    /// intercepted before they were copied. While this persists, broadcasts fall back to unicast.
    pub carriers_lost: u64,
    /// Broadcast templates queued, each for several peers.
    pub carriers: u64,
    /// Copies requested by those templates.
    pub carried: u64,
    /// Datagrams queued by user space, including the copies requested by broadcast templates.
    pub sent: Traffic,
    /// Electrode datagrams of any group that reached user space, including rejected ones.
    pub heard: Traffic,
    /// Waits for readiness, each a system call.
    pub waits: u64,
}

impl Stats {
    /// Returns the number of system calls made through the endpoint.
    pub fn syscalls(&self) -> u64 {
        self.socket.syscalls + self.waits
    }

    /// Returns the count of one kernel verdict.
    pub fn kernel(&self, verdict: Verdict) -> u64 {
        self.kernel.iter().find(|(v, _)| *v == verdict).map_or(0, |(_, n)| *n)
    }

    pub(crate) fn count_refused(&mut self, verdict: Verdict) {
        match self.refused.iter_mut().find(|(v, _)| *v == verdict) {
            Some((_, n)) => *n += 1,
            None => self.refused.push((verdict, 1)),
        }
    }
}
