//! Returns a span to a past time with `tikv-ctl undo`, beside its writers.

use std::time::Duration;

use rand::rngs::StdRng;

use super::tool::try_ctl;
use super::{Operation, application, random_pause};
use crate::combined::history::{Content, Interval, NEVER, Order, Outcome, Write, WritePath};
use crate::combined::layout::KeyMode;
use crate::combined::world::World;

const AGE_MAX: Duration = Duration::from_secs(3);

pub(super) async fn run(world: &World, rng: &mut StdRng) {
    let table = world.client.layout.random_table(KeyMode::Txn, rng);
    let span = world.pick_span(table, rng);

    let target = world.snapshot().await;
    let moment = world.since(target.requested);
    random_pause(AGE_MAX, rng).await;

    let before = world.snapshot().await;
    let from = format!("--from={}", span.first());
    let to = format!("--to={}", span.table.key(span.rows.end));
    let time = format!("--to-time={}", target.ts);
    let result = try_ctl(world, &["undo", "--txn", "--yes", &from, &to, &time]).await;

    let client = application::client_of(world).await;
    application::until_unlocked(world, client, &span.keys().collect()).await;
    let after_ts = world.client.timestamp().await;

    let (outcome, commit_ts_max, ended) = match result {
        // The whole span has equalled the past at some timestamp of the run.
        Ok(()) => (Outcome::Applied, after_ts, world.now()),
        Err(printed) if !printed.contains("the undo is incomplete") => return,
        Err(printed) if printed.contains("still differs") => {
            (Outcome::Undetermined, after_ts, world.now())
        }
        // A request may still be on its way.
        Err(_) => (Outcome::Undetermined, u64::MAX, NEVER),
    };
    if outcome == Outcome::Applied {
        world.note_write(Operation::Undo, span.keys(), before.requested);
    }

    // No later range deletion or ingest may show in that past, unless a recovery has lost the
    // record of it.
    let read = match world.has_recovered_since(moment.began) {
        true => world.since(moment.began),
        false => moment,
    };
    let content = Content::CopyOf {
        ts: target.ts,
        read,
    };

    let write = Write {
        operation: Operation::Undo,
        path: WritePath::Undo,
        interval: Interval {
            began: before.requested,
            ended,
        },
        order: Order::CommitTs(before.ts..=commit_ts_max),
        outcome,
        contents: span.keys().map(|key| (key, content)).collect(),
    };

    // The command retries conflicts, and those attempts may have left rollback records.
    let attempts = Write {
        path: WritePath::Transaction,
        outcome: Outcome::Rejected,
        ..write.clone()
    };
    world.history.lock().writes.extend([attempts, write]);
}
