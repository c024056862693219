//! The commands that move data in bulk: `backup`, `restore`, `import` and `export`.
//!
//! They block, and run outside tokio, because the storage client has a runtime of its own.

mod archive;
mod backup;
mod csv;
mod export;
mod import;
mod jsonl;
mod load;
mod locks;
mod outage;
mod pairs;
mod restore;
mod scan;
mod scope;
mod session;
mod sort;
mod totals;
mod workers;

use std::process::ExitCode;

use external_storage::internal::was_stopped;

use self::session::{Interrupted, Session};
use crate::flags::bulk::{BackupArgs, BackupOp, BulkCommand};
use crate::flags::{Style, Target};
use crate::print;
use crate::progress::INTERRUPTED;

pub(crate) fn run(command: BulkCommand, style: Style, target: &Target) -> anyhow::Result<ExitCode> {
    let connect = || Session::connect(target, style);
    let output = match command {
        BulkCommand::Backup(BackupArgs {
            op: Some(BackupOp::Verify { source, key }),
            ..
        }) => archive::verify(&source, &key).map(Some),
        BulkCommand::Backup(args) => backup::run(&connect()?, &args).map(Some),
        BulkCommand::Restore(args) => restore::run(&connect()?, &args).map(Some),
        BulkCommand::Import(args) => import::run(&connect()?, &args).map(Some),
        BulkCommand::Export(args) => export::run(&connect()?, &args),
    };
    match output {
        Ok(output) => {
            output.inspect(|it| print(&it.show(style.json)));
            Ok(ExitCode::SUCCESS)
        }
        Err(error) if is_interruption(&error) => {
            crate::print_notice(&format!("tikv-ctl: {error:#}"));
            Ok(INTERRUPTED.into())
        }
        Err(error) => Err(error),
    }
}

fn is_interruption(error: &anyhow::Error) -> bool {
    error.is::<Interrupted>() || error.downcast_ref().is_some_and(was_stopped)
}
