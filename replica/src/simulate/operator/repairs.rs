//! Checks what members do whose states are known to differ, and that new rules do not change acknowledged results (C26).

use super::site::Site;
use super::writes::Writes;
use super::{Operator, SECOND_MS};
use crate::node::Health;
use crate::simulate::coverage::Case;
use crate::simulate::machine::{Defect, Replica, RestartMode};
use crate::simulate::world::World;
use crate::simulate::{Checked, Violation};
use crate::util::lock;

/// How long a comparison, a repair or a restart may take.
const PATIENCE_MS: u64 = 120 * SECOND_MS;

/// Returns whether all members run, and have this property.
fn all(site: &Site, world: &World, holds: impl Fn(&Replica) -> bool) -> bool {
    site.members().into_iter().all(|member| site.replica(world, member).is_some_and(&holds))
}

fn is_tainted(replica: &Replica) -> bool {
    Writes::of(replica).is_tainted
}

impl Operator {
    /// Call this after a repair of the group. Its members may all be tainted afterwards.
    pub(super) fn check_differing_states(&mut self) -> Checked {
        // A changed bit may still keep a member from restarting, and a small volume from storing a snapshot.
        if self.with(|site, _| site.has_changed_bit || site.has_small_volumes) {
            return Ok(());
        }
        self.with(|site, _| site.expects_repairs = true);
        match (self.rng.u8(..3), self.with(|_, world| world.profile.is_on_disk)) {
            // A machine on disk applies no op twice.
            (0, false) => self.check_planned_upgrade(),
            (1, false) => self.check_upgrade_after_crash(),
            _ => self.check_one_differing_member(),
        }
    }

    fn require_soon(&self, flaw: &str, condition: impl Fn(&Site, &World) -> bool) -> Checked {
        match self.wait_until(PATIENCE_MS, condition)? {
            true => Ok(()),
            false => Err(Violation::new("C26", 0, format!("{flaw}: {}", self.describe()))),
        }
    }

    fn set_defect(&self, members: &[usize], defect: Option<Defect>) {
        self.log(format_args!("the defect of {members:?} is {defect:?}"));
        self.with(|site, world| {
            members.iter().for_each(|member| *lock(&site.machine(world, *member).defect) = defect)
        });
    }

    fn kill(&self, members: &[usize]) {
        self.with(|site, world| members.iter().for_each(|member| site.kill(world, *member)));
    }

    /// Each member stores a snapshot before it ends.
    fn stop_all_gracefully(&mut self) -> Checked {
        for member in self.shuffled_members() {
            self.with(|site, world| {
                world.nodes[site.seats[member].host].restart = RestartMode::Never;
                world.request_stop(site.seats[member].host);
            });
        }
        self.require_soon("a planned stop does not end", |site, world| {
            site.members().into_iter().all(|member| site.machine(world, member).is_dead())
        })?;
        self.kill(&self.members());
        Ok(())
    }

    /// Waits until all members serve the same state, which must be untainted unless `may_be_tainted`.
    fn await_agreement(&mut self, may_be_tainted: bool) -> Checked {
        self.require_soon("the members do not return to one right state", |site, world| {
            let have =
                |taint| all(site, world, |replica| replica.is_state_loaded() && is_tainted(replica) == taint);
            have(false) || may_be_tainted && have(true)
        })?;
        // The rules have changed back, so a replay after a later crash would rightly be refused for lacking the taint.
        if self.with(|site, world| all(site, world, is_tainted)) {
            self.stop_all_gracefully()?;
        }
        self.repair()
    }

    /// One member applies a write wrongly, while clients keep writing. The majority's state must prevail.
    fn check_one_differing_member(&mut self) -> Checked {
        // With a machine on disk, that member must not lead, so no election may be due.
        if self.with(|site, world| world.profile.is_on_disk && !all(site, world, Replica::is_normal)) {
            self.repair()?;
        }
        let Some(voters) = self.voters_and_leader().filter(|voters| voters.len() > 2) else { return Ok(()) };
        let leader = voters[voters.len() - 1];
        let mut member = if self.rng.bool() { leader } else { self.shuffled_members()[0] };
        // The snapshots of a machine on disk lack the taint, so this check could not see a leader pass it on.
        if member == leader && self.with(|_, world| world.profile.is_on_disk) {
            member = voters[0];
        }
        let has = |holds: fn(&Replica) -> bool| {
            move |site: &Site, world: &World| site.replica(world, member).is_some_and(holds)
        };
        self.set_defect(&[member], Some(Defect::ChangedRules));
        self.require_soon("no write arrives", has(is_tainted))?;
        self.set_defect(&[member], None);
        let differs = has(|replica| replica.status().state_differs);
        // A follower may fetch a snapshot first because it lags, and a leader may pass its state on in that way.
        let is_over = |site: &Site, world: &World| !has(is_tainted)(site, world);
        let has_spread = |site: &Site, world: &World| {
            site.members()
                .into_iter()
                .any(|other| other != member && site.replica(world, other).is_some_and(is_tainted))
        };
        self.require_soon("a differing state goes unnoticed", |site, world| {
            differs(site, world) || is_over(site, world) || has_spread(site, world)
        })?;
        let has_spread = self.with(|site, world| has_spread(site, world));
        if matches!(self.health(member), Some((Health::Ready(_), _)))
            && self.with(|site, world| differs(site, world))
        {
            return Err(Violation::new("C26", member, "is ready although its state is known to differ"));
        }
        self.run_up_to(4 * SECOND_MS)?;
        match self.rng.u8(..5) {
            0 => self.kill(&[member]),
            1 => self.stop(&[member])?,
            2 => self.with(|site, world| site.cut_power(world, member)),
            _ => self.count(Case::StateRepair),
        }
        self.start(member);
        self.await_agreement(has_spread)
    }

