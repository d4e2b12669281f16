//! Groups that serve from an older copy of a volume, and then meet a member that knows of later commits (C17, C19).

use super::procedures::{DELAY_MS_MAX, TIMEOUT_MS};
use super::{Operator, SECOND_MS};
use crate::simulate::fault_profile::{MS, Odds};
use crate::simulate::volume::Volume;
use crate::simulate::{Checked, Violation};

/// How long a step may take before the check is given up.
const PATIENCE_MS: u64 = 10 * SECOND_MS;

/// The three voters, of which `witness` and `restored` have committed writes that `absent` and `copy` lack.
struct Fork {
    witness: usize,
    restored: usize,
    absent: usize,
    copy: Volume,
}

impl Operator {
    fn change_leaders(&mut self, changes: usize) -> Checked {
        for _ in 0..changes {
            self.command(SECOND_MS, |group| group.transfer_leadership(None))?;
            self.acknowledges_within(PATIENCE_MS)?;
        }
        Ok(())
    }

    /// Stops two voters, copies the volume of one, and lets that one go on with the third.
    fn prepare_fork(&mut self) -> Result<Option<Fork>, Violation> {
        let (members, voters) = (self.shuffled_members(), self.with(|site, world| site.voters(world).len()));
        let is_undamaged = self.with(|site, _| !site.has_changed_bit && site.strays.is_empty());
        let (&[witness, restored, absent], 3, true) = (&members[..], voters, is_undamaged) else {
            return Ok(None);
        };
        self.with(|site, world| (world.set_network_faults(Odds::NEVER), site.update_config_files(world)));
        self.run(SECOND_MS)?;
        self.stop(&[restored, absent])?;
        let copy = self.with(|site, world| site.machine(world, restored).volume.snapshot());
        self.start(restored);
        let serves = self.await_service(&[witness, restored], PATIENCE_MS)?;
        Ok(serves.then_some(Fork { witness, restored, absent, copy }))
    }

    /// Goes back to the copy while the witness cannot object. Returns whether the other two voters serve.
    fn serve_from_copy(&mut self, Fork { restored, absent, copy, .. }: Fork) -> Result<bool, Violation> {
        self.with(|site, world| site.kill(world, restored));
        self.run(DELAY_MS_MAX)?;
        self.with(|site, _| site.oracle.may_fork = true);
        self.start(absent);
        self.restore(vec![(restored, copy)])?;
        self.await_service(&[restored, absent], PATIENCE_MS)
    }

    /// The witness is paused meanwhile. When it resumes alone, it must not stop the quorum.
    pub(super) fn check_resumed_member(&mut self) -> Checked {
        let Some(fork) = self.prepare_fork()? else { return self.repair() };
        let (witness, quorum, changes) = (fork.witness, [fork.restored, fork.absent], self.rng.usize(2..8));
        self.change_leaders(changes)?;
        self.log(format_args!("r{witness} pauses"));
        let resume_at = self.now() + 2 * PATIENCE_MS * MS;
        self.with(|site, world| world.nodes[site.seats[witness].host].paused_until = resume_at);
        self.run(SECOND_MS / 5)?;
        if self.serve_from_copy(fork)? {
            let starts = || self.with(|site, world| quorum.map(|member| site.machine(world, member).starts));
            self.run(resume_at.saturating_sub(self.now()) / MS)?;
            let before = starts();
            self.run(3 * SECOND_MS)?;
            let was_stopped = starts() != before || !self.await_service(&quorum, PATIENCE_MS)?;
            // Any member stops a process that it cannot tell from an earlier one, whatever their histories (D18).
            if was_stopped && !self.with(|site, _| site.seats[quorum[0]].has_repeated_incarnation) {
                return Err(Violation::new("C17", witness, "stops a quorum although it has none"));
            }
        }
        self.with(|site, world| site.replace(world, witness));
        self.repair()
    }

    /// The witness is down meanwhile. Later, members crash during a recovery from the one remaining log. When the
    /// witness's volume returns, it must keep its commits.
    pub(super) fn check_interrupted_recovery(&mut self) -> Checked {
        let Some(fork) = self.prepare_fork()? else { return self.repair() };
        let Fork { witness, restored, absent, .. } = fork;
        self.run(2 * SECOND_MS)?;
        self.stop(&[witness])?;
        let old = self.with(|site, world| site.machine(world, witness).volume.snapshot());
        if self.serve_from_copy(fork)? {
            self.change_leaders(4)?;
            self.run(2 * SECOND_MS)?;
            self.stop(&[restored, absent])?;
            self.start(restored);
            self.with(|site, world| [witness, absent].map(|member| site.replace(world, member)));
            self.run(5 * SECOND_MS)?;
            self.with(|_, world| world.kills_in_recovery = 3);
            self.recover(restored, false, TIMEOUT_MS)?;
            self.end_faults()?;
            self.log(format_args!("the old volume of r{witness} returns"));
            self.restore(vec![(witness, old)])?;
            self.run(5 * SECOND_MS)?;
        }
        self.with(|site, world| site.replace(world, witness));
        self.repair()
    }
}
