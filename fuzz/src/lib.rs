//! Fuzz targets for the main parsers of external input. They check properties beyond the absence of panics.
//!
//! A [`Target`] takes an input and panics if a property is violated. There are three runners:
//!
//! | runner | inputs | run by |
//! |---|---|---|
//! | `tests/replay.rs` | the stored corpus | `cargo test` |
//! | `electrode-fuzz run` | seeded mutations of the corpus ([`mutate`]) | `scripts/test` |
//! | `engine` (feature `engine`) | coverage-guided, by libFuzzer | `scripts/fuzz` |
//!
//! [`corpus`] stores the inputs that libFuzzer selected and those that once failed. [`memory`] bounds a parser's allocations.

pub mod corpus;
pub mod memory;
pub mod mutate;
pub mod targets;

pub use targets::{ALL, Target};
