//! The invariants that depend on the store's commands: C9 and C14 of `paper-notes/rules.md`.

pub(super) mod replay;
#[cfg(test)]
mod tests;
pub(super) mod ttl;
