//! How a replica's events are written.

use std::fmt::Display;
use std::io::{self, Write};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use clap::ValueEnum;
use electrode_replica::node::config::LogLevel;
use tracing::Level;
use tracing_subscriber::fmt::writer::MakeWriterExt;

/// Log format.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum LogFormat {
    /// Time, level, message and fields.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

/// From now on this process writes its events down. Whoever reads them may be gone, or have stopped reading: nobody waits for him.
pub(super) fn begin(format: LogFormat) {
    let [out, err] = [libc::STDOUT_FILENO, libc::STDERR_FILENO].map(|fd| move || Stream { fd, format });
    // The program reports the cause of a stop itself, with its own advice.
    let streams = err
        .with_max_level(Level::WARN)
        .or_else(out)
        .with_filter(|event| *event.level() <= *level() && event.name() != "stopped");
    let lines = tracing_subscriber::fmt().with_writer(streams).with_target(false).log_internal_errors(false);
    // Another one is there already where a test runs several replicas.
    let _ = match format {
        LogFormat::Text => lines.with_ansi(false).try_init(),
        LogFormat::Json => lines.json().flatten_event(true).try_init(),
    };
}

fn level() -> MutexGuard<'static, Level> {
    static LEVEL: Mutex<Level> = Mutex::new(Level::INFO);
    LEVEL.lock().unwrap_or_else(PoisonError::into_inner)
}

/// From now on lesser events are not written.
pub(super) fn set_level(least: LogLevel) {
    *level() = match least {
        LogLevel::Error => Level::ERROR,
        LogLevel::Warn => Level::WARN,
        LogLevel::Info => Level::INFO,
    };
}

/// Says why the process ends, in the words of every other command. Nobody waits for a reader here either.
pub(super) fn end(format: LogFormat, error: &impl Display) {
    match format {
        LogFormat::Text => {
            let _ =
                Stream { fd: libc::STDERR_FILENO, format }.write_all(format!("error: {error}\n").as_bytes());
        }
        LogFormat::Json => tracing::error!("{error}"),
    }
}

/// Lines that found no room since the last one that did.
static LOST: AtomicU64 = AtomicU64::new(0);

/// Standard output or error, as long as a line finds room there.
struct Stream {
    fd: libc::c_int,
    format: LogFormat,
}

impl Stream {
    /// A pipe or terminal that says so takes a line without making anybody wait.
    fn has_room(&self) -> bool {
        let mut stream = libc::pollfd { fd: self.fd, events: libc::POLLOUT, revents: 0 };
        // SAFETY: one initialised pollfd.
        unsafe { libc::poll(&raw mut stream, 1, 0) != 0 }
    }

    fn put(&self, line: &[u8]) {
        // What cannot be written has no reader.
        let _ = match self.fd {
            libc::STDERR_FILENO => io::stderr().write_all(line),
            _ => io::stdout().write_all(line),
        };
    }
}

impl Write for Stream {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if !self.has_room() {
            LOST.fetch_add(1, Ordering::Relaxed);
            return Ok(line.len());
        }
        let lost = LOST.swap(0, Ordering::Relaxed);
        if lost > 0 {
            let told = format!("{lost} log lines were dropped because the reader was too slow");
            self.put(
                match self.format {
                    LogFormat::Text => format!("{told}\n"),
                    LogFormat::Json => format!("{{\"level\":\"WARN\",\"message\":\"{told}\"}}\n"),
                }
                .as_bytes(),
            );
        }
        self.put(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
