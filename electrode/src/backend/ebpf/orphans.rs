//! Detection of clsact filters that a previous incarnation left attached.

use super::LEASE_EXPIRY_NS;
use crate::error::{Error, Result};
use crate::net::{Interface, RawTc};

/// Returns the monotonic time at which orphaned filters stop acknowledging, or 0 if there are none (D4).
///
/// A guard process normally removes the clsact filters when the replica exits. If both processes are killed,
/// the filters keep acknowledging until their lease expires. Call this before attaching any filter.
pub(crate) fn orphaned_filters_expiry_ns() -> u64 {
    // If the query fails, assume that there are orphaned filters.
    if has_filters().unwrap_or(true) { crate::clock::monotonic_ns() + LEASE_EXPIRY_NS } else { 0 }
}

/// Returns whether any interface in this network namespace has Electrode filters.
fn has_filters() -> Result<bool> {
    let error = |errno| Error::io("netlink socket")(std::io::Error::from_raw_os_error(errno));
    let mut tc = RawTc::open().map_err(error)?;
    for interface in Interface::all()? {
        if tc.has_electrode_filter(interface.index).map_err(error)? {
            return Ok(true);
        }
    }
    Ok(false)
}
