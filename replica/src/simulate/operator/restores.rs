//! Starts a new group from a backup with `--join`, while its members crash. It must serve the whole backup, and restore it only once (C31).

use super::writes::Writes;
use super::{Operator, SECOND_MS};
use crate::simulate::machine::Machine;
use crate::simulate::world::World;
use crate::simulate::{Checked, Violation};
use crate::storage::IfEmpty;
use crate::storage::files::{Files, write_atomic};
use crate::storage::layout::{BOOTSTRAP_BACKUP_FILE, RESTORE_MARK_FILE};

/// A member is killed within this many effects after its mark, which cover its whole first start.
const KILL_EFFECTS_MAX: u32 = 60;
const PATIENCE_MS: u64 = 60 * SECOND_MS;

/// Does what `Startup::allow_restore` does.
fn mark(machine: &mut Machine, backup: &[u8]) {
    for (name, bytes) in [(BOOTSTRAP_BACKUP_FILE, backup), (RESTORE_MARK_FILE, &[])] {
        write_atomic(&machine.volume.files, name, &[bytes]).expect("a new volume has no faults");
    }
    machine.volume.is_marked = true;
}

/// A member deletes its backup when it saves its first view, which can be a step later.
fn has_finished(machine: &Machine) -> bool {
    machine.replica().is_some_and(|replica| replica.is_normal() && replica.has_quorum())
        && machine.volume.files.read(BOOTSTRAP_BACKUP_FILE).is_err()
}

impl Operator {
    /// Restores the last backup on further hosts, and switches them off again.
    pub(super) fn check_restored_group(&mut self) -> Checked {
        // The state of a machine on disk is in files of its own.
        if self.with(|_, world| world.profile.is_on_disk) {
            return Ok(());
        }
        self.log(format_args!("a new group starts from the last backup"));
        let (hosts, calls) = self.with(|site, world| {
            let hosts = site.run_other_cluster(world, false);
            for host in &hosts {
                let machine = &mut world.nodes[*host];
                (machine.if_empty, machine.joins) = (IfEmpty::Wrong, true);
                machine.config.iter_mut().for_each(|config| config.auto_bootstrap = false);
            }
            // The oracle knows only the history of the original group.
            let calls = (site.is_writing, site.is_reading, site.sync_every_ms.take());
            (site.is_writing, site.is_reading) = (false, false);
            (hosts, calls)
        });
        for host in &hosts {
            let (pause, kill) = (self.rng.u64(..5 * SECOND_MS), self.rng.u32(1..KILL_EFFECTS_MAX));
            self.supervise(&hosts, pause, |_| false)?;
            let (backup, is_killed) =
                (self.backups.last().expect("one has just been taken"), self.rng.bool());
            self.with(|_, world| {
                mark(&mut world.nodes[*host], &backup.bytes);
                world.nodes[*host].kill_countdown = is_killed.then_some(kill);
            });
        }
        self.await_restored(&hosts)?;
        self.with(|_, world| hosts.iter().for_each(|host| world.kill_service(*host)));
        self.await_restored(&hosts)?;
        self.with(|site, world| {
            for host in &hosts {
                world.kill_service(*host);
                site.strays.remove(host);
            }
            (site.is_writing, site.is_reading, site.sync_every_ms) = calls;
        });
        Ok(())
    }

    /// Restarts the hosts' members whenever they exit, for at most `ms`. Returns whether `condition` has come true.
    fn supervise(
        &self,
        hosts: &[usize],
        ms: u64,
        condition: impl Fn(&World) -> bool,
    ) -> Result<bool, Violation> {
        const STEP_MS: u64 = 5;
        for _ in 0..ms / STEP_MS {
            self.with(|_, world| {
                for host in hosts {
                    if world.nodes[*host].is_dead() {
                        world.start_service(*host);
                    }
                }
            });
            self.run(STEP_MS)?;
            if self.with(|_, world| condition(world)) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn await_restored(&self, hosts: &[usize]) -> Checked {
        if !self.supervise(hosts, PATIENCE_MS, |world| {
            hosts.iter().all(|host| has_finished(&world.nodes[*host]))
        })? {
            return Err(Violation::new(
                "C31",
                hosts[0],
                "a group that is marked with a backup does not serve, or keeps that backup",
            ));
        }
        let backup = self.backups.last().expect("one has just been taken");
        self.with(|_, world| {
            hosts.iter().try_for_each(|host| {
                let replica = world.nodes[*host].replica().expect("it serves");
                let flaw = if *Writes::applied_by(replica) != backup.writes {
                    "serves another state than that of its backup"
                } else if replica.identity().is_replacement {
                    "has started as a replacement, although it was to be marked with a backup"
                } else {
                    return Ok(());
                };
                Err(Violation::new("C31", *host, flaw))
            })
        })
    }
}
