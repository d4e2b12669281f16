//! Tests of the guard process, which removes the clsact filters of a killed process.

use crate::common::bpf_objects::{BpfObjects, hook_listing};
use crate::common::counting::{AttachPoint, PacketCounter};
use crate::common::foreign::command;
use crate::common::group::{PORT, members};
use crate::common::hosts::{DEADLINE, fabric, wait_until};
use crate::common::mock_peer::{MockPeer, receive, socket};
use crate::common::victim::{Attachment, Victim, config, guards_including_zombies, guards_of};
use electrode::Endpoint;
use electrode::fabric::{Fabric, Family};
use electrode_testkit::by_tier;

fn status(pid: u32, field: &str) -> String {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
    line.expect("the field").trim().to_owned()
}

/// The guard removes Electrode's filters and qdisc, and keeps those of other software. `elecctl detach` is not needed.
#[test]
fn filters_are_removed_after_sigkill() {
    require!(root);
    // The interface has no qdisc, an empty third-party one, or one with third-party filters.
    for foreign in ["", "clsact", "clsact and filters"] {
        let fabric = fabric(2, Family::V4);
        fabric.pin_neighbours(0).unwrap();
        let netns = fabric.host(1).netns();
        if !foreign.is_empty() {
            command(netns, "tc qdisc add dev eth0 clsact");
        }
        let points = [AttachPoint::ClsactIngress, AttachPoint::ClsactEgress];
        let attach = |point| PacketCounter::attach(netns, point, "eth0");
        let counters: Vec<_> =
            points.into_iter().filter(|_| foreign.contains("filters")).map(attach).collect();
        let before = hook_listing(netns);
        let leader = MockPeer::new(&fabric, 0);
        let victim = Victim::start(&fabric, 2, 1, Attachment::Clsact);
        let objects = BpfObjects::by_process(netns, victim.pid());
        objects.assert_complete(Attachment::Clsact);
        leader.prepare_ops(members(&fabric, 2)[1], [1]);
        assert_eq!(leader.acks_up_to(1), [1]);

        victim.kill();
        wait_until("the guard removes the filters", || hook_listing(netns) == before);
        wait_until("the objects are freed", || objects.are_freed());
        let counts: Vec<_> = counters.iter().map(PacketCounter::count).collect();
        // No program consumes the Prepare any more.
        let next = socket(fabric.host(1), PORT);
        leader.prepare_ops(members(&fabric, 2)[1], [2]);
        let (_, from) = receive(&next, DEADLINE).expect("the packet passes");
        next.send_to(b"?", from).unwrap();
        for (counter, before) in counters.iter().zip(counts) {
            assert!(counter.count() > before, "{:?} does not run", counter.point);
        }
    }
}

#[test]
fn qdisc_with_foreign_filters_stays() {
    require!(root);
    let fabric = fabric(2, Family::V4);
    let netns = fabric.host(1).netns();
    let victim = Victim::start(&fabric, 2, 1, Attachment::Clsact);
    let counter = PacketCounter::attach(netns, AttachPoint::ClsactEgress, "eth0");
    let id = format!(" id {} ", counter.id);
    victim.kill();
    let filters = || {
        ["ingress", "egress"].map(|direction| command(netns, &format!("tc filter show dev eth0 {direction}")))
    };
    wait_until("our filters are removed", || filters().iter().all(|listing| !listing.contains("elec_")));
    wait_until("the guard exits", || !has_running_guard(&fabric));
    assert!(filters()[1].contains(&id), "{:?}", filters());
}

