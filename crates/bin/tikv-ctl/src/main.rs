//! `tikv-ctl`: parses the command line, runs one command and prints its output.
//!
//! Output goes to stdout. Errors go to stderr with exit code 1, and usage errors exit with 2, as is
//! clap's default.
#![doc = include_str!("../README.md")]

mod commands;
mod connect;
mod flags;
mod profile;
mod text;

use std::io::Write as _;
use std::process::ExitCode;

use anyhow::{Context as _, anyhow};
use clap::FromArgMatches as _;
use clap::parser::ValueSource;
use logger::printable_lines;

use crate::commands::bulk;
use crate::commands::cluster::placement::{RegionReport, StoreReport, StoresReport};
use crate::commands::cluster::takeover::{hand_back, take_over};
use crate::commands::cluster::{decommission, drain, init, members, playground, recover, verdict};
use crate::commands::data::operations::{self, Data};
use crate::commands::data::{shell, watch};
use crate::commands::regions::explain_region::RegionExplanation;
use crate::commands::regions::hot::HotReport;
use crate::commands::regions::list;
use crate::commands::regions::operator::run_operator;
use crate::commands::regions::region_change::Change;
use crate::commands::security::{access, cert, encryption};
use crate::commands::storage::{collector, consistency, destroy_range, maintenance};
use crate::commands::transactions::abort;
use crate::commands::transactions::explain::Explanation;
use crate::commands::transactions::inspect::Inspector;
use crate::commands::transactions::lock_view::{LockView, LocksReport};
use crate::commands::transactions::locks::LockSearch;
use crate::commands::transactions::versions::VersionsReport;
use crate::connect::cluster::Cluster;
use crate::connect::pd_api::PdApi;
use crate::connect::status::Status;
use crate::flags::cluster::WaitArgs;
use crate::flags::encryption::EncryptionOp;
use crate::flags::{Command, Flags, Style, Target};
use crate::text::boundaries::Boundaries;
use crate::text::key::{self, KeyReport};
use crate::text::output::Output;
use crate::text::timestamp;

/// An import allocates several times for each pair.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    // SAFETY: no thread that reads the environment has been started yet.
    #[allow(unsafe_code, reason = "sets an environment variable")]
    unsafe {
        security::use_system_resolver();
    }
    match parse_command_line().and_then(run) {
        Ok(code) => code,
        Err(error) => {
            // Further lines are indented, so that a name with a line break cannot forge a message.
            let text = operations::describe(&error).replace('\n', "\n  ");

            print_notice(&format!("tikv-ctl: {text}"));
            ExitCode::FAILURE
        }
    }
}

/// Parses the command line, and completes its target from the variables and the profile. Exits
/// after printing the help or a usage error.
fn parse_command_line() -> anyhow::Result<Flags> {
    let matches = flags::groups::command().get_matches();
    let mut flags = Flags::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());

    let variables = |name: &str| std::env::var_os(name);
    match flags.command {
        // These use no cluster. `cert` may be about to create the files that a profile names.
        Command::Cert(_)
        | Command::Encryption(EncryptionOp::CreateKey { .. })
        | Command::Key { .. }
        | Command::Completions { .. }
        | Command::WriteManual { .. } => {}

        // The commands that a playground suggests must not reach the cluster of the profile.
        Command::Playground(_) => {
            flags.target.profile = None;
            flags.target.no_profile = profile::has_settings(&variables);
        }

        _ => {
            let has_pd_flag = matches.value_source("pd") == Some(ValueSource::CommandLine);
            let pd_flag = has_pd_flag.then(|| flags.target.pd.clone());

            profile::complete(&mut flags.target, &flags.command, pd_flag, &variables)?;
        }
    }
    Ok(flags)
}

/// Prints lines to stdout, with their control characters escaped. Exits quietly if the reader has
/// closed the pipe, as `head` does.
pub(crate) fn print(text: &str) {
    if writeln!(std::io::stdout(), "{}", printable_lines(text)).is_err() {
        std::process::exit(0);
    }
}

/// Prints escaped lines to stderr, where they do not mix with a command's result.
pub(crate) fn print_notice(text: &str) {
    // A closed stderr is not worth failing for.
    let _ = writeln!(std::io::stderr(), "{}", printable_lines(text));
}

