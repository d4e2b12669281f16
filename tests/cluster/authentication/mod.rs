//! Authentication and encryption in real clusters.

mod clients;
mod encryption;
mod forgery;
mod key_files;
mod rotation;
mod spoofer;
mod support;
