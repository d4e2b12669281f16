//! Makes the public errors print their message with `Debug` too.

use std::fmt;

use crate::backup::BackupError;
use crate::client::{Reason, WriteError};
use crate::config::{ConfigError, InitError};
use crate::node::Stopped;
use crate::node::startup::open::OpenError;

/// A `main` that returns an error prints its `Debug` form, which should be readable.
macro_rules! debug_is_display {
    ($($error:ty)*) => {$(
        impl fmt::Debug for $error {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(self, f)
            }
        }
    )*};
}

debug_is_display!(BackupError ConfigError InitError OpenError Reason Stopped WriteError);
