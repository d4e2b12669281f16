//! A follower for the leader in `electrode/README.md`.
//! It exits once it has logged and acknowledged the message with the eBPF backend.

use std::time::Duration;

use electrode::{Endpoint, WakePolicy};
use electrode::auth::{Key, Keys};
use electrode::config::{Backend, EndpointConfig};
use electrode::types::{OpNumber, ReplicaId, View};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let id = std::env::args().nth(1).ok_or("usage: follower ID")?.parse()?;
    let members = (1..=3).map(|host| ([10, 0, 0, host], 7000).into()).collect();
    let mut config = EndpointConfig::new(members, ReplicaId(id));
    config.keys = Some(Keys::new(Key::new(1, std::fs::read("secret")?[..].try_into()?)?.with_encryption()));
    config.backend = Backend::Ebpf;
    let mut endpoint = Endpoint::open(config)?;
    endpoint.gate().follow(View(0), ReplicaId(0), OpNumber(0))?;
    println!("following");
    while endpoint.last_op() < OpNumber(1) {
        endpoint.wait(Duration::from_millis(10), WakePolicy::Eager)?;
        endpoint.elec_poll_message(64, &mut |_| {})?;
    }
    endpoint.flush()?;
    Ok(())
}
