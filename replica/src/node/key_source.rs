//! Loads the key file, and reloads it while the replica runs.

use std::path::PathBuf;
use std::sync::Arc;

use electrode::Endpoint;
use electrode::auth::Key;

use crate::client::session::Group;
use crate::config::key_file::{KeyFile, KeyFileError, KeyIds};
use crate::node::environment::Environment;
use crate::node::settings::ReloadError;
use crate::wire::recovery::Proven;

/// A replica's key file, and the keys in use.
#[derive(Debug)]
pub(crate) struct KeySource {
    path: PathBuf,
    /// The settings at the start. Those that concern keys cannot change without a restart.
    group: Box<crate::config::Group>,
    requested: bool,
    keys: Vec<Key>,
    key_ids: KeyIds,
    /// The ID and the fingerprint of each key in use.
    pub(super) fingerprints: Vec<(u32, u32)>,
    /// A description of the keys in use, for the log.
    summary: String,
    /// The member's own clients, whose key follows the file.
    clients: Group,
    environment: Arc<dyn Environment>,
}

impl KeySource {
    /// Returns `None` if the group has no keys.
    pub(super) fn of(
        environment: &Arc<dyn Environment>,
        group: &crate::config::Group,
        clients: &Group,
    ) -> Option<Self> {
        let (path, group) = (group.key_file.clone()?, Box::new(group.clone()));
        let (clients, environment) = (clients.clone(), Arc::clone(environment));
        let (requested, keys, key_ids, fingerprints, summary) = Default::default();
        Some(Self { path, group, requested, keys, key_ids, fingerprints, summary, clients, environment })
    }

    fn apply_keys(&mut self, file: &KeyFile) {
        self.key_ids = file.ids();
        self.keys = file.keys().slots().into_iter().flatten().collect();
        self.fingerprints = self.keys.iter().map(|key| (key.id(), key.fingerprint())).collect();
        self.summary = file.to_string();
        self.clients.set_key(file.for_clients().keys().sends_with());
    }

    pub(super) fn read_for_member(&mut self) -> Result<KeyFile, KeyFileError> {
        self.environment.read_keys(&self.path, &self.group).inspect(|file| self.apply_keys(file))
    }

    /// Returns whether the sender of a request holds one of the keys in use.
    pub(super) fn has_proof(&self, request: impl Proven) -> bool {
        self.keys.iter().any(|key| request.proven_with(Some(key)) == request)
    }

    pub(super) fn summary(&self) -> &str {
        &self.summary
    }

    /// Returns the IDs of the keys in use.
    pub(crate) fn key_ids(&self) -> &KeyIds {
        &self.key_ids
    }

    pub(super) fn request(&mut self) {
        self.requested = true;
    }

    /// Reloads the file if requested, and passes its keys to the endpoint. An invalid file changes nothing.
    /// Returns the result, and a report for the operator.
    pub(super) fn poll(&mut self, endpoint: &mut Endpoint) -> Option<(Result<(), ReloadError>, String)> {
        if !std::mem::take(&mut self.requested) {
            return None;
        }
        let file = self.environment.read_keys(&self.path, &self.group);
        let result = file.map_err(ReloadError::from).and_then(|file| {
            endpoint.set_keys(&file.keys())?;
            self.apply_keys(&file);
            Ok(())
        });
        let report = match &result {
            Ok(()) => format!("keys: {}", self.summary),
            Err(error) => format!("{error}. The keys are unchanged: {}", self.summary),
        };
        Some((result, report))
    }
}
