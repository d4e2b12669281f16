//! Expands the options of `bench` into an ordered list of runs.

use super::run::RunSpec;
use crate::lab::args::BenchArgs;
use crate::lab::distinct::distinct;
use crate::lab::report::Setting;
use crate::lab::workload::Keys;
use crate::server::choices::{BackendChoice, Switch};
use electrode_replica::internal::config::OffloadChoice;

/// Returns all runs in execution order.
pub(crate) fn plan(args: &BenchArgs) -> Vec<RunSpec> {
    let settings = settings(args);
    let mut plan = Vec::new();
    for repeat in 0..usize::from(args.repeat) {
        for setting in &settings {
            let mut variants = variants(args, setting);
            // Alternate the order, so that no backend always runs first.
            if repeat % 2 == 1 {
                variants.reverse();
            }
            plan.extend(variants.into_iter().map(|(backend, offloads, setting)| RunSpec {
                backend,
                setting,
                offloads,
                hook: args.fast_path.hook,
                seconds: args.seconds,
                repeat,
                program: None,
            }));
        }
    }
    plan
}

/// Returns every combination of the options, except those that [`variants`] varies.
fn settings(args: &BenchArgs) -> Vec<Setting> {
    let generators = Some(args.generators).filter(|count| *count > 1);
    let base = Setting { no_gso: args.no_gso, generators, ..Setting::default() };
    let settings = vary(vec![base], &args.replicas, |s, replicas| s.replicas = replicas);
    let settings = vary(settings, &args.clients, |s, clients| s.clients = clients);
    let settings = vary(settings, &optional(&args.rate), |s, rate| s.rate_rps = rate);
    let settings = vary(settings, &args.batch, |s, batch| s.batch = batch);
    let settings = vary(settings, &args.log_slots, |s, slots| s.log_slots = slots);
    let settings = vary(settings, &args.mtu, |s, mtu| s.mtu = crate::lab::report::non_default_mtu(mtu));
    let settings = vary(settings, &optional(&args.reads), |s, reads| s.reads = reads);
    let keys = args.keys.iter().flat_map(|&count| args.skew.iter().map(move |&skew| Keys { count, skew }));
    let settings = vary(settings, &optional(&keys.collect::<Vec<_>>()), |s, keys| s.keys = keys);
    distinct(vary(settings, &args.payload_bytes, |s, bytes| s.payload_bytes = bytes))
}

/// Returns the cross product of `settings` and `values`.
pub(crate) fn vary<T: Copy>(settings: Vec<Setting>, values: &[T], set: fn(&mut Setting, T)) -> Vec<Setting> {
    let with = |mut setting: Setting, value: &T| {
        set(&mut setting, *value);
        setting
    };
    settings.iter().flat_map(|setting| values.iter().map(move |value| with(*setting, value))).collect()
}

/// Wraps each value in `Some`, or returns a single `None` if there are no values.
pub(crate) fn optional<T: Copy>(values: &[T]) -> Vec<Option<T>> {
    if values.is_empty() { vec![None] } else { values.iter().copied().map(Some).collect() }
}

/// Returns the variants of one setting that are compared with each other, and must therefore run back to back.
fn variants(args: &BenchArgs, setting: &Setting) -> Vec<(BackendChoice, Option<OffloadChoice>, Setting)> {
    let settings = vary(vec![*setting], &args.durability, |s, durability| s.durability = durability);
    let settings = vary(settings, &args.authentication, |s, auth| s.authentication = auth == Switch::On);
    let settings = vary(settings, &args.encryption, |s, encryption| {
        s.encryption = encryption == Switch::On;
        s.authentication |= s.encryption;
    });
    let settings = vary(settings, &args.read_leases, |s, leases| s.no_leases = leases == Switch::Off);
    let settings = vary(settings, &args.kernel_reads, |s, kernel| s.no_kernel_reads = kernel == Switch::Off);
    let settings =
        vary(settings, &optional(&args.leader_threads), |s, threads| s.two_threads = threads == Some(2));
    let backends = || args.backends.iter().flat_map(|backend| offloads(args, *backend));
    let with_backends = |setting| backends().map(move |(backend, offloads)| (backend, offloads, setting));
    distinct(settings.into_iter().flat_map(with_backends))
}

