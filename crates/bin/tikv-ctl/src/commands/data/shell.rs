//! `tikv-ctl shell`: one command per line.
//!
//! On a terminal, an error is printed and the shell continues. In a script the first error ends it,
//! so that no later line runs on a wrong assumption. An open transaction is rolled back on exit.

use std::io::{BufRead as _, IsTerminal as _};

use anyhow::{Context as _, anyhow};
use clap::Parser as _;
use rustyline::DefaultEditor;
use rustyline::error::ReadlineError;

use crate::commands::data::operations::{Data, TxnMode};
use crate::flags::Style;
use crate::flags::data::{ShellCommand, ShellLine};
use crate::print;
use crate::text::output::Output;

/// The result of one line.
enum Next {
    Output(Output),
    /// Output of the parser: help or a usage error.
    Usage(String),
    Nothing,
    Exit,
}

/// Runs until the end of the input or `exit`.
pub(crate) async fn run(data: &mut Data, style: Style) -> anyhow::Result<()> {
    let ended = if std::io::stdin().is_terminal() {
        interactive(data, style).await
    } else {
        script(data, style).await
    };
    let closed = data.close().await;
    ended?;
    closed
}

async fn interactive(data: &mut Data, style: Style) -> anyhow::Result<()> {
    let mut editor = DefaultEditor::new()?;
    print("Type help for the commands, exit to leave.");
    loop {
        let prompt = if data.in_transaction() { "txn> " } else { "> " };
        let line = match editor.readline(prompt) {
            Ok(line) => line,
            // Ctrl-C discards the line.
            Err(ReadlineError::Interrupted) => continue,
            Err(ReadlineError::Eof) => return Ok(()),
            Err(error) => return Err(error.into()),
        };
        // A failure to record the history is not fatal.
        let _ = editor.add_history_entry(&line);
        match execute(data, &line).await {
            Ok(Next::Output(output)) => print(&output.show(style.json)),
            Ok(Next::Usage(text)) => print(&text),
            Ok(Next::Nothing) => {}
            Ok(Next::Exit) => return Ok(()),
            Err(error) => print(&format!("error: {error:#}")),
        }
    }
}

async fn script(data: &mut Data, style: Style) -> anyhow::Result<()> {
    for (number, line) in std::io::stdin().lock().lines().enumerate() {
        let line = line.context("failed to read standard input")?;
        let next = execute(data, &line).await;
        match next.with_context(|| format!("line {}: {}", number + 1, line.trim()))? {
            Next::Output(output) => print(&output.show(style.json)),
            Next::Usage(text) => return Err(anyhow!("line {}: {text}", number + 1)),
            Next::Nothing => {}
            Next::Exit => return Ok(()),
        }
    }
    Ok(())
}

async fn execute(data: &mut Data, line: &str) -> anyhow::Result<Next> {
    let words = shlex::split(line).context("unterminated quote")?;
    // shlex strips comments.
    if words.is_empty() {
        return Ok(Next::Nothing);
    }
    let line = match ShellLine::try_parse_from(words) {
        Ok(line) => line,
        Err(error) => return Ok(Next::Usage(error.to_string().trim_end().to_owned())),
    };
    let output = match line.command {
        ShellCommand::Begin { pessimistic } => {
            let mode = if pessimistic {
                TxnMode::Pessimistic
            } else {
                TxnMode::Optimistic
            };
            data.begin(mode).await?
        }
        ShellCommand::Commit => data.commit().await?,
        ShellCommand::Rollback => data.rollback().await?,
        ShellCommand::Lock { keys } => data.lock(&keys).await?,
        ShellCommand::Raw(op) => data.run_raw(op).await?,
        ShellCommand::Txn(op) => data.run_txn(op).await?,
        ShellCommand::Exit => return Ok(Next::Exit),
    };
    Ok(Next::Output(output))
}
