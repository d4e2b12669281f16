//! The keys of a simulated group and of its clients, and their rotation (`electrode::auth`).

use electrode::auth::{Cipher, Key, SECRET_BYTES};
use electrode::internal::abi::Header;
use zerocopy::FromBytes;

use super::coverage::Case;
use super::fault_profile::{MS, Protection};
use super::machine::Process;
use super::world::World;
use crate::client::session;
use crate::config::Group;
use crate::config::key_file::KeyFile;

/// The number of steps in one rotation.
const STEPS: u32 = 3;

fn key(id: u32) -> Key {
    Key::new(id, [id as u8; SECRET_BYTES]).expect("ids count from 1")
}

/// Returns a key that no member has, for forged frames.
pub(super) fn foreign() -> Key {
    Key::new(200, *b"no member has it").expect("it is not all zeros")
}

/// Returns the encrypting key with this ID, and all earlier ones.
pub(super) fn encrypting_up_to(id: u32) -> impl Iterator<Item = Key> {
    (1..=id).rev().map(|id| key(id).with_encryption())
}

/// The group's key file, as the operator has last written it.
#[derive(Copy, Clone, Debug)]
pub(super) struct Rotation {
    pub protection: Protection,
    pub step: u32,
}

impl Rotation {
    pub(super) fn key_file(self) -> KeyFile {
        let [old, new] =
            [1, 2].map(|first| key(first + self.step / STEPS)).map(|key| match self.protection {
                Protection::Encryption => key.with_encryption(),
                _ => key,
            });
        KeyFile::with_keys(match self.step % STEPS {
            0 => vec![old],
            1 => vec![old, new],
            _ => vec![new, old],
        })
    }

    /// Gives clients the key that the members send with, if they need one.
    pub(super) fn set_client_key(self, clients: &session::Group) {
        if self.protection == Protection::Encryption {
            clients.set_key(self.key_file().for_clients().keys().sends_with());
        }
    }

    /// Returns the plaintext of a message that any member or client has sent so far. Other datagrams are returned unchanged.
    pub(super) fn decrypt(self, datagram: &[u8]) -> Vec<u8> {
        let decrypt = |key: Key| {
            let mut plaintext = datagram.to_vec();
            let (header, payload) = Header::mut_from_prefix(&mut plaintext).ok()?;
            let key = if header.targets.get() == 0 { key.for_clients() } else { key };
            Cipher::new(&key).decrypt_message(header, payload).then_some(plaintext)
        };
        let newest = if self.protection == Protection::Encryption { 2 + self.step / STEPS } else { 0 };
        encrypting_up_to(newest).find_map(decrypt).unwrap_or_else(|| datagram.to_vec())
    }
}

impl World {
    /// Occasionally advances the rotation, once every running member has loaded the current step.
    pub(super) fn rotate_keys(&mut self) {
        if !self.profile.has_keys() || self.now < self.keys_change_at {
            return;
        }
        let all_loaded = self.nodes.iter().all(|machine| {
            matches!(machine.process, Process::Dead | Process::Starting(_))
                || machine.key_step == self.keys.step
        });
        if all_loaded {
            self.keys.step += 1;
            self.keys.set_client_key(&self.clients.group);
            // An operator's timers are slower, and each step also makes the members reload cluster.toml.
            let pause_ns = self.rng.u64(20 * MS..600 * MS) * if self.profile.has_operator { 4 } else { 1 };
            self.keys_change_at = self.now + pause_ns;
            let step = self.keys.step;
            self.checker.coverage[Case::EncryptingKeyRetired] +=
                u64::from(self.profile.encrypts() && step.is_multiple_of(STEPS));
            trace!(self, "the keys change: step {step}");
        }
    }

    pub(super) fn has_unread_keys(&self, node: usize) -> bool {
        self.profile.has_keys() && self.nodes[node].key_step_read != self.keys.step
    }

    /// Returns the group of a client that reads `config`, and follows the client key file.
    pub(super) fn client_group(&self, config: &Group) -> session::Group {
        session::Group::new(config).with_key_from(&self.clients.group)
    }
}
