//! What the operator does to hosts: starts and stops their processes, changes their addresses, volumes and
//! links, and copies them.

use std::net::SocketAddr;

use super::site::{Seat, Site, Stray};
use super::{Operator, SECOND_MS};
use crate::simulate::Checked;
use crate::simulate::dns::{Record, name_of};
use crate::simulate::fault_profile::{MS, Odds};
use crate::simulate::machine::RestartMode;
use crate::simulate::volume::Volume;
use crate::simulate::world::{PORT, SimEvent, World};
use crate::storage::IfEmpty;

/// The longest time for which a DNS cache keeps an old address.
pub(crate) const DNS_LAG_MS_MAX: u64 = 10 * SECOND_MS;

impl World {
    /// Starts the service on a host. The supervisor, if there is one, restarts it whenever it exits.
    pub(super) fn start_service(&mut self, node: usize) {
        self.nodes[node].restart = RestartMode::Normal;
        self.schedule(self.now, SimEvent::Start { node });
    }

    pub(super) fn kill_service(&mut self, node: usize) {
        (self.nodes[node].restart, self.nodes[node].paused_until) = (RestartMode::Never, 0);
        self.kill(node);
        self.nodes[node].kill_countdown = None;
    }

    pub(super) fn cut(&mut self, a: usize, b: usize) {
        (self.links[a][b].blocked, self.links[b][a].blocked) = (a != b, a != b);
    }

    /// Makes the network lose, delay and duplicate datagrams, each with these odds. Returns the previous ones.
    pub(super) fn set_network_faults(&mut self, odds: Odds) -> Odds {
        (self.profile.duplicate, self.profile.overtake) = (odds, odds);
        std::mem::replace(&mut self.profile.loss, odds)
    }
}

impl Site {
    /// Starts a member that is down. `if_empty` decides how an empty data directory is treated, unless the members use `--join`.
    pub(crate) fn start(&mut self, world: &mut World, member: usize, if_empty: IfEmpty) {
        self.start_with(world, member, if_empty, self.uses_join);
    }

    pub(crate) fn start_with(&mut self, world: &mut World, member: usize, if_empty: IfEmpty, joins: bool) {
        let seat = &mut self.seats[member];
        let machine = &mut world.nodes[seat.host];
        if !machine.is_dead() {
            return;
        }
        // A start that is already scheduled keeps its flags.
        if machine.restart == RestartMode::Never
            || machine.starts == 0
            || if_empty != IfEmpty::Wrong
            || machine.volume.has_state()
        {
            (machine.if_empty, machine.joins) = (if_empty, joins);
            machine.gets_mark = joins && if_empty == IfEmpty::New && !world.config.auto_bootstrap;
        }
        machine.config.iter_mut().for_each(|config| config.set_address(member, machine.addr));
        (seat.is_retired, seat.error) = (false, None);
        world.start_service(seat.host);
    }

    /// Kills a member, and keeps the supervisor from restarting it.
    pub(crate) fn kill(&mut self, world: &mut World, member: usize) {
        world.kill_service(self.seats[member].host);
        self.seats[member].forget_process();
    }

    pub(crate) fn cut_power(&mut self, world: &mut World, member: usize) {
        world.nodes[self.seats[member].host].restart = RestartMode::Never;
        world.cut_power(self.seats[member].host);
        self.kill(world, member);
    }

    /// Gives a member an empty volume, and starts it as a replacement.
    pub(crate) fn replace(&mut self, world: &mut World, member: usize) {
        trace!(world, "> replace r{member}");
        self.kill(world, member);
        world.nodes[self.seats[member].host].mount(Volume::default());
        self.seats[member].unmounted = None;
        self.start(world, member, IfEmpty::Lost);
    }

    pub(crate) fn heal(&mut self, world: &mut World) {
        self.healed_at = world.now;
        world.links.iter_mut().flatten().for_each(|link| link.blocked = false);
    }

