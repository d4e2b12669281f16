//! Members that move to other addresses. Who a member is does not depend on where it is: its index says so.

use std::net::SocketAddr;

use super::Endpoint;
use crate::config::EndpointConfig;
use crate::error::{Error, Result};

impl Endpoint {
    /// From now on the others are reached and known by these addresses, and no longer by those before: some have moved, or other hosts
    /// have taken their places. All of them by index, this endpoint's own as it is. Kernel programs go on meanwhile. Everybody has to be
    /// told, and only one process may be a member. With [`may_grow`](EndpointConfig::may_grow) new ones may stand behind the others.
    pub fn move_members(&mut self, members: &[SocketAddr]) -> Result<()> {
        let config = EndpointConfig { members: members.to_vec(), ..self.config.clone() };
        config.validate()?;
        let before = self.config.members.len();
        if members.len() < before
            || members.len() > before && !config.may_grow
            || config.addr() != self.config.addr()
        {
            let reason = "an endpoint cannot change its own address or remove members, and adds members only with `may_grow`: open a new one";
            return Err(Error::Config(reason.into()));
        }
        // What is queued is for where they were.
        self.flush()?;
        for member in config.peers().iter() {
            let to = config.members[member.index()];
            if self.config.members.get(member.index()) != Some(&to) {
                self.path.move_member(member, to);
            }
            if member.index() >= before {
                self.expect_incarnation(member, config.peer_incarnation);
            }
        }
        self.config = config;
        self.paths.look(&self.config);
        Ok(())
    }

    /// Changes [`busy_poll`](crate::config::EndpointConfig::busy_poll).
    pub fn set_busy_poll(&mut self, time: std::time::Duration) {
        self.config.busy_poll = time;
    }
}
