//! The standalone PD binary: flags, logging, one server, signals. Everything else is in the `pd`
//! and `pd_group` crates.
#![doc = include_str!("../README.md")]

mod data_dir;
mod membership;
mod settings;
mod unknown_keys;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use clap::{CommandFactory as _, Parser as _};
use engine_rocks::{CfConfig, RocksEngine, Role};
use engine_traits::{Cf, KvEngine as _};
use online_config::ReadableSize;
use pd_group::Protection;
use program::register_without_loss;
use runtime::Runtime;
use security::{Gate, GateSettings, Security};
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use crate::data_dir::DataDir;
use crate::settings::{Flags, Settings};

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Keeps an idle process small, as in `tikv-server`: a jemalloc background thread returns freed
/// memory to the OS after 2 s. Without that thread nothing is returned until the next allocation.
/// With transparent huge pages, the kernel would fill the returned gaps again.
// SAFETY: jemalloc declares this symbol as a weak `const char *` that the program may define, and
// no other code defines it. jemalloc reads it as a C string at startup and never writes to it. The
// bytes are static and NUL-terminated, and a reference to an array is a thin pointer to its first
// byte.
#[allow(unsafe_code, non_upper_case_globals)]
#[cfg_attr(not(target_vendor = "apple"), unsafe(export_name = "malloc_conf"))]
#[cfg_attr(target_vendor = "apple", unsafe(export_name = "_rjem_malloc_conf"))]
pub static malloc_conf: &[u8; 80] =
    b"background_thread:true,dirty_decay_ms:2000,muzzy_decay_ms:0,narenas:4,thp:never\0";

/// How long the start may continue after a stop signal.
const START_GRACE: Duration = Duration::from_secs(3);

fn main() {
    // SAFETY: no thread that reads the environment has been started yet.
    #[allow(unsafe_code, reason = "sets an environment variable")]
    unsafe {
        security::use_system_resolver();
    }
    let status = match run(Flags::parse()) {
        Ok(()) => 0,
        Err(error) => {
            print_line(
                &mut std::io::stderr(),
                &format!("pd-server: {}", logger::with_causes(&*error)),
            );
            1
        }
    };
    // Everything is closed. Skip the C++ static destructors: a thread that has used RocksDB and
    // exits meanwhile would lock a destroyed mutex, and RocksDB would abort.
    signal_hook::low_level::exit(status)
}

/// Prints a line to the terminal, separately from the log. Write errors are ignored.
fn print_line(to: &mut impl std::io::Write, text: &str) {
    let _ = writeln!(to, "{}", logger::printable_lines(text));
    let _ = to.flush();
}

