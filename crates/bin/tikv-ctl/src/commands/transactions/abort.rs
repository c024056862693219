//! `tikv-ctl abort-txn`: ends a transaction whose client does not.

use anyhow::{bail, ensure};
use client::LockOutcome;
use serde_json::json;

use crate::commands::data::operations::connect;
use crate::flags::Target;
use crate::text::output::Output;

pub(crate) async fn run(start_ts: u64, target: &Target) -> anyhow::Result<Output> {
    let client = connect(target).await?;
    client.snapshot_at(start_ts.into()).await?;

    let collected = client.abort_transaction(start_ts.into()).await?;
    ensure!(
        !collected.is_empty(),
        "the transaction {start_ts} has no locks; see tikv-ctl locks"
    );

    for group in &collected {
        match &group.outcome {
            LockOutcome::RolledBack | LockOutcome::Removed => {}
            LockOutcome::Committed => {
                bail!("the transaction {start_ts} had reached its commit point, and is committed")
            }
            LockOutcome::Alive => {
                bail!("the transaction {start_ts} is alive: only an admin can abort it")
            }
            LockOutcome::Rejected(reason) => bail!("some locks are left: {reason}"),
        }
    }

    let locks: usize = collected.iter().map(|group| group.lock_count).sum();
    Ok(Output::both(
        format!("rolled back the transaction {start_ts}, and released {locks} locks"),
        json!({"result": "rolled back", "locks": locks}),
    ))
}
