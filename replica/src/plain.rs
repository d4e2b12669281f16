//! Errors in words wherever they show.

use std::fmt;

use crate::backup::BackupError;
use crate::client::{Reason, WriteError};
use crate::node::Stopped;
use crate::node::config::ConfigError;
use crate::node::opening::OpenError;

/// A program whose `main` returns an error shows its `Debug` form: that is for people, too.
macro_rules! debug_is_display {
    ($($error:ty)*) => {$(
        impl fmt::Debug for $error {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(self, f)
            }
        }
    )*};
}

debug_is_display!(BackupError ConfigError OpenError Reason Stopped WriteError);
