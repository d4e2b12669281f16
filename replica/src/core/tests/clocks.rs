//! Tests of cluster time with wrong or missing clocks (L15).

use super::*;
use crate::core::peers::UNBOUNDED;

/// An arbitrary Unix time.
const NOON: u64 = 1_800_000_000_000;
const YEAR: u64 = 365 * 86_400_000;

fn clock_report(unix_ms: u64) -> PeerMessage {
    info_message(|info| info.host = Some((unix_ms, UNBOUNDED)))
}

/// The leader of a group of three.
struct Group {
    leader: Replica,
    clients: u64,
}

impl Group {
    fn new() -> Self {
        Self { leader: leading(3), clients: 0 }
    }

    /// Replica 1 applies a batch stamped `NOON` at `applied_ms`, and leads from 6 s on without any clock report.
    fn after_failover(applied_ms: u64, wall_ms: u64) -> Self {
        let (mut leader, mut bytes, now) = (follower(1, 3), Vec::new(), 6000 * MS);
        batch::encode_header(NOON, &mut bytes);
        BatchEntry::NO_OP.encode(&mut bytes);
        leader.on_logged(applied_ms * MS, View(0), op(1), op(1), op(0), &bytes);
        leader.on_commit(View(0), op(1));
        drain(&mut leader);
        leader.set_wall_clock(wall_ms);
        deliver(&mut leader, now, 2, start_view_change(1));
        leader.on_frozen(now, 0);
        drain(&mut leader);
        let vote = vote(0, 1, 1);
        deliver(&mut leader, now, 2, PeerMessage::DoViewChange { view: View(1), vote });
        assert!(leader.is_leading());
        leader.on_quorum(now, op(2));
        Self { leader, clients: 0 }
    }

    /// Asserts that a write is deferred, while replica 2 is reachable.
    #[track_caller]
    fn assert_write_deferred(&mut self, now_ms: u64, wall_ms: u64) {
        self.leader.set_wall_clock(wall_ms);
        self.leader.on_member_heard(now_ms * MS, id(2), incarnation_of(2));
        submit(&mut self.leader, now_ms * MS, 99, 1, &set("v"));
        let actions = drain(&mut self.leader);
        assert_eq!(prepares(&actions), []);
        assert_eq!(replies(&actions)[0].1, ReplyStatus::TryAgain);
    }

    /// Commits a write at the leader's monotonic and wall-clock times, and returns its timestamp.
    fn write_timestamp(&mut self, now_ms: u64, wall_ms: u64) -> u64 {
        self.clients += 1;
        self.leader.set_wall_clock(wall_ms);
        submit(&mut self.leader, now_ms * MS, self.clients, 1, &set("v"));
        let actions = drain(&mut self.leader);
        let prepared = select!(&actions, Action::Prepare { payload, last, .. } => (payload, *last)).next();
        let (payload, last) = prepared.unwrap_or_else(|| panic!("{actions:?}"));
        self.leader.on_quorum(now_ms * MS, last);
        drain(&mut self.leader);
        batch::open(payload).unwrap().0
    }

    /// Delivers a clock report from `member`, and returns the resulting warnings.
    fn report_clock(
        &mut self,
        now_ms: u64,
        own_ms: u64,
        member: u8,
        theirs_ms: u64,
    ) -> Vec<(ReplicaId, i64)> {
        self.leader.set_wall_clock(own_ms);
        let actions = deliver(&mut self.leader, now_ms * MS, member, clock_report(theirs_ms));
        select!(actions, Action::Warn(Warning::WrongClock { member, ahead_ms }) => (member, ahead_ms))
            .collect()
    }
}

#[test]
fn single_wrong_clock_is_outvoted() {
    for wrong in [NOON + YEAR, NOON - YEAR, 1] {
        let mut group = Group::new();
        group.report_clock(0, wrong, 1, NOON);
        assert_eq!(
            group.report_clock(0, wrong, 2, NOON),
            [(id(0), wrong as i64 - NOON as i64)][..],
            "{wrong}"
        );
        assert_eq!(group.write_timestamp(0, wrong), NOON);
        assert_eq!(group.write_timestamp(500, wrong + 500), NOON + 500);
        assert_eq!(group.report_clock(600, wrong + 600, 1, NOON + 600), [], "already reported");
        // The clock is corrected, then goes wrong again.
        assert_eq!(group.report_clock(700, NOON + 700, 1, NOON + 700), []);
        assert_eq!(group.report_clock(800, wrong, 1, NOON + 800).len(), 1);
    }
}