    /// Stops the writes. Returns their number once each member has hashed the state after all of them.
    fn await_quiet(&mut self) -> Result<Option<usize>, Violation> {
        self.with(|site, _| site.is_writing = false);
        self.run(5 * SECOND_MS)?;
        let last_op = self.with(|site, world| {
            site.members().into_iter().filter_map(|it| Some(site.replica(world, it)?.log().last_op())).max()
        });
        let is_recorded =
            |replica: &Replica| replica.state_record().expected.map(|state| state.op) >= last_op;
        let is_quiet = self.wait_until(10 * SECOND_MS, |site, world| all(site, world, is_recorded))?;
        self.run(SECOND_MS)?;
        Ok(is_quiet.then(|| self.with(|site, _| site.seats[site.members()[0]].applied.len())))
    }

    /// Starts all members with changed rules, and waits until each serves or is known to differ. None may serve other
    /// results of the first `writes`. Returns false if a late write has tainted a state.
    fn start_with_changed_rules(&mut self, writes: usize) -> Result<bool, Violation> {
        let members = self.members();
        self.set_defect(&members, Some(Defect::ChangedRules));
        members.iter().for_each(|member| self.start(*member));
        let has_rewritten = |site: &Site, world: &World| {
            site.members().into_iter().filter_map(|member| site.replica(world, member)).any(|replica| {
                replica.is_state_loaded()
                    && is_tainted(replica)
                    && Writes::applied_by(replica).len() == writes
            })
        };
        // Members that are known to differ may leave the others without a leader, and so without a replay.
        if self.wait_until(20 * SECOND_MS, has_rewritten)? {
            return Err(Violation::new(
                "C26",
                0,
                "a restart with changed rules changes acknowledged results",
            ));
        }
        self.set_defect(&members, None);
        Ok(self.with(|site, world| all(site, world, |replica| Writes::applied_by(replica).len() <= writes)))
    }

    /// After a planned stop, no member may replay a write.
    fn check_planned_upgrade(&mut self) -> Checked {
        let Some(writes) = self.await_quiet()? else { return self.repair() };
        self.stop_all_gracefully()?;
        let is_exact = self.start_with_changed_rules(writes)?;
        if is_exact && !self.with(|site, world| all(site, world, |replica| !is_tainted(replica))) {
            return Err(Violation::new("C26", 0, "a member replays a write after a planned stop"));
        }
        self.await_agreement(!is_exact)
    }

    /// After a crash, the replay differs. The operator goes back to the old rules, or accepts a state.
    fn check_upgrade_after_crash(&mut self) -> Checked {
        let Some(writes) = self.await_quiet()? else { return self.repair() };
        if self.with(|site, _| site.has_forgotten_responses) {
            return self.repair();
        }
        let members = self.members();
        self.kill(&members);
        let is_exact = self.start_with_changed_rules(writes)?;
        let voters = self.with(|site, world| site.voters(world));
        let is_advised = |site: &mut Site, world: &mut World| {
            site.leader(world).is_none()
                && voters.iter().any(|voter| site.seats[*voter].has_logged("accept its state"))
        };
        if self.with(is_advised) && self.rng.bool() {
            self.count(Case::AcceptedState);
            let voter = voters[self.rng.usize(..voters.len())];
            // A member that has not replayed its log yet must do so with the same rules as the others.
            self.set_defect(&members, Some(Defect::ChangedRules));
            let is_accepted = self.command(20 * SECOND_MS, |group| group.accept_state(voter))?.is_some();
            self.wait_until(20 * SECOND_MS, |site, world| all(site, world, Replica::is_state_loaded))?;
            self.set_defect(&members, None);
            if is_accepted {
                return self.await_agreement(true);
            }
        }
        self.kill(&members);
        members.iter().for_each(|member| self.start(*member));
        self.await_agreement(!is_exact)
    }
}
