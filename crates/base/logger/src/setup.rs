//! Installs the logger for the process, or for a scope in a test. Owns the handle that changes the
//! level.

use std::{
    io::{self, Write},
    panic,
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
};

use parking_lot::Mutex;
use tracing::Dispatch;
use tracing_subscriber::{Registry, layer::SubscriberExt as _, reload};

use crate::{
    config::{Config, Level},
    layer::{Gate, LineLayer},
    redact::{Redacted, set_redact_mode},
    rotate::{RotatingFile, Rotation, backups},
    sink::Sink,
};

/// The clock for log lines: milliseconds since the Unix epoch.
pub type UnixMillis = Arc<dyn Fn() -> u64 + Send + Sync>;

/// An error from installing the logger.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The file cannot be created or written.
    #[error("cannot open log file {path}: {source}")]
    File {
        /// The file.
        path: PathBuf,
        /// The OS error.
        source: io::Error,
    },
    /// The process already has a logger.
    #[error("the logger of this process is already initialized")]
    AlreadySet,
}

/// Result of installing the logger.
pub type Result<T> = std::result::Result<T, Error>;

/// A handle to the logger. Dropping it flushes the log; logging continues.
pub struct Guard {
    sinks: Vec<Arc<Sink>>,
    filter: reload::Handle<Gate, Registry>,
    level: Mutex<Level>,
}

impl Guard {
    /// Returns the current level.
    #[must_use]
    pub fn level(&self) -> Level {
        *self.level.lock()
    }

    /// Changes the level immediately for all threads. A logger that is not the global one must be
    /// the calling thread's default, because `tracing` asks the default which events are enabled.
    pub fn set_level(&self, level: Level) {
        let mut current = self.level.lock();
        // Fails only when the subscriber is gone, and with it everything that could be filtered.
        if self.filter.reload(Gate(level.filter())).is_ok() {
            *current = level;
        }
    }

    /// Returns the number of lines that could not be written.
    #[must_use]
    pub fn lost_lines(&self) -> u64 {
        self.sinks.iter().map(|sink| sink.lost()).sum()
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        for sink in &self.sinks {
            sink.flush();
        }
    }
}

/// Installs the global logger and sets the redaction mode. It succeeds only once: nodes that share
/// a process share its log.
pub fn init(config: Config) -> Result<Guard> {
    let clock: UnixMillis = Arc::new(system_unix_millis);
    let open = |path: &Path| open(path, config.rotation, &clock);
    let output = match &config.file {
        Some(path) => open(path)?,
        None => Box::new(io::stderr()),
    };
    let slow = config.slow_file.as_deref().map(open).transpose()?;
    let (dispatch, guard) = scoped_with(&config, output, slow, clock.clone());
    tracing::dispatcher::set_global_default(dispatch).map_err(|_| Error::AlreadySet)?;
    set_redact_mode(config.redact);
    INSTALLED.get_or_init(|| config);
    Ok(guard)
}

/// The configuration of the global logger.
static INSTALLED: OnceLock<Config> = OnceLock::new();

/// Returns the rotated files of the global logger, the oldest first, and then its active file. It
/// has none if it writes to a terminal or a pipe.
#[must_use]
pub fn log_files() -> Vec<PathBuf> {
    with_backups(INSTALLED.get().and_then(|it| it.file.as_deref()))
}

/// Like [`log_files`], for the slow log if it has a file of its own.
#[must_use]
pub fn slow_log_files() -> Vec<PathBuf> {
    with_backups(INSTALLED.get().and_then(|it| it.slow_file.as_deref()))
}

fn with_backups(active: Option<&Path>) -> Vec<PathBuf> {
    let active = active.filter(|it| it.is_file());
    let older = active.into_iter().flat_map(backups).map(|(_, path)| path);
    older.chain(active.map(Path::to_owned)).collect()
}

fn open(path: &Path, rotation: Rotation, clock: &UnixMillis) -> Result<Output> {
    match RotatingFile::open(path, rotation, clock.clone()) {
        Ok(file) => Ok(Box::new(file)),
        Err(source) => Err(Error::File {
            path: path.to_owned(),
            source,
        }),
    }
}

/// Builds a logger with the given output and clock, without installing it. Tests and embedders
/// choose the scope, for example with `tracing::dispatcher::with_default`. The files and the
/// process-wide redaction mode in `config` are ignored.
#[must_use]
pub fn scoped(
    config: &Config,
    output: Box<dyn Write + Send>,
    clock: UnixMillis,
) -> (Dispatch, Guard) {
    scoped_with(config, output, None, clock)
}

type Output = Box<dyn Write + Send>;

fn scoped_with(
    config: &Config,
    output: Output,
    slow: Option<Output>,
    clock: UnixMillis,
) -> (Dispatch, Guard) {
    let sink = Arc::new(Sink::new(output));
    let slow = slow.map(|output| Arc::new(Sink::new(output)));
    let (filter, handle) = reload::Layer::new(Gate(config.level.filter()));
    let sinks = [Some(sink.clone()), slow.clone()];
    let lines = LineLayer {
        format: config.format,
        clock,
        sink,
        slow,
    };
    let subscriber = Registry::default().with(filter).with(lines);
    let guard = Guard {
        sinks: sinks.into_iter().flatten().collect(),
        filter: handle,
        level: Mutex::new(config.level),
    };
    (Dispatch::new(subscriber), guard)
}

/// Logs the panics of this process as errors. Without a logger they go to the previous hook. Only
/// binaries should call this, because the panic hook is process-wide.
pub fn log_panics() {
    let before = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        if !tracing::dispatcher::has_been_set() {
            before(info);
            return;
        }
        let thread = std::thread::current();
        let location = info.location().map(ToString::to_string).unwrap_or_default();

        // A literal is part of the program. A formatted message may quote keys and values, as that
        // of `assert_eq!` does.
        let message = match info.payload().downcast_ref::<String>() {
            Some(formatted) => Redacted(formatted).to_string(),
            None => {
                let literal = info.payload_as_str();
                literal.unwrap_or("(panic without a message)").to_owned()
            }
        };

        // Captured only when RUST_BACKTRACE asks for it.
        let backtrace = std::backtrace::Backtrace::capture();
        tracing::error!(
            thread = thread.name().unwrap_or(""),
            location,
            error = message,
            %backtrace,
            "thread panicked"
        );
    }));
}

#[expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "this crate is in the same layer as `runtime` and cannot use it; log times affect no behaviour, and \
              callers that need them repeatable pass a clock to `scoped`"
)]
fn system_unix_millis() -> u64 {
    std::time::SystemTime::now()
        .duration_since(std::time::UNIX_EPOCH)
        .map_or(0, |since| {
            u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
        })
}
