//! `check --data-dir`: tries out the volume that a replica would use.

use std::path::Path;

use electrode_replica::Group;
use electrode_replica::internal::storage::VolumeReport;

/// Prints the findings about a data directory's volume, or returns why no replica could use it.
pub(crate) fn check(dir: &Path, group: &Group) -> Result<(), String> {
    group.check_data_dir(dir).map_err(|error| error.to_string())?;
    // A replica creates its directory at the first start.
    let existing = dir.ancestors().find(|path| path.exists()).unwrap_or(Path::new("."));
    if existing != dir {
        println!("{} does not exist yet, so {} is tried out instead", dir.display(), existing.display());
    }
    // A replica drops root's permission override, so the trial write alone would not show this.
    if existing.metadata().is_ok_and(|metadata| metadata.permissions().readonly()) {
        return Err(format!("{} cannot be written: its mode forbids that", existing.display()));
    }
    let (report, path, dir) = (VolumeReport::probe(existing), dir, dir.display());
    match (&report.failure, report.free_bytes) {
        (Some(cause), _) => return Err(format!("the data directory {dir} cannot be written: {cause}")),
        _ if report.lacks_inodes => {
            return Err(format!("the volume of the data directory {dir} has run out of inodes"));
        }
        (None, Some(0)) => return Err(format!("the volume of the data directory {dir} is full")),
        (None, free) => println!(
            "data directory {dir}: a write and its sync took {:.1} ms{}",
            report.sync_time.as_secs_f64() * 1e3,
            free.map_or_else(String::new, |bytes| format!(", {} MiB are free", bytes >> 20))
        ),
    }
    if let Some(name) = report.volatile {
        println!("warning: the data directory {dir} is on {name}, which does not keep files for good");
    }
    let remount = VolumeReport::remount_warning(existing, group.durability).map(String::from);
    for warning in remount.into_iter().chain(report.space_warning(path, group.durability)) {
        println!("warning: {warning}");
    }
    Ok(())
}
