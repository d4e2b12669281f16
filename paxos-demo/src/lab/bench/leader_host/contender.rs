//! One group in a comparison, with its clients and the CPU time that its turns have taken.

use std::io;
use std::time::{Duration, Instant};

use super::clients::Clients;
use super::cost::HostCost;
use super::network::{LEADER, Network};
use super::variant::Variant;
use super::{BenchError, TURN, cpu, failed};
use crate::lab::bench::run::{self, Measured, RunSpec, Sample};
use crate::lab::bench::traffic::Traffic;
use crate::lab::cluster::{Cluster, ClusterError};
use crate::lab::measure::MachineCpu;
use crate::lab::report::round;
use crate::lab::stop::Stop;
use crate::lab::testbed::BenchOptions;
use crate::lab::workload::Outcome;

/// The load before the measurement, in which the replicas allocate their buffers and the clients open their sessions.
const WARM_UP: Duration = Duration::from_millis(100);
/// The pause at the end of a turn. It covers a follower's next poll of its kernel log (4.1 ms).
/// It also keeps the CPU's load below the 95 % at which Linux throttles real-time threads.
const SETTLE: Duration = Duration::from_millis(5);
/// Longer than the clients take for one batch. Otherwise the leader would seem idle while they have the CPU, and send commit
/// notices, which a saturated leader does not.
const COMMIT_NOTICE_DELAY_MS: u64 = 20;
/// Long enough that the start of other groups on a busy machine causes no view change.
const LEADER_TIMEOUT_MS: u64 = 3000;

pub(super) struct Contender<'a> {
    pub variant: Variant<'a>,
    spec: &'a RunSpec,
    warm_up: Duration,
    clients: Clients,
    cluster: Cluster,
    network: Network,
    /// The group's counters and the leader's packets after the warm-up.
    before: Option<(Sample, [u64; 2])>,
    /// For each running replica, the CPU time of its process and of its NAPI thread within the turns.
    host_times: Vec<[Duration; 2]>,
    machine_time: Duration,
}

impl<'a> Contender<'a> {
    pub(crate) fn start(
        spec: &'a RunSpec,
        variant: Variant<'a>,
        options: &BenchOptions,
        stop: &Stop,
    ) -> Result<Self, BenchError> {
        let mut cluster_spec = spec.cluster()?;
        cluster_spec.timeouts.busy_poll_us = 0;
        cluster_spec.timeouts.commit_notice_delay_ms = COMMIT_NOTICE_DELAY_MS;
        if !options.fail_follower {
            cluster_spec.timeouts.leader_timeout_ms = LEADER_TIMEOUT_MS;
        }
        variant.configure(&mut cluster_spec);
        let network = Network::new(&cluster_spec, variant.added_cost()).map_err(ClusterError::from)?;
        if options.conntrack {
            network.track_connections().map_err(BenchError::system("load the rules of --conntrack"))?;
        }
        cluster_spec.site = Some(network.placement());
        let mut cluster = Cluster::start_with(
            cluster_spec,
            &options.testbed.links,
            options.disks,
            variant == Variant::ClientPath,
            stop,
        )?;
        let mut warm_up = WARM_UP + run::warm_up_for_syncs(options);
        if options.fail_follower {
            warm_up += run::fail_follower(&mut cluster)?;
        }
        let setting = spec.setting;
        let sockets = if options.one_socket { 1 } else { setting.clients };
        let clients = Clients::new(&cluster, setting.load(), sockets)?;
        let (before, host_times, machine_time) = Default::default();
        Ok(Self { variant, spec, warm_up, clients, cluster, network, before, host_times, machine_time })
    }

    /// Returns the PIDs of each running replica and of its host's NAPI thread.
    fn hosts(&self) -> impl Iterator<Item = [u32; 2]> {
        let threads = self.network.napi_threads.iter().enumerate();
        threads.filter_map(|(id, [host, _port])| Some([self.cluster.pid(id)?, *host]))
    }

    fn clocks(&self) -> io::Result<(Vec<[Duration; 2]>, MachineCpu)> {
        let times = self.hosts().map(|[process, napi]| Ok([cpu::time_of(process)?, cpu::time_of(napi)?]));
        Ok((times.collect::<io::Result<_>>()?, MachineCpu::now()?))
    }

