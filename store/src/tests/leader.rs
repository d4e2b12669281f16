//! Tests that run the store on the leader of a one-member group, in virtual time.

use electrode::types::ReplicaId;
use electrode_replica::internal::wire::message::{ClientRequest, LOCAL, Packet, READ, ReplyStatus};
use electrode_replica::{Factory, RequestKind, StateMachine};

use super::*;
use electrode_replica::internal::core::{Action, Replica, ReplicaConfig, StoredState};

const MS: u64 = 1_000_000;
const EPOCH_MS: u64 = 1_800_000_000_000;

struct Leader {
    replica: Replica<KvStore>,
    now: u64,
    clients: u64,
}

impl Leader {
    fn new(factory: fn() -> KvStore) -> Self {
        let config = ReplicaConfig::new(ReplicaId(0), 1, 1, 1);
        let replica = Replica::start_with(0, config, StoredState::Nothing, Factory::new(factory)).unwrap();
        let mut leader = Self { replica, now: 0, clients: 0 };
        leader.idle(1);
        assert!(leader.replica.is_leading());
        leader
    }

    /// Moves the clocks without running the replica.
    fn skip(&mut self, ms: u64) {
        self.now += ms * MS;
        self.replica.set_wall_clock(EPOCH_MS + self.now / MS);
    }

    fn idle(&mut self, ms: u64) {
        for _ in 0..ms {
            self.skip(1);
            self.replica.on_tick(self.now);
            self.commit();
        }
    }

    fn submit(&mut self, flags: u64, command: Command<'_>) {
        self.clients += 1;
        let command = &encoded(command);
        let request = ClientRequest { client: self.clients, request: flags | 1, attempt: 1, command };
        self.replica.on_request(self.now, ([127, 0, 0, 1], 1).into(), request);
        self.replica.read_by_lease(self.now);
    }

    fn next_action(&mut self) -> Option<Action> {
        self.replica.run_jobs();
        self.replica.next_action().or_else(|| {
            self.replica.run_jobs();
            self.replica.next_action()
        })
    }

    /// Commits all ops and returns the replies as text.
    fn commit(&mut self) -> Vec<String> {
        let mut replies = Vec::new();
        while let Some(action) = self.next_action() {
            match action {
                Action::Prepare { last, .. } => self.replica.on_quorum(self.now, last),
                Action::Reply { bytes, .. } => {
                    let Ok(Packet::Reply(reply)) = Packet::parse(&bytes) else { panic!("not a reply") };
                    replies.push(match reply.status {
                        ReplyStatus::Ok => format!("{:?}", Outcome::parse(reply.result).unwrap()),
                        _ if reply.is_full() => "Full".into(),
                        status => format!("{status:?}"),
                    });
                }
                _ => {}
            }
        }
        replies
    }

    fn call(&mut self, command: Command<'_>) -> String {
        self.submit(if command.is_read() { READ } else { 0 }, command);
        self.commit().concat()
    }

    fn store(&self) -> &KvStore {
        self.replica.service().machine()
    }

    /// Returns a leader whose store is full of keys that expire in 600 ms.
    fn full() -> Self {
        let mut leader = Self::new(KvStore::default);
        leader.replica.set_state_bytes_max(400_000);
        let stored = (0..10_000_u32).find(|n| {
            leader.call(Command::SetWith { key: &n.to_le_bytes(), value: b"v", options: expires_in(600) })
                == "Full"
        });
        assert!(stored > Some(2000));
        leader
    }
}

const SET: Command<'static> = Command::Set { key: b"k", value: &[0; 500] };

#[test]
fn expired_keys_are_reclaimed_without_client_traffic() {
    let mut leader = Leader::full();
    let before = leader.replica.applied();
    leader.idle(599);
    assert_eq!(leader.replica.applied(), before, "no op before the deadline");
    leader.idle(101);
    assert_eq!(leader.store().memory_bytes(), 0);
    let after = leader.replica.applied();
    leader.idle(1000);
    assert_eq!(leader.replica.applied(), after, "no op once everything is reclaimed");
    assert_eq!(leader.call(SET), "Done");
}

