//! Checks that two groups with conflicting histories do not both keep serving (C17).

use super::site::{Site, id};
use crate::simulate::machine::Machine;
use crate::simulate::world::World;
use crate::simulate::{Checked, Violation};

impl Site {
    /// Two leaders must not alternate in acknowledging writes if one can reach the other.
    pub(super) fn check_no_split_brain(&self, world: &World) -> Checked {
        let alternate = |leaders: &&[usize]| {
            leaders[0] == leaders[2]
                && leaders[0] != leaders[1]
                && self.reaches(world, leaders[0], leaders[1])
        };
        self.serving_leaders.windows(3).find(alternate).map_or(Ok(()), |leaders| {
            Err(Violation::new("C17", leaders[0], format!("serves, and so does replica {}", leaders[1])))
        })
    }
}

/// A lone voter that another group has stopped must not serve again before a recovery, because it would be stopped
/// again and lose those writes too. `error` is the error with which the member has exited in this step.
pub(crate) fn check_stays_stopped(member: usize, machine: &mut Machine, error: Option<&str>) -> Checked {
    let serves_alone_in = machine
        .replica()
        .filter(|replica| replica.is_leading() && replica.has_quorum())
        .filter(|replica| replica.voters().is_quorum([id(member)].into_iter().collect()))
        .map(|replica| replica.history().0);
    let volume = &mut machine.volume;
    let served_alone_in = std::mem::replace(&mut volume.serves_alone_in, serves_alone_in);
    if error.is_some_and(|error| error.contains("conflicting histories")) {
        volume.outranked_in = served_alone_in.or(volume.outranked_in);
    }
    if serves_alone_in.is_some() && serves_alone_in == volume.outranked_in {
        return Err(Violation::new("C17", member, "serves again after another group has stopped it"));
    }
    Ok(())
}
