//! Tests of the public API and the examples that also apply to a build without eBPF.

#[path = "../common/mod.rs"]
mod common;

mod adapter_example;
#[cfg(feature = "tokio")]
mod async_endpoint;
mod busy_poll;
mod errors;
#[cfg(feature = "fabric")]
mod fabric;
#[cfg(feature = "fabric")]
mod fabric_lifetime;
mod full_socket;
#[cfg(feature = "fabric")]
mod log_example;
mod minimum_rust;
mod misuse;
#[cfg(feature = "fabric")]
mod quorum_example;
mod removed;
mod restarts;

use std::net::UdpSocket;

use electrode::config::{Backend, EndpointConfig, UdpSend};
use electrode::types::{OpNumber, ReplicaId};
use electrode::{Endpoint, Error, Round};

/// Opens a group with the UDP backend on free loopback ports.
fn loopback_group<const N: usize>(configure: impl Fn(&mut EndpointConfig)) -> [Endpoint; N] {
    let open_group = || {
        let sockets = [(); N].map(|()| UdpSocket::bind("127.0.0.1:0").unwrap());
        let members = sockets.map(|socket| socket.local_addr().unwrap());
        std::array::from_fn(|me| {
            let mut config = EndpointConfig::new(members.to_vec(), ReplicaId(me as u8));
            (config.backend, config.incarnation) = (Backend::Udp(UdpSend::Mmsg), 1);
            configure(&mut config);
            Endpoint::open(config)
        })
    };
    // A parallel test can take a port between its choice and its use.
    let has_all_ports =
        |group: &[_; N]| !group.iter().any(|member| matches!(member, Err(Error::Bind { .. })));
    (0..5).map(|_| open_group()).find(has_all_ports).unwrap_or_else(open_group).map(Result::unwrap)
}

/// Returns a broadcast of the ops `first..=last` from member 0 in a group of two.
fn round(first: u64, last: u64) -> Round {
    Round::majority(2, ReplicaId(0), OpNumber(first)..=OpNumber(last), OpNumber(0))
}
