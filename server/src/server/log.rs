//! Log output of a replica. Lines are dropped if the reader is slow or gone, so logging never blocks.

use std::fmt::Display;
use std::io::{self, Write};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use clap::ValueEnum;
use electrode_replica::LogLevel;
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

/// Installs the process's log subscriber.
pub(super) fn init(format: LogFormat) {
    let [out, err] = [libc::STDOUT_FILENO, libc::STDERR_FILENO].map(|fd| move || Stream { fd, format });
    // Filter out the library's "stopped" event, because this program prints the cause itself, with a hint.
    let streams = err
        .with_max_level(Level::WARN)
        .or_else(out)
        .with_filter(|event| *event.level() <= *level() && event.name() != "stopped");
    let subscriber =
        tracing_subscriber::fmt().with_writer(streams).with_target(false).log_internal_errors(false);
    // This fails harmlessly if a test runs several replicas in one process.
    let _ = match format {
        LogFormat::Text => subscriber.with_ansi(false).try_init(),
        LogFormat::Json => subscriber.json().flatten_event(true).try_init(),
    };
}

fn level() -> MutexGuard<'static, Level> {
    static LEVEL: Mutex<Level> = Mutex::new(Level::INFO);
    LEVEL.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Sets the minimum level that is logged.
pub(super) fn set_level(minimum: LogLevel) {
    *level() = match minimum {
        LogLevel::Error => Level::ERROR,
        LogLevel::Warn => Level::WARN,
        LogLevel::Info => Level::INFO,
    };
}

/// Logs the error that ends the process, in the same form as other commands.
pub(crate) fn fatal(format: LogFormat, error: &impl Display) {
    match format {
        LogFormat::Text => {
            let _ =
                Stream { fd: libc::STDERR_FILENO, format }.write_all(format!("error: {error}\n").as_bytes());
        }
        LogFormat::Json => tracing::error!("{error}"),
    }
}

/// Lines dropped since the last successful write.
static DROPPED_LINES: AtomicU64 = AtomicU64::new(0);

/// Standard output or error, which drops lines instead of blocking.
struct Stream {
    fd: libc::c_int,
    format: LogFormat,
}

impl Stream {
    /// Returns whether a line can be written without blocking.
    fn is_writable(&self) -> bool {
        let mut stream = libc::pollfd { fd: self.fd, events: libc::POLLOUT, revents: 0 };
        // SAFETY: one initialised pollfd.
        unsafe { libc::poll(&raw mut stream, 1, 0) != 0 }
    }

    fn write_line(&self, line: &[u8]) {
        // A write error means that the reader is gone.
        let _ = match self.fd {
            libc::STDERR_FILENO => io::stderr().write_all(line),
            _ => io::stdout().write_all(line),
        };
    }
}

impl Write for Stream {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if !self.is_writable() {
            DROPPED_LINES.fetch_add(1, Ordering::Relaxed);
            return Ok(line.len());
        }
        let dropped = DROPPED_LINES.swap(0, Ordering::Relaxed);
        if dropped > 0 {
            let warning = format!("{dropped} log lines were dropped because the reader was too slow");
            self.write_line(
                match self.format {
                    LogFormat::Text => format!("{warning}\n"),
                    LogFormat::Json => format!("{{\"level\":\"WARN\",\"message\":\"{warning}\"}}\n"),
                }
                .as_bytes(),
            );
        }
        self.write_line(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
