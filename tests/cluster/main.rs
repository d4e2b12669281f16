//! Tests of the `paxos-demo` program and of clusters of real replica processes.

#[path = "../common/mod.rs"]
mod common;
mod harness;

mod accidents;
mod addresses;
mod administration;
mod alerts;
mod authentication;
mod backup;
mod benchmarks;
mod capacity;
mod clients;
mod containers;
mod dead_hosts;
mod defaults;
mod durability;
mod failover;
mod faults;
mod follower_reads;
mod groups;
mod kernel_reads;
mod leader_host;
mod leader_reads;
mod learners;
mod lease_reads;
mod links;
mod load;
mod member_health;
mod monitoring;
mod moves;
mod networks;
mod operating;
mod program;
mod reload;
mod rolling_restart;
mod sessions;
mod smoke;
mod soak;
mod stop;
mod storage;
mod under_load;
mod underlays;
mod unprivileged;
mod voters;
