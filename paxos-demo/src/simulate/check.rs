//! Simulator checks that depend on the store's commands: correct responses (C9) and key expiry (C14). See `paper-notes/rules.md`.

pub(super) mod replay;
#[cfg(test)]
mod tests;
pub(super) mod ttl;