#[test]
fn cluster_time_slows_down_instead_of_going_back() {
    let mut group = Group::new();
    group.report_clock(10, NOON + 1000, 1, NOON + 1000);
    assert_eq!(group.write_timestamp(10, NOON + 1000), NOON + 1000);
    // All clocks are set back.
    group.report_clock(10, NOON, 1, NOON);
    let mut last = NOON + 1000;
    for elapsed in (100..=2000).step_by(100) {
        let stamp = group.write_timestamp(10 + elapsed, NOON + elapsed);
        assert_eq!(stamp, last + 50, "half speed");
        last = stamp;
    }
    assert_eq!(group.write_timestamp(2110, NOON + 2100), NOON + 2100);
    // Frequent sampling does not stop the time.
    let stamps: Vec<u64> = (2111..2200).map(|now| group.write_timestamp(now, 1)).collect();
    assert!(stamps.is_sorted() && stamps[88] >= NOON + 2140, "{stamps:?}");
}

/// A new leader may get clock reports late.
#[test]
fn unconfirmed_clock_jump_is_delayed() {
    let mut group = Group::new();
    group.leader.set_wall_clock(NOON);
    submit(&mut group.leader, 0, 99, 1, &set("v"));
    let actions = drain(&mut group.leader);
    assert_eq!(replies(&actions)[0].1, ReplyStatus::TryAgain, "the group has no time yet");
    let got_hello = |member| {
        let is_hello = |action: &Action| matches!(action, Action::Send { to, message: PeerMessage::Hello { .. } } if *to == id(member));
        actions.iter().any(is_hello)
    };
    assert_eq!([0, 1, 2].map(got_hello), [false, true, true], "a Hello prompts a clock report");
    assert_eq!(group.write_timestamp(1000, NOON), NOON);
    assert_eq!(group.write_timestamp(2000, NOON + YEAR), NOON + 1000);
    assert_eq!(group.write_timestamp(9000, NOON + YEAR), NOON + 8000);
    assert_eq!(group.write_timestamp(10_000, NOON + YEAR), NOON + YEAR);
}

#[test]
fn earlier_of_two_clocks_wins() {
    let mut group = Group::new();
    group.report_clock(0, NOON + YEAR, 1, NOON);
    assert_eq!(group.write_timestamp(0, NOON + YEAR), NOON);
}

#[test]
fn clock_is_reported_in_handshake_and_on_fingerprint() {
    let mut replica = following(3);
    replica.set_wall_clock(NOON);
    let report = PeerMessage::Fingerprint { op: op(0), fingerprint: 0, oldest: op(0) };
    let clock = |replica: &mut Replica, to| sent_info(replica, to)?.host;
    receive(&mut replica, 0, 0, report);
    assert_eq!(clock(&mut replica, 0), Some((NOON, UNBOUNDED)));

    let mut replica = Replica::new(0, config(0, 3)).unwrap();
    replica.set_wall_clock(NOON);
    receive(&mut replica, 0, 2, PeerMessage::Challenge { nonce: 1 });
    assert_eq!(clock(&mut replica, 2), Some((NOON, UNBOUNDED)));
}

#[test]
fn new_leader_extrapolates_idle_time() {
    let mut group = Group::after_failover(3, NOON + 6000);
    assert_eq!(group.write_timestamp(6000, NOON + 6000), NOON + 6000);
    group.report_clock(6130, NOON + 6130, 2, NOON + 6130);
    assert_eq!(group.write_timestamp(6130, NOON + 6130), NOON + 6130);
}

#[test]
fn writes_wait_while_the_leaders_clock_is_unconfirmed() {
    // In the first case the log was only just replayed. In the other three, the leader's clock is wrong.
    for (applied_ms, own_clock) in [(6000, NOON), (0, NOON + YEAR), (0, NOON - YEAR), (0, NOON - 3000)] {
        let mut group = Group::after_failover(applied_ms, own_clock + 6000);
        group.assert_write_deferred(6000, own_clock + 6000);
        group.assert_write_deferred(8000, own_clock + 8000);
        group.report_clock(8000, own_clock + 8000, 2, NOON + 8000);
        assert_eq!(group.write_timestamp(8000, own_clock + 8000), NOON + 8000);
    }
}

