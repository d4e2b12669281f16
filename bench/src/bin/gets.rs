//! `scripts/bench --memcached`: compares a group's linearizable GETs with those of one memcached ([`bench::memcached`]).

use std::error::Error;
use std::path::PathBuf;
use std::process::ExitCode;

use bench::memcached;
use bench::peers::{RunParams, System};
use bench::versus::write_json;
use clap::Parser;
use electrode_server::exit::EXIT_DONE;
use paxos_demo::lab::bench::progress::Progress;
use paxos_demo::lab::bench::run;
use paxos_demo::lab::bench::table::{format_thousands, table};
use paxos_demo::lab::report::quantile;
use paxos_demo::lab::stop::Stop;
use serde_json::json;

/// Compare the GETs per second of five replicas and of one single-threaded, unreplicated memcached, both over UDP, in
/// interleaved pairs.
#[derive(Debug, Parser)]
#[command(name = "scripts/bench --memcached")]
struct Args {
    /// Closed-loop clients.
    #[arg(long, value_delimiter = ',', default_value = "1,16,64", value_parser = clap::value_parser!(u16).range(1..=64))]
    clients: Vec<u16>,
    /// Send each request in its own packet.
    #[arg(long)]
    no_gso: bool,
    /// Pairs of one-second runs per client count.
    #[arg(long, default_value_t = 9, value_parser = clap::value_parser!(u16).range(1..=1000))]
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
    let program = std::env::current_exe()?.with_file_name(System::Ebpf.program());
    let mut progress = Progress::new(args.clients.len() * usize::from(args.repeat));
    let (mut rows, mut runs) = (Vec::new(), Vec::new());
    for &clients in &args.clients {
        let (params, mut pairs) = (
            RunParams {
                clients: clients.into(),
                reads: Some(100),
                seconds: 1.0,
                read_leases: true,
                ..RunParams::default()
            },
            Vec::new(),
        );
        for repeat in 0..usize::from(args.repeat) {
            progress.begin(&format!("clients: {clients}"));
            let mut spec = System::Ebpf.run_spec(&params, repeat, program.clone());
            spec.setting.no_gso = args.no_gso;
            let baseline = || memcached::gets_per_second(&params, args.no_gso, &stop);
            // Alternate the order, so that neither system always runs first.
            let earlier_baseline = (repeat % 2 == 0).then(baseline).transpose()?;
            let ours = run::measure(&spec, &stop, &mut progress)?;
            if let Some(problem) = ours.problems.first() {
                return Err(format!("wrong response: {problem}").into());
            }
            let (ours, baseline) = (ours.run.throughput_rps, earlier_baseline.map_or_else(baseline, Ok)?);
            progress.end(&format!("{} and {} GETs/s", format_thousands(ours), format_thousands(baseline)));
            pairs.push([ours, baseline, ours / baseline]);
            runs.extend([("ebpf", ours), ("memcached", baseline)].map(|(system, rate)| {
                json!({ "system": system, "clients": clients, "repeat": repeat, "throughput_rps": rate })
            }));
        }
        let column_quantile = |column: usize, q| {
            quantile(&pairs.iter().map(|pair| pair[column]).collect::<Vec<_>>(), q).unwrap_or(0.0)
        };
        let ratio = format!(
            "x{:.2} ({:.2}-{:.2})",
            column_quantile(2, 0.5),
            column_quantile(2, 0.25),
            column_quantile(2, 0.75)
        );
        rows.push(vec![
            clients.to_string(),
            format_thousands(column_quantile(0, 0.5)),
            format_thousands(column_quantile(1, 0.5)),
            ratio,
        ]);
    }
    progress.finish();
    println!("{}", table(["clients", "Electrode, GETs/s", "memcached", "ratio"], 0, rows));
    println!("Medians of {} pairs, quartiles in brackets. All responses were correct.", args.repeat);
    if let Some(path) = &args.json {
        write_json(path, &json!({ "runs": runs }))?;
    }
    Ok(())
}
