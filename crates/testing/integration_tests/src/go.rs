//! Runs the tests of the Go client, which are in the directory `go`.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, ensure};
use test_tools::skip::{Missing, skip};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;

fn directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("go")
}

/// Runs a command in the `go` directory and returns its output. Fails if the command does.
pub async fn run(words: &[&str], variables: &[(&str, &str)]) -> anyhow::Result<String> {
    let (program, arguments) = words.split_first().context("no program is named")?;
    let mut command = Command::new(program);
    command.args(arguments).envs(variables.iter().copied());
    command.current_dir(directory());
    let output = tokio::task::spawn_blocking(move || command.output()).await?;
    let output = output.with_context(|| format!("start {program}"))?;
    let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    ensure!(output.status.success(), "{}: {printed}", words.join(" "));
    Ok(printed)
}

/// Returns whether Go or its modules are unavailable, and if so reports `what` as skipped.
pub async fn skips(what: &str) -> bool {
    let Err(obstacle) = run(&["go", "mod", "download"], &[]).await else {
        // A compile error shows in the test itself.
        let _ = compile().await;
        return false;
    };

    skip(Missing::Go(&format!("{what}: {obstacle:#}")));
    true
}

/// Fills Go's build cache, for one test at a time. With an empty cache, concurrent tests would each
/// compile the whole client.
async fn compile() -> anyhow::Result<()> {
    let lock = File::open(directory())?;
    let _lock = tokio::task::spawn_blocking(move || lock.lock().map(|()| lock)).await??;
    run(&["go", "list", "-deps", "-test", "-export", "./..."], &[]).await?;
    Ok(())
}

/// Runs the tests of a Go package and returns their output.
pub async fn test(package: &str, variables: &[(&str, &str)]) -> anyhow::Result<String> {
    let words = ["go", "test", "-count=1", "-timeout=5m", "-v", package];
    run(&words, variables).await
}

/// Runs the Go client's workload, given one PD endpoint, while `operate` performs one action after
/// another. No request may fail, some must succeed after each action, and a transaction that stays
/// open throughout must commit.
pub async fn work_through(
    pd: &str,
    orders: &[&str],
    mut operate: impl AsyncFnMut(&str),
) -> anyhow::Result<String> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let variables = [
        ("PD_ADDR", pd),
        ("OPERATOR_ADDR", &listener.local_addr()?.to_string()),
        ("ORDERS", &orders.join(",")),
    ];
    let operating = async {
        for _ in orders {
            let mut connection = BufReader::new(listener.accept().await?.0);
            let mut line = String::new();
            connection.read_line(&mut line).await?;
            operate(line.trim()).await;
            connection.write_all(b"done\n").await?;
        }
        Ok(())
    };
    let (printed, ()) = tokio::try_join!(test("./failover", &variables), operating)?;
    Ok(printed)
}
