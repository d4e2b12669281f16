//! Checks that slow disks cause only the elections that help, and hold back no commit that other members could complete (C28).

use super::{Operator, SECOND_MS};
use crate::config::Durability;
use crate::simulate::Checked;
use crate::simulate::coverage::Case;
use crate::simulate::fault_profile::MS;
use crate::simulate::machine::{Replica, SlowDisk};

/// The delay of a slow leader's syncs, at which it does not time out yet. Slow followers have three quarters of it.
const SLOW_SYNC_MS: u64 = 25;

fn steady(ms: u64) -> SlowDisk {
    SlowDisk { delay_ns: (ms * MS, ms * MS), stalled_until: 0 }
}

impl Operator {
    pub(super) fn check_slow_disks(&mut self) -> Checked {
        let Some(voters) = self.voters_and_leader().filter(|voters| voters.len() > 2) else { return Ok(()) };
        let (&leader, followers) = voters.split_last().expect("there are three");
        let (durability, is_on_disk) =
            self.with(|_, world| (world.profile.durability, world.profile.is_on_disk));
        if durability == Durability::Process {
            // Commits wait for syncs only while the group could not outlast one more failure.
            self.stop(&followers[..followers.len() / 2])?;
        } else {
            self.check_leader_stays(leader, &voters, is_on_disk)?;
        }
        self.set_disks(followers, SlowDisk::default());
        self.set_disks(&[leader], steady(SLOW_SYNC_MS));
        if durability == Durability::Disk && !is_on_disk {
            self.check_commit_without_leader(leader, &voters)?;
        }
        let has_left = self.wait_until(60 * SECOND_MS, |site, world| site.leader(world) != Some(leader))?;
        Self::require(leader, has_left, "leads on the only slow disk")?;
        self.set_disks(&voters, SlowDisk::default());
        self.repair()?;
        if durability == Durability::Disk { self.check_election_with_slow_follower(true) } else { Ok(()) }
    }

    fn set_disks(&self, members: &[usize], disk: SlowDisk) {
        self.log(format_args!("the disks of {members:?} are now {disk:?}"));
        self.with(|site, world| {
            members.iter().for_each(|member| world.nodes[site.seats[*member].host].disk = disk)
        });
    }

    fn ask<T>(&self, member: usize, query: impl FnOnce(&Replica) -> T) -> Option<T> {
        self.with(|site, world| site.replica(world, member).map(query))
    }

    /// While no disk is better than another, the leader stays, so that reads go on.
    fn check_leader_stays(&mut self, leader: usize, voters: &[usize], is_on_disk: bool) -> Checked {
        // With a state machine on disk, the leader's sync holds up the commits. It may then leave after a single sync
        // that was far slower than a quorum's, and no further write would show it that their disks have stalled too.
        let (least_ms, may_stall) = if is_on_disk { (20, &voters[..voters.len() - 1]) } else { (10, voters) };
        let view = self.ask(leader, Replica::view);
        self.set_disks(voters, steady(SLOW_SYNC_MS * 3 / 4));
        self.set_disks(&[leader], steady(SLOW_SYNC_MS));
        self.run(10 * SECOND_MS)?;
        Self::require(
            leader,
            self.ask(leader, Replica::view) == view,
            "leaves its view although all disks are slow",
        )?;
        self.set_disks(voters, SlowDisk { delay_ns: (least_ms * MS, 120 * MS), stalled_until: 0 });
        self.run(25 * SECOND_MS)?;
        Self::require(
            leader,
            self.ask(leader, Replica::view) == view,
            "leaves its view because all disks are uneven",
        )?;
        // The group needs one of the stalled disks, which may include the leader's.
        let count = voters.len().div_ceil(2);
        let first = self.rng.usize(..=may_stall.len() - count);
        self.set_disks(voters, SlowDisk::default());
        let stall = SlowDisk { delay_ns: (0, 0), stalled_until: self.now() + 10 * SECOND_MS * MS };
        self.set_disks(&may_stall[first..first + count], stall);
        self.run(12 * SECOND_MS)?;
        Self::require(
            leader,
            self.ask(leader, Replica::view) == view,
            "leaves its view because a quorum's disks stall",
        )
    }

    /// The followers commit without the leader's sync. A power cut at that moment must lose nothing, which the oracle checks.
    fn check_commit_without_leader(&mut self, leader: usize, voters: &[usize]) -> Checked {
        let is_ahead = |replica: &Replica| replica.commit() > replica.confirmed_op(replica.config().me);
        let has_committed =
            self.wait_until(2 * SECOND_MS, |site, world| site.replica(world, leader).is_some_and(is_ahead))?;
        Self::require(leader, has_committed, "waits for its own sync although a quorum has synced")?;
        if self.rng.bool() {
            self.count(Case::PowerCutAheadOfLeaderSync);
            let members = &voters[self.rng.usize(..voters.len())..];
            self.with(|site, world| members.iter().for_each(|member| site.cut_power(world, *member)));
            members.iter().for_each(|member| self.start(*member));
        }
        Ok(())
    }

    /// The leader stops, and its successor needs a follower whose saves outlast all timeouts.
    ///
    /// With keys, a member drops overtaken messages (U9). In rare runs, that keeps the follower from joining for two timeouts
    /// after its save, and the leader rightly steps down. The check therefore starts over once if it `may_repeat`.
    fn check_election_with_slow_follower(&mut self, may_repeat: bool) -> Checked {
        let Some(voters) = self.voters_and_leader().filter(|voters| voters.len() == 3) else { return Ok(()) };
        let (slow, quick, leader) = (voters[0], voters[1], voters[2]);
        let view_changes = |replica: &Replica| replica.status().counters.view_changes;
        self.set_disks(&[slow], steady(40));
        self.run(SECOND_MS)?;
        let before = self.ask(quick, view_changes);
        self.stop(&[leader])?;
        self.run(15 * SECOND_MS)?;
        let is_first = self.ask(quick, view_changes) <= before.map(|count| count + 1);
        if !is_first && may_repeat && self.with(|_, world| world.profile.has_keys()) {
            self.set_disks(&[slow], SlowDisk::default());
            self.repair()?;
            return self.check_election_with_slow_follower(false);
        }
        Self::require(quick, is_first, "needs several elections because of a slow follower")?;
        Self::require(
            quick,
            self.acknowledges_within(10 * SECOND_MS)?,
            "does not serve with a slow follower",
        )?;
        self.count(Case::ElectionWithSlowFollower);
        self.set_disks(&[slow], SlowDisk::default());
        self.repair()
    }
}