fn run(flags: Flags) -> anyhow::Result<ExitCode> {
    let Flags {
        target,
        style,
        command,
    } = flags;
    if let Command::Completions { shell } = command {
        clap_complete::generate(
            shell,
            &mut flags::groups::command(),
            "tikv-ctl",
            &mut std::io::stdout(),
        );
        return Ok(ExitCode::SUCCESS);
    }
    if let Command::WriteManual { directory } = &command {
        program::write_manual(flags::groups::command(), directory)
            .with_context(|| format!("failed to write to {}", directory.display()))?;
        return Ok(ExitCode::SUCCESS);
    }
    if let Command::Cert(args) = command {
        cert::run(args, style)?;
        return Ok(ExitCode::SUCCESS);
    }
    if let Command::Access(op) = command {
        return access::run(op, style, &target);
    }
    if let Command::Bulk(command) = command {
        return bulk::run(command, style, &target);
    }
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .context("failed to start a thread")?;
    runtime.block_on(async {
        if matches!(command, Command::Shell) {
            let mut data = Data::new(target, style.form());
            shell::run(&mut data, style).await?;
            return Ok(ExitCode::SUCCESS);
        }
        if let Command::Regions(args) = command {
            list::run(&args, style, &target).await?;
            return Ok(ExitCode::SUCCESS);
        }
        if let Command::Init(args) = command {
            return init::run(&args, style, &target).await;
        }
        if let Command::TakeOver(args) = command {
            return take_over::run(&args, style, &target).await;
        }
        if let Command::HandBack(args) = command {
            return hand_back::run(&args, style, &target).await;
        }
        if let Command::Decommission(args) = command {
            return decommission::run(&args, style, &target).await;
        }
        if let Command::Recover(args) = command {
            return recover::run(&args, style, &target).await;
        }
        if let Command::Watch(args) = command {
            return watch::run(&args, style, &target).await;
        }
        if let Command::Drain(args) = command {
            return drain::run(&args, style, &target).await;
        }
        if let Command::Playground(args) = command {
            playground::run(&args, style, &target).await?;
            return Ok(ExitCode::SUCCESS);
        }
        if matches!(command, Command::Status) {
            let report = verdict::fetch_if_permitted(&target)?;
            print(&Output::of(&report)?.show(style.json));
            return Ok(report.exit_code().into());
        }
        let output = output(command, target, style).await?;
        print(&output.show(style.json));
        Ok(ExitCode::SUCCESS)
    })
}