/// Pairs the backend with each set of offloads to run: the requested set and, with `--each-offload`, every offload on its own.
fn offloads(args: &BenchArgs, backend: BackendChoice) -> Vec<(BackendChoice, Option<OffloadChoice>)> {
    let none = OffloadChoice::NONE;
    let single_offloads = [
        OffloadChoice { broadcast: true, ..none },
        OffloadChoice { fast_ack: true, ..none },
        OffloadChoice { quorum: true, ..none },
    ];
    let extra = if args.each_offload && backend == BackendChoice::Ebpf { &single_offloads[..] } else { &[] };
    extra
        .iter()
        .copied()
        .map(Some)
        .chain([args.fast_path.offloads])
        .map(|offloads| (backend, offloads))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lab::args::parse_options as args;

    #[test]
    fn backends_alternate_order() {
        let plan = plan(&args("--replicas 3,5 --clients 1,16 --backends udp,ebpf --repeat 2"));
        assert_eq!(plan.len(), 2 * 2 * 2 * 2);
        for pair in plan.chunks(2) {
            assert_eq!(pair[0].setting, pair[1].setting);
            assert_eq!(pair[0].repeat, pair[1].repeat);
            assert_ne!(pair[0].backend, pair[1].backend);
        }
        assert_eq!(plan[0].backend, BackendChoice::Udp);
        assert_eq!(plan[8].backend, BackendChoice::Ebpf);
        assert_eq!(plan[8].repeat, 1);
    }

    #[test]
    fn rates_and_single_offloads_get_own_runs() {
        let plan = plan(&args("--replicas 3 --clients 64 --rate 1000,2000 --each-offload --repeat 1"));
        let runs: Vec<_> = plan
            .iter()
            .map(|spec| {
                (spec.setting.rate_rps, spec.backend, spec.offloads.unwrap_or_default().names().len())
            })
            .collect();
        let (udp, ebpf) = (BackendChoice::Udp, BackendChoice::Ebpf);
        let at = |rate| [(rate, udp, 3), (rate, ebpf, 1), (rate, ebpf, 1), (rate, ebpf, 1), (rate, ebpf, 3)];
        assert_eq!(runs, [at(Some(1000)), at(Some(2000))].concat());
    }

    #[test]
    fn compared_variants_are_adjacent() {
        let plan = plan(&args(
            "--replicas 3 --clients 1,16 --authentication off,on --durability memory,disk --repeat 2",
        ));
        assert_eq!(plan.len(), 4 * 8);
        for variants in plan.chunks(8) {
            assert_eq!(distinct(variants.iter().map(|spec| (spec.repeat, spec.setting.clients))).len(), 1);
            assert_eq!(distinct(variants.iter().map(|spec| (spec.backend, spec.setting))).len(), 8);
        }
        assert!(!plan[0].setting.authentication && plan[16].setting.authentication, "the order alternates");
    }

    #[test]
    fn log_slots_are_varied() {
        let plan = plan(&args("--replicas 3 --clients 16 --log-slots 1024,16384 --repeat 1"));
        let slots: Vec<_> = plan.iter().map(|spec| spec.setting.log_slots).collect();
        assert_eq!(slots, [1024, 1024, 16_384, 16_384]);
    }

    /// An invalid line in `scripts/bench` would otherwise fail only after half an hour.
    #[test]
    fn bench_script_options_are_valid() {
        let script = include_str!("../../../../scripts/bench");
        let listed = script.split("END").nth(1).unwrap();
        let lines: Vec<&str> = listed.lines().filter(|line| line.contains(" --")).collect();
        assert!(lines.len() > 5, "{listed}");
        for line in lines {
            let (_, options) = line.split_once(" --").unwrap();
            let args = args(&format!("--{options}"));
            assert_eq!(crate::lab::bench::usage_error(&args), None, "{line}");
            assert!(plan(&args).len() > 1, "{line}");
        }
    }

    #[test]
    fn duplicate_options_run_once() {
        let count = |line| plan(&args(line)).len();
        assert_eq!(count("--replicas 3 --clients 4 --each-offload --offloads quorum --repeat 1"), 1 + 3);
        assert_eq!(count("--replicas 3,3 --clients 4,4 --backends udp,udp --repeat 1"), 1);
    }

    #[test]
    fn title_names_varied_offloads() {
        let titles: Vec<_> = plan(&args("--replicas 3 --clients 4 --each-offload --repeat 1"))
            .iter()
            .map(|spec| spec.title().split(':').next().unwrap().to_owned())
            .collect();
        assert_eq!(titles, ["udp", "ebpf (broadcast)", "ebpf (fast_ack)", "ebpf (quorum)", "ebpf"]);
    }
}
