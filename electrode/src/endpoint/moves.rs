//! Members that move to other addresses. Who a member is does not depend on where it is: its index says so.

use std::net::SocketAddr;

use super::Endpoint;
use crate::config::EndpointConfig;
use crate::error::{Error, Result};

impl Endpoint {
    /// Replaces the members' addresses while the kernel programs keep running. The old addresses are no
    /// longer accepted.
    ///
    /// `members` lists all members by index. With [`may_grow`](EndpointConfig::may_grow), new ones can be
    /// appended. The caller must update every endpoint, and ensure that only one process acts as each member.
    ///
    /// # Errors
    ///
    /// [`Error::Config`] if the list is invalid, changes this endpoint's address, removes a member, or adds
    /// one without `may_grow`; [`Error::Io`] if flushing fails.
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