/// A supervisor restarts a replica at once, while the old guard is still cleaning up.
#[test]
fn restarted_process_keeps_its_filters() {
    require!(root);
    // Slow emulated machines reduce the number of restarts with `ELECTRODE_CYCLES`.
    let restarts = std::env::var("ELECTRODE_CYCLES").map_or(by_tier(8, 30), |value| value.parse().unwrap());
    let fabric = fabric(2, Family::V4);
    fabric.pin_neighbours(0).unwrap();
    let netns = fabric.host(1).netns();
    let before = hook_listing(netns);
    let mut victim = Victim::start(&fabric, 2, 1, Attachment::Clsact);
    for restart in 1..=restarts {
        let [old_guard] = guards_of(victim.pid())[..] else { panic!("a guard") };
        victim.kill();
        victim = Victim::start(&fabric, 2, 1, Attachment::Clsact);
        wait_until("the old guard exits", || !is_guard(old_guard));
        BpfObjects::in_namespace(netns).assert_complete(Attachment::Clsact);
        // Each process starts with an empty log.
        let leader = MockPeer::new(&fabric, 0);
        leader.prepare_ops(members(&fabric, 2)[1], [1]);
        assert_eq!(leader.acks_up_to(1), [1], "restart {restart}");
    }
    victim.kill();
    // The qdisc may remain, if its creator exited while the next process was already using it.
    wait_until("all filters and guards are gone", || {
        let mut now = hook_listing(netns);
        now[0] =
            now[0].lines().filter(|line| !line.contains("clsact")).map(|line| format!("{line}\n")).collect();
        now == before && !has_running_guard(&fabric)
    });
}

/// Returns whether `pid` is a running guard. Zombies do not count, because init may take a while to reap them.
fn is_guard(pid: u32) -> bool {
    std::fs::read_to_string(format!("/proc/{pid}/status"))
        .is_ok_and(|status| status.contains("Name:\telec-guard") && !status.contains("State:\tZ"))
}

/// A child must not have access to the programs' control state or the kernel log.
#[test]
fn maps_are_not_inherited_by_fork() {
    require!(root);
    let fabric = fabric(2, Family::V4);
    let victim = Victim::start(&fabric, 2, 1, Attachment::Clsact);
    let smaps = std::fs::read_to_string(format!("/proc/{}/smaps", victim.pid())).unwrap();
    // `VmFlags` is the last line of each mapping. Its flag `dc` means "do not copy on fork".
    let (mut name, mut private, mut inherited) = ("", 0, 0);
    for line in smaps.lines() {
        match line.strip_prefix("VmFlags:") {
            Some(flags) if name.contains("bpf-map") && flags.split(' ').any(|flag| flag == "dc") => {
                private += 1
            }
            Some(_) if name.contains("bpf-map") => inherited += 1,
            None if line.contains('-') && line.contains(" 00:") => name = line,
            _ => {}
        }
    }
    assert!(private >= 5, "control, configuration, keys, rounds, slots: {private} are private");
    assert!(inherited <= 2, "{inherited} are inherited; only the doorbell, which libbpf maps, may be");
}

/// The guard must not remove a third-party filter that has taken over the handle and priority of ours.
#[test]
fn replaced_filter_is_not_removed() {
    require!(root);
    let fabric = fabric(2, Family::V4);
    let netns = fabric.host(1).netns();
    let victim = Victim::start(&fabric, 2, 1, Attachment::Clsact);
    let listing = || command(netns, "tc filter show dev eth0 ingress");
    let ours = listing();
    let after = |word: &str| {
        let mut words = ours.split_whitespace().skip_while(|w| *w != word).skip(1);
        words.next().unwrap_or_else(|| panic!("no {word} in {ours}"))
    };
    let selector = format!("dev eth0 ingress pref {} handle {} bpf", after("pref"), after("handle"));
    command(netns, &format!("tc filter del {selector}"));
    // The bytecode is `return -1`, which continues with the next filter.
    let add: Vec<_> = ["filter", "add"].into_iter().chain(selector.split(' ')).collect();
    let bytecode = ["da", "bytecode", "1,6 0 0 4294967295"];
    let output = netns.command("tc").args(add).args(bytecode).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let theirs = listing();
    victim.kill();
    wait_until("the guard exits", || !has_running_guard(&fabric));
    assert_eq!(listing(), theirs);
    assert_eq!(command(netns, "tc filter show dev eth0 egress"), "");
}

/// Returns whether a guard is running in host 1's namespace.
fn has_running_guard(fabric: &Fabric) -> bool {
    let inode = fabric.host(1).netns().inode().unwrap();
    let name = format!("net:[{inode}]");
    let processes = std::fs::read_dir("/proc").unwrap().filter_map(Result::ok);
    processes.map(|entry| entry.path()).any(|path| {
        std::fs::read_to_string(path.join("comm")).is_ok_and(|comm| comm.trim() == "elec-guard")
            && std::fs::read_link(path.join("ns/net")).is_ok_and(|net| net.to_string_lossy() == name)
    })
}

