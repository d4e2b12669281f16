//! Tests of the public API and the examples that also apply to a build without eBPF.

#[path = "../common/mod.rs"]
mod common;

#[cfg(feature = "tokio")]
mod async_endpoint;
mod busy_poll;
mod errors;
#[cfg(feature = "fabric")]
mod fabric;
#[cfg(feature = "fabric")]
mod fabric_lifetime;
mod full_socket;
#[cfg(feature = "fabric")]
mod log_example;
mod minimum_rust;
mod old_paths;
#[cfg(feature = "fabric")]
mod quorum_example;
mod removed;
