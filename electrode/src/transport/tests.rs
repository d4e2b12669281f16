//! Tests of the journal and of restarts, on real files and sockets. `simulation` covers network faults, and the
//! tests of `electrode-raft` cover the transport with eBPF.

use std::net::UdpSocket;
use std::time::Instant;

use super::journal::Journal;
use super::*;
use crate::config::{Backend, UdpSend};
use crate::types::View;

#[test]
fn journal_drops_persisted_segments_and_ignores_torn_write() {
    let (dir, view) = (tempfile::tempdir().unwrap(), View(3));
    let mut journal = Journal::open(dir.path()).unwrap();
    journal.start_segment(view, 0).unwrap();
    for op in 1..=300 {
        journal.buffer(view, op, &[1; 8160]);
        journal.end_record(view, op, 10 * op).unwrap();
    }
    journal.flush().unwrap();
    journal.release((view, 2559)).unwrap();
    let last = std::fs::File::options().write(true).open(dir.path().join("journal-2")).unwrap();
    last.set_len(last.metadata().unwrap().len() - 1).unwrap();
    let mut bytes = 0;
    let end = Journal::open(dir.path()).unwrap().read(&mut |_, payload| bytes += payload.len()).unwrap();
    assert_eq!((end, bytes / 8160), (Some((view, 299)), 299 - 128));
}

#[test]
fn restart_discards_queue_and_stale_incarnation_is_stopped() {
    let (dir, host) = (tempfile::tempdir().unwrap(), SocketAddr::from(([127, 49, fastrand::u8(..), 1], 0)));
    let members = [(); 2].map(|()| UdpSocket::bind(host).unwrap()).map(|socket| socket.local_addr().unwrap());
    let open = |id: u8, name: &str| {
        let backend = Backend::Udp(UdpSend::Mmsg);
        let endpoint = EndpointConfig { backend, ..EndpointConfig::new(members.into(), ReplicaId(id)) };
        Transport::open(Config::new(endpoint, dir.path().join(name))).unwrap()
    };
    let receive = |receiver: &mut Transport, other: &mut Transport| -> Result<Incoming> {
        let started = Instant::now();
        while started.elapsed().as_secs() < 30 {
            for end in [&mut *other, receiver] {
                end.flush().and_then(|()| end.poll(&mut |_, _| {}))?;
            }
            if let Some(incoming) = receiver.next_incoming() {
                return Ok(incoming);
            }
        }
        panic!("nothing arrives");
    };
    let mut sender = open(0, "sender");
    assert!(
        sender.send(ReplicaId(1), b"first")
            && !sender.send(ReplicaId(0), b"")
            && !sender.send(ReplicaId(2), b"")
    );
    assert_eq!(
        receive(&mut open(1, "peer"), &mut sender).unwrap(),
        Incoming::Message(ReplicaId(0), b"first".into())
    );
    assert!(sender.send(ReplicaId(1), &vec![0; BACKLOG_BYTES_MAX]) && !sender.send(ReplicaId(1), b"refused"));

    let state = "schema = 1\nincarnation = 4000000000\nacknowledged.state = 'persisted'";
    std::fs::write(dir.path().join("peer/transport.toml"), state).unwrap();
    let mut peer = open(1, "peer");
    assert_eq!(receive(&mut sender, &mut peer).unwrap(), Incoming::Restarted(ReplicaId(1)));
    assert!(sender.send(ReplicaId(1), b"second"));
    assert_eq!(receive(&mut peer, &mut sender).unwrap(), Incoming::Message(ReplicaId(0), b"second".into()));
    drop(peer);
    assert!(matches!(
        receive(&mut open(1, "lost"), &mut sender),
        Err(Error::Superseded { known: 4_000_000_001, .. })
    ));
}
