//! Runs an endpoint in a child process, so that tests can kill it.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::SocketAddr;
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use electrode::Endpoint;
use electrode::config::{Backend, EndpointConfig, Hook, TcMechanism};
use electrode::fabric::{Fabric, netns};
use electrode::types::{OpNumber, ReplicaId, View};

use super::group::members;

/// How an endpoint's programs are attached.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub enum Attachment {
    Tcx,
    Clsact,
    Xdp,
    XdpGeneric,
}

pub const ATTACHMENTS: [Attachment; 4] =
    [Attachment::Tcx, Attachment::Clsact, Attachment::Xdp, Attachment::XdpGeneric];

/// Returns the attachments that this kernel supports.
pub fn attachments() -> Vec<Attachment> {
    ATTACHMENTS.into_iter().filter(|a| super::has_tcx() || *a != Attachment::Tcx).collect()
}

impl Attachment {
    /// Returns whether the endpoint forks a guard, the process that removes clsact filters after a crash.
    /// Without tcx, the egress program is always such a filter.
    pub fn has_guard(self) -> bool {
        self == Self::Clsact || !super::has_tcx()
    }
}

/// Returns the configuration of member `me`, with all offloads enabled.
pub fn config(members: Vec<SocketAddr>, me: usize, attachment: Attachment) -> EndpointConfig {
    let mut config = EndpointConfig::new(members, ReplicaId(me as u8));
    (config.protected, config.incarnation) = (false, 1);
    config.backend = Backend::Ebpf;
    (config.log_slots, config.quorum_window) = (64, 64);
    match attachment {
        Attachment::Tcx => config.tc = TcMechanism::Tcx,
        Attachment::Clsact => config.tc = TcMechanism::Clsact,
        Attachment::Xdp => config.hook = Hook::Xdp,
        Attachment::XdpGeneric => config.hook = Hook::XdpGeneric,
    }
    config
}

const NETNS: &str = "ELECTRODE_TEST_NETNS";
const ATTACHMENT: &str = "ELECTRODE_TEST_ATTACHMENT";
const MEMBERS: &str = "ELECTRODE_TEST_MEMBERS";
const ME: &str = "ELECTRODE_TEST_ME";
const READY: &str = "READY";

/// The child's main function, called by the ignored test `child_with_an_endpoint`.
pub fn run() {
    let Some(path) = std::env::var_os(NETNS) else { return };
    let env = |name| std::env::var(name).unwrap();
    let attachment = ATTACHMENTS.into_iter().find(|a| format!("{a:?}") == env(ATTACHMENT)).unwrap();
    let list = env(MEMBERS).split(',').map(|m| m.parse().unwrap()).collect();
    netns::enter_path(path.as_ref()).unwrap();
    let mut endpoint = Endpoint::open(config(list, env(ME).parse().unwrap(), attachment)).unwrap();
    endpoint.gate().follow(View(0), ReplicaId(0), OpNumber(0)).unwrap();
    println!("{READY}");
    std::io::stdout().flush().unwrap();
    // Exit if the parent test dies.
    std::thread::spawn(|| {
        std::io::stdin().read_to_end(&mut Vec::new()).unwrap();
        std::process::exit(0);
    });
    loop {
        endpoint.elec_poll_message(64, &mut |_| ()).unwrap();
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// The child process, which follows member 0.
pub struct Victim(Child);

impl Victim {
    /// Starts member `me` of `n` at host `me`.
    pub fn start(fabric: &Fabric, n: usize, me: usize, attachment: Attachment) -> Self {
        let list: Vec<_> = members(fabric, n).iter().map(ToString::to_string).collect();
        let child = Command::new(std::env::current_exe().unwrap())
            .args(electrode_testkit::single_test_args("leftovers::child_with_an_endpoint"))
            .env(NETNS, fabric.host(me).netns().path())
            .env(ATTACHMENT, format!("{attachment:?}"))
            .env(MEMBERS, list.join(","))
            .env(ME, me.to_string())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut child = Self(child);
        let mut lines = BufReader::new(child.0.stdout.take().unwrap()).lines();
        assert!(lines.any(|line| line.unwrap().contains(READY)), "the child has no endpoint");
        child
    }

    pub fn pid(&self) -> u32 {
        self.0.id()
    }

    /// Kills the child's guards, so that its filters are left behind. Panics if it has none.
    pub fn kill_guards(&self) {
        let guards = guards_of(self.pid());
        assert!(!guards.is_empty(), "there is no guard that could be killed");
        for guard in guards {
            // SAFETY: the call takes no pointers. The PID cannot be reused, because the guard's parent has not reaped it.
            assert_eq!(unsafe { libc::kill(guard as i32, libc::SIGKILL) }, 0);
            super::hosts::wait_until("the guard exits", || !guards_of(self.pid()).contains(&guard));
        }
    }

    pub fn kill(mut self) {
        self.0.kill().unwrap();
        assert_eq!(self.0.wait().unwrap().signal(), Some(libc::SIGKILL));
    }
}

impl Drop for Victim {
    fn drop(&mut self) {
        // This fails only if the child has already exited.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Returns the running guards of a process.
pub fn guards_of(pid: u32) -> Vec<u32> {
    guards(pid, false)
}

pub fn guards_including_zombies(pid: u32) -> Vec<u32> {
    guards(pid, true)
}

fn guards(pid: u32, include_zombies: bool) -> Vec<u32> {
    let processes = std::fs::read_dir("/proc").unwrap().filter_map(Result::ok);
    let ids = processes.filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
    let is_guard = |id: &u32| {
        let stat = std::fs::read_to_string(format!("/proc/{id}/stat")).unwrap_or_default();
        // `id (name) state parent ...`
        let Some((name, rest)) = stat.rsplit_once(") ") else { return false };
        let mut rest = rest.split(' ');
        let (state, parent) = (rest.next(), rest.next());
        let is_included = include_zombies || state != Some("Z");
        name.ends_with("(elec-guard") && is_included && parent == Some(&pid.to_string())
    };
    ids.filter(is_guard).collect()
}
