//! The Unix socket for rolling restarts, in the cluster's directory.
//!
//! Connecting requests a restart, and the cluster reports its progress on the connection. A stale socket refuses connections.

use std::fs::{self, File, Permissions};
use std::io::{self, BufRead, BufReader, ErrorKind, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

const SOCKET_NAME: &str = "rolling-restart";

/// A message to the requester, sent as one line of JSON.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Event {
    Progress(String),
    Done,
    Failed(String),
}

/// The listening socket, which is removed on drop.
#[derive(Debug)]
pub(super) struct RestartListener {
    listener: UnixListener,
    path: PathBuf,
}

impl RestartListener {
    /// Listens in `dir`. This process has locked the directory, so an existing socket is stale.
    pub(crate) fn listen(dir: &Path) -> io::Result<Self> {
        let path = dir.join(SOCKET_NAME);
        match fs::remove_file(&path) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let listener = with_socket_path(dir, UnixListener::bind)?;
        fs::set_permissions(&path, Permissions::from_mode(0o600))?;
        listener.set_nonblocking(true)?;
        Ok(Self { listener, path })
    }

    /// Accepts a pending request, without blocking.
    pub(crate) fn accept(&self) -> Option<Requester> {
        self.listener.accept().ok().map(|(stream, _)| Requester(stream))
    }
}

impl Drop for RestartListener {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
    }
}

/// The connection to the process that requested a restart.
#[derive(Debug)]
pub(super) struct Requester(UnixStream);

impl Requester {
    /// Fails if the requester has disconnected.
    pub(crate) fn send(&mut self, event: &Event) -> io::Result<()> {
        writeln!(self.0, "{}", serde_json::to_string(event)?)
    }
}

/// Requests a rolling restart from the `cluster` in `dir`, and waits for the result.
pub(super) fn request_restart(
    dir: &Path,
    mut on_progress: impl FnMut(&str),
) -> io::Result<Result<(), String>> {
    for line in BufReader::new(with_socket_path(dir, UnixStream::connect)?).lines() {
        match serde_json::from_str(&line?)? {
            Event::Progress(text) => on_progress(&text),
            Event::Done => return Ok(Ok(())),
            Event::Failed(reason) => return Ok(Err(reason)),
        }
    }
    Ok(Err("the cluster has exited".into()))
}

/// Calls `call` with a path to the socket that fits `sun_path`, however long `dir` is.
fn with_socket_path<T>(dir: &Path, call: impl FnOnce(PathBuf) -> io::Result<T>) -> io::Result<T> {
    let dir = File::open(dir)?;
    call(format!("/proc/self/fd/{}/{SOCKET_NAME}", dir.as_raw_fd()).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stale_socket_is_replaced_under_long_path() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path().join("d".repeat(200));
        fs::create_dir(&dir).unwrap();
        let fail = |_: &str| panic!("there is no listener");
        assert_eq!(request_restart(&dir, fail).unwrap_err().kind(), ErrorKind::NotFound);
        let stale = RestartListener::listen(&dir).unwrap();
        fs::rename(dir.join(SOCKET_NAME), dir.join("kept")).unwrap();
        drop(stale);
        fs::rename(dir.join("kept"), dir.join(SOCKET_NAME)).unwrap();
        // Children forked by other tests may hold the descriptor until they call exec.
        let refused = std::iter::repeat_with(|| request_restart(&dir, fail)).find_map(Result::err).unwrap();
        assert_eq!(refused.kind(), ErrorKind::ConnectionRefused);

        let requests = RestartListener::listen(&dir).unwrap();
        assert!(requests.accept().is_none());
        std::thread::scope(|scope| {
            let client = scope.spawn(|| {
                let mut shown = String::new();
                let outcome = request_restart(&dir, |progress| shown.push_str(progress)).unwrap();
                (shown, outcome)
            });
            let mut requester = loop {
                if let Some(requester) = requests.accept() {
                    break requester;
                }
                std::thread::yield_now();
            };
            requester.send(&Event::Progress("one\ntwo".into())).unwrap();
            drop(requester);
            let (shown, outcome) = client.join().unwrap();
            assert_eq!((shown.as_str(), outcome), ("one\ntwo", Err("the cluster has exited".into())));
        });
        drop(requests);
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 0);
    }
}
