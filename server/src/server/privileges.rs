//! Switches a replica's user and drops its capabilities.
//!
//! The user changes before anything but the Redis listener is opened. The data directory is thus opened with
//! the replica's final permissions, and a wrong owner is detected at startup. The process keeps only the
//! capabilities needed to open the endpoint, as if a service manager had granted them, and drops them once it
//! is open.

use std::ffi::CString;
use std::io;
use std::path::{Path, PathBuf};

use nix::unistd::{User, getegid, geteuid, initgroups, setresgid, setresuid};
use rustix::fs::{FileType, Mode, OFlags};
use rustix::process::{getppid, parent_process_death_signal, set_parent_process_death_signal};
use rustix::thread::{CapabilitySet, capabilities, set_capabilities};

/// An error while switching users or dropping capabilities.
#[derive(Debug, thiserror::Error)]
pub enum PrivilegeError {
    /// No such user.
    #[error("--user {name}: there is no such user")]
    NoSuchUser { name: String },
    /// Only root can switch users.
    #[error(
        "--user {name}: only root can switch users; omit the option to run as {current}, or start as root"
    )]
    NotRoot { name: String, current: String },
    /// The path belongs to another user or has several hard links.
    #[error("--user {name}: {} was not created by this process, or has been replaced: its owner is unchanged", path.display())]
    NotMade { name: String, path: PathBuf },
    /// The parent exited while the parent-death signal was unset.
    #[error("the parent process of this replica has exited")]
    ParentGone,
    /// A system call failed.
    #[error("--user {name}: {what}: {source}")]
    System { name: String, what: &'static str, source: io::Error },
    #[error(transparent)]
    Capabilities(#[from] electrode::Error),
}

/// Returns the name of the effective user.
pub fn current_user() -> String {
    user_name(geteuid().as_raw())
}

pub(crate) fn user_name(id: u32) -> String {
    User::from_uid(id.into()).ok().flatten().map_or_else(|| format!("user {id}"), |user| user.name)
}

/// Switches to `user`, if given, and drops every capability that opening an endpoint does not need. Must be
/// called before other threads start.
pub fn prepare(user: Option<&str>) -> Result<(), PrivilegeError> {
    if let Some(name) = user {
        become_user(name)?;
    }
    Ok(electrode::privileges::keep_needed()?)
}

/// Makes the user `name` the owner of a file or directory that this process has just created.
///
/// Refuses links and paths owned by other users, because another user may have replaced the path in the meantime.
pub fn chown_to_user(name: &str, path: &Path) -> Result<(), PrivilegeError> {
    let user = find_user(name)?;
    let failed = |what| move |source| PrivilegeError::System { name: name.to_owned(), what, source };
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = rustix::fs::open(path, flags, Mode::empty())
        .map_err(|e| failed("opening a path created for the user")(e.into()))?;
    let stat = rustix::fs::fstat(&file).map_err(|e| failed("fstat")(e.into()))?;
    let is_dir = FileType::from_raw_mode(stat.st_mode) == FileType::Directory;
    if stat.st_uid != geteuid().as_raw() || !is_dir && stat.st_nlink != 1 {
        return Err(PrivilegeError::NotMade { name: name.to_owned(), path: path.to_owned() });
    }
    std::os::unix::fs::fchown(file, Some(user.uid.as_raw()), Some(user.gid.as_raw()))
        .map_err(failed("changing the owner of a path created for the user"))
}

fn find_user(name: &str) -> Result<User, PrivilegeError> {
    let user = User::from_name(name).map_err(|e| PrivilegeError::System {
        name: name.to_owned(),
        what: "looking the user up",
        source: e.into(),
    })?;
    user.ok_or_else(|| PrivilegeError::NoSuchUser { name: name.to_owned() })
}

fn become_user(name: &str) -> Result<(), PrivilegeError> {
    let failed = |what| move |e: io::Error| PrivilegeError::System { name: name.to_owned(), what, source: e };
    let user = find_user(name)?;
    // Continue even if the effective user matches: the real and saved IDs, groups and capabilities may still grant more.
    if geteuid() != user.uid && !geteuid().is_root() {
        return Err(PrivilegeError::NotRoot { name: name.to_owned(), current: current_user() });
    }
    let c_name = CString::new(user.name).map_err(|e| failed("invalid user name")(e.into()))?;
    // Changing the user clears the parent-death signal.
    let death_signal = parent_process_death_signal().map_err(|e| failed("prctl")(e.into()))?;
    let parent = getppid();
    rustix::thread::set_keep_capabilities(true).map_err(|e| failed("keeping capabilities")(e.into()))?;
    let mut sets = capabilities(None).map_err(|e| failed("capget")(e.into()))?;
    // The effective set is empty if the real user is root and the effective user is not.
    sets.effective = sets.permitted;
    set_capabilities(None, sets).map_err(|e| failed("capset")(e.into()))?;
    if sets.permitted.contains(CapabilitySet::SETGID) {
        initgroups(&c_name, user.gid).map_err(|e| failed("setting the groups")(e.into()))?;
        setresgid(user.gid, user.gid, user.gid).map_err(|e| failed("setting the group")(e.into()))?;
    } else {
        // Without CAP_SETGID, a process can only give up its real and saved group.
        let group = getegid();
        setresgid(group, group, group).map_err(|e| failed("setting the group")(e.into()))?;
    }
    setresuid(user.uid, user.uid, user.uid).map_err(|e| failed("setting the user")(e.into()))?;
    if death_signal.is_some() {
        set_parent_process_death_signal(death_signal).map_err(|e| failed("prctl")(e.into()))?;
        if getppid() != parent {
            return Err(PrivilegeError::ParentGone);
        }
    }
    Ok(())
}
