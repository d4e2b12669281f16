//! Data from earlier releases still opens.

#[path = "../common/mod.rs"]
mod common;

mod old_data;
