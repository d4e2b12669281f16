//! The faults of a disk, and the checks of what a member keeps on it (C27) and of how the group copes with it (C28).

use electrode::types::ReplicaId;

use super::site::Site;
use super::{Operator, SECOND_MS};
use crate::simulate::machine::{Machine, RestartMode};
use crate::simulate::volume::Confirmed;
use crate::simulate::volume::OPERATOR_SEGMENT_BYTES;
use crate::simulate::world::World;
use crate::simulate::{Checked, Violation};
use crate::storage::files::{Files, SimFiles};
use crate::storage::layout;

/// The number of leader changes after which the log's size is checked.
const LEADER_CHANGES: usize = 60;

/// Returns the files whose names start with `prefix`, in order, except unfinished and damaged ones.
pub(super) fn files_in_use(files: &SimFiles, prefix: &str) -> Vec<String> {
    let mut names = files.list().expect("listing cannot fail");
    names.retain(|name| name.starts_with(prefix) && !name.contains('.'));
    names
}

/// Whatever a new process has found counts as synced, so it must be on the device.
pub(crate) fn check_opened(member: usize, machine: &Machine) -> Checked {
    let files = &machine.volume.files;
    let mut names =
        [files_in_use(files, layout::SEGMENT_PREFIX), files_in_use(files, layout::SNAPSHOT_PREFIX)].concat();
    names.retain(|name| machine.replica().is_some() && files.has_unwritten_data(name));
    names
        .first()
        .map_or(Ok(()), |name| Err(Violation::new("C27", member, format!("{name} is not on the device"))))
}

/// Bootstraps a copy of a directory with a wrong configuration, after each change while its log is empty. That may reset only
/// a directory on which nothing depends, and must leave any other as it is (C27).
pub(crate) fn check_mistyped_bootstrap(member: usize, world: &mut World, host: usize) -> Checked {
    let (volume, mode) = (&mut world.nodes[host].volume, world.profile.durability);
    let operations = volume.files.operations();
    if volume.confirmed.durable.0 > 0
        || std::mem::replace(&mut volume.reset_tried_at, operations) == operations
    {
        return Ok(());
    }
    let (copy, Confirmed { views, peer_storage_ids, meta, .. }) = (volume.files.fork(), &volume.confirmed);
    let before = copy.operations();
    let reset = crate::storage::reset_if_unused(&copy, mode, ReplicaId(member as u8), 1, world.bugs);
    let is_used = volume.has_voted
        || views.is_some()
        || peer_storage_ids.iter().any(|storage_id| *storage_id != 0)
        || meta.needs_recovery();
    let flaw = match reset {
        Ok(Some(_)) if is_used => "a mistyped bootstrap resets a directory that is in use",
        Ok(None) if copy.operations() > before => "a mistyped bootstrap changes a directory that it refuses",
        _ => return Ok(()),
    };
    Err(Violation::new("C27", member, flaw))
}

impl Operator {
    /// Changes a bit of a full segment or of a snapshot. Just after a restart, the member has verified
    /// that segment, but has neither applied nor sent its batches.
    pub(super) fn flip_bit(&mut self, member: usize, restarts: bool) -> Checked {
        if restarts {
            self.with(|site, world| site.kill(world, member));
            self.start(member);
            self.wait_until(SECOND_MS, |site, world| site.replica(world, member).is_some())?;
        }
        self.with(|site, world| {
            let files = site.machine(world, member).volume.files.clone();
            let mut names = files_in_use(&files, layout::SEGMENT_PREFIX);
            names.pop();
            names.extend(files_in_use(&files, layout::SNAPSHOT_PREFIX));
            if let Some(name) = world.rng.choice(names) {
                trace!(world, "> a bit of {name} of r{member} changes");
                files.flip_bit(&name, &mut world.rng);
                site.has_changed_bit = true;
            }
        });
        Ok(())
    }