async fn output(command: Command, target: Target, style: Style) -> anyhow::Result<Output> {
    let bytes =
        |text: &str| key::parse(text, style.form()).map_err(|error| anyhow!("{text}: {error}"));
    match command {
        Command::Raw(op) => Data::new(target, style.form()).run_raw(op).await,
        Command::Txn(op) => Data::new(target, style.form()).run_txn(op).await,
        Command::Mvcc { key } => {
            let key = bytes(&key)?;
            let inspector = Inspector::connect(&target).await?;
            let now = inspector.now().await?;
            // The MVCC info has only part of a lock, so scan the lock too. Read it first: a commit
            // in between shows up in the write records.
            let lock = inspector.lock(&key, now).await?;
            let info = inspector.versions(&key).await?;
            let lock = lock.map(|lock| LockView::new(&lock, now));
            Ok(Output::of_escaped(&VersionsReport::new(&key, &info, lock))?)
        }
        Command::Locks(args) => {
            let inspector = Inspector::connect(&target).await?;
            let now = inspector.now().await?;
            let search = LockSearch::new(&args, style.form(), now)?;
            let (locks, may_be_more) = search.run(&inspector).await?;
            let views = locks.iter().map(|lock| LockView::new(lock, now));
            let locks = views.collect();
            Ok(Output::of_escaped(&LocksReport { locks, may_be_more })?)
        }
        Command::ExplainKey { key } => {
            let key = bytes(&key)?;
            let findings = Inspector::connect(&target).await?.findings(key).await?;
            let explanation = Explanation::new(&findings, &target.call());
            Ok(Output::of_escaped(&explanation)?)
        }
        Command::AbortTxn { start_ts } => abort::run(start_ts, &target).await,
        Command::Store { id } => stores(&target, id).await,
        Command::Region { key, raw } => {
            let mut key = bytes(&key)?;
            if !raw {
                key = txn_types::Key::from_raw(&key).into_encoded();
            }
            let region = Cluster::connect(&target).await?.region_of(&key).await?;
            Ok(Output::of_escaped(&RegionReport::new(&region))?)
        }
        Command::TransferLeader { place, wait } => {
            change(&target, place.region, Change::Lead(place.store), wait).await
        }
        Command::AddReplica { place, wait } => {
            change(&target, place.region, Change::Add(place.store), wait).await
        }
        Command::RemoveReplica { place, wait } => {
            change(&target, place.region, Change::Remove(place.store), wait).await
        }
        Command::SplitRegion {
            region,
            key,
            raw,
            wait,
        } => {
            let key = key.as_deref().map(bytes).transpose()?;
            let names = Boundaries::of(&target, raw).await?;
            let change = Change::Split(key.map(|key| names.encode(&key)));
            run_operator(&target, region, &change, &names, wait.wait.0).await
        }
        Command::MergeRegion {
            region,
            target: into,
            wait,
        } => change(&target, region, Change::Merge(into), wait).await,
        Command::ExplainRegion { region } => Ok(Output::of(&RegionExplanation::fetch(
            &PdApi::connect(&target)?,
            region,
        )?)?),
        Command::Hot { limit, raw } => {
            let names = Boundaries::of(&target, raw).await?;
            Ok(Output::of_escaped(&HotReport::fetch(
                &PdApi::connect(&target)?,
                &names,
                limit,
            )?)?)
        }
        Command::Members { op } => members::run(op, &target).await,
        Command::Timestamp => timestamp::run(&target).await,
        Command::Gc => Ok(Output::of_escaped(&collector::fetch(&target).await?)?),
        Command::Compact(args) => {
            let range = maintenance::CompactionRange {
                start: bytes(&args.start)?,
                end: args.end.as_deref().map(bytes).transpose()?,
                raw: args.raw,
            };
            let cluster = Cluster::connect(&target).await?;
            maintenance::compact(&cluster, target.keyspace.as_deref(), (range, args.cf)).await
        }
        Command::ConsistencyCheck { regions } => consistency::run(regions, style, &target).await,
        Command::UnsafeDestroyRange(args) => {
            let destruction = destroy_range::Destruction::parse(&args, bytes)?;
            let cluster = Cluster::connect(&target).await?;
            destruction.run(&cluster, target.keyspace.as_deref()).await
        }
        Command::Encryption(op) => encryption::run(op, &target).await,
        Command::Config(op) => status(&target).await?.run_config(op),
        Command::Metrics { pattern } => status(&target).await?.metrics(&pattern),
        Command::Key { key } => Ok(Output::of_escaped(&KeyReport::of(&bytes(&key)?))?),
        Command::Shell
        | Command::Access(_)
        | Command::Bulk(_)
        | Command::Cert(_)
        | Command::Regions(_)
        | Command::Playground(_)
        | Command::Init(_)
        | Command::TakeOver(_)
        | Command::HandBack(_)
        | Command::Decommission(_)
        | Command::Recover(_)
        | Command::Drain(_)
        | Command::Watch(_)
        | Command::Status
        | Command::Completions { .. }
        | Command::WriteManual { .. } => Err(anyhow!("this command prints its own output")),
    }
}

/// Describes one store, or all.
async fn stores(target: &Target, id: Option<u64>) -> anyhow::Result<Output> {
    let cluster = Cluster::connect(target).await?;
    let ids = match id {
        Some(id) => vec![id],
        None => {
            let stores = cluster.stores().await?;
            stores.iter().map(|store| store.get_id()).collect()
        }
    };
    let (mut reports, unreachable) = (Vec::new(), verdict::fetch(target).unreachable_stores);
    for id in ids {
        let (store, stats) = cluster.store(id).await?;
        reports.push(StoreReport::new(&store, &stats).unless_unreachable(&unreachable));
    }
    Ok(Output::of(&StoresReport(reports))?)
}

/// Runs a region change that takes no key.
async fn change(
    target: &Target,
    region: u64,
    change: Change,
    wait: WaitArgs,
) -> anyhow::Result<Output> {
    let names = Boundaries::default();
    run_operator(target, region, &change, &names, wait.wait.0).await
}

/// Returns a client for a store's status server. Its requests block, which is fine because nothing
/// else runs meanwhile.
async fn status(target: &Target) -> anyhow::Result<Status> {
    match &target.status_addr {
        Some(addr) => Status::new(target, addr),
        None => {
            Cluster::connect(target)
                .await?
                .only_status_server(target)
                .await
        }
    }
}
