//! Raw calls of API V1 on keys that lie between the stored versions of transactional rows.
//!
//! Nothing of this goes into the history, so the model notices any effect on the rows. In turn, the
//! raw calls must see nothing of the rows, and no operation on the rows may remove the raw key.

use std::time::Duration;

use kvproto::kvrpcpb::{KvPair, RawDeleteRangeRequest, RawScanRequest};
use rand::RngExt as _;
use rand::rngs::StdRng;
use test_tools::requests;

use super::{Operation, random_pause};
use crate::combined::layout::{Key, KeyMode, ROWS, Span};
use crate::combined::pd::Route;
use crate::combined::rpc::{Failure, RangeRequest as _};
use crate::combined::world::World;

/// A raw key is the encoded key of a row with this suffix, where a version has its timestamp.
const SUFFIX: &[u8] = b"-raw";
/// The same for a key that is above all versions of the row, and below the next row.
const END_SUFFIX: &[u8] = &[0xff; 9];

const VALUE: &[u8] = b"a raw value among transactions";

/// Long enough for range deletions, ingests and GC to pass over the raw key.
const LIFETIME_MAX: Duration = Duration::from_secs(2);

pub(super) async fn run(world: &World, rng: &mut StdRng) {
    let table = world.client.layout.random_table(KeyMode::Txn, rng);
    let span = world.pick_span(table, rng);
    let row = span.table.key(rng.random_range(span.rows.clone()));
    let raw_key = key_after(world, row, SUFFIX);

    let began = world.now();
    put(world, row, &raw_key).await;
    random_pause(LIFETIME_MAX, rng).await;

    let response = world
        .client
        .call(&raw_key, requests::raw_get(&raw_key))
        .await;
    let is_lost = response.error.is_empty() && response.value != VALUE;
    if is_lost && !may_lose_raw_keys(world) {
        world.report_violation(format!("the raw key beside {row} is lost: {response:?}"));
    }

    scan(world, &span).await;
    delete_range(world, &span).await;
    world.note_activity(Operation::RawAmongTransactions, &[span.table], began);
}

fn key_after(world: &World, row: Key, suffix: &[u8]) -> Vec<u8> {
    let mut key = world.client.layout.region_key(row);
    key.extend_from_slice(suffix);
    key
}

/// Returns the range of raw keys that has all stored entries of these rows.
fn raw_bounds(world: &World, rows: &Span) -> (Vec<u8>, Vec<u8>) {
    let start = world.client.layout.region_key(rows.first());
    let end = key_after(world, rows.last(), END_SUFFIX);

    (start, end)
}

/// Returns whether the seed has an operation that loses writes.
fn may_lose_raw_keys(world: &World) -> bool {
    let profile = &world.profile;

    profile.has(Operation::Recovery) || profile.returns_to_copies || profile.runbook.is_some()
}

async fn put(world: &World, row: Key, raw_key: &[u8]) {
    let client = &world.client;

    let attempt = async |route: &Route, _: &Span| {
        let request = requests::raw_put(raw_key, VALUE);
        Failure::of_text(&client.send_to_leader(route, request).await?.error)
    };
    client.for_each_region(&Span::of(row), attempt).await;
}

async fn scan(world: &World, span: &Span) {
    let client = &world.client;

    let scan_rows = async |route: &Route, rows: &Span| {
        let mut request = RawScanRequest::over(raw_bounds(world, rows));
        request.set_limit(ROWS as u32);
        let response = client.send_to_leader(route, request).await?;

        let is_unexpected = |pair: &&KvPair| {
            !pair.has_error() && pair.value != VALUE && !is_left_by_destruction(world, &pair.key)
        };
        if let Some(pair) = response.get_kvs().iter().find(is_unexpected) {
            let key = pair.key.escape_ascii();
            world.report_violation(format!("a raw scan has returned the entry {key}"));
        }
        Ok::<(), Failure>(())
    };
    client.for_each_region(span, scan_rows).await;
}

/// Returns whether `stored_key` is that of a long value whose transaction began before a
/// destruction of its row had ended.
///
/// `UnsafeDestroyRange` requires that nobody writes its range, and this test breaks that rule. Each
/// store destroys at another index of the Raft log. So the leader may grant a new lock on a row
/// whose old lock a follower still has. The new lock replaces the old one there, and nothing names
/// the old long value any more. No store can tell it from a raw pair then.
fn is_left_by_destruction(world: &World, stored_key: &[u8]) -> bool {
    let Ok((encoded_row, start_ts)) = txn_types::Key::split_on_ts_for(stored_key) else {
        return false;
    };

    let destroyed_until = world.destroyed_until.lock();
    destroyed_until.iter().any(|(row, until)| {
        start_ts.into_inner() <= *until && world.client.layout.region_key(*row) == encoded_row
    })
}

async fn delete_range(world: &World, span: &Span) {
    let client = &world.client;

    let delete_rows = async |route: &Route, rows: &Span| {
        let request = RawDeleteRangeRequest::over(raw_bounds(world, rows));
        Failure::of_text(&client.send_to_leader(route, request).await?.error)
    };
    client.for_each_region(span, delete_rows).await;
}
