//! Commands and results that exceed a datagram. The clients get the same acks and windows as from Electrode's leader.

use std::net::SocketAddr;
use std::time::Instant;

use bytes::Bytes;
use electrode::types::ReplicaId;
use electrode_replica::internal::core::{Added, COMMAND_BYTES_MAX, ReassemblyBuffers, Results};
use electrode_replica::internal::wire::message::{ClientReply, Fragment, FragmentAck, window, window_end};

use super::frontend::Replies;

/// The `attempt` and the data length of a selective ack (`paper-notes/wire-format.md`).
const SACK_FLAG: u16 = 1 << 15;
const SACK_BYTES: usize = 37;

pub(super) struct Transfers {
    me: ReplicaId,
    datagram_bytes_max: usize,
    uploads: ReassemblyBuffers,
    results: Results,
    started: Instant,
}

impl Transfers {
    pub fn new(me: ReplicaId, datagram_bytes_max: usize) -> Self {
        Self {
            me,
            datagram_bytes_max,
            uploads: ReassemblyBuffers::default(),
            results: Results::default(),
            started: Instant::now(),
        }
    }

    fn now(&self) -> u64 {
        self.started.elapsed().as_nanos() as u64
    }

    /// Adds a fragment, and returns its command once that is complete.
    pub fn on_fragment(
        &mut self,
        from: SocketAddr,
        fragment: &Fragment<'_>,
        replies: &mut Replies,
    ) -> Option<Vec<u8>> {
        let total = Some(fragment.total_bytes as usize).filter(|total| *total <= COMMAND_BYTES_MAX)?;
        let (received, command) = match self.uploads.add(self.now(), fragment) {
            Added::Have(received) => (received, None),
            Added::Whole(command) => (fragment.total_bytes, Some(command)),
        };
        // The reply acknowledges a command that fits the client's initial window.
        if fragment.asks && (command.is_none() || window_end(total, 0, self.datagram_bytes_max) < total) {
            // The ack lists no later ranges, because the clients' link loses nothing.
            let mut sack = [0; SACK_BYTES];
            sack[0] = self.me.0;
            sack[1..5].copy_from_slice(&received.to_le_bytes());
            let (total_bytes, bytes) = (SACK_BYTES as u32, &sack[..]);
            let ack =
                Fragment { attempt: SACK_FLAG, total_bytes, offset: 0, asks: false, bytes, ..*fragment };
            replies.push(from, |out| ack.encode(out));
        }
        command
    }

    /// Keeps a result for the client to fetch, and returns the description that announces it.
    pub fn keep_result(&mut self, to: SocketAddr, (client, request): (u64, u64), result: Vec<u8>) -> Vec<u8> {
        let description = ClientReply::describe_large(&result).to_vec();
        self.results.keep(self.now(), to, client, request, Bytes::from(result));
        description
    }

    /// Sends the window of a result that a client has requested.
    pub fn on_ack(&mut self, from: SocketAddr, ack: FragmentAck, replies: &mut Replies) {
        let Some(result) = self.results.get(self.now(), from, ack.client, ack.request) else { return };
        for fragment in
            window(ack.client, ack.request, 0, &result, ack.have as usize, self.datagram_bytes_max)
        {
            replies.push(from, |out| fragment.encode(out));
        }
    }
}
