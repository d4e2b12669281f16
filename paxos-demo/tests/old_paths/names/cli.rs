//! `paxos_demo::cli`.

use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::net::SocketAddr;
use std::path::PathBuf;

use clap::{Args, CommandFactory, FromArgMatches, Parser, Subcommand, ValueEnum};
use serde::Serialize;

use paxos_demo::cli::{
    self, BackendChoice, BenchArgs, Cli, ClientArgs, ClientRequestArgs, ClusterArgs, Command, DemoArgs,
    FailoverArgs, FastPathArgs, GroupArgs, GroupsArgs, HookChoice, KeyArgs, Leaders, PlotArgs, ReplicaArgs,
    SimulateArgs, SoakArgs, SoakBackend, Switch, TcChoice,
};
use paxos_demo::config::{Durability, OffloadChoice};
use paxos_demo::report::Batch;
use paxos_demo::simulate::Programs;

pub fn names() {
    let _ = |replicas: Vec<usize>,
             backends: Vec<BackendChoice>,
             clients: Vec<usize>,
             rate: Vec<u32>,
             batch: Vec<Batch>,
             payload_bytes: Vec<usize>,
             authentication: Vec<Switch>,
             durability: Vec<Durability>,
             log_slots: Vec<u32>,
             each_offload: bool,
             at_least: Option<f64>,
             seconds: f64,
             repeat: u16,
             fast_path: FastPathArgs,
             json: Option<PathBuf>,
             plot: Option<PathBuf>| BenchArgs {
        reads: Vec::new(),
        read_leases: Vec::new(),
        kernel_reads: Vec::new(),
        leader_threads: Vec::new(),
        apart: false,
        generators: 1,
        mtu: Vec::new(),
        keys: Vec::new(),
        skew: Vec::new(),
        replicas,
        backends,
        clients,
        rate,
        batch,
        payload_bytes,
        authentication,
        durability,
        log_slots,
        each_offload,
        at_least,
        seconds,
        repeat,
        fast_path,
        json,
        plot,
    };
    implements!(BenchArgs: Send + Sync + Debug + FromArgMatches + Args);

    let _ = |it: BackendChoice| match it {
        BackendChoice::Auto
        | BackendChoice::Ebpf
        | BackendChoice::Udp
        | BackendChoice::UdpSendto
        | BackendChoice::UdpMulticast => {}
        _ => {}
    };
    let _: fn(BackendChoice) -> &'static str = BackendChoice::as_str;
    implements!(BackendChoice: Send + Sync + Copy + Debug + Default + Eq + Hash + ValueEnum + Display + From<SoakBackend>);

    let _ = |offloads: OffloadChoice, hook: HookChoice| FastPathArgs { offloads, hook };
    implements!(FastPathArgs: Send + Sync + Clone + Debug + FromArgMatches + Args);

    let _ = |backend: BackendChoice, fast_path: FastPathArgs, durability: Durability| GroupArgs {
        backend,
        fast_path,
        durability,
    };
    implements!(GroupArgs: Send + Sync + Clone + Debug + FromArgMatches + Args);

    let _ = |it: HookChoice| match it {
        HookChoice::Auto | HookChoice::Xdp | HookChoice::XdpGeneric | HookChoice::Tc => {}
        _ => {}
    };
    let _: fn(HookChoice) -> &'static str = HookChoice::as_str;
    implements!(HookChoice: Send + Sync + Copy + Debug + Default + Eq + Hash + ValueEnum + Display);

    let _ = |it: Switch| match it {
        Switch::Off | Switch::On => {}
        _ => {}
    };
    implements!(Switch: Send + Sync + Copy + Debug + Eq + ValueEnum);

    let _ = |it: TcChoice| match it {
        TcChoice::Auto | TcChoice::Tcx | TcChoice::Clsact => {}
        _ => {}
    };
    let _: fn(TcChoice) -> &'static str = TcChoice::as_str;
    implements!(TcChoice: Send + Sync + Copy + Debug + Default + Eq + Hash + ValueEnum);

    let _ = |config: PathBuf, timeout_ms: Option<u64>, netns: Option<PathBuf>, request: ClientRequestArgs| {
        ClientArgs { config, timeout_ms, netns, request }
    };
    implements!(ClientArgs: Send + Sync + Debug + FromArgMatches + Args);

    let _ = |key: String| ClientRequestArgs::Get { key };
    let _ = |key: String, value: String| ClientRequestArgs::Put { key, value };
    let _ = |key: String| ClientRequestArgs::Delete { key };
    let _ = |it| {
        if let ClientRequestArgs::Status { json, .. } = it {
            let _: bool = json;
        }
    };
    let _ = |it: ClientRequestArgs| match it {
        ClientRequestArgs::Get { .. }
        | ClientRequestArgs::Put { .. }
        | ClientRequestArgs::Delete { .. }
        | ClientRequestArgs::Status { .. } => {}
        _ => {}
    };
    implements!(ClientRequestArgs: Send + Sync + Debug + FromArgMatches + Subcommand);

    let _ = |replicas: usize,
             group: GroupArgs,
             batch: Batch,
             resp_port: u16,
             ready_file: Option<PathBuf>,
             restart_after_ms: Option<u64>,
             data_dir: Option<PathBuf>,
             authenticated: bool,
             user: Option<String>| ClusterArgs {
        rolling_restart: false,
        mtu: 1500,
        follower_reads: false,
        replicas,
        group,
        batch,
        resp_port,
        ready_file,
        restart_after_ms,
        data_dir,
        authenticated,
        user,
    };
    implements!(ClusterArgs: Send + Sync + Debug + FromArgMatches + Args);

    let _ = |replicas: usize,
             seconds: f64,
             backend: BackendChoice,
             authenticated: bool,
             json: Option<PathBuf>| DemoArgs { replicas, seconds, backend, authenticated, json };
    implements!(DemoArgs: Send + Sync + Debug + FromArgMatches + Args);

    let _ = |replicas: usize,
             group: GroupArgs,
             authenticated: bool,
             kills: u32,
             leader_timeout_ms: u64,
             json: Option<PathBuf>| FailoverArgs {
        planned: false,
        rate: None,
        replicas,
        group,
        authenticated,
        kills,
        leader_timeout_ms,
        json,
    };
    implements!(FailoverArgs: Send + Sync + Debug + FromArgMatches + Args);

    let _ = |groups: Vec<u16>,
             leaders: Vec<Leaders>,
             replicas: usize,
             clients: usize,
             backends: Vec<BackendChoice>,
             batch: Batch,
             seconds: f64,
             repeat: u16,
             json: Option<PathBuf>| GroupsArgs {
        groups,
        leaders,
        replicas,
        clients,
        backends,
        batch,
        seconds,
        repeat,
        json,
    };
    implements!(GroupsArgs: Send + Sync + Clone + Debug + FromArgMatches + Args);

    let _ = |it: Leaders| match it {
        Leaders::Together | Leaders::Spread => {}
        _ => {}
    };
    implements!(Leaders: Send + Sync + Copy + Debug + Default + Eq + ValueEnum + Serialize);

    let _ = |file: PathBuf| KeyArgs::New { file };
    let _ = |file: PathBuf| KeyArgs::Add { file };
    let _ = |file: PathBuf, id: u32| KeyArgs::Send { file, id };
    let _ = |file: PathBuf, id: u32| KeyArgs::Drop { file, id };
    let _ = |it: KeyArgs| match it {
        KeyArgs::New { .. } | KeyArgs::Add { .. } | KeyArgs::Send { .. } | KeyArgs::Drop { .. } => {}
        _ => {}
    };
    implements!(KeyArgs: Send + Sync + Clone + Debug + FromArgMatches + Subcommand);

    let _ = |reports: Vec<PathBuf>, out: PathBuf| PlotArgs { reports, out };
    implements!(PlotArgs: Send + Sync + Debug + FromArgMatches + Args);

    let _ = |config: PathBuf,
             id: u8,
             backend: BackendChoice,
             interface: Option<String>,
             hook: HookChoice,
             tc: TcChoice,
             resp: Option<SocketAddr>,
             metrics: Option<SocketAddr>,
             data_dir: Option<PathBuf>,
             bootstrap: bool,
             durability: Option<Durability>,
             user: Option<String>,
             netns: Option<PathBuf>| ReplicaArgs {
        without_missing: false,
        replace: false,
        log: paxos_demo::cli::LogFormat::Text,
        kernel_logs: None,
        resp_passwords: None,
        resp_tls: None,
        resp_cert: None,
        resp_key: None,
        resp_unix: None,
        resp_connections: 10_000,
        resp_buffers: 32,
        resp_argument_bytes: 1 << 20,
        config,
        id,
        backend,
        interface,
        hook,
        tc,
        resp,
        metrics,
        data_dir,
        bootstrap,
        durability,
        user,
        netns,
    };
    implements!(ReplicaArgs: Send + Sync + Debug + FromArgMatches + Args);

    let _ = |seeds: u64,
             seed: Option<u64>,
             plant: Option<String>,
             replicas: Option<u8>,
             durability: Option<Durability>,
             storm_ms: Option<u64>,
             fast_path: Programs,
             trace: bool,
             threads: Option<usize>| SimulateArgs {
        seeds,
        seed,
        plant,
        replicas,
        durability,
        storm_ms,
        fast_path,
        trace,
        threads,
    };
    implements!(SimulateArgs: Send + Sync + Clone + Debug + FromArgMatches + Args);

    let _ = |replicas: usize,
             clients: usize,
             seconds: f64,
             backend: SoakBackend,
             hook: HookChoice,
             batch: Batch,
             authentication: Switch,
             json: Option<PathBuf>| SoakArgs {
        replicas,
        clients,
        seconds,
        backend,
        hook,
        batch,
        authentication,
        json,
    };
    implements!(SoakArgs: Send + Sync + Clone + Debug + FromArgMatches + Args);

    let _ = |it: SoakBackend| match it {
        SoakBackend::Ebpf | SoakBackend::Udp => {}
        _ => {}
    };
    implements!(SoakBackend: Send + Sync + Copy + Debug + Default + Eq + ValueEnum);

    let _: u8 = cli::EXIT_DONE;
    let _: u8 = cli::EXIT_FAILED;
    let _: u8 = cli::EXIT_USAGE;

    let _ = |command: Command| Cli { command };
    implements!(Cli: Send + Sync + Debug + Parser + CommandFactory + FromArgMatches + Args);

    let _: fn(ReplicaArgs) -> Command = Command::Replica;
    let _: fn(ClientArgs) -> Command = Command::Client;
    let _: fn(ClusterArgs) -> Command = Command::Cluster;
    let _: fn(BenchArgs) -> Command = Command::Bench;
    let _: fn(PlotArgs) -> Command = Command::Plot;
    let _: fn(DemoArgs) -> Command = Command::Demo;
    let _: fn(FailoverArgs) -> Command = Command::Failover;
    let _: fn(GroupsArgs) -> Command = Command::Groups;
    let _: fn(SoakArgs) -> Command = Command::Soak;
    let _: fn(KeyArgs) -> Command = Command::Key;
    let _: fn(SimulateArgs) -> Command = Command::Simulate;
    let _ = |it: Command| match it {
        Command::Replica(..)
        | Command::Client(..)
        | Command::Cluster(..)
        | Command::Bench(..)
        | Command::Plot(..)
        | Command::Demo(..)
        | Command::Failover(..)
        | Command::Groups(..)
        | Command::Soak(..)
        | Command::Key(..)
        | Command::Simulate(..) => {}
        _ => {}
    };
    implements!(Command: Send + Sync + Debug + FromArgMatches + Subcommand);
}
