//! Locates the executable that replicas run.

use std::env;
use std::io;
use std::path::{Path, PathBuf};

/// Returns the path by which this program was invoked. Symlinks are kept, because one may point to a newer
/// release when a replica restarts.
pub(super) fn current() -> io::Result<PathBuf> {
    let running = env::current_exe()?;
    let invoked = env::args_os().next().and_then(|name| find(Path::new(&name), &running));
    Ok(invoked.unwrap_or(running))
}

/// Resolves `name` as a shell would. Returns the path only if it refers to the executable `program`.
fn find(name: &Path, program: &Path) -> Option<PathBuf> {
    let is_program = |path: &PathBuf| path.canonicalize().is_ok_and(|target| target == program);
    if name.components().count() > 1 {
        return std::path::absolute(name).ok().filter(is_program);
    }
    env::split_paths(&env::var_os("PATH")?).map(|dir| dir.join(name)).find(is_program)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn symlink_is_kept_and_other_files_are_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path().canonicalize().unwrap();
        let (program, link, other) = (dir.join("1.0"), dir.join("current"), dir.join("other"));
        std::fs::write(&program, "").unwrap();
        std::fs::write(&other, "").unwrap();
        std::os::unix::fs::symlink("1.0", &link).unwrap();
        assert_eq!(find(&link, &program), Some(link));
        assert_eq!(find(&other, &program), None);
        assert_eq!(find(Path::new("not-in-any-path"), &program), None);
    }

    #[test]
    fn program_is_found_in_path() {
        let shell = Path::new("sh");
        let path = env::var_os("PATH").unwrap();
        let found = env::split_paths(&path).map(|dir| dir.join(shell)).find(|path| path.exists()).unwrap();
        assert_eq!(find(shell, &found.canonicalize().unwrap()), Some(found));
    }
}
