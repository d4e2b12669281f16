//! Detection and removal of clsact filters that a previous incarnation left attached.

use super::LEASE_EXPIRY_NS;
use crate::attach::FilterClaim;
use crate::error::{Error, Result};
use crate::net::{Interface, RawTc};

/// Removes the filters of dead processes from this network namespace. Returns the monotonic time at which any
/// orphaned filter stops acknowledging, or 0 if there were no filters (D4).
///
/// A guard process normally removes the clsact filters when the replica exits. If both processes are killed,
/// the filters keep acknowledging until their lease expires, and keep their maps in memory. A pinned log does not
/// depend on its filter. Call this before attaching any filter.
pub(crate) fn remove_orphaned_filters() -> u64 {
    // If the query fails, assume that there are orphaned filters.
    if sweep().unwrap_or(true) { crate::clock::monotonic_ns() + LEASE_EXPIRY_NS } else { 0 }
}

/// Removes the unclaimed filters. Returns whether any interface had Electrode filters, which includes those of older
/// releases, whose owners are unknown.
fn sweep() -> Result<bool> {
    let error = |errno| Error::io("netlink socket")(std::io::Error::from_raw_os_error(errno));
    let (mut tc, mut filters) = (RawTc::open().map_err(error)?, Vec::new());
    for interface in Interface::all()? {
        tc.electrode_filters(interface.index, &mut |filter| filters.push(filter)).map_err(error)?;
    }
    for filter in &filters {
        if let Some(_claim) = FilterClaim::take_over(filter.handle) {
            // This fails without CAP_NET_ADMIN. The filter then stays, and passes all packets on.
            let _ = tc.remove_filter(filter);
        }
    }
    Ok(!filters.is_empty())
}
