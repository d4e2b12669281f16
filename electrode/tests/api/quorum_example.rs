//! Runs the quorum example on virtual hosts and on loopback.

#[path = "../../examples/quorum.rs"]
mod quorum;

use electrode::fabric::{Fabric, FabricConfig, FabricError};

fn output(fabric: Result<Fabric, FabricError>) -> String {
    let mut out = Vec::new();
    let result = quorum::run(fabric, &mut out);
    let text = String::from_utf8(out).unwrap();
    result.unwrap_or_else(|e| panic!("{e}\n{text}"));
    assert!(text.contains("client of Endpoint: committed as op 2"), "{text}");
    assert_eq!(
        text.contains("client of AsyncEndpoint: committed as op 3"),
        cfg!(feature = "tokio"),
        "{text}"
    );
    text
}

#[test]
fn reaches_quorum_on_virtual_hosts() {
    electrode_testkit::require_root!();
    let text = output(Fabric::new(FabricConfig { hosts: 4, ..FabricConfig::default() }));
    assert_eq!(text.matches("event:").count(), 1, "{text}");
    assert_eq!(text.matches("holds op 1").count(), 3, "{text}");
    if cfg!(feature = "ebpf") {
        assert!(text.contains("backend ebpf, hook tc"), "{text}");
        assert!(text.contains("clone_sent 3"), "{text}");
        assert_eq!(text.matches("tx_ack 1").count(), 3, "{text}");
    }
}

#[test]
fn falls_back_to_udp_on_loopback() {
    let text = output(Err(FabricError::Config("not wanted here".into())));
    assert!(text.contains("cannot create virtual hosts: fabric configuration: not wanted here"), "{text}");
    assert!(text.contains("backend udp, hook none"), "{text}");
    let reason = if cfg!(feature = "ebpf") { "is on this host" } else { "no kernel programs" };
    assert!(text.contains(reason), "{text}");
    assert_eq!(text.matches("event:").count(), 1, "{text}");
}
