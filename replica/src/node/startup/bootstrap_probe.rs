//! The network side of a [`BootstrapProbe`], in which a member with an empty directory asks whether its group has ever run (D16).

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use electrode::types::ReplicaId;

use crate::ambient;
use crate::client::session::{Group, random_id};
use crate::client::socket::Socket;
use crate::core::ReplicaConfig;
use crate::core::identity::{BootstrapProbe, BootstrapProbeResult};
use crate::node::environment::Environment;

const REQUESTS_PER_SECOND: u64 = 10;
/// The limit on the datagrams of one poll and socket, so that a flood cannot prevent a result.
const DATAGRAMS_MAX: usize = 256;

#[derive(Debug)]
pub(super) struct BootstrapProbeDriver {
    /// The socket that answers other members' queries, bound to this member's own address.
    server: Arc<dyn Socket>,
    /// The socket that sends queries. It uses another port, because replies to a member's address would be
    /// encrypted with the members' key.
    client: Arc<dyn Socket>,
    me: ReplicaId,
    probe: BootstrapProbe,
    started_at: Instant,
    send_at: Instant,
    resend_interval: Duration,
}

impl BootstrapProbeDriver {
    pub(crate) fn open(
        environment: &dyn Environment,
        mut own: SocketAddr,
        config: &ReplicaConfig,
    ) -> io::Result<Self> {
        let server = environment.bind(own)?;
        own.set_port(0);
        let now = ambient::now();
        Ok(Self {
            server,
            client: environment.bind(own)?,
            me: config.me,
            probe: BootstrapProbe::new(config, random_id()),
            started_at: now,
            send_at: now,
            resend_interval: Duration::from_nanos(config.second_ns() / REQUESTS_PER_SECOND),
        })
    }

    /// Sends the requests that are due, handles the datagrams that have arrived, and returns the result so far.
    pub(crate) fn poll(&mut self, group: &Group) -> io::Result<BootstrapProbeResult> {
        let (mut out, mut buffer, now) = (Vec::new(), [0; 2048], ambient::now());
        let (members, elapsed_ns) = (group.members().len(), (now - self.started_at).as_nanos() as u64);
        if now >= self.send_at {
            group.encode_short_status_request(self.probe.nonce(), &mut out);
            for (member, address) in group.members().iter().enumerate() {
                if member != self.me.index() && !address.ip().is_unspecified() {
                    self.client.send_datagram(&out, *address)?;
                }
            }
            self.send_at = now + self.resend_interval;
        }
        for socket in [&self.client, &self.server] {
            for _ in 0..DATAGRAMS_MAX {
                let Some((length, from)) = socket.receive_from(&mut buffer, now)? else { break };
                if let Some(sender) = group.claimed_sender(&buffer[..length]) {
                    self.probe.on_contact(elapsed_ns, sender, members);
                }
                let packet = group.parse(group.decrypt_any(&mut buffer[..length]));
                if let Some(reply) = packet.and_then(|packet| self.probe.on_packet(packet, members)) {
                    group.encode_payload(&reply, &mut out);
                    self.server.send_datagram(&out, from)?;
                }
            }
        }
        Ok(self.probe.result(elapsed_ns, members))
    }
}
