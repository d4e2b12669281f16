//! What Redis client libraries make of our replies and closed connections, with their default settings.

mod balancer;
mod libraries;
mod rules;
