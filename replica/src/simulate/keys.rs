//! Key rotation in a simulated group (`electrode::auth`).

use electrode::auth::{Key, SECRET_BYTES};

use super::fault_profile::MS;
use super::machine::Process;
use super::world::World;
use crate::config::key_file::KeyFile;

/// The number of steps in one rotation.
const STEPS: u32 = 3;

fn key(id: u32) -> Key {
    Key::new(id, [id as u8; SECRET_BYTES]).expect("ids count from 1")
}

/// Returns the contents of the key file at a rotation step.
pub(super) fn at_step(step: u32) -> KeyFile {
    let (old, new) = (key(1 + step / STEPS), key(2 + step / STEPS));
    KeyFile::with_keys(match step % STEPS {
        0 => vec![old],
        1 => vec![old, new],
        _ => vec![new, old],
    })
}

/// Returns a key that no member has, for forged frames.
pub(super) fn foreign() -> Key {
    key(200)
}

impl World {
    /// Occasionally advances the rotation, once every running member has loaded the current step.
    pub(super) fn rotate_keys(&mut self) {
        if !self.profile.authenticated || self.now < self.keys_change_at {
            return;
        }
        let all_loaded = self.nodes.iter().all(|machine| {
            matches!(machine.process, Process::Dead | Process::Starting(_))
                || machine.key_step == self.key_step
        });
        if all_loaded {
            self.key_step += 1;
            self.keys_change_at = self.now + self.rng.u64(20 * MS..600 * MS);
            let step = self.key_step;
            trace!(self, "the keys change: step {step}");
        }
    }

    pub(super) fn has_unread_keys(&self, node: usize) -> bool {
        self.profile.authenticated && self.nodes[node].key_step_read != self.key_step
    }
}
