//! `check`: what this host can do with a cluster.toml. Nothing is started, and nothing is sent.

use std::io::ErrorKind;
use std::net::{SocketAddr, UdpSocket};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::Args;
use electrode::Interface;
use electrode::config::EndpointConfig;
use electrode::probe::probe;
use electrode::types::ReplicaId;
use electrode_replica::node::key_file::{KeyFile, KeyFileError};
use electrode_replica::{ConfigError, Group};

use super::privileges::name_of;
use super::proof::runs_replica;
use crate::cli::network::{View, view};

/// How long an IPv6 address may need until it can be used.
const TENTATIVE: Duration = Duration::from_secs(3);

/// Options of `check`.
#[derive(Debug, Args)]
pub struct CheckArgs {
    /// The group's cluster.toml.
    #[arg(value_name = "FILE")]
    pub config: PathBuf,
}

/// Why no replica could start here.
#[derive(Debug, thiserror::Error)]
pub enum CheckError {
    /// The configuration.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The interfaces of this host cannot be listed.
    #[error(transparent)]
    Interfaces(#[from] electrode::Error),
    /// The keys.
    #[error("{0}{hint}", hint = super::hints::key_file(.0))]
    KeyFile(#[from] KeyFileError),
    /// This host is none of the members'.
    #[error(
        "no replica of this group can start here: none of its addresses is local. `ip address` lists this host's addresses"
    )]
    NoMember,
    /// It is, in a network of its own.
    #[error(
        "no replica of this group can start here: its addresses exist only in the network of a `paxos-demo cluster`, which starts \
         its replicas itself"
    )]
    Lab,
    /// Something is in the way.
    #[error("no replica of this group can start here: {0}")]
    Obstacle(String),
}

/// Says what a replica would find here; an error if none could start.
pub(super) fn check(args: &CheckArgs) -> Result<(), CheckError> {
    let config = Group::load_partial(&args.config)?;
    let members = config.replicas.len();
    println!(
        "{}: group {}, {members} replica{}, durability {}",
        args.config.display(),
        config.group,
        if members == 1 { "" } else { "s" },
        config.durability
    );
    config.durability_warning().into_iter().for_each(|warning| println!("warning: {warning}"));
    let bound = |id: usize| config.bind_address(id as u8).unwrap_or(config.replicas[id]);
    let endpoint = |id: u8| {
        let mut endpoint = EndpointConfig::new(config.replicas.clone(), ReplicaId(id));
        endpoint.members[usize::from(id)] = bound(id.into());
        endpoint
    };
    let find = |id| match Interface::carrying(&endpoint(id)) {
        Ok(interface) => Ok(Some(interface)),
        Err(electrode::Error::Interface { .. }) => Ok(None),
        Err(error) => Err(error),
    };
    let here = (0..members as u8).map(find).collect::<Result<Vec<_>, _>>()?;
    for (id, interface) in here.iter().enumerate() {
        let address = match config.listen_address(id as u8) {
            Some(listen) => format!("{}, listening on {listen}", config.place(id)),
            None => config.place(id),
        };
        match interface {
            Some(Interface { name, mtu, up, .. }) => {
                let down = if *up { "" } else { ", which is down" };
                println!("replica {id} {address}: local, on {name} (MTU {mtu}){down}");
            }
            None => println!("replica {id} {address}: not local"),
        }
    }
    let own: Vec<(usize, &Interface)> =
        here.iter().enumerate().filter_map(|(id, interface)| Some((id, interface.as_ref()?))).collect();
    if let Some((_, interface)) = own.first() {
        // Members behind NAT can have the same listen address on different hosts.
        let direct = own.iter().filter(|(id, _)| config.listen_address(*id as u8).is_none());
        println!("{}", backend(direct.count(), interface));
    }
    if let Some(path) = &config.key_file {
        let file = KeyFile::load_for_member(path, config.client_key_file.is_some())?;
        println!("{}", keys(path, &file));
        if let Some(clients) = &config.client_key_file {
            super::client_key::check(clients, &file);
        }
    }

    if own.is_empty() {
        return Err(if view(&args.config, &config) == View::Open {
            CheckError::NoMember
        } else {
            CheckError::Lab
        });
    }
    let (mut able, mut running, mut obstacles) = (Vec::new(), Vec::new(), Vec::new());
    let is_elsewhere = here.iter().any(Option::is_none);
    for (id, _) in own {
        let address = bound(id);
        let port = if is_elsewhere && address.ip().is_loopback() {
            Err(format!("{address} is reachable only from this host, but other members are remote"))
        } else {
            probe_port(address)
        };
        match port {
            Ok(Port::Free) => able.push(id.to_string()),
            Ok(Port::Replica) => running.push(id.to_string()),
            Err(obstacle) => obstacles.push(format!("replica {id}: {obstacle}")),
        }
    }
    if able.is_empty() && running.is_empty() {
        return Err(CheckError::Obstacle(obstacles.join("; ")));
    }
    obstacles.iter().for_each(|obstacle| println!("{obstacle}"));
    if !running.is_empty() {
        println!("Already running, and can restart here: replica {}", running.join(", "));
    }
    if !able.is_empty() {
        println!("Can start here: replica {}", able.join(", "));
    }
    Ok(())
}

/// What `--backend auto` would take, and why.
fn backend(members_here: usize, interface: &Interface) -> String {
    if members_here > 1 {
        return "backend of `auto`: udp, because several members are on this host, and local traffic bypasses the hooks".into();
    }
    match probe().only(&interface.name) {
        Ok(report) => {
            let hook = if report.backend == "ebpf" {
                format!(", hook {}", report.interfaces[0].hook)
            } else {
                String::new()
            };
            format!("backend of `auto`: {}{hook}, because {}", report.backend, report.reasons[0])
        }
        Err(error) => format!("backend of `auto`: udp, because {error}"),
    }
}

/// Who may read the key file, and what it holds.
fn keys(path: &Path, ids: &KeyFile) -> String {
    let metadata = std::fs::metadata(path).ok();
    let owner = metadata.as_ref().map_or_else(|| "its owner".into(), |about| name_of(about.uid()));
    if let Some(about) = metadata.filter(|about| about.mode() & 0o040 != 0) {
        return format!("key file {}: {ids}; {owner} and group {} can read it", path.display(), about.gid());
    }
    format!(
        "key file {}: {ids}; only {owner} can read it, so the replica must run as {owner}",
        path.display()
    )
}

/// The state of a port that a replica can use.
enum Port {
    Free,
    /// A running replica holds it, and releases it before a restart.
    Replica,
}

fn probe_port(address: SocketAddr) -> Result<Port, String> {
    let since = Instant::now();
    let mut bound = UdpSocket::bind(address);
    // As a replica does: the kernel looks for somebody else who has an IPv6 address before it gives it to anybody.
    while address.is_ipv6()
        && since.elapsed() < TENTATIVE
        && bound.as_ref().is_err_and(|error| error.kind() == ErrorKind::AddrNotAvailable)
    {
        std::thread::sleep(Duration::from_millis(50));
        bound = UdpSocket::bind(address);
    }
    match bound {
        Err(error) if error.kind() == ErrorKind::AddrInUse && runs_replica(address) => Ok(Port::Replica),
        Err(error) => Err(format!("cannot bind {address}: {error}")),
        Ok(_) => Ok(Port::Free),
    }
}