    /// Returns whether a member cannot reach another because its cluster.toml has a wrong address or none, and the log has
    /// no record that overrides this (M7). Only the operator can correct that.
    pub(crate) fn lists_unlogged_address(&self, world: &World) -> bool {
        let members = self.members();
        let is_overridden = |member: usize, listed: Option<SocketAddr>| {
            let logs = members.iter().filter_map(|other| self.replica(world, *other));
            logs.flat_map(|replica| replica.addresses().iter())
                .any(|entry| entry.member.index() == member && listed.is_none_or(|at| entry.overrules(at)))
        };
        members.iter().any(|&from| {
            let config = world.config_of(self.seats[from].host);
            members.iter().any(|&to| {
                let listed = config.replicas.get(to).copied();
                listed != Some(self.machine(world, to).addr)
                    && !is_overridden(to, listed)
                    && !self.reaches(world, from, to)
            })
        })
    }

    /// Gives every seat a current cluster.toml, and reloads it. Returns whether any file was outdated.
    pub(crate) fn update_config_files(&mut self, world: &mut World) -> bool {
        let mut has_changed = false;
        for (member, Seat { host, needs_reload, .. }) in self.seats.iter_mut().enumerate() {
            let config = world.nodes[*host].config.replace(world.config.clone());
            let can_reload = world.nodes[*host].admin.is_some();
            if *needs_reload && can_reload
                || config.is_none_or(|config| config.to_toml() != world.config.to_toml())
            {
                trace!(world, "> update the cluster.toml of r{member}");
                world.request_reload(*host);
                // A process that is starting may already have read the old file.
                *needs_reload = !can_reload && !world.nodes[*host].is_dead();
                has_changed = true;
            }
        }
        has_changed
    }

    /// Adds a host with the current cluster.toml, at the member's address in that file.
    fn add_host(&self, world: &mut World, member: usize) -> usize {
        let host = world.add_host(member, world.config.replicas[member]);
        world.nodes[host].epoch_ms = self.machine(world, 0).epoch_ms;
        (world.nodes[host].config, world.nodes[host].restart) =
            (Some(world.config.clone()), RestartMode::Never);
        host
    }

    /// Adds a member to the operator's cluster.toml, and gives it a host.
    pub(crate) fn add_seat(&mut self, world: &mut World) -> usize {
        let member = self.seats.len();
        world.config.set_address(member, self.new_address());
        if world.profile.has_names {
            world.config.host_names.addresses.insert(member, format!("{}:{PORT}", name_of(member)));
        }
        let seat = Seat::on(self.add_host(world, member));
        self.seats.push(seat);
        self.client.follow_config(world);
        member
    }

    /// Points a member's entry to a new address. Each host's DNS cache follows in its own time.
    fn set_address(&mut self, world: &mut World, member: usize, address: SocketAddr) {
        let old = world.config.replicas[member].ip();
        world.config.set_address(member, address);
        self.client.follow_config(world);
        trace!(world, "> r{member} is now at {address}");
        let lag_ns_max = [1, SECOND_MS * MS, DNS_LAG_MS_MAX * MS][world.rng.usize(..3)];
        for Seat { host, .. } in &self.seats {
            let (until, several) = (world.now + world.rng.u64(..lag_ns_max), world.rng.bool());
            world.nodes[*host].dns.records.insert(member, Record::Stale { address: old, until, several });
        }
    }

    /// Gives a stopped member's host another address. With host names, it may be one that another member has had.
    pub(crate) fn change_address(&mut self, world: &mut World, member: usize) {
        let reused = (world.profile.has_names && world.rng.u8(..4) == 0).then(|| self.free_addresses.pop());
        let address = reused.flatten().unwrap_or_else(|| self.new_address());
        let machine = &mut world.nodes[self.seats[member].host];
        self.free_addresses.push(std::mem::replace(&mut machine.addr, address));
        // The programs of its last process know only the old address.
        machine.attached = false;
        self.set_address(world, member, address);
    }