/// The guard keeps only one capability and two sockets.
#[test]
fn guard_inherits_nothing() {
    require!(root);
    const CAP_NET_ADMIN: u64 = 1 << 12;
    let fabric = fabric(2, Family::V4);
    let victim = Victim::start(&fabric, 2, 1, Attachment::Clsact);
    let guards = guards_of(victim.pid());
    let &[guard] = &guards[..] else { panic!("one interface, one guard: {guards:?}") };

    let fds = std::fs::read_dir(format!("/proc/{guard}/fd")).unwrap();
    let fds: Vec<_> = fds.map(|fd| std::fs::read_link(fd.unwrap().path()).unwrap()).collect();
    assert!(fds.len() == 2 && fds.iter().all(|fd| fd.to_string_lossy().starts_with("socket:")), "{fds:?}");
    let maps = std::fs::read_to_string(format!("/proc/{guard}/maps")).unwrap();
    assert!(std::fs::read_to_string(format!("/proc/{}/maps", victim.pid())).unwrap().contains("bpf-map"));
    assert!(!maps.contains("bpf-map"), "{maps}");
    for (set, expected) in
        [("CapEff", CAP_NET_ADMIN), ("CapPrm", CAP_NET_ADMIN), ("CapInh", 0), ("CapBnd", 0), ("CapAmb", 0)]
    {
        assert_eq!(status(guard, set), format!("{expected:016x}"), "{set}");
    }
    assert_eq!((status(guard, "NoNewPrivs"), status(guard, "Threads")), ("1".into(), "1".into()));
}

/// The guard must outlive its owner even if a service manager signals all of the service's processes, or
/// Ctrl-C signals the process group.
#[test]
fn guard_ignores_termination_signals() {
    require!(root);
    let fabric = fabric(2, Family::V4);
    let netns = fabric.host(1).netns();
    let before = hook_listing(netns);
    let victim = Victim::start(&fabric, 2, 1, Attachment::Clsact);
    let [guard] = guards_of(victim.pid())[..] else { panic!("a guard") };
    for signal in [libc::SIGTERM, libc::SIGINT, libc::SIGHUP, libc::SIGQUIT] {
        // SAFETY: the call takes no pointers.
        assert_eq!(unsafe { libc::kill(guard as i32, signal) }, 0);
    }
    // SAFETY: the calls take no pointers.
    assert_ne!(unsafe { libc::getpgid(guard as i32) }, unsafe { libc::getpgid(victim.pid() as i32) });
    assert_eq!(guards_of(victim.pid()), [guard]);
    victim.kill();
    wait_until("the guard removes the filters", || hook_listing(netns) == before);
}

/// Closing leaves no filter, process or zombie, even if the guard was killed first.
#[test]
fn guard_exits_with_last_endpoint() {
    require!(isolated, root);
    let fabric = fabric(2, Family::V4);
    let netns = fabric.host(1).netns();
    let before = hook_listing(netns);
    let open = |port| {
        let mut config = config(members(&fabric, 2), 1, Attachment::Clsact);
        config.members.iter_mut().for_each(|member| member.set_port(port));
        netns.run(|| Endpoint::open(config)).unwrap().unwrap()
    };
    for kill_guard in [false, true] {
        let [first, second] = [PORT, PORT + 1].map(open);
        assert!(has_running_guard(&fabric));
        if kill_guard {
            let guards = guards_of(std::process::id());
            assert!(!guards.is_empty());
            for guard in guards {
                // SAFETY: the call takes no pointers.
                assert_eq!(unsafe { libc::kill(guard as i32, libc::SIGKILL) }, 0);
            }
        }
        drop(first);
        BpfObjects::in_namespace(netns).assert_complete(Attachment::Clsact);
        drop(second);
        assert_eq!(hook_listing(netns), before, "guard lost: {kill_guard}");
        assert!(!has_running_guard(&fabric));
    }
    assert_eq!(guards_including_zombies(std::process::id()), [0u32; 0], "a child was not waited for");
}
