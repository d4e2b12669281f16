//! The `demo` command: a short comparison of eBPF with kernel UDP for new users.

use std::time::Duration;

use crate::lab::args::DemoArgs;
use crate::lab::bench::run::RunSpec;
use crate::lab::bench::{self, BenchError, table};
use crate::lab::cluster::{Cluster, Spec};
use crate::lab::report::{Batch, Setting};
use crate::lab::runner::{self, Results};
use crate::lab::stop::Stop;
use crate::server::choices::{BackendChoice, HookChoice};
use electrode_replica::Batching;

/// The client count and batching of each section of the result table. The Electrode paper uses one request per Prepare.
const WORKLOADS: [(usize, Batching); 3] = [(16, Batching::One), (16, Batching::Auto), (1, Batching::One)];
const CPU_NOTE: &str =
    "CPU is the whole machine's busy time per request, including clients, softirq and the virtual network.";

/// Runs the demo. The exit code indicates whether every response was correct.
pub fn run(args: &DemoArgs, stop: &Stop) -> Result<u8, BenchError> {
    compare(args, stop).or_else(runner::interrupted)
}

fn compare(args: &DemoArgs, stop: &Stop) -> Result<u8, BenchError> {
    println!(
        "This is the paper's setting, which keeps everything in memory, does not encrypt, and reads under a lease. \
         A deployed group is durable and encrypted by default, and gains less from eBPF."
    );
    let backends = detect_backends(args, stop)?;
    let plan: Vec<RunSpec> = WORKLOADS
        .into_iter()
        .flat_map(|(clients, batching)| {
            let setting = Setting {
                replicas: args.replicas,
                clients,
                batch: Batch(batching),
                authentication: args.authenticated,
                ..Setting::default()
            };
            backends.iter().map(move |&backend| RunSpec {
                backend,
                setting,
                offloads: None,
                hook: HookChoice::Auto,
                seconds: args.seconds,
                repeat: 0,
                program: None,
            })
        })
        .collect();
    runner::run(plan.len(), args.json.as_deref(), |progress| {
        let measured = bench::run_all(&plan, stop, progress)?;
        let report = bench::report(&measured);
        let text = format!("{}\n{CPU_NOTE}", table::side_by_side(&report));
        Ok(Results { text, ..bench::results(&report, &measured) })
    })
}

/// Starts a trial cluster to choose the backends, and prints the reason if eBPF is unavailable.
fn detect_backends(args: &DemoArgs, stop: &Stop) -> Result<Vec<BackendChoice>, BenchError> {
    let mut spec = Spec::new(args.replicas).map_err(BenchError::system("locate this executable"))?;
    spec.backend = args.backend;
    spec.authenticated = args.authenticated;
    println!("Starting {} replicas to detect the available backend ...", args.replicas);
    let cluster = Cluster::start(spec, stop)?;
    let statuses = cluster.statuses(Duration::from_secs(2))?;
    let node = statuses.iter().flatten().map(|status| &status.node).next();
    let ebpf = node.is_some_and(|node| node.backend == BackendChoice::Ebpf.as_str());
    if ebpf {
        let hook = node.map_or("", |node| node.hook.as_str());
        println!(
            "Each replica runs in its own network namespace, over eBPF: broadcast at TC egress, fast acknowledgement and quorum at {hook} ingress."
        );
    } else if let Some(reason) = cluster.loopback_reason() {
        println!("eBPF is skipped. On the loopback address and over kernel UDP, because: {reason}");
    } else if args.backend == BackendChoice::Auto {
        let reason = node.and_then(|node| node.fallback.as_deref()).unwrap_or("no reason reported");
        println!("Over kernel UDP, because: {reason}");
    }
    Ok(match args.backend {
        BackendChoice::Auto if ebpf => vec![BackendChoice::Udp, BackendChoice::Ebpf],
        BackendChoice::Auto => vec![BackendChoice::Udp],
        requested => vec![requested],
    })
}
