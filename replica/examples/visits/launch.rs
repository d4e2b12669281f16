//! Runs three members on this machine: in network namespaces with the eBPF fast path if possible, and otherwise on loopback.

use std::error::Error;
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdout, Command, Stdio};

#[cfg(target_os = "linux")]
use electrode::fabric::{Fabric, FabricConfig};
use electrode_replica::{Durability, Group};

const MEMBERS: u8 = 3;
#[cfg(target_os = "linux")]
const PORT: u16 = 7100;

/// A member's child process.
struct Member {
    process: Child,
    stdout: BufReader<ChildStdout>,
}

impl Member {
    fn start(mut program: Command, id: u8) -> std::io::Result<Self> {
        let program = program.arg(id.to_string()).arg("first").stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = program.spawn()?;
        let stdout = BufReader::new(process.stdout.take().expect("piped"));
        Ok(Self { process, stdout })
    }

    /// Records a visit and returns the page's new count.
    fn visit(&mut self, page: &str) -> Result<u64, Box<dyn Error>> {
        writeln!(self.process.stdin.as_mut().expect("piped"), "{page}")?;
        let mut line = String::new();
        self.stdout.read_line(&mut line)?;
        Ok(line.trim().parse().map_err(|_| "the member exited; see its error above")?)
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Starts three members, records visits through them, and kills the leader halfway.
pub fn run_cluster() -> Result<(), Box<dyn Error>> {
    let directory = tempfile::tempdir()?;
    #[cfg(target_os = "linux")]
    let fabric = Fabric::new(FabricConfig { hosts: MEMBERS.into(), ..FabricConfig::default() });
    #[cfg(target_os = "linux")]
    let mut group = match &fabric {
        Ok(fabric) => {
            println!("three virtual hosts with one member each");
            Group::new(1, fabric.hosts().iter().map(|host| (host.addr(), PORT).into()).collect())
        }
        Err(reason) => {
            println!("three members on loopback, without eBPF: {reason}");
            Group::loopback(MEMBERS)?
        }
    };
    #[cfg(not(target_os = "linux"))]
    let mut group = Group::loopback(MEMBERS)?;
    group.set_durability(Durability::Memory);
    // No other machine can reach these hosts. On a real network, `Group::init` creates the keys.
    group.protected = false;
    group.save(&directory.path().join("cluster.toml"))?;
    let mut members = Vec::new();
    for id in 0..MEMBERS {
        let program = std::env::current_exe()?;
        #[cfg(target_os = "linux")]
        let mut program = match &fabric {
            Ok(fabric) => fabric.host(id.into()).netns().command(program),
            Err(_) => Command::new(program),
        };
        #[cfg(not(target_os = "linux"))]
        let mut program = Command::new(program);
        program.current_dir(directory.path());
        members.push((id, Member::start(program, id)?));
    }
    for visit in 1..=10 {
        if visit == 6 {
            // View 0 is led by member 0.
            println!("member 0 is killed");
            members.remove(0);
        }
        let index = visit % members.len();
        let (id, member) = &mut members[index];
        let count = member.visit("index.html")?;
        println!("member {id}: index.html was visited {count} times");
        if count != visit as u64 {
            return Err("a visit was lost, or counted twice".into());
        }
    }
    Ok(())
}
