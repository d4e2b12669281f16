//! Runs the commands and the replica processes of a test in its directory.

use std::path::PathBuf;

use super::*;

pub const MEMBERS: usize = 8;

pub struct Launcher {
    // The replicas must exit before their directory is deleted.
    pub running: [Option<KillOnDrop>; MEMBERS],
    pub dir: tempfile::TempDir,
    program_on: Box<dyn Fn(usize) -> Command + Send + Sync>,
}

impl Launcher {
    /// `program_on` returns a command that runs the program on a host: directly, in a namespace, or under a wrapper.
    pub fn new(program_on: impl Fn(usize) -> Command + Send + Sync + 'static) -> Self {
        Self {
            running: Default::default(),
            dir: tempfile::tempdir().unwrap(),
            program_on: Box::new(program_on),
        }
    }

    pub fn file(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub fn command_on(&self, host: usize, line: &str) -> Command {
        let mut command = (self.program_on)(host);
        command.args(line.split_whitespace()).current_dir(&self.dir);
        command
    }

    /// Starts a replica, with its data in `disk-ID/data`.
    pub fn start_on(&mut self, id: usize, host: usize, flags: &str) {
        let mut command =
            self.command_on(host, &format!("replica --id {id} --data-dir disk-{id}/data {flags}"));
        self.running[id] = Some(KillOnDrop(command.stdout(Stdio::null()).spawn().unwrap()));
    }

    pub fn stop(&mut self, id: usize) {
        self.running[id].take().expect("the replica runs").terminate();
    }

    pub fn pid(&self, id: usize) -> u32 {
        self.running[id].as_ref().expect("the replica runs").0.id()
    }

    /// Kills a replica and deletes its data directory.
    pub fn wipe(&mut self, id: usize) {
        self.running[id] = None;
        std::fs::remove_dir_all(self.file(&format!("disk-{id}"))).unwrap();
    }
}

/// Makes a testbed dereference to its field `launcher`.
macro_rules! deref_to_launcher {
    ($testbed:ty) => {
        impl std::ops::Deref for $testbed {
            type Target = Launcher;

            fn deref(&self) -> &Launcher {
                &self.launcher
            }
        }

        impl std::ops::DerefMut for $testbed {
            fn deref_mut(&mut self) -> &mut Launcher {
                &mut self.launcher
            }
        }
    };
}
pub(crate) use deref_to_launcher;
