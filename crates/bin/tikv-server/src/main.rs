//! The server binary: flags, logging, one node, signals. Everything else is in the `server` crate.
#![doc = include_str!("../README.md")]

#[cfg(system_abseil)]
mod abseil;
mod flags;
mod heap;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::Context as _;
use clap::{CommandFactory as _, Parser as _};
use program::register_without_loss;
use server::config::{self, Config, Loaded};
use server::signal::StopSignals;
use server::{NodeBuilder, signal};

use crate::flags::{Flags, InfoFormat};

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Keeps an idle process small. jemalloc is also the `malloc` of C and C++ (docs/adr/0012). Its
/// background thread returns freed memory to the OS after 2 s, and a server with few threads needs
/// few arenas. Heap profiling is available but inactive until requested (see `heap`).
///
/// It also declines transparent huge pages. The kernel would fill the gaps that jemalloc has
/// returned, and charge them to a memory limit that the caches already take.
// SAFETY: jemalloc declares this symbol as a weak `const char *` that the program may define, and
// no other code defines it. jemalloc reads it as a C string at startup and never writes to it. The
// bytes are static and NUL-terminated, and a reference to an array is a thin pointer to its first
// byte.
#[allow(unsafe_code, non_upper_case_globals)]
#[cfg_attr(not(target_vendor = "apple"), unsafe(export_name = "malloc_conf"))]
#[cfg_attr(target_vendor = "apple", unsafe(export_name = "_rjem_malloc_conf"))]
pub static malloc_conf: &[u8; 120] =
    b"background_thread:true,dirty_decay_ms:2000,muzzy_decay_ms:0,narenas:4,thp:never,\
tcache:true,prof:true,prof_active:false\0";

/// How long startup may continue after a stop signal.
const START_GRACE: Duration = Duration::from_secs(3);

const SUCCESS: i32 = 0;
const FAILURE: i32 = 1;

fn main() {
    // SAFETY: no thread that reads the environment has been started yet.
    #[allow(unsafe_code, reason = "sets an environment variable")]
    unsafe {
        security::use_system_resolver();
    }

    #[cfg(system_abseil)]
    abseil::ignore_lock_order();

    let status = run(Flags::parse()).unwrap_or_else(|error| {
        print_line(
            &mut std::io::stderr(),
            &format!("tikv-server: {}", logger::with_causes(&*error)),
        );
        FAILURE
    });
    signal::exit(status)
}

/// Prints a line to the terminal, separately from the log. Write errors are ignored.
fn print_line(to: &mut impl std::io::Write, text: &str) {
    let _ = writeln!(to, "{}", logger::printable_lines(text));
    let _ = to.flush();
}

/// Returns the exit status. An `Err` has not been logged, because the logger was not initialized
/// yet.
fn run(flags: Flags) -> anyhow::Result<i32> {
    if let Some(directory) = &flags.write_manual {
        program::write_manual(Flags::command(), directory)
            .with_context(|| format!("cannot write to {}", directory.display()))?;
        return Ok(SUCCESS);
    }
    if flags.print_sample_config {
        print_line(
            &mut std::io::stdout(),
            Config::default().to_toml().trim_end(),
        );
        return Ok(SUCCESS);
    }
    let Loaded {
        mut config,
        mut warnings,
    } = match &flags.config {
        Some(path) => read(path)?,
        None => Loaded {
            config: Config::default(),
            warnings: Vec::new(),
        },
    };
    if flags.metrics_addr.is_some() {
        warnings.push("metrics are not pushed: --metrics-addr has no effect".to_owned());
    }
    let check_only = flags.config_check;
    let info = flags.config_info;
    let config_file = flags.config.clone();
    flags.apply(&mut config);
    let problems = config.validate();
    if !problems.is_empty() {
        return Err(config::Error::Invalid(problems).into());
    }
    if check_only {
        for warning in &warnings {
            print_line(&mut std::io::stderr(), &format!("tikv-server: {warning}"));
        }
        print_line(&mut std::io::stdout(), "the configuration is fine");
        return Ok(SUCCESS);
    }
    if let Some(InfoFormat::Json) = info {
        print_line(&mut std::io::stdout(), &format!("{:#}", config.info()));
        return Ok(SUCCESS);
    }

    let log = logger::init(config.logger()).context("cannot open the log")?;
    let log = Arc::new(log);
    logger::log_panics();
    runtime::abort_on_panic();
    for warning in warnings {
        tracing::warn!("{warning}");
    }
    let log_is_elsewhere = !config.log.file.filename.is_empty();
    if let Err(error) = serve(config, config_file, log) {
        let error = logger::with_causes(&*error);
        tracing::error!(error, "failed to run the server");
        if log_is_elsewhere {
            print_line(&mut std::io::stderr(), &format!("tikv-server: {error}"));
        }
        return Ok(FAILURE);
    }
    Ok(SUCCESS)
}

