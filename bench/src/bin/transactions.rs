//! `scripts/bench --transactions`: runs the SmallBank and TATP benchmarks ([`bench::transactions`]).

use std::error::Error;
use std::path::PathBuf;
use std::process::ExitCode;

use bench::transactions::{Run, Spec, System, Workload, measure};
use bench::versus::write_json;
use clap::{Parser, ValueEnum};
use electrode_server::exit::EXIT_DONE;
use paxos_demo::lab::bench::progress::Progress;
use paxos_demo::lab::bench::table::{format_thousands, table};
use paxos_demo::lab::report::{Pairs, median};
use paxos_demo::lab::stop::Stop;
use serde_json::json;

/// Compare optimistic transactions with reads served by the leader's kernel or by its process. Runs are interleaved and
/// checked for serializability.
#[derive(Debug, Parser)]
#[command(name = "scripts/bench --transactions")]
struct Args {
    /// Size of the group.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u8).range(3..=7))]
    members: u8,
    /// Concurrent transactions.
    #[arg(long, value_delimiter = ',', default_value = "1,16", value_parser = clap::value_parser!(u16).range(1..=256))]
    clients: Vec<u16>,
    /// Transaction workloads.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "smallbank,tatp")]
    workloads: Vec<Workload>,
    /// Number of customers or subscribers.
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u64).range(1..=100_000))]
    owners: u64,
    /// Transactions per run. All stay in memory for the final check.
    #[arg(long, default_value_t = 20_000, value_parser = clap::value_parser!(u64).range(1..=10_000_000))]
    transactions: u64,
    /// Runs of each setting.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..=1000))]
    repeat: u16,
    /// Write the runs to this file.
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
}

fn main() -> ExitCode {
    bench::exit(compare(&Args::parse()).map(|()| EXIT_DONE))
}

fn compare(args: &Args) -> Result<(), Box<dyn Error>> {
    electrode::fabric::available()?;
    let stop = Stop::on_signals()?;
    let mut systems = System::value_variants().to_vec();
    let with_clients = |workload: &Workload| {
        args.clients.iter().map(|clients| (*workload, usize::from(*clients))).collect::<Vec<_>>()
    };
    let settings: Vec<_> = args.workloads.iter().flat_map(with_clients).collect();
    let mut progress = Progress::new(systems.len() * settings.len() * usize::from(args.repeat));
    let mut runs = Vec::new();
    for repeat in 0..usize::from(args.repeat) {
        for &(workload, clients) in &settings {
            for &system in &systems {
                progress.begin(&format!("{}, {}, clients: {clients}", name(workload), name(system)));
                let (members, per_client) = (args.members.into(), args.transactions.div_ceil(clients as u64));
                let spec = Spec {
                    system,
                    workload,
                    members,
                    clients,
                    owners: args.owners,
                    per_client,
                    validate: true,
                    repeat,
                };
                let run = measure(&spec, &stop)?;
                progress.end(&format!("{} transactions/s", format_thousands(run.per_second)));
                if let Some(problem) = run.problem {
                    return Err(format!("not serializable: {problem}").into());
                }
                runs.push(run);
            }
        }
        // Rotate the order, so that no system always runs first.
        systems.rotate_left(1);
    }
    progress.finish();
    let header =
        ["", "clients", "kernel, txn/s", "aborts", "kernel reads", "kernel / process", "kernel / udp"];
    let rows = settings.iter().map(|&(workload, clients)| row(&runs, workload, clients).into());
    println!("{}", table(header, 1, rows.collect()));
    println!(
        "Medians of {} interleaved runs, quartiles in brackets; aborts and reads are per transaction.",
        args.repeat
    );
    println!("All {} transactions were serializable.", runs.iter().map(|run| run.transactions).sum::<u64>());
    if let Some(path) = &args.json {
        write_json(path, &json!({ "runs": runs.iter().map(to_json).collect::<Vec<_>>() }))?;
    }
    Ok(())
}

fn to_json(run: &Run) -> serde_json::Value {
    json!({
        "system": name(run.spec.system),
        "workload": name(run.spec.workload),
        "clients": run.spec.clients,
        "repeat": run.spec.repeat,
        "throughput_rps": run.per_second,
        "aborts_per_transaction": run.aborts as f64 / run.transactions as f64,
    })
}

fn name(value: impl ValueEnum) -> String {
    value.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
}

fn row(runs: &[Run], workload: Workload, clients: usize) -> [String; 7] {
    let runs_of = |system| {
        runs.iter().filter(move |Run { spec, .. }| {
            (spec.system, spec.workload, spec.clients) == (system, workload, clients)
        })
    };
    let kernel_median = |value: fn(&Run) -> f64| {
        median(&runs_of(System::Kernel).map(value).collect::<Vec<_>>()).unwrap_or(0.0)
    };
    let ratio_to = |system| {
        let pairs = Pairs::of(runs_of(System::Kernel), runs_of(system));
        let [low, high] = pairs.quartiles(|run| run.per_second).unwrap_or_default();
        format!("x{:.2} ({low:.2}-{high:.2})", pairs.median(|run| run.per_second).unwrap_or_default())
    };
    [
        name(workload),
        clients.to_string(),
        format_thousands(kernel_median(|run| run.per_second)),
        format!("{:.3}", kernel_median(|run| run.aborts as f64 / run.transactions as f64)),
        format!("{:.2}", kernel_median(|run| run.kernel_reads as f64 / run.transactions as f64)),
        ratio_to(System::Process),
        ratio_to(System::Udp),
    ]
}
