//! Checks that members report a state machine that differs from their leader's, and only as long as it does (C26).

use super::site::Site;
use super::{Operator, SECOND_MS};
use crate::simulate::machine::Defect;
use crate::simulate::world::World;
use crate::simulate::{Checked, Violation};
use crate::util::lock;

/// How long the alarm may take to be raised or cleared.
const ALARM_MS: u64 = 40 * SECOND_MS;

/// How long the members must stay without an alarm, which is more than one comparison of their states takes.
const QUIET_MS: u64 = 2 * SECOND_MS;

/// Returns whether any member has raised the alarm, or `None` if one does not run.
fn has_alarm(site: &Site, world: &World) -> Option<bool> {
    let has_alarm = |member| Some(site.replica(world, member)?.status().diverged.is_some());
    site.members().into_iter().try_fold(false, |any, member| Some(any | has_alarm(member)?))
}

impl Operator {
    /// Call this after a repair.
    pub(super) fn check_divergence_alarm(&mut self) -> Checked {
        self.await_alarm(false)?;
        let members = self.shuffled_members();
        if members.len() < 2 || self.rng.u8(..4) > 0 {
            return Ok(());
        }
        let defect = if self.rng.bool() { Defect::DifferentResponses } else { Defect::DifferentDigests };
        for defect in [Some(defect), None] {
            self.log(format_args!("the defect of r{} is {defect:?}", members[0]));
            self.with(|site, world| *lock(&site.machine(world, members[0]).defect) = defect);
            self.await_alarm(defect.is_some())?;
        }
        // A comparison that began before the end of the defect can still raise the alarm.
        self.run(QUIET_MS)?;
        self.await_alarm(false)?;
        if self.wait_until(QUIET_MS, |site, world| has_alarm(site, world) == Some(true))? {
            return Err(Violation::new("C26", 0, "equal states are reported as different"));
        }
        Ok(())
    }

    fn await_alarm(&self, is_expected: bool) -> Checked {
        if self.wait_until(ALARM_MS, |site, world| has_alarm(site, world) == Some(is_expected))? {
            return Ok(());
        }
        let what =
            if is_expected { "no member reports a divergence" } else { "a divergence is still reported" };
        Err(Violation::new("C26", 0, format!("{what}: {}", self.describe())))
    }
}
