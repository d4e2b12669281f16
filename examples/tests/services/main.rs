//! Runs the examples as separate processes on loopback, through leader kills and a replaced member.

mod discovery;
mod job_queue;
mod launcher;
mod sqlite;

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::{Child, Command};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use std::{fs, thread};

use electrode_replica::{Durability, Group};
use serde_json::Value;

fn timeout() -> Duration {
    Duration::from_secs(electrode_testkit::by_tier(60, 400))
}

struct Cluster {
    program: &'static str,
    /// The size of the tmpfs that each process gets as its data directory, if any.
    volume: Option<&'static str>,
    group: Group,
    root: tempfile::TempDir,
    processes: Mutex<[Option<Child>; 3]>,
}

impl Cluster {
    fn new(program: &'static str) -> Self {
        Self::with_volumes(program, None)
    }

    fn with_volumes(program: &'static str, volume: Option<&'static str>) -> Self {
        let mut group = Group::loopback(3).unwrap();
        group.durability = Durability::Disk;
        let root = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let cluster = Self { program, volume, group, root, processes: Mutex::default() };
        cluster.group.save(&cluster.path("cluster.toml")).unwrap();
        (0..3).for_each(|id| cluster.start(id, &["--bootstrap"]));
        cluster.leader();
        cluster
    }

    fn path(&self, name: impl ToString) -> PathBuf {
        self.root.path().join(name.to_string())
    }

    fn start(&self, id: usize, flags: &[&str]) {
        let mut command = Command::new(self.program);
        if let Some(size) = self.volume {
            let script =
                format!(r#"mkdir {id} && mount -t tmpfs -o size={size} none {id} && exec "$0" "$@""#);
            command = Command::new("unshare");
            command.args(["--mount", "sh", "-c", &script, self.program]);
        }
        command.current_dir(&self.root).args([".", "--config", "cluster.toml", "--id", &id.to_string()]);
        self.processes.lock().unwrap()[id] = Some(
            command
                .args(flags)
                // No file can be created in /proc, which simulates a read-only root file system.
                .env("SQLITE_TMPDIR", "/proc")
                .spawn()
                .unwrap(),
        );
        eventually(|| self.request(id, "GET /status", "").ok());
    }

    fn kill(&self, id: usize) {
        if let Some(mut process) = self.processes.lock().unwrap()[id].take() {
            process.kill().and_then(|()| process.wait()).unwrap();
        }
    }

    /// Restarts a member after `kill -9`, with or without its data, and waits until it has caught up.
    fn restart(&self, id: usize, replace: bool) {
        let applied = self.status(id, "applied");
        self.kill(id);
        if replace {
            fs::remove_dir_all(self.path(id)).unwrap();
        }
        self.start(id, if replace { &["--replace"] } else { &[] });
        eventually(|| self.status(id, "leader").filter(|_| self.status(id, "applied") >= applied));
    }

    /// Returns the status code, and the body if it is JSON.
    fn request(&self, id: usize, line: &str, body: impl ToString) -> io::Result<(u16, Value)> {
        let (mut stream, body, mut text) =
            (TcpStream::connect(self.group.replicas[id])?, body.to_string(), String::new());
        stream.set_read_timeout(Some(timeout()))?;
        let headers = format!("content-type: application/json\r\ncontent-length: {}", body.len());
        stream.write_all(format!("{line} HTTP/1.0\r\n{headers}\r\n\r\n{body}").as_bytes())?;
        stream.read_to_string(&mut text)?;
        let (head, body) = text.split_once("\r\n\r\n").ok_or(io::ErrorKind::UnexpectedEof)?;
        Ok((head[9..12].parse().unwrap(), serde_json::from_str(body).unwrap_or_default()))
    }

    fn status(&self, id: usize, field: &str) -> Option<u64> {
        self.request(id, "GET /status", "").expect("the member runs").1[field].as_u64()
    }

    fn leader(&self) -> usize {
        eventually(|| (0..3).find(|id| self.status(*id, "leader") == Some(*id as u64)))
    }

    /// Calls `step` from six threads with a member and a unique number, while `faults` runs.
    fn under_load(&self, step: impl Fn(usize, u64) + Sync, faults: impl FnOnce() + Send) {
        let numbers = AtomicU64::new(0);
        thread::scope(|scope| {
            let faults = scope.spawn(faults);
            let client = |id| {
                while !faults.is_finished() {
                    step(id, numbers.fetch_add(1, Relaxed));
                    thread::sleep(Duration::from_millis(2));
                }
            };
            thread::scope(|scope| (0..6).for_each(|index| _ = scope.spawn(move || client(index % 3))));
        });
    }

    /// Kills four leaders in turn, and replaces the first. The replacement then leads too.
    fn kill_leaders(&self) {
        for round in 0..4 {
            let goal = self.status(self.leader(), "applied").map(|applied| applied + 100);
            eventually(|| (0..3).all(|id| self.status(id, "applied") > goal).then_some(()));
            self.restart(self.leader(), round == 0);
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        (0..3).for_each(|id| self.kill(id));
    }
}

#[track_caller]
fn eventually<T>(attempt: impl FnMut() -> Option<T>) -> T {
    electrode_testkit::wait_for("the condition", timeout(), attempt)
}