    /// Unplugs a member's host, and gives the seat to a new one. Returns the old host, whose process keeps running.
    pub(crate) fn abandon_host(&mut self, world: &mut World, member: usize) -> usize {
        let old = self.seats[member].host;
        world.nodes[old].is_unplugged = true;
        self.strays.insert(old, Stray::Replaced);
        let address = self.new_address();
        self.set_address(world, member, address);
        let (host, backup) = (self.add_host(world, member), self.seats[member].backup.take());
        self.seats[member] = Seat::on(host);
        self.seats[member].backup = backup;
        old
    }

    /// Starts snapshots of these members' volumes on test hosts. The copies find each other. They have the keys and
    /// the cluster.toml of production, and the other names either fail or lead there.
    pub(crate) fn run_copies(&mut self, world: &mut World, members: &[usize]) {
        let originals =
            members.iter().copied().filter(|member| self.machine(world, *member).volume.has_state());
        let originals: Vec<_> = originals.collect();
        let copies: Vec<_> = originals.into_iter().map(|member| (member, self.new_address())).collect();
        let has_own_dns = world.rng.u8(..4) > 0;
        for (member, address) in &copies {
            let (host, original) = (world.add_host(*member, *address), self.seats[*member].host);
            trace!(world, "> host {host} at {address} runs a copy of r{member}");
            let (volume, mut config) = (world.nodes[original].volume.snapshot(), world.config_of(original));
            let machine = &mut world.nodes[host];
            machine
                .dns
                .records
                .extend((0..self.seats.len()).filter(|_| has_own_dns).map(|other| (other, Record::Missing)));
            let listed = config.replicas.len();
            for (other, address) in copies.iter().filter(|(other, _)| *other < listed) {
                machine.dns.records.insert(*other, Record::Fixed(address.ip()));
                config.set_address(*other, *address);
            }
            (machine.volume, machine.config, machine.if_empty) = (volume, Some(config), IfEmpty::Wrong);
            self.strays.insert(host, Stray::Copy);
            world.start_service(host);
        }
    }

    /// Bootstraps another cluster with the names of the initial voters, on hosts with their own DNS. Returns those hosts.
    pub(crate) fn run_other_cluster(&mut self, world: &mut World, keeps_addresses: bool) -> Vec<usize> {
        let (mut config, voters) = (world.config.clone(), world.config.voters());
        config.replicas.truncate(voters);
        if !keeps_addresses {
            config.replicas.fill_with(|| self.new_address());
        }
        config.host_names.addresses.retain(|member, _| *member < voters);
        config.observers = 0;
        let start = |member| {
            let host = self.add_host(world, member);
            let machine = &mut world.nodes[host];
            machine.dns.records.extend(config.replicas.iter().map(|at| Record::Fixed(at.ip())).enumerate());
            (machine.addr, machine.config, machine.if_empty) =
                (config.replicas[member], Some(config.clone()), IfEmpty::New);
            self.strays.insert(host, Stray::Copy);
            world.start_service(host);
            host
        };
        (0..voters).map(start).collect()
    }

    pub(crate) fn switch_off_strays(&mut self, world: &mut World, kind: Stray) {
        self.strays
            .iter()
            .filter(|(_, stray)| **stray == kind)
            .for_each(|(host, _)| world.kill_service(*host));
        self.strays.retain(|_, stray| *stray != kind);
    }
}

impl Operator {
    pub(super) fn start(&self, member: usize) {
        self.with(|site, world| site.start(world, member, IfEmpty::Wrong));
    }

    /// Stops members cleanly, and kills those that take too long.
    pub(super) fn stop(&self, members: &[usize]) -> Checked {
        self.log(format_args!("stop {members:?}"));
        self.with(|site, world| {
            for host in members.iter().map(|member| site.seats[*member].host) {
                world.nodes[host].restart = RestartMode::Never;
                world.request_stop(host);
            }
        });
        self.wait_until(SECOND_MS, |site, world| {
            members.iter().all(|member| site.machine(world, *member).is_dead())
        })?;
        self.with(|site, world| members.iter().for_each(|member| site.kill(world, *member)));
        Ok(())
    }
}
