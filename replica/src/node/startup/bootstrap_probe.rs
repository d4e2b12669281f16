//! The network side of a [`BootstrapProbe`], in which a member with an empty directory asks whether its group has ever run (D16).

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::time::{Duration, Instant};

use electrode::types::ReplicaId;

use crate::client::session::{Group, random_id};
use crate::client::socket::ignore_transient;
use crate::core::ReplicaConfig;
use crate::core::identity::{BootstrapProbe, BootstrapProbeResult};

const RESEND_INTERVAL: Duration = Duration::from_millis(100);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Debug)]
pub(super) struct BootstrapProbeDriver {
    /// The socket that answers other members' queries, bound to this member's own address.
    server: UdpSocket,
    /// The socket that sends queries. It uses another port, because replies to a member's address would be
    /// encrypted with the members' key.
    client: UdpSocket,
    me: ReplicaId,
    probe: BootstrapProbe,
    started_at: Instant,
}

impl BootstrapProbeDriver {
    pub fn open(mut own: SocketAddr, config: &ReplicaConfig) -> io::Result<Self> {
        let server = UdpSocket::bind(own)?;
        server.set_read_timeout(Some(POLL_INTERVAL))?;
        own.set_port(0);
        let client = UdpSocket::bind(own)?;
        client.set_nonblocking(true)?;
        Ok(Self {
            server,
            client,
            me: config.me,
            started_at: Instant::now(),
            probe: BootstrapProbe::new(config, random_id()),
        })
    }

    /// Exchanges requests and responses until the member can start or `deadline` has passed.
    pub fn run(
        &mut self,
        group: &Group,
        may_bootstrap: bool,
        deadline: Instant,
    ) -> io::Result<BootstrapProbeResult> {
        let (mut out, mut buffer, mut send_at) = (Vec::new(), [0; 2048], Instant::now());
        let members = group.members().len();
        loop {
            if Instant::now() >= send_at {
                group.encode_short_status_request(self.probe.nonce(), &mut out);
                for (member, address) in group.members().iter().enumerate() {
                    if member != self.me.index() && !address.ip().is_unspecified() {
                        ignore_transient(self.client.send_to(&out, address))?;
                    }
                }
                send_at = Instant::now() + RESEND_INTERVAL;
            }
            let received = self.client.recv_from(&mut buffer).or_else(|_| self.server.recv_from(&mut buffer));
            let now = self.started_at.elapsed().as_nanos() as u64;
            if let Some((length, from)) = ignore_transient(received)? {
                if let Some(sender) = group.claimed_sender(&buffer[..length]) {
                    self.probe.on_contact(now, sender, members);
                }
                let packet = group.parse(group.decrypt_any(&mut buffer[..length]));
                if let Some(reply) = packet.and_then(|packet| self.probe.on_packet(packet, members)) {
                    group.encode_payload(&reply, &mut out);
                    ignore_transient(self.server.send_to(&out, from))?;
                }
            }
            let result = self.probe.result(now, members);
            if result == BootstrapProbeResult::ExistingGroup
                || result == BootstrapProbeResult::NewGroup && may_bootstrap
                || Instant::now() >= deadline
            {
                return Ok(result);
            }
        }
    }
}