#[test]
fn a_write_is_retried_while_expired_keys_fill_the_store() {
    let mut leader = Leader::full();
    assert_eq!(leader.call(SET), "Full");
    leader.skip(600);
    assert_eq!([leader.call(SET), leader.call(SET)], ["TryAgain", "Done"]);
}

#[test]
fn a_ttl_counts_down_between_ops() {
    let mut leader = Leader::new(KvStore::default);
    let ttl = Command::Ttl { key: b"k" };
    leader.call(set_with("k", "v", expires_in(250)));
    assert_eq!(leader.call(ttl), "Integer(250)");
    leader.idle(100);
    let before = leader.replica.applied();
    leader.submit(READ | LOCAL, ttl);
    assert_eq!(leader.commit(), ["Integer(150)"]);
    assert_eq!(leader.call(ttl), "Integer(150)");
    assert_eq!(leader.replica.applied(), before, "a lease read needs no op");
    leader.idle(140);
    assert_eq!(leader.call(ttl), "Integer(10)");
    leader.skip(10);
    assert_eq!(leader.call(ttl), "Integer(-2)");
}

#[test]
fn a_transaction_at_the_size_limit_is_applied_whole_or_refused() {
    let first = encoded(Command::Set { key: b"first", value: b"1" });
    let second_commands =
        [Command::Set { key: b"big", value: &[0; 50] }, Command::Append { key: b"big", value: b"x" }];
    for second in second_commands.map(encoded) {
        for in_flight in [0, 30] {
            let mut leader = Leader::new(|| {
                let mut store = KvStore::default().with_bytes_max(2 << 20);
                store.set(b"ballast", &vec![0; (2 << 20) - 20_000], None);
                store.set(b"big", &[0; 5000], None);
                store
            });
            let mut refused = 0;
            for round in 0..200 / (in_flight + 1) {
                for n in 0..=in_flight {
                    leader.submit(0, Command::Set { key: &[round, n], value: b"" });
                }
                let before = leader.store().get(b"big").unwrap().value.len();
                leader.submit(0, Command::Many { commands: Strings::new(&[&first, &second]) });
                refused += leader.commit().iter().filter(|reply| *reply == "Full").count();
                let changed = leader.store().get(b"big").unwrap().value.len() != before;
                assert_eq!(leader.call(Command::Del { key: b"first" }) == "Done", changed, "round {round}");
                leader.call(Command::Append { key: b"big", value: b"x" });
            }
            assert!(refused > 0);
        }
    }
}

#[test]
fn in_flight_writes_count_towards_size_limit() {
    let mut leader = Leader::new(|| KvStore::default().with_bytes_max(2 << 20));
    let set = encoded(SET);
    let commands = [&set[..], &set];
    let transaction = Command::Many { commands: Strings::new(&commands) };
    leader.submit(0, Command::MSet { pairs: Strings::new(&vec![&b"k"[..]; 20_000]) });
    leader.submit(0, transaction);
    assert_eq!(leader.commit(), ["Full", "Done"]);
    assert!(leader.call(transaction).starts_with("Results"), "the MSET stored only one pair");
}

#[test]
fn the_leader_refuses_a_request_with_too_much_scan_work() {
    let accepts = |times, count, pattern: &[u8]| {
        let scan = encoded(Command::Scan { database: 0, cursor: 0, count, pattern });
        let scans = vec![&scan[..]; times];
        let many = encoded(Command::Many { commands: Strings::new(&scans) });
        KvStore::default().check(&many, RequestKind::Write).is_some()
    };
    assert!(accepts(2, u32::MAX, b"*a*b") && !accepts(3, 1, b"*a*b"));
    assert!(accepts(16, 10_000, b"user:*") && accepts(256, 100, b""));
    assert!(!accepts(256, 10_000, b""));
}
