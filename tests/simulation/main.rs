//! Tests that start no replica processes: simulated groups, and the memory footprint of the store.

mod bytecode;
mod footprint;
mod scenarios;
