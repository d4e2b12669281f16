#![doc = include_str!("../README.md")]
#![warn(unreachable_pub)]

mod codec;
mod config;
mod error;
mod members;
mod node;
mod record;
mod waker;

pub use config::{Acks, Config};
pub use electrode;
pub use electrode::transport::Unlisted;
pub use error::{Error, Result};
pub use node::{Node, Stats};
