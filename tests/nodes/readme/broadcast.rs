use electrode::types::{OpNumber, ReplicaId, View};
use electrode::{Endpoint, Event, Round, config::EndpointConfig};

fn main() -> electrode::Result<()> {
    let addresses = [7701, 7702, 7703].map(|port| ([127, 0, 0, 1], port).into());
    let open = |id| Endpoint::open(EndpointConfig::new(addresses.to_vec(), ReplicaId(id)));
    let mut members = [open(0)?, open(1)?, open(2)?];
    let (leader, view, op) = (ReplicaId(0), View(0), OpNumber(1));
    members[0].gate().lead(view, OpNumber(0))?; // all logs are empty
    members[1].gate().follow(view, leader, OpNumber(0))?;
    members[2].gate().follow(view, leader, OpNumber(0))?;

    members[0].elec_broadcast(&Round::majority(3, leader, op..=op, OpNumber(0)), b"hello")?;
    while members[0].rounds_in_flight() > 0 {
        for (id, member) in members.iter_mut().enumerate() {
            member.elec_poll_message(64, &mut |event| match event {
                Event::Logged { payload, .. } => println!("follower {id} logged {}", payload.escape_ascii()),
                Event::Quorum { last, .. } => println!("a majority holds op {last}"),
                _ => {}
            })?;
        }
    }
    Ok(())
}
