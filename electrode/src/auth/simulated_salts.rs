//! Replaces the random salts of nonces on a simulation's thread, so that a seed determines every ciphertext.

use std::cell::Cell;
use std::marker::PhantomData;

thread_local! {
    static NEXT: Cell<Option<u64>> = const { Cell::new(None) };
}

/// While this exists, the salts on its thread count from zero. Every run repeats them, so no real key may be used meanwhile.
#[derive(Debug)]
pub struct SimulatedSalts {
    previous: Option<u64>,
    _on_one_thread: PhantomData<*const ()>,
}

impl SimulatedSalts {
    /// Replaces the salts of the calling thread.
    #[must_use]
    pub fn install() -> Self {
        Self { previous: NEXT.replace(Some(0)), _on_one_thread: PhantomData }
    }
}

impl Drop for SimulatedSalts {
    fn drop(&mut self) {
        NEXT.set(self.previous);
    }
}

pub(super) fn next() -> Option<[u8; 12]> {
    let (count, mut salt) = (NEXT.get()?, [0; 12]);
    NEXT.set(Some(count + 1));
    salt[..8].copy_from_slice(&count.to_le_bytes());
    Some(salt)
}
