//! Tests of authentication (F4) against an attacker on the same bridge. It captures, spoofs, forges,
//! modifies, floods and replays packets, but lacks the key. No attack may change any state, and each
//! rejection must be counted.

mod acks;
mod encrypted;
mod flood;
mod follower;
mod key_mismatch;
mod leader;
mod passed_up;
mod rotation;
mod target;
mod toctou;
