//! Which runs a comparison takes, and in which order.

use super::run::RunSpec;
use crate::cli::{BackendChoice, BenchArgs, Switch};
use crate::lab::report::Setting;
use crate::lab::workload::Keys;
use electrode_replica::node::config::OffloadChoice;

/// All runs, in their order.
pub fn plan(args: &BenchArgs) -> Vec<RunSpec> {
    let settings = settings(args);
    let mut plan = Vec::new();
    for repeat in 0..usize::from(args.repeat) {
        for setting in &settings {
            let mut compared = compared(args, setting);
            // Nobody is always first on a machine that has just rested.
            if repeat % 2 == 1 {
                compared.reverse();
            }
            plan.extend(compared.into_iter().map(|(backend, offloads, setting)| RunSpec {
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

/// Every combination of what the flags list, but for what is compared within one setting ([`compared`]).
fn settings(args: &BenchArgs) -> Vec<Setting> {
    let generators = Some(args.generators).filter(|count| *count > 1);
    let usual = Setting { apart: args.apart, generators, ..Setting::default() };
    let settings = vary(vec![usual], &args.replicas, |s, replicas| s.replicas = replicas);
    let settings = vary(settings, &args.clients, |s, clients| s.clients = clients);
    let settings = vary(settings, &optional(&args.rate), |s, rate| s.rate_rps = rate);
    let settings = vary(settings, &args.batch, |s, batch| s.batch = batch);
    let settings = vary(settings, &args.log_slots, |s, slots| s.log_slots = slots);
    let settings = vary(settings, &args.mtu, |s, mtu| s.mtu = crate::lab::report::jumbo(mtu));
    let settings = vary(settings, &optional(&args.reads), |s, reads| s.reads = reads);
    let keys = args.keys.iter().flat_map(|&count| args.skew.iter().map(move |&skew| Keys { count, skew }));
    let settings = vary(settings, &optional(&keys.collect::<Vec<_>>()), |s, keys| s.keys = keys);
    distinct(vary(settings, &args.payload_bytes, |s, bytes| s.payload_bytes = bytes))
}

/// Each of the settings with each of the values.
pub fn vary<T: Copy>(settings: Vec<Setting>, values: &[T], set: fn(&mut Setting, T)) -> Vec<Setting> {
    let with = |mut setting: Setting, value: &T| {
        set(&mut setting, *value);
        setting
    };
    settings.iter().flat_map(|setting| values.iter().map(move |value| with(*setting, value))).collect()
}

/// The values of a flag, or that there is none.
pub fn optional<T: Copy>(values: &[T]) -> Vec<Option<T>> {
    if values.is_empty() { vec![None] } else { values.iter().copied().map(Some).collect() }
}

/// What is compared is neighbours: backends, and each with itself under another promise.
fn compared(args: &BenchArgs, setting: &Setting) -> Vec<(BackendChoice, OffloadChoice, Setting)> {
    let settings = vary(vec![*setting], &args.durability, |s, durability| s.durability = durability);
    let settings = vary(settings, &args.authentication, |s, keys| s.authentication = keys == Switch::On);
    let settings = vary(settings, &args.read_leases, |s, leases| s.no_leases = leases == Switch::Off);
    let settings = vary(settings, &args.kernel_reads, |s, kernel| s.no_kernel_reads = kernel == Switch::Off);
    let settings =
        vary(settings, &optional(&args.leader_threads), |s, threads| s.two_threads = threads == Some(2));
    let backends = || args.backends.iter().flat_map(|backend| offloads(args, *backend));
    let each = |setting| backends().map(move |(backend, offloads)| (backend, offloads, setting));
    distinct(settings.into_iter().flat_map(each))
}

/// A backend with the offloads that were asked for, and perhaps with each alone.
fn offloads(args: &BenchArgs, backend: BackendChoice) -> Vec<(BackendChoice, OffloadChoice)> {
    let none = OffloadChoice::NONE;
    let alone = [
        OffloadChoice { broadcast: true, ..none },
        OffloadChoice { fast_ack: true, ..none },
        OffloadChoice { quorum: true, ..none },
    ];
    let each = if args.each_offload && backend == BackendChoice::Ebpf { &alone[..] } else { &[] };
    each.iter().copied().chain([args.fast_path.offloads]).map(|offloads| (backend, offloads)).collect()
}

/// Who asks for the same twice gets it once: pairs are counted.
pub fn distinct<T: PartialEq>(values: impl IntoIterator<Item = T>) -> Vec<T> {
    let mut found = Vec::new();
    for value in values {
        if !found.contains(&value) {
            found.push(value);
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lab::bench::tests::args;
    use electrode_replica::node::config::Durability;

    #[test]
    fn backends_are_interleaved_in_turning_order() {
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
    fn runs_with_and_without_keys_are_neighbours() {
        let plan =
            plan(&args("--replicas 3 --clients 1,16 --backends udp,ebpf --authentication off,on --repeat 2"));
        assert_eq!(plan.len(), 2 * 2 * 2 * 2);
        for four in plan.chunks(4) {
            let with: Vec<_> = four.iter().filter(|spec| spec.setting.authentication).collect();
            assert_eq!(with.len(), 2);
            assert_ne!(with[0].backend, with[1].backend);
            assert!(four.iter().all(|spec| spec.setting.clients == four[0].setting.clients));
            assert!(four.iter().all(|spec| spec.repeat == four[0].repeat));
        }
        assert!(!plan[0].setting.authentication && plan[8].setting.authentication, "in turning order");
    }

    #[test]
    fn rates_and_single_offloads_are_runs_of_their_own() {
        let plan = plan(&args("--replicas 3 --clients 64 --rate 1000,2000 --each-offload --repeat 1"));
        let runs: Vec<_> = plan
            .iter()
            .map(|spec| (spec.setting.rate_rps, spec.backend, spec.offloads.names().len()))
            .collect();
        let (udp, ebpf) = (BackendChoice::Udp, BackendChoice::Ebpf);
        let at = |rate| [(rate, udp, 3), (rate, ebpf, 1), (rate, ebpf, 1), (rate, ebpf, 1), (rate, ebpf, 3)];
        assert_eq!(runs, [at(Some(1000)), at(Some(2000))].concat());
    }

    #[test]
    fn runs_in_memory_and_on_disk_are_neighbours() {
        let plan = plan(&args("--replicas 3 --backends udp,ebpf --durability memory,disk --repeat 1"));
        for four in plan.chunks(4) {
            assert_eq!(distinct(four.iter().map(|spec| spec.setting.clients)).len(), 1);
            let kept: Vec<_> = four.iter().map(|spec| (spec.setting.durability, spec.backend)).collect();
            let with = |durability| [(durability, BackendChoice::Udp), (durability, BackendChoice::Ebpf)];
            assert_eq!(kept, [with(Durability::Memory), with(Durability::Disk)].concat());
        }
        let one = args("--durability disk");
        assert_eq!(one.durability, [Durability::Disk], "as it was before it was a list");
    }

    #[test]
    fn sizes_of_the_log_are_settings() {
        let plan = plan(&args("--replicas 3 --clients 16 --log-slots 1024,16384 --repeat 1"));
        let slots: Vec<_> = plan.iter().map(|spec| spec.setting.log_slots).collect();
        assert_eq!(slots, [1024, 1024, 16_384, 16_384]);
    }

    /// `scripts/bench` asks for nothing that would be refused after half an hour.
    #[test]
    fn the_comparisons_of_the_script_can_be_made() {
        let script = include_str!("../../../../scripts/bench");
        let listed = script.split("END").nth(1).unwrap();
        let lines: Vec<&str> = listed.lines().filter(|line| line.contains(" --")).collect();
        assert!(lines.len() > 5, "{listed}");
        for line in lines {
            let (_, options) = line.split_once(" --").unwrap();
            let args = args(&format!("--{options}"));
            assert_eq!(crate::lab::bench::wrong_use(&args), None, "{line}");
            assert!(plan(&args).len() > 1, "{line}");
        }
    }

    #[test]
    fn nothing_runs_twice() {
        let count = |line| plan(&args(line)).len();
        assert_eq!(count("--replicas 3 --clients 4 --each-offload --offloads quorum --repeat 1"), 1 + 3);
        assert_eq!(count("--replicas 3,3 --clients 4,4 --backends udp,udp --repeat 1"), 1);
    }

    #[test]
    fn a_title_names_the_offloads_that_vary() {
        let titles: Vec<_> = plan(&args("--replicas 3 --clients 4 --each-offload --repeat 1"))
            .iter()
            .map(|spec| spec.title().split(':').next().unwrap().to_owned())
            .collect();
        assert_eq!(titles, ["udp", "ebpf (broadcast)", "ebpf (fast_ack)", "ebpf (quorum)", "ebpf"]);
    }
}
