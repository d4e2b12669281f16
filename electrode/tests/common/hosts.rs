//! Helpers for tests on virtual hosts.

use std::sync::OnceLock;
use std::time::Duration;

use electrode::fabric::{Fabric, FabricConfig, Family, NetNs};

/// A generous timeout, after which a test fails.
pub const DEADLINE: Duration = Duration::from_secs(30);

pub fn fabric(hosts: usize, family: Family) -> Fabric {
    Fabric::new(FabricConfig { hosts, family, ..FabricConfig::default() }).expect("a fabric")
}

/// Returns a fabric with TX checksum offload set on all hosts and on all bridge ports.
pub fn fabric_with_offload(hosts: usize, family: Family, on_hosts: bool, on_ports: bool) -> Fabric {
    let fabric = fabric(hosts, family);
    for i in 0..hosts {
        fabric.set_tx_checksum_offload(i, on_hosts).unwrap();
        fabric.set_port_tx_checksum_offload(i, on_ports).unwrap();
    }
    fabric
}

/// Returns the name of each interface in a namespace, and the number of bytes that it has sent.
pub fn interfaces(namespace: &NetNs) -> Vec<(String, u64)> {
    // /sys/class/net would show the namespace in which it was mounted.
    let table = namespace.run(|| std::fs::read_to_string("/proc/thread-self/net/dev")).unwrap().unwrap();
    let line = |line: &str| {
        let (name, counters) = line.split_once(':').unwrap();
        let sent = counters.split_whitespace().nth(8).unwrap().parse().unwrap();
        (name.trim().to_string(), sent)
    };
    table.lines().skip(2).map(line).collect()
}

/// Whether a namespace has an interface of this name.
pub fn has_interface(namespace: &NetNs, name: &str) -> bool {
    interfaces(namespace).iter().any(|(n, _)| n == name)
}

/// Polls `is_done`, and panics after [`DEADLINE`].
#[track_caller]
pub fn wait_until(what: &str, mut is_done: impl FnMut() -> bool) {
    electrode_testkit::wait_for(what, DEADLINE, || is_done().then_some(()));
}

/// Attaches an XDP program that passes every packet to each bridge port, as native XDP on veth requires.
#[cfg(feature = "ebpf")]
pub fn attach_xdp_stubs(fabric: &Fabric) -> Vec<electrode::internal::PassStub> {
    let attach = |i| {
        electrode::internal::attach_pass_stub(&fabric.port_name(i))
            .unwrap_or_else(|e| panic!("port {i}: {e}"))
    };
    fabric.switch().run(|| (0..fabric.hosts().len()).map(attach).collect()).unwrap()
}

/// Returns the main thread's CPU affinity.
pub fn cpus() -> &'static [usize] {
    static CPUS: OnceLock<Vec<usize>> = OnceLock::new();
    CPUS.get_or_init(|| {
        // SAFETY: all-zero is an empty set.
        let mut set: libc::cpu_set_t = unsafe { std::mem::zeroed() };
        // SAFETY: the pointer and the size describe `set`. The process ID is also the main thread's ID.
        let result =
            unsafe { libc::sched_getaffinity(std::process::id() as i32, size_of_val(&set), &raw mut set) };
        assert_eq!(result, 0, "{}", std::io::Error::last_os_error());
        // SAFETY: `cpu` is below `CPU_SETSIZE`.
        (0..libc::CPU_SETSIZE as usize).filter(|cpu| unsafe { libc::CPU_ISSET(*cpu, &set) }).collect()
    })
}

/// Pins this thread to one of [`cpus`]. The index wraps around.
pub fn pin_to_cpu(index: usize) {
    let cpu = cpus()[index % cpus().len()];
    // SAFETY: all-zero is an empty set.
    let mut set: libc::cpu_set_t = unsafe { std::mem::zeroed() };
    // SAFETY: `cpus` returns only values below `CPU_SETSIZE`.
    unsafe { libc::CPU_SET(cpu, &mut set) };
    // SAFETY: the pointer and the size describe `set`.
    let set = unsafe { libc::sched_setaffinity(0, size_of_val(&set), &raw const set) };
    assert_eq!(set, 0, "{}", std::io::Error::last_os_error());
}