fn run(flags: Flags) -> anyhow::Result<()> {
    if let Some(directory) = &flags.write_manual {
        return program::write_manual(Flags::command(), directory)
            .with_context(|| format!("cannot write to {}", directory.display()));
    }
    let check_only = flags.config_check;
    let (settings, warnings) = Settings::from_flags(flags)?;
    if check_only {
        settings
            .pd_config(Security::new(settings.security())?)
            .validate()?;
        for warning in &warnings {
            print_line(&mut std::io::stderr(), &format!("pd-server: {warning}"));
        }
        print_line(&mut std::io::stdout(), "the configuration is fine");
        return Ok(());
    }
    let log = Arc::new(logger::init(settings.logger()).context("cannot open the log")?);
    logger::log_panics();
    runtime::abort_on_panic();
    for warning in warnings {
        tracing::warn!(reason = %warning, "configuration warning");
    }
    let mut pd_config = settings.pd_config(Security::new(settings.security())?);
    pd_config.validate()?;
    // TiDB finds restarts in the log by these words.
    tracing::info!("Welcome to pd-server");
    let its_log = Arc::clone(&log);
    pd_config.on_log_level = Some(Arc::new(move |level| its_log.set_level(level)));
    // Registered before anything is opened, so that no signal is missed.
    let signals = register_without_loss(|| Signals::new([SIGINT, SIGTERM]))
        .context("cannot handle signals")?;
    let (report, events) = mpsc::channel();

    let directory = DataDir::open(&settings.data_dir, &settings.encryption)
        .with_context(|| format!("data directory {}", settings.data_dir.display()))?;
    open_gate(&pd_config.security, &settings, &directory)?;
    let metadata = directory.path.join(data_dir::META);
    let engine = RocksEngine::open_as(
        &metadata,
        &engine_config(),
        Role::Standalone,
        directory.files.clone(),
    )?;
    let runtime = Runtime::system("pd", 1).context("cannot start threads")?;

    let waits_for_init = settings.waits_for_init();
    let protection = Protection::of_settings(
        settings.encryption.is_enabled(),
        settings.encryption.allow_plaintext_data,
    );

    let folder = directory.path.join(data_dir::MEMBER);
    let report_rejection = report.clone();
    let options = pd_group::Options {
        listen_peer_urls: settings.members.listen,
        join: settings.members.join,
        members_max: settings.members.max,
        initial_cluster: settings.members.initial,
        waits_for_init,
        protection: Some(protection),
        master_key: directory.master_key.map(|key| key.to_string()),
        force_new_cluster: settings.members.force_new_cluster,
        settings: settings.first,
        // A rejected member exits with an error, where a failed disk aborts the process.
        on_rejected: Arc::new(move |reason| drop(report_rejection.send(Err(reason.to_owned())))),
        ..pd_group::Options::new(pd_config, engine.clone(), folder, directory.files.clone())
    };

    let has_started = Arc::new(AtomicBool::new(false));
    watch_signals(signals, Arc::clone(&has_started), report, &runtime);
    let server = pd_group::Server::start(options, &runtime)?;
    has_started.store(true, Ordering::Relaxed);

    let signal = events.recv()?.map_err(anyhow::Error::msg)?;
    tracing::info!(signal, "stopping");
    // From here on a second signal exits the process, even if the shutdown hangs.
    for signal in [SIGINT, SIGTERM] {
        signal_hook::flag::register_conditional_shutdown(
            signal,
            1,
            Arc::new(AtomicBool::new(true)),
        )?;
    }
    drop(server);
    runtime.shutdown();
    engine
        .flush(&[Cf::Default])
        .context("cannot flush the metadata")?;
    Ok(())
}

/// Loads the saved access policy. It must precede the opening of any port.
fn open_gate(security: &Security, settings: &Settings, directory: &DataDir) -> anyhow::Result<()> {
    let opened = Gate::of(security).open(GateSettings {
        node_names: settings.node_names.clone(),
        directory: directory.path.clone(),
        allows_any_storage: false,
    });

    opened.map_err(|reason| anyhow!("data directory {}: {reason}", settings.data_dir.display()))
}

/// Reports the first stop signal. The start can wait for other members without a limit: if it is
/// not over within [`START_GRACE`] of the signal, the process exits, which is as safe as a crash.
fn watch_signals(
    mut signals: Signals,
    has_started: Arc<AtomicBool>,
    report: mpsc::Sender<Result<&'static str, String>>,
    runtime: &Runtime,
) {
    let timer = runtime.timer.clone();
    drop(runtime.spawner.spawn_dedicated("signals", async move {
        let name = if signals.forever().next() == Some(SIGINT) {
            "SIGINT"
        } else {
            "SIGTERM"
        };
        // The receiver is gone if the start has failed.
        let _ = report.send(Ok(name));
        if !has_started.load(Ordering::Relaxed) {
            timer.sleep(START_GRACE).await;
        }
        if !has_started.load(Ordering::Relaxed) {
            print_line(
                &mut std::io::stderr(),
                &format!("pd-server: stopped by {name} before it was ready"),
            );
            signal_hook::low_level::exit(0);
        }
    }));
}

/// Returns a RocksDB configuration with small memtables and caches, since the metadata is small.
fn engine_config() -> engine_rocks::Config {
    let small = CfConfig {
        write_buffer_size: ReadableSize::mb(4),
        max_write_buffer_number: 2,
        target_file_size_base: ReadableSize::mb(4),
        max_bytes_for_level_base: ReadableSize::mb(16),
        ..CfConfig::default()
    };
    engine_rocks::Config {
        max_background_jobs: 2,
        max_open_files: 64,
        max_total_wal_size: ReadableSize::mb(8),
        block_cache_size: ReadableSize::mb(8),
        defaultcf: small.clone(),
        writecf: small.clone(),
        lockcf: small.clone(),
        raftcf: small,
        ..engine_rocks::Config::default()
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn engine_config_is_valid() {
        assert_eq!(super::engine_config().validate(), Vec::<String>::new());
    }
}
