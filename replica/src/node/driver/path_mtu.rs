//! Probes for path MTU black holes with padded status requests, and reports them.

use electrode::internal::diagnostics::{MIN_MTU_PAYLOAD_BYTES, PathProber, Probe};

use super::inbox::Inbox;
use super::{Driver, send_to};
use crate::core::EventFields;
use crate::wire::message::encode_status_request;

impl Driver {
    pub(super) fn poll_path_mtu(&mut self) -> electrode::Result<()> {
        let Self { endpoint, replica, inbox: Inbox { path_mtu, .. }, events, timer, .. } = self;
        // The simulated network has no MTU.
        if path_mtu.deadline().is_none() || endpoint.choice().backend == "simulated" {
            return Ok(());
        }
        let changed = path_mtu.poll(endpoint, timer.start_ns, |endpoint, member, probe| {
            let bytes =
                if probe == Probe::Large { replica.datagram_bytes_max() } else { MIN_MTU_PAYLOAD_BYTES };
            let mut request = Vec::new();
            encode_status_request(probe as u64, bytes, &mut request);
            send_to(endpoint, events, member, &request)
        })?;
        for member in changed.iter() {
            let (address, config) = (endpoint.members()[member.index()], replica.config());
            let fields = EventFields::member(member).at(address);
            if path_mtu.black_holes().contains(member) {
                let jumbo_bytes =
                    Some(config.jumbo_bytes_max).filter(|bytes| *bytes > config.payload_bytes_max);
                events.warn_always(
                    fields,
                    &PathProber::warning(&format!("replica {member}"), address, jumbo_bytes),
                );
            } else {
                events.info_about(fields, &format!("large packets reach replica {member} again"));
            }
        }
        Ok(())
    }
}
