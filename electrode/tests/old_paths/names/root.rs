//! `electrode` itself.

use std::fmt::Debug;
use std::net::{IpAddr, SocketAddr};
use std::ops::FnMut;
use std::os::fd::BorrowedFd;
use std::time::Duration;
use std::{error, io};

use serde::{Deserialize, Serialize};

use electrode::abi::Verdict;
use electrode::auth::Keys;
use electrode::config::EndpointConfig;
use electrode::endpoint::Gate;
use electrode::types::{OpNumber, ReplicaId, ReplicaSet, View};
use electrode::{
    Choice, Direction, Endpoint, Event, Interface, Patience, Round, SocketStats, Stats, Traffic, XdpMode,
    XdpProgram,
};

pub fn names() {
    let _: fn(String) -> electrode::Error = electrode::Error::Config;
    let _ = |addr: SocketAddr, source: io::Error| electrode::Error::Bind { addr, source };
    let _ = |addr: IpAddr, name: Option<String>, reason: String| electrode::Error::Interface {
        addr,
        name,
        reason,
    };
    let _ = |reason: String, hint: String| electrode::Error::Unavailable { reason, hint };
    let _ = |what: String, reason: String, hint: String| electrode::Error::Kernel { what, reason, hint };
    let _ = |bytes: usize, max: usize| electrode::Error::TooLarge { bytes, max };
    let _ = |what: &'static str, needs: &'static str, is: &'static str| electrode::Error::Role {
        what,
        needs,
        is,
    };
    let _ = |first: u64, last: u64, reason: &'static str| electrode::Error::Round { first, last, reason };
    let _ = |what: &'static str, source: io::Error| electrode::Error::Io { what, source };
    implements!(electrode::Error: Send + Sync + error::Error);

    let _ = |it: electrode::Result<u8>| -> Result<u8, electrode::Error> { it };

    let _ =
        |backend: &'static str, hook: &'static str, reason: Option<String>| Choice { backend, hook, reason };
    implements!(Choice: Send + Sync + Clone + Debug + Eq);

    let _: fn(EndpointConfig) -> electrode::Result<Endpoint> = Endpoint::open;
    let _: fn(&mut Endpoint, &Round, &[u8]) -> electrode::Result<()> = Endpoint::elec_broadcast;
    let _: fn(&mut Endpoint, &Round, ReplicaSet, &[u8]) -> electrode::Result<()> = Endpoint::resend;
    let _: fn(&mut Endpoint, OpNumber, ReplicaSet) -> electrode::Result<()> = Endpoint::send_commit;
    let _: fn(&mut Endpoint, SocketAddr, &[u8]) -> electrode::Result<()> = Endpoint::send_message;
    let _: fn(&mut Endpoint, ReplicaId, &[u8]) -> electrode::Result<()> = Endpoint::send_to_member;
    let _: fn(&mut Endpoint, ReplicaSet, &[u8]) -> electrode::Result<()> = Endpoint::broadcast_message;
    let _: fn(&mut Endpoint, OpNumber) -> electrode::Result<()> = Endpoint::acknowledge;
    let _: fn(&mut Endpoint) -> electrode::Result<()> = Endpoint::flush;
    let _: fn(&mut Endpoint, BorrowedFd<'_>) -> electrode::Result<()> = Endpoint::wake_on;
    let _: fn(&mut Endpoint, Patience) -> bool = Endpoint::arm;
    let _: fn(&mut Endpoint) = Endpoint::disarm;
    let _: fn(&mut Endpoint, Duration, Patience) -> electrode::Result<()> = Endpoint::wait;
    let _: fn(&Endpoint) -> usize = Endpoint::payload_bytes_max;
    let _: fn(&Endpoint) -> SocketAddr = Endpoint::local_addr;
    let _: fn(&Endpoint) -> &Choice = Endpoint::choice;
    let _: fn(&mut Endpoint) -> Gate<'_> = Endpoint::gate;
    let _: fn(&Endpoint) -> OpNumber = Endpoint::held;
    let _: fn(&mut Endpoint, &Keys) -> electrode::Result<()> = Endpoint::set_keys;
    let _: fn(&mut Endpoint, ReplicaId, u32) = Endpoint::expect_incarnation;
    let _: fn(&Endpoint, ReplicaId) -> OpNumber = Endpoint::acked;
    let _: fn(&Endpoint) -> bool = Endpoint::logs_in_kernel;
    let _: fn(&Endpoint) -> ReplicaSet = Endpoint::reached_by_carrier;
    let _: fn(&mut Endpoint, OpNumber) -> ReplicaSet = Endpoint::take_missed;
    let _: fn(&mut Endpoint, usize, &mut dyn FnMut(Event<'_>)) -> electrode::Result<usize> =
        Endpoint::elec_poll_message;
    let _: fn(&Endpoint) -> u64 = Endpoint::last_leader_ns;
    let _: fn(&Endpoint) -> u64 = Endpoint::earlier_life_ends_ns;
    let _: fn(&Endpoint) -> usize = Endpoint::rounds_in_flight;
    let _: fn(&Endpoint) -> BorrowedFd<'_> = Endpoint::fd;
    let _: fn(&Endpoint) -> u64 = Endpoint::now_ns;
    let _: fn(&Endpoint) -> u64 = Endpoint::unix_ms;
    let _: fn(&Endpoint) -> electrode::Result<Stats> = Endpoint::stats;
    implements!(Endpoint: Send);

    let _ = |view: View, first: OpNumber, last: OpNumber, payload: &'static [u8]| Event::Logged {
        view,
        first,
        last,
        payload,
    };
    let _ = |view: View, commit: OpNumber| Event::Commit { view, commit };
    let _ = |have: OpNumber, missing: OpNumber| Event::Gap { have, missing };
    let _ = |first: OpNumber, last: OpNumber, tag: u64| Event::Quorum { first, last, tag };
    let _ = |view: View, sender: ReplicaId| Event::NewerView { view, sender };
    let _ = |from: SocketAddr,
             sender: Option<ReplicaId>,
             incarnation: u32,
             fresh: bool,
             payload: &'static [u8]| Event::Message { from, sender, incarnation, fresh, payload };
    let _ = |from: SocketAddr, config_hash: u64, keys_differ: bool| Event::Misconfigured {
        from,
        config_hash,
        keys_differ,
    };
    implements!(Event<'static>: Send + Sync + Debug);

    let _: fn(u64) -> Patience = Patience::Batch;
    let _ = |it: Patience| match it {
        Patience::Eager | Patience::Batch(..) => {}
        _ => {}
    };
    implements!(Patience: Send + Sync + Copy + Debug + Eq);

    let _ = |first: OpNumber,
             last: OpNumber,
             commit: OpNumber,
             tag: u64,
             targets: ReplicaSet,
             voters: ReplicaSet,
             threshold: u32,
             independent: bool| Round {
        first,
        last,
        commit,
        tag,
        targets,
        voters,
        threshold,
        independent,
    };
    implements!(Round: Send + Sync + Copy + Debug + Eq);

    let _ = |it: Direction| match it {
        Direction::Ingress | Direction::Egress => {}
        _ => {}
    };
    implements!(Direction: Send + Sync + Copy + Debug + Eq + Serialize + Deserialize<'static>);

    let _ =
        |index: u32,
         name: String,
         mtu: u32,
         ethernet: bool,
         loopback: bool,
         kind: Option<String>,
         up: bool,
         xdp: Vec<XdpProgram>| Interface { index, name, mtu, ethernet, loopback, kind, up, xdp };
    let _: fn() -> electrode::Result<Vec<Interface>> = Interface::all;
    let _: fn(IpAddr, Option<&str>) -> electrode::Result<Interface> = Interface::find;
    implements!(Interface: Send + Sync + Clone + Debug + Eq);

    let _ = |syscalls: u64, sent: u64, send_failed: u64, parted: u64, received: u64, oversized: u64| {
        SocketStats { syscalls, sent, send_failed, parted, received, oversized, sent_beside: 0 }
    };
    implements!(SocketStats: Send + Sync + Copy + Debug + Default + Eq);

    let _ = |it: XdpMode| match it {
        XdpMode::Native | XdpMode::Generic | XdpMode::Offloaded => {}
        _ => {}
    };
    implements!(XdpMode: Send + Sync + Copy + Debug + Eq + Serialize + Deserialize<'static>);

    let _ = |mode: XdpMode, id: u32| XdpProgram { mode, id };
    implements!(XdpProgram: Send + Sync + Copy + Debug + Eq + Serialize + Deserialize<'static>);

    let _ = |socket: SocketStats,
             kernel: Vec<(Verdict, u64)>,
             refused: Vec<(Verdict, u64)>,
             logged_by_kernel: u64,
             logged_by_user: u64,
             taken_over: u64,
             malformed: u64,
             dropped_early: u64,
             carriers_lost: u64,
             carriers: u64,
             carried: u64,
             sent: Traffic,
             heard: Traffic,
             waits: u64| Stats {
        program_runs: 0,
        program_ns: 0,
        socket,
        kernel,
        refused,
        logged_by_kernel,
        logged_by_user,
        taken_over,
        malformed,
        dropped_early,
        carriers_lost,
        carriers,
        carried,
        sent,
        heard,
        waits,
    };
    let _: fn(&Stats) -> u64 = Stats::syscalls;
    let _: fn(&Stats, Verdict) -> u64 = Stats::kernel;
    implements!(Stats: Send + Sync + Clone + Debug + Default);

    let _ = |prepares: u64, acks: u64, commits: u64, messages: u64, outside: u64| Traffic {
        prepares,
        acks,
        commits,
        messages,
        outside,
    };
    let _: fn(&Traffic) -> u64 = Traffic::total;
    implements!(Traffic: Send + Sync + Copy + Debug + Default + Eq);
}
