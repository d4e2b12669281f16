//! Data and programs from earlier releases still work.

#[path = "../common/mod.rs"]
mod common;

mod old_data;
mod old_paths;
