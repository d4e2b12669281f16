//! Tells the operator when the file of a password, certificate or key stops working, before a client or a restart finds out.

use std::io;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::time::Duration;

use electrode_replica::Group;
use electrode_replica::internal::config::KeyFile;

use crate::redis::certificate::Certificate;
use crate::redis::passwords::Passwords;

const CHECK_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Clone)]
pub(super) struct Secrets {
    passwords: Passwords,
    certificate: Option<Certificate>,
    group: Group,
}

impl Secrets {
    pub(crate) fn new(passwords: Passwords, certificate: Option<Certificate>, group: &Group) -> Self {
        Self { passwords, certificate, group: group.clone() }
    }

    /// Returns the problems of the Redis listeners' files, for the report of a reload, which covers the key file itself.
    pub(crate) fn redis_problems(&self) -> impl Iterator<Item = String> {
        self.passwords.problem().into_iter().chain(self.certificate.as_ref().and_then(Certificate::problem))
    }

    fn problems(&self) -> Vec<String> {
        let keys =
            self.group.key_file.as_ref().and_then(|path| KeyFile::load_for_member(path, &self.group).err());
        let keys = keys.map(|error| format!("{error}. This replica keeps its keys, but could not restart"));
        self.redis_problems().chain(keys).collect()
    }

    /// Logs the present problems, and each new one until the returned handle is dropped.
    pub(crate) fn watch(self) -> io::Result<Sender<()>> {
        let (handle, stopped) = channel();
        let mut reported = Vec::new();
        let mut check = move || {
            let problems = self.problems();
            problems
                .iter()
                .filter(|it| !reported.contains(*it))
                .for_each(|problem| tracing::warn!("{problem}"));
            reported = problems;
        };
        check();
        std::thread::Builder::new().name("secrets".into()).spawn(move || {
            while stopped.recv_timeout(CHECK_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                check();
            }
        })?;
        Ok(handle)
    }
}