    /// Deletes the log, or all files, of a running member. It must store them again.
    pub(super) fn delete_files(&mut self, member: usize, only_log: bool) -> Checked {
        let deleted = self.with(|site, world| {
            let machine = &mut world.nodes[site.seats[member].host];
            let is_healthy = machine.replica().is_some() && machine.paused_until <= world.now;
            if !is_healthy
                || machine.volume.files.probe().failure.is_some()
                || machine.volume.files.has_stopped()
            {
                return None;
            }
            let mut names = machine.volume.files.list().expect("listing cannot fail");
            names.retain(|name| {
                name.starts_with(layout::SEGMENT_PREFIX)
                    || !only_log && !name.starts_with("state") && !name.ends_with(layout::UNFINISHED)
            });
            names.iter().for_each(|name| machine.volume.files.take(name));
            Some(std::mem::replace(&mut machine.restart, RestartMode::Never))
        });
        let Some(restart) = deleted else { return Ok(()) };
        self.run(2 * SECOND_MS)?;
        self.with(|site, world| {
            let machine = &mut world.nodes[site.seats[member].host];
            if machine.is_dead() || machine.volume.files.has_stopped() {
                // Another fault has ended it, possibly with half of its files.
                site.replace(world, member);
                return Ok(());
            }
            machine.restart = restart;
            if machine.volume.has_state()
                && !files_in_use(&machine.volume.files, layout::SEGMENT_PREFIX).is_empty()
            {
                return Ok(());
            }
            Err(Violation::new("C27", member, "goes on with deleted files"))
        })
    }

    /// Moves the files of all members to another volume, and later back. A restart must find all that was written since.
    pub(super) fn move_files_away_and_back(&mut self) -> Checked {
        if self.with(|site, _| site.has_changed_bit) {
            // A member could stop while its files are away.
            return Ok(());
        }
        let (members, only_log, mut moved) = (self.members(), self.rng.bool(), Vec::new());
        self.log(format_args!("the files are moved away; only the log: {only_log}"));
        for files in members.iter().map(|member| self.files(*member)) {
            for name in files.list().expect("listing cannot fail") {
                if name.starts_with(layout::SEGMENT_PREFIX) || !only_log && !name.starts_with("state") {
                    moved.push((files.clone(), files.read(&name).expect("it was just listed"), name.clone()));
                    files.take(&name);
                }
            }
        }
        self.run_up_to(3 * SECOND_MS)?;
        self.log(format_args!("the files are moved back"));
        moved.into_iter().for_each(|(files, bytes, name)| files.put(&name, bytes));
        self.run(3 * SECOND_MS)?;
        members.iter().for_each(|member| self.with(|site, world| site.kill(world, *member)));
        members.iter().for_each(|member| self.start(*member));
        if !self.acknowledges_within(30 * SECOND_MS)? {
            return Err(Violation::new(
                "C27",
                members[0],
                "does not restart after its files were moved back",
            ));
        }
        self.repair()
    }

    pub(super) fn files(&self, member: usize) -> SimFiles {
        self.with(|site, world| site.machine(world, member).volume.files.clone())
    }

    /// Returns the voters in random order, with the leader last.
    pub(super) fn voters_and_leader(&mut self) -> Option<Vec<usize>> {
        let (mut voters, leader) = self.with(|site, world| (site.voters(world), site.leader(world)));
        self.rng.shuffle(&mut voters);
        voters.sort_by_key(|voter| Some(*voter) == leader);
        leader.map(|_| voters)
    }

    pub(super) fn require(member: usize, holds: bool, flaw: &str) -> Checked {
        if holds { Ok(()) } else { Err(Violation::new("C28", member, flaw)) }
    }

    pub(super) fn acknowledges_within(&self, ms: u64) -> Result<bool, Violation> {
        let before = self.with(|site, _| site.oracle.acknowledged());
        self.wait_until(ms, |site, _| site.oracle.acknowledged() > before)
    }

    /// Changes the leader more often than snapshots are due. The stored logs must not grow with the number of changes.
    pub(super) fn check_disk_use(&mut self) -> Checked {
        for _ in 0..LEADER_CHANGES {
            self.command(SECOND_MS, |group| group.transfer_leadership(None))?;
            self.run(SECOND_MS / 5)?;
        }
        self.with(|site: &mut Site, world| {
            site.members().into_iter().try_for_each(|member| {
                let files = &site.machine(world, member).volume.files;
                let sizes = |prefix| {
                    files_in_use(files, prefix)
                        .into_iter()
                        .map(|name| files.read(&name).map_or(0, |it| it.len()))
                };
                let (log, snapshot) = (
                    sizes(layout::SEGMENT_PREFIX).sum::<usize>(),
                    sizes(layout::SNAPSHOT_PREFIX).max().unwrap_or(0),
                );
                // Record headers take more space than these small payloads.
                if log <= 4 * world.profile.log_bytes_max.max(snapshot) + 4 * OPERATOR_SEGMENT_BYTES as usize
                {
                    return Ok(());
                }
                Err(Violation::new(
                    "C27",
                    member,
                    format!("has {log} bytes of log, and a snapshot of {snapshot}"),
                ))
            })
        })
    }
}
