//! `scripts/bench --peers`: compares Electrode with other systems ([`bench::peers`]).

use std::path::PathBuf;
use std::process::ExitCode;

use bench::peers::{self, PeerRun, PeersReport, RunParams, System, ratio, table};
use bench::versus;
use clap::Parser;
use electrode_replica::Durability;
use electrode_server::server::choices::Switch;
use electrode_store::VALUE_BYTES_MAX;
use paxos_demo::lab::bench::disk::RawDisk;
use paxos_demo::lab::bench::progress::Progress;
use paxos_demo::lab::bench::run::Measured;
use paxos_demo::lab::bench::table::one_line;
use paxos_demo::lab::bench::traffic::Traffic;
use paxos_demo::lab::bench::{run, traffic};
use paxos_demo::lab::report::{Batch, non_default_mtu};
use paxos_demo::lab::stop::Stop;
use paxos_demo::lab::sync_delay::DiskArgs;
use paxos_demo::lab::testbed::LinkArgs;

/// The largest values of the OmniPaxos harness, which fits each proposal into one datagram.
const OMNIPAXOS_VALUE_BYTES_MAX: u32 = 1024;
/// The largest values of the raft-rs harness, which keeps thousands of applied entries in memory.
const RAFT_RS_VALUE_BYTES_MAX: u32 = 32 << 10;

/// Compare Electrode with other systems in interleaved runs, with the same namespaces and clients.
#[derive(Debug, Parser)]
#[command(name = "scripts/bench --peers")]
struct Args {
    /// Size of the group.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u8).range(3..=7))]
    replicas: u8,
    /// Number of clients, each with at most one request in flight.
    #[arg(long, value_delimiter = ',', default_value = "1,16,64", value_parser = clap::value_parser!(u16).range(1..=4096))]
    clients: Vec<u16>,
    /// Open-loop arrival rate in requests per second; requests queue while all clients are busy. The default is a
    /// closed loop: each client sends its next request when it gets a response.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=10_000_000))]
    rate: Option<u32>,
    /// Measurement duration per run, in seconds.
    #[arg(long, default_value_t = 2.0)]
    seconds: f64,
    /// Runs per system and client count.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=1000))]
    repeat: u16,
    /// Systems to compare.
    #[arg(
        long,
        value_enum,
        value_delimiter = ',',
        default_value = "ebpf,udp,omnipaxos,omnipaxos-ebpf,omnipaxos-plain,etcd,openraft,raft-ebpf,raft-udp,raft-tcp"
    )]
    systems: Vec<System>,
    /// Requests per Prepare in Electrode: 1 or auto. The other systems use their own batching.
    #[arg(long, default_value = "auto")]
    batch: Batch,
    /// Value size in bytes, up to 1 MiB.
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(..=VALUE_BYTES_MAX as i64))]
    payload_bytes: u32,
    /// Durability of Electrode and raft-rs. With `disk`, etcd and openraft sync their logs to the same disk, in $TMPDIR.
    #[arg(long, value_enum, default_value_t)]
    durability: Durability,
    /// Percentage of requests that are reads [default: one in eight].
    #[arg(long, value_name = "PERCENT", value_parser = clap::value_parser!(u8).range(0..=100))]
    reads: Option<u8>,
    /// Whether Electrode and openraft read under a lease. Otherwise they use ReadIndex, as raft-rs always does.
    #[arg(long, value_enum, default_value = "off")]
    read_leases: Switch,
    /// Whether Electrode's replica encrypts the traffic of its members and clients. The other systems never do.
    #[arg(long, value_enum, default_value = "off")]
    encryption: Switch,
    /// MTU between the members. Above 1500, all systems except etcd and openraft send jumbo frames.
    #[arg(long, value_name = "BYTES", default_value_t = 1500, value_parser = clap::value_parser!(u32).range(1500..=9000))]
    mtu: u32,
    /// The TCP congestion control with which openraft replicates, such as cubic or bbr [default: the host's].
    #[arg(long, value_name = "NAME")]
    tcp_congestion: Option<String>,
    /// Let the followers of raft-ebpf acknowledge in the kernel although their logs are synced.
    #[arg(long)]
    raft_kernel_acks: bool,
    /// Write the report to this file.
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    #[command(flatten)]
    disks: DiskArgs,
    #[command(flatten)]
    links: LinkArgs,
}

