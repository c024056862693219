//! The program's entry point: parses the flags, runs the steps, and prints the verdict.
#![doc = include_str!("../README.md")]

mod cluster;
mod console;
mod flags;
mod load;
mod monitor;
mod plan;
mod report;
mod run;
mod state;
mod stop;

use std::process::ExitCode;
use std::sync::Arc;

use clap::Parser as _;

use crate::flags::Flags;
use crate::report::Verdict;
use crate::state::Directory;

const GOAL_MISSED: u8 = 3;
const UNFINISHED: u8 = 4;

#[tokio::main]
async fn main() -> ExitCode {
    match soak(Flags::parse()).await {
        Ok(exit_code) => exit_code,
        Err(error) => {
            console::print_error(&error);
            ExitCode::FAILURE
        }
    }
}

async fn soak(flags: Flags) -> anyhow::Result<ExitCode> {
    let directory = Arc::new(Directory::lock(&flags.dir)?);
    let mut state = directory.open_state(&flags.settings)?;

    // A run that fails gets its report too.
    let outcome = run::go_on(&directory, &mut state, flags.stop_after()).await;
    let verdict = report::write(&directory, &state)?;
    outcome?;

    Ok(match verdict {
        Verdict::Met => ExitCode::SUCCESS,
        Verdict::Failed => ExitCode::FAILURE,
        Verdict::Missed => ExitCode::from(GOAL_MISSED),
        Verdict::Unfinished => ExitCode::from(UNFINISHED),
    })
}