#[test]
fn writes_wait_ten_seconds_if_all_clock_reports_are_lost() {
    let mut group = Group::after_failover(6000, NOON + 6000);
    group.assert_write_deferred(15_990, NOON + 15_990);
    assert_eq!(group.write_timestamp(16_000, NOON + 16_000), NOON + 16_000);
}

#[test]
fn slow_clock_is_ignored_while_voter_is_down() {
    let mut group = Group::after_failover(0, NOON + 6000);
    group.report_clock(6000, NOON + 6000, 2, NOON - YEAR);
    assert_eq!(group.write_timestamp(60_000, NOON + 60_000), NOON + 60_000);
}

#[test]
fn writes_wait_for_a_third_clock_if_two_disagree_after_a_restart() {
    let mut group = Group::after_failover(6000, NOON + 6000);
    group.report_clock(6000, NOON + 6000, 2, NOON - YEAR);
    group.assert_write_deferred(6000, NOON + 6000);
    group.report_clock(6010, NOON + 6010, 0, NOON + 6010);
    assert_eq!(group.write_timestamp(6010, NOON + 6010), NOON + 6010);
}

/// Commits a write, and returns whether its batch follows an outage.
fn write_follows_outage(leader: &mut Replica, now_ms: u64, wall_ms: u64) -> bool {
    leader.set_wall_clock(NOON + wall_ms);
    submit(leader, now_ms * MS, now_ms, 1, &set("v"));
    drain(leader);
    let last = leader.log().get(leader.log().last_op()).unwrap().payload.clone();
    commit_to(leader, now_ms * MS, leader.log().last_op());
    batch::follows_outage(&last)
}

fn upgraded_leader(members: usize, version: crate::wire::info::Version) -> Replica {
    let mut leader = leading(members);
    leader.state.update_meta(&mut leader.ctx, |meta| meta.protocol_version = Some(version));
    leader
}

/// L23: the leader's process is paused after its second write.
#[test]
fn batches_after_an_election_or_a_pause_are_marked_from_version_5_on() {
    use crate::wire::info::Version;
    for (version, marks) in
        [(Version::FIFTH, [true, false, true, false]), (Version::EXACT_SNAPSHOTS, [false; 4])]
    {
        let mut leader = upgraded_leader(1, version);
        assert_eq!([1, 2, 5000, 5001].map(|ms| write_follows_outage(&mut leader, ms, ms)), marks);
    }
}

/// L23: one of two voters falls silent, so the leader stays in its view. Its ticks go on, so it has not stood still.
#[test]
fn batch_is_marked_after_the_leader_has_lacked_a_quorum() {
    for (is_heard, is_marked) in [(true, false), (false, true)] {
        let mut leader = upgraded_leader(2, crate::wire::info::Version::FIFTH);
        for ms in (10..8000).step_by(10) {
            leader.set_wall_clock(NOON + ms);
            if is_heard || !(3000..6000).contains(&ms) {
                leader.on_member_heard(ms * MS, id(1), incarnation_of(1));
            }
            if ms == 2000 {
                let host = Some((NOON + ms, u64::MAX));
                deliver(&mut leader, ms * MS, 1, info_message(|info| info.host = host));
                assert!(write_follows_outage(&mut leader, ms, ms));
            }
            leader.on_tick(ms * MS);
            drain(&mut leader);
        }
        assert_eq!(write_follows_outage(&mut leader, 8000, 8000), is_marked);
    }
}

/// L23: the host is suspended for a minute, which its monotonic clock does not show.
#[test]
fn batch_is_marked_after_a_jump_of_the_time() {
    for (plants, is_marked) in [(PlantedBugs::NONE, true), (PlantedBug::TimeJumpIsNoOutage.into(), false)] {
        let mut leader = upgraded_leader(1, crate::wire::info::Version::FIFTH);
        leader.ctx.config.plants = plants;
        let writes = [(1, 1), (2, 2), (3, 60_000), (4, 60_001)];
        let marks = writes.map(|(ms, wall_ms)| write_follows_outage(&mut leader, ms, wall_ms));
        assert_eq!(marks, [true, false, is_marked, false]);
    }
}
