//! The model's validation of a packet, which precedes any change of state.
//!
//! Step numbers refer to the list in [`super::ingress`]. Each function returns the next step (`Pc`) or a
//! final verdict. `kernel.plants` holds the planted bugs that a test has enabled.

use super::frame;
use super::ingress::{Next, Pc, Run};
use super::{Kernel, ack};
use crate::abi::{HEADER_BYTES, Kind, Verdict};
use crate::auth::tag;
use crate::rules;
use crate::types::ReplicaId;
use crate::wire;
use crate::words;

impl Kernel {
    /// L16: without a log, the gate's tail is stale. The leader needs no tail, but another follower does.
    fn reports_tail_to(&self, member: u8) -> bool {
        self.params.offload_fast_ack || u32::from(member) == self.config.leader || self.plants.stale_tail
    }
}

impl Run {
    /// Checks the framing, header and configuration, and that the offload is enabled (steps 1 to 5). This
    /// reads only the packet and constants.
    pub(super) fn start(&mut self, kernel: &Kernel) -> Next {
        let params = &kernel.params;
        let datagram = frame::parse(&self.frame, params.own)?;
        let (header, _) = wire::parse(datagram.payload(&self.frame)).map_err(|_| Verdict::PassMalformed)?;
        rules::admit_config(header, params.group, params.config_hash)?;
        if words::mac_word(self.frame.first_chunk().copied()) != kernel.control.own_mac {
            return Err(Verdict::PassHardwareAddress);
        }
        self.datagram = Some(datagram);
        let offloaded = match header.kind() {
            Some(Kind::Prepare | Kind::Commit) => params.offload_fast_ack,
            Some(Kind::PrepareOk) => params.offload_quorum,
            // `AskTail` is a quorum read's request for this member's last op, and `Tail` is the response.
            Some(Kind::AskTail) => params.offload_fast_ack || params.offload_quorum,
            Some(Kind::Message | Kind::Tail) | None => return self.start_lookup(kernel),
        };
        if !offloaded {
            return Err(Verdict::PassOffloadOff);
        }
        Ok(Pc::LoadGate)
    }

    /// Verifies the target, key and authentication tag (step 11).
    pub(super) fn check_tag(&mut self, kernel: &Kernel) -> Result<(), Verdict> {
        let (header, payload) = self.packet();
        let key = |slot: usize| kernel.keys[slot].as_ref();
        let admitted = match tag::admit(kernel.params.me, header, payload, key) {
            Err(Verdict::DropTag) if kernel.plants.tag_unchecked => key(header.key_slot()),
            admitted => Some(admitted?),
        };
        self.key = admitted.cloned();
        Ok(())
    }

    /// Dispatches a validated packet by its kind, unless its sender is diverted through the stack (F15).
    pub(super) fn dispatch(&mut self, kernel: &Kernel) -> Next {
        match self.kind() {
            Kind::Message | Kind::Tail => unreachable!("step 4 passes messages on"),
            _ if kernel.is_diverted(self.header().sender) => Err(Verdict::PassOffloadOff),
            Kind::AskTail if !kernel.reports_tail_to(self.header().sender) => Err(Verdict::PassOffloadOff),
            Kind::AskTail => Ok(Pc::LoadTail),
            Kind::PrepareOk => {
                rules::admit_leader_epoch(self.gate.epoch, self.header().leader_epoch())?;
                Ok(Pc::Vote(ack::Pc::LoadVote))
            }
            Kind::Prepare | Kind::Commit => Ok(Pc::LoadProgress),
        }
    }

    /// Verifies the checksum, then proceeds to authentication if the group has keys (steps 10 and 11).
    fn verify(&mut self, kernel: &Kernel) -> Next {
        self.verify_checksum(kernel)?;
        if kernel.params.authenticated { Ok(Pc::CheckTag) } else { self.dispatch(kernel) }
    }

    pub(super) fn admit_leader(&mut self, kernel: &Kernel) -> Next {
        let config = &kernel.config;
        if !kernel.plants.source_unchecked {
            let leader = ReplicaId(u8::try_from(config.leader).unwrap_or(u8::MAX));
            let expected = |id| kernel.incarnation(id, self.header().incarnation.get());
            rules::admit_leader(leader, &config.members, expected, self.header(), self.datagram().from)?;
        }
        self.verify(kernel)
    }

    pub(super) fn admit_ack(&mut self, kernel: &Kernel) -> Next {
        let expected = |id| kernel.incarnation(id, self.header().incarnation.get());
        if !kernel.plants.source_unchecked {
            let members = &kernel.config.members;
            let from = self.datagram().from;
            rules::admit_ack(kernel.params.me, members, expected, self.header(), from)?;
            rules::admit_addressee(kernel.params.incarnation, self.header())?;
        } else if self.header().sender().is_none() {
            return Err(Verdict::DropSource);
        }
        self.verify(kernel)
    }

    pub(super) fn admit_peer(&mut self, kernel: &Kernel) -> Next {
        let expected = |id| kernel.incarnation(id, self.header().incarnation.get());
        let (me, members) = (kernel.params.me, &kernel.config.members);
        rules::admit_peer(me, members, expected, self.header(), self.datagram().from)?;
        self.verify(kernel)
    }

    /// Checks the size and the UDP checksum (step 10).
    fn verify_checksum(&self, kernel: &Kernel) -> Result<(), Verdict> {
        // The checksum also covers a Prepare's padding.
        if self.datagram().payload(&self.frame).len() - HEADER_BYTES > kernel.params.payload_max() {
            return Err(Verdict::PassTooLarge);
        }
        if self.datagram().checksum_is_right(&self.frame) { Ok(()) } else { Err(Verdict::DropChecksum) }
    }
}
