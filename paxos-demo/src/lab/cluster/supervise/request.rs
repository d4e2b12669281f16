//! How a running `cluster` is asked to restart its replicas: whoever connects to a socket in its directory asks for it, and reads
//! there what happens. The socket answers only as long as that `cluster` lives, whatever it leaves behind.

use std::fs::{self, File, Permissions};
use std::io::{self, BufRead, BufReader, ErrorKind, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

/// The socket, in the cluster's directory.
const NAME: &str = "rolling-restart";

/// What whoever asked reads, a line of JSON each.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum News {
    /// It goes on.
    Progress(String),
    /// All serve again.
    Done,
    /// It does not go on.
    Failed(String),
}

/// Where requests arrive.
#[derive(Debug)]
pub(super) struct Requests {
    listener: UnixListener,
    path: PathBuf,
}

impl Requests {
    /// Listens in the directory of a group that this process keeps up: a socket that is there is a dead one's.
    pub fn listen(dir: &Path) -> io::Result<Self> {
        let path = dir.join(NAME);
        match fs::remove_file(&path) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let listener = within(dir, UnixListener::bind)?;
        fs::set_permissions(&path, Permissions::from_mode(0o600))?;
        listener.set_nonblocking(true)?;
        Ok(Self { listener, path })
    }

    /// Whoever has asked meanwhile.
    pub fn next(&self) -> Option<Asker> {
        self.listener.accept().ok().map(|(stream, _)| Asker(stream))
    }
}

impl Drop for Requests {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
    }
}

/// Who asked, and reads on.
#[derive(Debug)]
pub(super) struct Asker(UnixStream);

impl Asker {
    /// An error if nobody reads it any more.
    pub fn tell(&mut self, news: &News) -> io::Result<()> {
        writeln!(self.0, "{}", serde_json::to_string(news)?)
    }
}

/// Asks the `cluster` whose directory this is, and shows each piece of news.
pub(super) fn ask(dir: &Path, mut show: impl FnMut(&str)) -> io::Result<Result<(), String>> {
    for line in BufReader::new(within(dir, UnixStream::connect)?).lines() {
        match serde_json::from_str(&line?)? {
            News::Progress(text) => show(&text),
            News::Done => return Ok(Ok(())),
            News::Failed(reason) => return Ok(Err(reason)),
        }
    }
    Ok(Err("the cluster has exited".into()))
}

/// Calls with a path of the socket that is short enough for one, however long the directory's is.
fn within<T>(dir: &Path, call: impl FnOnce(PathBuf) -> io::Result<T>) -> io::Result<T> {
    let dir = File::open(dir)?;
    call(format!("/proc/self/fd/{}/{NAME}", dir.as_raw_fd()).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_socket_that_nobody_answers_is_replaced_however_long_its_path_is() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path().join("d".repeat(200));
        fs::create_dir(&dir).unwrap();
        let fail = |_: &str| panic!("nobody answers");
        assert_eq!(ask(&dir, fail).unwrap_err().kind(), ErrorKind::NotFound);
        let dead = Requests::listen(&dir).unwrap();
        fs::rename(dir.join(NAME), dir.join("kept")).unwrap();
        drop(dead);
        fs::rename(dir.join("kept"), dir.join(NAME)).unwrap();
        // Children of other tests may hold its descriptor until they execute something.
        let refused = std::iter::repeat_with(|| ask(&dir, fail)).find_map(Result::err).unwrap();
        assert_eq!(refused.kind(), ErrorKind::ConnectionRefused);

        let requests = Requests::listen(&dir).unwrap();
        assert!(requests.next().is_none());
        std::thread::scope(|scope| {
            let answer = scope.spawn(|| {
                let mut shown = String::new();
                let outcome = ask(&dir, |progress| shown.push_str(progress)).unwrap();
                (shown, outcome)
            });
            let mut asker = loop {
                if let Some(asker) = requests.next() {
                    break asker;
                }
                std::thread::yield_now();
            };
            asker.tell(&News::Progress("one\ntwo".into())).unwrap();
            drop(asker);
            let (shown, outcome) = answer.join().unwrap();
            assert_eq!((shown.as_str(), outcome), ("one\ntwo", Err("the cluster has exited".into())));
        });
        drop(requests);
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 0);
    }
}
