//! The openraft group of `scripts/bench --peers`. It needs `--features openraft`.

use bench::peers::openraft::Openraft;
use bench::peers::{RunParams, server};
use electrode_testkit::require_root;
use paxos_demo::lab::stop::Stop;
use paxos_demo::lab::sync_delay::DiskArgs;
use paxos_demo::lab::testbed::LinkArgs;

#[test]
fn values_are_read_back_and_reach_every_member() {
    require_root!();
    for (on_disk, sync_us, payload_bytes) in [(false, None, 0), (true, Some(5000), 64), (true, None, 1 << 20)]
    {
        let group = Openraft {
            program: env!("CARGO_BIN_EXE_openraft_node").into(),
            on_disk,
            payload_bytes,
            read_leases: !on_disk,
            tcp_congestion: Some("reno".into()),
        };
        let params =
            RunParams { replicas: 3, clients: 4, payload_bytes, seconds: 0.2, ..RunParams::default() };
        let disks = DiskArgs { sync_us, ..DiskArgs::default() };
        let (run, responses, _) =
            server::measure_on_disks(&group, &params, &LinkArgs::default(), disks, 0, &Stop::default())
                .unwrap();
        assert_eq!(responses.problems, Vec::<String>::new(), "{payload_bytes} bytes");
        assert!(responses.checked > 0);
        assert!(run.requests == 0 || run.latency_us.max >= sync_us.map_or(0.0, f64::from), "{run:?}");
    }
}