    /// Moves the group to the shared CPU, and loads it until it is warm and the clients have written their keys.
    pub(crate) fn warm_up(&mut self, stop: &Stop) -> Result<(), BenchError> {
        let processes = self.hosts().map(|[process, _]| process);
        processes
            .chain(self.network.napi_threads.concat())
            .try_for_each(cpu::move_process)
            .map_err(failed)?;
        let (setting, started) = (self.spec.setting, Instant::now());
        let keys = setting.keys.map_or(0, |keys| keys.share(setting.clients).count);
        while started.elapsed() < self.warm_up
            || self.clients.outcome.checked < u64::from(keys) * setting.clients as u64
        {
            self.take_turn(stop)?;
        }
        Ok(())
    }

    /// Starts the measurement.
    pub(crate) fn begin(&mut self) -> Result<(), BenchError> {
        self.clients.outcome = Outcome { checked: self.clients.outcome.checked, ..Outcome::default() };
        (self.host_times, self.machine_time) =
            (self.hosts().map(|_| Default::default()).collect(), Duration::ZERO);
        self.before = Some(self.sample()?);
        Ok(())
    }

    fn sample(&self) -> Result<(Sample, [u64; 2]), BenchError> {
        let sample = Sample::take(&self.cluster, || self.clients.outcome.requests)?;
        if sample.statuses.iter().any(|status| status.replica.leader.index() != LEADER) {
            return Err(failed(io::Error::other("the leader changed. Is the machine overloaded?")));
        }
        Ok((sample, self.network.leader_packets().map_err(failed)?))
    }

    pub(crate) fn take_turn(&mut self, stop: &Stop) -> Result<(), BenchError> {
        let (before, machine_before) = self.clocks().map_err(failed)?;
        let loaded = self.clients.run_for(TURN, stop);
        stop.pause(SETTLE)?;
        // A replica's exit explains more than the timeout that it causes.
        self.cluster.check_alive()?;
        loaded?;
        let (after, machine_after) = self.clocks().map_err(failed)?;
        let spent =
            after.iter().flatten().zip(before.iter().flatten()).map(|(after, before)| *after - *before);
        self.host_times.iter_mut().flatten().zip(spent).for_each(|(total, spent)| *total += spent);
        self.machine_time += machine_after.since(machine_before);
        Ok(())
    }

    /// Returns the total length of the measured turns.
    pub(crate) fn loaded_for(&self) -> Duration {
        Duration::from_secs_f64(self.clients.outcome.seconds)
    }

    /// Checks the group and returns its results.
    pub(crate) fn finish(&self, stop: &Stop) -> Result<(Measured, Traffic, HostCost), BenchError> {
        let (before, packets_before) = self.before.as_ref().expect("the measurement has begun");
        let (after, packets_after) = self.sample()?;
        if self.variant == Variant::ClientPath
            && !after.statuses[LEADER].node.endpoint.contains_key("client_path_requests")
        {
            return Err(failed(io::Error::other(
                "no request took the client path, which needs Linux 6.6 and short values",
            )));
        }
        let Clients { outcome, written_bytes, .. } = &self.clients;
        let (mut measured, traffic) =
            run::conclude(self.spec, &self.cluster, [before, &after], outcome, *written_bytes, stop)?;

        let per_request = |total: f64| round(total / outcome.requests as f64, 3);
        let us = |time: Duration| per_request(time.as_secs_f64() * 1e6);
        let ([process, napi], followers) = (self.host_times[LEADER], &self.host_times[LEADER + 1..]);
        let follower_us = |total: Duration| us(total / followers.len().max(1) as u32);
        // The samples also span the other contenders' turns.
        measured.run.cpu_us_per_request = us(self.machine_time);
        measured.run.leader_cpu_us_per_request = us(process);
        measured.run.follower_cpu_us_per_request =
            follower_us(followers.iter().map(|[process, _]| process).sum());
        let [packets_in, packets_out] =
            [0, 1].map(|i| per_request((packets_after[i] - packets_before[i]) as f64));
        let cost = HostCost {
            cpu_us: us(process + napi),
            napi_us: us(napi),
            follower_cpu_us: follower_us(followers.iter().flatten().sum()),
            packets_in,
            packets_out,
        };
        Ok((measured, traffic, cost))
    }
}
