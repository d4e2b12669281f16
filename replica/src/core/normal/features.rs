//! Refuses the commands that a member's build of the application does not know yet (M16).
//!
//! A member announces its application's feature level to all peers, unless that level is 0. The level belongs to the
//! member's incarnation, because a restart may bring another build.

use electrode::types::{ReplicaId, ReplicaSet};

use crate::core::plant::PlantedBug;
use crate::core::sessions::Caller;
use crate::core::{NEVER, Replica};
use crate::machine::StateMachine;
use crate::wire::message::{ClientReply, ReplyStatus};
use crate::wire::peer::PeerMessage;

#[derive(Debug, Default)]
pub(crate) struct Features {
    announce_at: u64,
    /// Whether any member has ever had a level.
    is_used: bool,
}

impl<M: StateMachine> Replica<M> {
    pub(in crate::core) fn features_deadline(&self) -> u64 {
        if self.executor.feature_level() > 0 { self.features.announce_at } else { NEVER }
    }

    /// Repeats the announcement once per leader timeout, so that a new leader already knows all levels.
    pub(in crate::core) fn features_tick(&mut self) {
        if self.ctx.now >= self.features_deadline() {
            self.announce_feature_level();
        }
    }

    pub(in crate::core) fn announce_feature_level(&mut self) {
        let level = self.executor.feature_level();
        if level > 0 {
            self.features.announce_at = self.ctx.now + self.ctx.config.leader_timeout_ns;
            self.on_feature_level(self.ctx.config.me, self.ctx.config.incarnation, level);
            self.ctx.broadcast(&PeerMessage::FeatureLevel { level });
        }
    }

    pub(in crate::core) fn on_feature_level(&mut self, member: ReplicaId, incarnation: u32, level: u32) {
        self.features.is_used = true;
        self.peers[member].raise_feature_level(incarnation, level);
    }

    /// Returns the members that have not announced the highest level that any member has.
    pub(crate) fn not_upgraded(&self) -> ReplicaSet {
        if !self.features.is_used {
            return ReplicaSet::default();
        }
        let highest = self.peers.iter().map(|(_, peer)| peer.feature_level()).max().unwrap_or(0);
        self.peers.matching(|peer| peer.feature_level() < highest)
    }

    /// Returns the other members that have not announced `level`, including voters that only the log names so far.
    fn members_below(&self, level: u32) -> ReplicaSet {
        let voters = self.state.voters().voters();
        let unlisted = voters.iter().filter(|voter| level > 0 && !self.peers.contains(*voter));
        let below = self.peers.matching(|peer| peer.feature_level() < level).without(self.ctx.config.me);
        below.iter().chain(unlisted).collect()
    }

    /// Returns whether all members can apply a new write. If not, responds to the client.
    #[inline]
    pub(super) fn is_known_to_members(&mut self, caller: Caller, command: &[u8]) -> bool {
        let machine = self.executor.idle_service().machine();
        let find_lacking = || match machine.feature_level() {
            // Outside an upgrade, the command is not decoded again.
            own if own == 0 || self.members_below(own).is_empty() => ReplicaSet::default(),
            _ => self.members_below(machine.required_feature_level(command)),
        };
        match crate::machine::catch_app_panic(find_lacking) {
            Ok(lacking) if lacking.is_empty() || self.ctx.planted(PlantedBug::UnknownCommandLogged) => {
                return true;
            }
            // An op of an earlier view may be about to switch the feature on.
            Ok(_) if self.has_unapplied_inherited_ops() => self.reply_try_again(caller),
            Ok(lacking) => {
                let ids = lacking.iter().map(|member| member.0);
                let result: Vec<u8> = ClientReply::NOT_UPGRADED.iter().copied().chain(ids).collect();
                caller.reply(&mut self.ctx, &self.state, ReplyStatus::BadRequest, &result);
            }
            Err(_) => self.reply_bad_request(caller),
        }
        false
    }
}