fn read(path: &Path) -> anyhow::Result<Loaded> {
    Config::from_file(path).map_err(|error| match error {
        // This error already names the file.
        config::Error::Read { .. } => error.into(),
        _ => anyhow::Error::new(error).context(format!("configuration file {}", path.display())),
    })
}

/// Waits for a stop signal. Startup can wait a long time for other servers: if it has not closed
/// `started` within `START_GRACE` of the signal, the process exits immediately, which is as safe as
/// a crash.
#[expect(
    clippy::disallowed_methods,
    reason = "the node owns the runtime and has not started yet"
)]
fn watch_signals(
    started: Receiver<()>,
) -> std::io::Result<JoinHandle<std::io::Result<&'static str>>> {
    let signals = register_without_loss(StopSignals::register)?;
    thread::Builder::new()
        .name("signals".to_owned())
        .spawn(move || {
            let name = signals.wait()?;
            if started.recv_timeout(START_GRACE) == Err(RecvTimeoutError::Timeout) {
                print_line(
                    &mut std::io::stderr(),
                    &format!("tikv-server: stopped by {name} before it was ready"),
                );
                signal::exit(SUCCESS);
            }
            Ok(name)
        })
}

fn serve(
    config: Config,
    config_file: Option<PathBuf>,
    log: Arc<logger::Guard>,
) -> anyhow::Result<()> {
    let stop_within = config.server.graceful_shutdown_timeout.0 * 2 + Duration::from_secs(1);
    let data_dir = config.storage.data_dir.clone();
    server::raise_open_file_limit();
    // TiDB finds restarts in the log by these words.
    tracing::info!("Welcome to tikv-server");
    tracing::info!(
        version = env!("CARGO_PKG_VERSION"),
        compatible_version = server::COMPATIBLE_VERSION,
        data_dir = %data_dir.display(),
        "starting"
    );
    let (starting, started) = mpsc::channel();
    let signals = watch_signals(started).context("cannot handle signals")?;
    let mut builder = NodeBuilder::new(config)
        .log(log)
        .heap_profiler(Arc::new(heap::Heap));
    if let Some(path) = config_file {
        builder = builder.config_file(path);
    }
    let node = builder.start().map_err(flags::name_flag_of_address)?;
    drop(starting);
    let addrs = node.addrs();
    tracing::info!(
        addr = addrs.advertised,
        status_addr = addrs.advertised_status,
        api_addr = node.api_addr().map(tracing::field::display),
        pd = addrs.pd.join(","),
        cluster_id = node.identity().cluster_id,
        store_id = node.identity().store_id,
        "ready"
    );
    print_line(
        &mut std::io::stdout(),
        &format!(
            "tikv-server is ready: connect clients to the placement driver at {}; data in {}",
            addrs.pd.join(","),
            data_dir.display()
        ),
    );
    let signal = signals
        .join()
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    let signal = signal.context("cannot wait for signals")?;
    tracing::info!(signal, within = ?stop_within, "stopping; another signal forces it");
    futures::executor::block_on(node.shutdown());
    tracing::info!("stopped");
    Ok(())
}
