//! A replica reads its key file again, without a pause.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use electrode::Endpoint;

use super::settings::ReloadError;
use crate::client::session::Group;
use crate::config::key_file::{KeyFile, KeyFileError, KeyIds};

/// Where a replica's keys come from, and which it holds.
#[derive(Debug)]
pub struct KeySource {
    path: PathBuf,
    asked: Arc<AtomicBool>,
    held: KeyIds,
    /// The held keys, for the log.
    summary: String,
    clients: Option<Group>,
}

impl KeySource {
    /// The file at `path`, read again whenever `asked` is set.
    pub fn new(path: PathBuf, asked: Arc<AtomicBool>) -> Self {
        Self { path, asked, held: KeyIds::default(), summary: String::new(), clients: None }
    }

    /// The file at `path`. From now on SIGHUP asks for it to be read, and no longer ends the process.
    #[cfg(feature = "hangup")]
    pub fn on_hangup(path: PathBuf) -> std::io::Result<Self> {
        let asked = Arc::new(AtomicBool::new(false));
        signal_hook::flag::register(signal_hook::consts::SIGHUP, Arc::clone(&asked))?;
        Ok(Self::new(path, asked))
    }

    /// Clients of this process ask with the key of clients, whatever that is by then.
    #[must_use]
    pub fn with_clients(self, clients: Group) -> Self {
        Self { clients: Some(clients), ..self }
    }

    fn adopt(&mut self, file: &KeyFile) {
        self.held = file.ids();
        self.summary = file.to_string();
        if file.keys().any_encrypts() {
            self.summary += "; the kernel read cache is off, because it needs plaintext";
        }
        if let Some(clients) = &self.clients {
            clients.hold(file.for_clients().keys().sends_with());
        }
    }

    /// Reads the file for the first time.
    pub fn read(&mut self) -> Result<KeyFile, KeyFileError> {
        self.read_for(true)
    }

    pub(super) fn read_for(&mut self, clients_need_key: bool) -> Result<KeyFile, KeyFileError> {
        KeyFile::load_for_member(&self.path, clients_need_key).inspect(|file| self.adopt(file))
    }

    pub(super) fn summary(&self) -> &str {
        &self.summary
    }

    /// Ids of the keys that are held.
    pub fn held(&self) -> &KeyIds {
        &self.held
    }

    /// Reads the file again if that was asked for, and gives what is in it to the endpoint. With a file that is
    /// refused all stays as it was. Returns what to tell the operator: good news or bad.
    pub fn renew(&mut self, endpoint: &mut Endpoint) -> Option<Result<String, String>> {
        self.poll(endpoint).map(|(result, report)| if result.is_ok() { Ok(report) } else { Err(report) })
    }

    pub(super) fn request(&self) {
        self.asked.store(true, Ordering::Relaxed);
    }

    /// Like [`Self::renew`], with a typed result next to the report.
    pub(super) fn poll(&mut self, endpoint: &mut Endpoint) -> Option<(Result<(), ReloadError>, String)> {
        if !self.asked.swap(false, Ordering::Relaxed) {
            return None;
        }
        let file = KeyFile::load_for_member(&self.path, endpoint.authenticates_clients());
        let result = file.map_err(ReloadError::from).and_then(|file| {
            endpoint.set_keys(&file.keys())?;
            self.adopt(&file);
            Ok(())
        });
        let report = match &result {
            Ok(()) => format!("keys: {}", self.summary),
            Err(error) => format!("{error}. The keys are unchanged: {}", self.summary),
        };
        Some((result, report))
    }
}
