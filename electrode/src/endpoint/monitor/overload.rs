//! Detects overload from the drops at the receive queues.

use super::Endpoint;
use crate::net::socket::Queue;
use crate::stats::QueueDrops;

/// Fewer drops between two checks are ignored, because the kernel also counts corrupt packets.
const DROPS_MIN: u64 = 100;
/// Overload ends after this long without drops. Clients back off, so their retries come in waves.
const QUIET_NS: u64 = 10_000_000_000;

#[derive(Default)]
pub(super) struct Overload {
    drops: u64,
    ends_at_ns: Option<u64>,
}

impl Overload {
    pub(crate) fn sample(&mut self, now: u64, drops: QueueDrops) {
        let before = std::mem::replace(&mut self.drops, drops.members + drops.clients);
        if self.drops >= before + DROPS_MIN {
            self.ends_at_ns = Some(now + QUIET_NS);
        }
        self.ends_at_ns.take_if(|at| now >= *at);
    }
}

impl Endpoint {
    /// Returns how many packets the kernel has dropped because this endpoint did not poll them fast enough.
    pub(crate) fn queue_drops(&self) -> QueueDrops {
        let multicast = self.group_socket.as_ref().map_or(0, |group| group.drops(Queue::Members));
        QueueDrops {
            members: self.socket.drops(Queue::Members) + multicast,
            clients: self.socket.drops(Queue::Clients),
        }
    }

    /// Returns whether a receive queue has overflowed recently.
    pub(crate) fn is_overloaded(&self) -> bool {
        self.monitor.overload.ends_at_ns.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overload_lasts_until_the_drops_have_stopped() {
        let mut overload = Overload::default();
        let mut sample = |now, members, clients| {
            overload.sample(now, QueueDrops { members, clients });
            overload.ends_at_ns.is_some()
        };
        assert!(!sample(0, 3, 0));
        assert!(sample(1, 3, 500) && sample(2, 500, 500));
        assert!(sample(QUIET_NS + 1, 500, 500));
        assert!(!sample(QUIET_NS + 2, 500, 500));
    }
}
