//! Checks that members report a state machine that differs from their leader's, and only as long as it does (C26).

use super::site::Site;
use super::{Operator, SECOND_MS};
use crate::simulate::machine::Defect;
use crate::simulate::world::World;
use crate::simulate::{Checked, Violation};
use crate::util::lock;

/// How long the alarm may take to be raised or cleared.
const ALARM_MS: u64 = 40 * SECOND_MS;

fn has_alarm(site: &Site, world: &World) -> bool {
    let mut replicas = site.members().into_iter().filter_map(|member| site.replica(world, member));
    replicas.any(|replica| replica.status().diverged.is_some())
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
        Ok(())
    }

    fn await_alarm(&self, is_expected: bool) -> Checked {
        if self.wait_until(ALARM_MS, |site, world| has_alarm(site, world) == is_expected)? {
            return Ok(());
        }
        let what =
            if is_expected { "no member reports a divergence" } else { "a divergence is still reported" };
        Err(Violation::new("C26", 0, format!("{what}: {}", self.describe())))
    }
}
