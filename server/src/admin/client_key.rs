//! Diagnostics for the client key. Members silently drop requests with a wrong key, which looks like an outage.

use std::path::Path;

use electrode::auth::Key;
use electrode_replica::Group;
use electrode_replica::internal::config::{KeyFile, KeyIds};

/// Loads `client_key_file`, if it is set and readable.
pub(super) fn load(config: &Group) -> Option<KeyFile> {
    KeyFile::load(config.client_key_file.as_ref()?).ok()
}

/// Names the client key as a possible cause of a missing response, if the group uses keys.
pub(crate) fn print_hint(config: &Group) {
    if let Some((path, file)) = config.client_key_file.as_ref().zip(load(config)) {
        eprintln!(
            "note: members do not respond to an outdated or wrong client key. This command used key {} from {}; \
             `paxos-demo key client` derives the current one",
            file.ids().sends,
            path.display()
        );
    } else if config.key_file.is_some() && config.client_key_file.is_none() {
        eprintln!(
            "note: this command used no client key. If the members set client_key_file, they do not respond without it"
        );
    }
}

/// Prints whether the client key in `path` is derived from a key in the members' key file.
pub(super) fn check(path: &Path, member_keys: &KeyFile, is_protected: bool) {
    const REMEDY: &str = "`client`, `backup`, `reload` and `stop` need the current client key: derive it with `paxos-demo key client`";
    match KeyFile::load_for_use(path, is_protected).map(|file| file.keys().sends_with().clone()) {
        Ok(key) if member_keys.keys().for_clients().slots().iter().flatten().any(|known| *known == key) => {
            println!("client key file {}: key {} matches the key file", path.display(), key.id());
        }
        Ok(key) => eprintln!(
            "warning: client key file {}: key {} matches no key in the key file. {REMEDY}",
            path.display(),
            key.id()
        ),
        Err(error) => eprintln!("warning: {error}. {REMEDY}"),
    }
}

/// Returns the text, printed after a replica's key IDs, that says which keys encrypt. A replica's status
/// reports only the IDs, so this is known only for the keys that are also in `client_keys`.
pub(super) fn encryption_suffix(key_ids: &KeyIds, client_keys: Option<&KeyFile>) -> String {
    let known = client_keys.into_iter().flat_map(|file| file.keys().slots()).flatten();
    let encrypting: Vec<u32> =
        known.filter(Key::encrypts).map(|key| key.id()).filter(|id| key_ids.accepts.contains(id)).collect();
    match encrypting.first() {
        None => String::new(),
        Some(_) if encrypting.len() == key_ids.accepts.len() => ", encrypted".into(),
        Some(id) => format!(", key {id} encrypts"),
    }
}