/// A run in the JSON report.
#[derive(serde::Serialize)]
struct ReportedRun {
    #[serde(flatten)]
    run: PeerRun,
    #[serde(flatten)]
    traffic: Traffic,
    durability: Durability,
    #[serde(skip_serializing_if = "Option::is_none")]
    rate_rps: Option<u32>,
    disks: DiskArgs,
    links: LinkArgs,
    #[serde(skip_serializing_if = "Option::is_none")]
    tcp_congestion: Option<String>,
    /// The disk's performance without replication, measured once before the first run.
    #[serde(skip_serializing_if = "Option::is_none")]
    raw_disk: Option<RawDisk>,
}

fn main() -> ExitCode {
    let args = Args::parse();
    if args.raft_kernel_acks {
        // SAFETY: no other thread has started.
        unsafe { std::env::set_var(bench::raft_rs::KERNEL_ACKS, "1") };
    }
    bench::exit(compare(&args))
}

type Error = Box<dyn std::error::Error>;

fn compare(args: &Args) -> Result<u8, Error> {
    if args.disks.is_emulated() && args.durability != Durability::Disk {
        return Err("--sync-us needs --durability disk".into());
    }
    if let Some(reason) = args.disks.usage_error(args.replicas.into()) {
        return Err(reason.into());
    }
    electrode::fabric::available()?;
    let stop = Stop::on_signals()?;
    let mut notes: Vec<String> = Vec::new();
    let mut systems = args.systems.clone();
    systems.retain(|system| {
        match unsupported_reason(*system, args).or_else(|| unavailable_reason(*system)) {
            Some(reason) => {
                notes.push(format!("{} is skipped: {reason}", system.as_str()));
                false
            }
            None => true,
        }
    });
    notes.extend(systems.iter().filter_map(|system| peers::note(*system)).map(str::to_owned));
    notes.extend(non_default_mtu(args.mtu).map(|mtu| format!("The MTU between the members is {mtu}.")));
    notes.extend(args.reads.map(|percent| format!("{percent}% of the requests are reads.")));
    notes.push(match args.read_leases {
        Switch::On => "Electrode and openraft read under a lease, and raft-rs with ReadIndex.".to_owned(),
        Switch::Off => "Electrode, openraft and raft-rs read with ReadIndex.".to_owned(),
    });
    if args.encryption == Switch::On {
        notes.push("Electrode's replica encrypts. The other systems do not.".to_owned());
    }
    notes.extend(args.links.is_emulated().then(|| args.links.to_string()));
    notes.extend(args.tcp_congestion.iter().map(|name| format!("openraft replicates with {name}.")));
    notes.extend(args.raft_kernel_acks.then(|| "raft-ebpf acknowledges in the kernel.".to_owned()));
    notes.extend(args.disks.description());
    notes.extend(args.rate.map(|rate| format!("Open loop: {rate} requests arrive per second.")));
    #[cfg(feature = "etcd")]
    notes.extend(systems.contains(&System::Etcd).then(peers::etcd::version).flatten());
    let raw_disk = (args.durability == Durability::Disk && !args.disks.is_emulated())
        .then(|| RawDisk::measure(args.replicas.into(), args.seconds))
        .transpose()?;
    notes.extend(raw_disk.as_ref().map(RawDisk::to_string));

    let mut progress = Progress::new(systems.len() * args.clients.len() * usize::from(args.repeat));
    let mut lab_runs: Vec<Measured> = Vec::new();
    let mut runs: Vec<PeerRun> = Vec::new();
    let mut traffic = Vec::new();
    let mut checked = 0;
    for repeat in 0..usize::from(args.repeat) {
        for clients in &args.clients {
            let params = RunParams {
                replicas: args.replicas.into(),
                clients: (*clients).into(),
                payload_bytes: args.payload_bytes as usize,
                rate: args.rate,
                reads: args.reads,
                seconds: args.seconds,
                batch: args.batch,
                mtu: args.mtu,
                encryption: args.encryption == Switch::On,
                read_leases: args.read_leases == Switch::On,
            };
            for system in versus::rotated(&systems, repeat) {
                let title = format!("{}, clients: {clients}", system.as_str());
                progress.begin(&title);
                let problems = if matches!(system, System::Etcd | System::Openraft) {
                    let (run, outcome, bytes) = measure_server(system, &params, args, repeat, &stop)
                        .map_err(|error| format!("{}: {error}", system.as_str()))?;
                    traffic.push((title, bytes));
                    progress.end(&format!("{:.0} requests/s", run.throughput_rps));
                    checked += outcome.checked;
                    runs.push(run);
                    outcome.problems
                } else {
                    let mut spec = system.run_spec(&params, repeat, program(system)?);
                    spec.setting.durability = args.durability;
                    let (measured, bytes) =
                        run::measure_on_disks(&spec, &args.links, args.disks, &stop, &mut progress)?;
                    traffic.push((title, bytes));
                    progress.end(&one_line(&measured.run));
                    checked += measured.checked;
                    runs.push(PeerRun::from_run(system, &measured.run));
                    let problems = measured.problems.clone();
                    lab_runs.push(measured);
                    problems
                };
                problems.iter().for_each(|problem| progress.note(&format!("    wrong: {problem}")));
            }
        }
    }
    progress.finish();
    let host = paxos_demo::lab::bench::report(&lab_runs).host;
    let ratios = ratio::ratios(&runs);
    let report = PeersReport { schema: versus::SCHEMA, host, notes, runs, ratios };
    let errors = report.runs.iter().map(|run| run.errors).sum();
    println!("{}", table::comparison(&report));
    let PeersReport { schema, host, notes, runs, ratios } = report;
    let Args { durability, rate, disks, links, .. } = *args;
    let runs = runs.into_iter().zip(&traffic).map(|(run, &(_, traffic))| ReportedRun {
        run,
        traffic,
        durability,
        rate_rps: rate,
        disks,
        links,
        tcp_congestion: args.tcp_congestion.clone(),
        raw_disk,
    });
    let report = versus::Report { schema, host, notes, runs: runs.collect(), ratios };
    Ok(report.publish(&traffic::summary(&traffic), args.json.as_deref(), errors, checked)?)
}

