//! The commands that move data in bulk: `backup`, `log`, `restore`, `undo`, `import` and `export`.
//!
//! The crate `bulk` does their work. It blocks, so they run outside tokio.

mod advice;
mod backup;
mod connection;
mod csv;
mod export;
mod import;
mod jsonl;
mod log;
mod pairs;
mod restore;
mod size_limit;
mod undo;

use std::process::ExitCode;

use anyhow::anyhow;
use bulk::{KeyKind, KeyRange};

use self::connection::Console;
use crate::flags::bulk::{BackupArgs, BackupOp, BulkCommand, RangeArgs};
use crate::flags::{Style, Target};
use crate::text::progress::INTERRUPTED;
use crate::{print, print_notice};

pub(crate) fn run(command: BulkCommand, style: Style, target: &Target) -> anyhow::Result<ExitCode> {
    let console = Console::new(style, target)?;

    let result = match command {
        BulkCommand::Backup(BackupArgs {
            op: Some(BackupOp::Verify { source, key }),
            ..
        }) => backup::verify(&console, &source, &key).map(Some),
        BulkCommand::Backup(args) => backup::run(&console, &args).map(Some),
        BulkCommand::Log(op) => log::run(&console, &op).map(Some),
        BulkCommand::Restore(args) => restore::run(&console, &args).map(Some),
        BulkCommand::Undo(args) => undo::run(&console, target, &args).map(Some),
        BulkCommand::Import(args) => import::run(&console, &args).map(Some),
        BulkCommand::Export(args) => export::run(&console, &args),
    };
    console.clear();

    match result.map_err(|error| advice::with_next_step(error, target)) {
        Ok(output) => {
            if let Some(output) = output {
                print(&output.show(style.json));
            }
            Ok(ExitCode::SUCCESS)
        }
        Err(error) if error.downcast_ref() == Some(&bulk::Error::Interrupted) => {
            print_notice(&format!("tikv-ctl: {error:#}"));
            Ok(INTERRUPTED.into())
        }
        Err(error) => Err(error),
    }
}

/// Returns the kind of keys that `--raw` selects.
fn kind_of(is_raw: bool) -> KeyKind {
    match is_raw {
        true => KeyKind::Raw,
        false => KeyKind::Txn,
    }
}

pub(crate) fn range_of(args: &RangeArgs, style: Style) -> anyhow::Result<KeyRange> {
    let parse = |text: &Option<String>| match text {
        Some(text) => {
            let key = crate::text::key::parse(text, style.form());
            key.map_err(|error| anyhow!("{text}: {error}"))
        }
        None => Ok(Vec::new()),
    };

    let range = match args.prefix {
        Some(_) => KeyRange::with_prefix(&parse(&args.prefix)?),
        None => KeyRange::new(&parse(&args.from)?, &parse(&args.to)?),
    };
    anyhow::ensure!(range.ends_after(&range.start), "--to must be above --from");
    Ok(range)
}
