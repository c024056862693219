//! The operations that change a whole range: deletion, destruction and flashback.

use std::time::Duration;

use futures::future::join_all;
use kvproto::errorpb;
use kvproto::kvrpcpb::{
    Context, DeleteRangeRequest, FlashbackToVersionRequest, PrepareFlashbackToVersionRequest,
    RawDeleteRangeRequest, UnsafeDestroyRangeRequest,
};
use rand::RngExt as _;
use rand::rngs::StdRng;

use super::{Operation, random_pause};
use crate::combined::history::{Content, Order, Outcome, Time, Wipe, WipeKind, Write, WritePath};
use crate::combined::layout::{KeyMode, Span};
use crate::combined::pd::Route;
use crate::combined::rpc::{Failure, RangeRequest as _};
use crate::combined::world::World;

/// How far back a flashback goes.
const FLASHBACK_AGE_MAX: Duration = Duration::from_secs(2);
/// TiDB destroys the ranges of a dropped table and its indexes in a row.
const DESTROY_CALLS_MAX: usize = 8;

pub(super) async fn delete(world: &World, rng: &mut StdRng) {
    let table = world.client.layout.any_table(rng);
    let span = world.pick_span(table, rng);

    let began = world.now();
    wipe(world, &span).await;
    world.note_activity(Operation::DeleteRange, &[span.table], began);
}

/// Deletes a span through the Raft logs of its regions.
pub(super) async fn wipe(world: &World, span: &Span) {
    complete_wipe(world, span, WipeKind::Deletion, world.now()).await;
}

async fn complete_wipe(world: &World, span: &Span, kind: WipeKind, began: Time) {
    let client = &world.client;
    let delete_rows = async |route: &Route, rows: &Span| {
        let bounds = client.layout.bounds(rows);
        let error = match rows.table.mode {
            KeyMode::Txn => {
                let request = DeleteRangeRequest::over(bounds);
                client.send_to_leader(route, request).await?.error
            }
            KeyMode::Raw => {
                let request = RawDeleteRangeRequest::over(bounds);
                client.send_to_leader(route, request).await?.error
            }
        };
        Failure::of_text(&error)
    };
    let delete_span = async || client.for_each_region(span, &delete_rows).await;
    world.repeat_after_recovery(delete_span).await;

    world.history.lock().wipes.push(Wipe {
        kind,
        span: span.clone(),
        interval: world.since(began),
    });
}

/// Destroys a span on every store that runs. Replicas may differ afterwards, so a range deletion
/// follows before the span counts as empty. The rows around it must be intact throughout.
pub(super) async fn destroy(world: &World, rng: &mut StdRng) {
    let client = &world.client;
    let table = client.layout.any_table(rng);
    let span = world.pick_span(table, rng);
    let calls = rng.random_range(1..=DESTROY_CALLS_MAX);

    let request = UnsafeDestroyRangeRequest::over(client.layout.bounds(&span));

    let destroy_on = async |store_id: u64| {
        let mut context = Context::default();
        context.set_api_version(client.api_version());
        context.mut_peer().set_store_id(store_id);

        let mut has_succeeded = false;
        for _ in 0..calls {
            let response = client.send(context.clone(), request.clone()).await;
            has_succeeded |= response.is_ok_and(|response| response.error.is_empty());
        }
        has_succeeded
    };

    let note_destroyed_until = |ts: u64| {
        let rows = span.keys().map(|row| (row, ts));
        world.destroyed_until.lock().extend(rows);
    };
    note_destroyed_until(u64::MAX);

    let began = world.now();
    let results = join_all(client.stores().into_keys().map(&destroy_on)).await;
    if results.contains(&true) {
        world.note_activity(Operation::DestroyRange, &[span.table], began);
    }
    complete_wipe(world, &span, WipeKind::Destruction, began).await;

    note_destroyed_until(client.timestamp().await);
}

fn is_unprepared(failure: &Failure) -> bool {
    failure.is_region_error(errorpb::Error::has_FlashbackNotPrepared)
}

/// Prepares all regions of a span, and only then flashes them back, as TiDB does.
pub(super) async fn flash_back(world: &World, rng: &mut StdRng) {
    let client = &world.client;
    let table = client.layout.random_table(KeyMode::Txn, rng);
    let span = match rng.random() {
        true => table.all_rows(),
        false => world.pick_span(table, rng),
    };

    let target = world.snapshot().await;
    random_pause(FLASHBACK_AGE_MAX, rng).await;

    let began = world.now();
    let start_ts = client.timestamp().await;
    let prepare = async |route: &Route, rows: &Span| {
        let mut request = PrepareFlashbackToVersionRequest::over(client.layout.bounds(rows));
        request.set_version(target.ts);
        request.set_start_ts(start_ts);
        Failure::of_text(&client.send_to_leader(route, request).await?.error)
    };
    client.for_each_region(&span, &prepare).await;

    let commit_ts = client.timestamp().await;
    let finish = async |route: &Route, rows: &Span| {
        let mut request = FlashbackToVersionRequest::over(client.layout.bounds(rows));
        request.set_version(target.ts);
        request.set_start_ts(start_ts);
        request.set_commit_ts(commit_ts);

        match client.send_to_leader(route, request).await {
            Ok(response) => Failure::of_text(&response.error),
            // A destruction has removed the flashback's lock, or a recovery has lost it.
            Err(failure) if is_unprepared(&failure) => match prepare(route, rows).await {
                // The region is not in the flashback, and its store has finished that elsewhere.
                // The model accepts the missing writes only beside a recovery.
                Err(rejection) if is_unprepared(&rejection) => Ok(()),
                prepared => prepared.and(Err(failure)),
            },
            Err(failure) => Err(failure),
        }
    };
    let finish_span = async || client.for_each_region(&span, &finish).await;
    world.repeat_after_recovery(finish_span).await;

    let interval = world.since(began);
    let content = Content::CopyOf {
        ts: target.ts,
        read: interval,
    };
    world.note_write(Operation::Flashback, span.keys(), began);
    world.history.lock().writes.push(Write {
        operation: Operation::Flashback,
        path: WritePath::Flashback,
        interval,
        order: Order::CommitTs(commit_ts..=commit_ts),
        outcome: Outcome::Applied,
        contents: span.keys().map(|key| (key, content)).collect(),
    });
}