/// Returns the reason if `system` does not support these options.
fn unsupported_reason(system: System, args: &Args) -> Option<String> {
    let is_omnipaxos = system.program() == System::Omnipaxos.program();
    let is_raft_rs = matches!(system, System::RaftEbpf | System::RaftUdp | System::RaftTcp);
    if args.disks.is_emulated() && system == System::Etcd {
        return Some("its harness emulates no disks".into());
    }
    if is_omnipaxos && args.durability != Durability::Memory {
        return Some("its harness needs durability `memory`".into());
    }
    let bytes_max = if is_omnipaxos { OMNIPAXOS_VALUE_BYTES_MAX } else { RAFT_RS_VALUE_BYTES_MAX };
    ((is_omnipaxos || is_raft_rs) && args.payload_bytes > bytes_max)
        .then(|| format!("its harness needs values of at most {bytes_max} bytes"))
}

/// Returns the path of the system's binary, in the directory of this one.
fn program(system: System) -> Result<PathBuf, Error> {
    let path = std::env::current_exe()?.with_file_name(system.program());
    if path.exists() {
        return Ok(path);
    }
    Err(format!("{} is missing: scripts/bench --peers builds it", path.display()).into())
}

/// Returns the reason if `system` is not built or not installed.
fn unavailable_reason(system: System) -> Option<String> {
    let is_built = match system {
        #[cfg(feature = "etcd")]
        System::Etcd => return peers::etcd::unavailable_reason(),
        System::Openraft => cfg!(feature = "openraft"),
        _ => system != System::Etcd,
    };
    (!is_built).then(|| format!("this was built without the feature `{}`", system.as_str()))
}

#[cfg_attr(
    not(any(feature = "etcd", feature = "openraft")),
    allow(unused_variables, clippy::match_single_binding)
)]
fn measure_server(
    system: System,
    params: &RunParams,
    args: &Args,
    repeat: usize,
    stop: &Stop,
) -> Result<(PeerRun, peers::CheckResult, Traffic), Error> {
    let on_disk = args.durability == Durability::Disk;
    match system {
        #[cfg(feature = "etcd")]
        System::Etcd => {
            Ok(peers::server::measure(&peers::etcd::Etcd { on_disk }, params, &args.links, repeat, stop)?)
        }
        #[cfg(feature = "openraft")]
        System::Openraft => {
            let server = peers::openraft::Openraft {
                program: program(system)?,
                on_disk,
                payload_bytes: params.payload_bytes,
                read_leases: params.read_leases,
                tcp_congestion: args.tcp_congestion.clone(),
            };
            Ok(peers::server::measure_on_disks(&server, params, &args.links, args.disks, repeat, stop)?)
        }
        _ => unreachable!("unavailable systems are skipped"),
    }
}
