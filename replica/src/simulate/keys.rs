//! Key rotation in a simulated group (`electrode::auth`).

use electrode::auth::{Key, Keys, SECRET_BYTES};

use super::fault_profile::MS;
use super::machine::Process;
use super::world::World;

/// The number of steps in one rotation.
const STEPS: u32 = 3;

fn key(id: u32) -> Key {
    Key::new(id, [id as u8; SECRET_BYTES]).expect("ids count from 1")
}

/// Returns the contents of the key file at a rotation step.
pub(super) fn at_step(step: u32) -> Keys {
    let (old, new) = (1 + step / STEPS, 2 + step / STEPS);
    let both = |sends, accepts| Keys::new(key(sends)).with(key(accepts)).expect("one is even, one is odd");
    match step % STEPS {
        0 => Keys::new(key(old)),
        1 => both(old, new),
        _ => both(new, old),
    }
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
        let all_loaded = self
            .nodes
            .iter()
            .all(|machine| matches!(machine.process, Process::Dead) || machine.key_step == self.key_step);
        if all_loaded {
            self.key_step += 1;
            self.keys_change_at = self.now + self.rng.u64(20 * MS..600 * MS);
            let step = self.key_step;
            trace!(self, "the keys change: step {step}");
        }
    }

    /// Returns the key file if the process has not loaded its current version.
    pub(super) fn unread_keys(&self, node: usize) -> Option<(u32, Keys)> {
        (self.profile.authenticated && self.nodes[node].key_step != self.key_step)
            .then(|| (self.key_step, at_step(self.key_step)))
    }
}
