//! Jobs of the transaction layer and of the coprocessor.

use anyhow::ensure;
use client::{Client, Pair, Scan, TransactionOptions};
use futures::TryStreamExt as _;
use kvproto::coprocessor::Request;
use protobuf::Message as _;
use test_cluster::careless::{KeyKind, Region};
use test_tools::requests;

use super::{PREFIX, VALUE_BYTES, for_each_number, key};
use crate::growth::site::Site;
use crate::target::lineitem;

/// The keys of one lock request, and of one transaction that loads rows.
const BATCH_KEYS: usize = 1_000;
const ABANDONED_KEYS: usize = 20;

// One read or plan would be too cheap to measure.
const READS: usize = 5_000;
const PLAN_RUNS: usize = 20;

/// Commits the pairs that `pair` makes of the numbers below `count`, in batches.
pub(super) async fn write_pairs(
    client: &Client,
    count: usize,
    pair: impl Fn(usize) -> Pair,
) -> anyhow::Result<()> {
    for first in (0..count).step_by(BATCH_KEYS) {
        let mut transaction = client.begin().await?;

        for number in first..count.min(first + BATCH_KEYS) {
            let (key, value) = pair(number);
            transaction.put(key, value).await?;
        }
        transaction.commit().await?;
    }
    Ok(())
}

/// Counts the keys with a prefix, which resolves or waits for all their locks.
async fn count_keys(client: &Client, prefix: &str) -> anyhow::Result<usize> {
    let snapshot = client.snapshot().await?;

    let scan = Scan::prefix(prefix).keys_only();
    let pairs: Vec<Pair> = snapshot.scan(scan).try_collect().await?;
    Ok(pairs.len())
}

pub(super) async fn commit_keys(
    site: &Site,
    options: TransactionOptions,
    count: usize,
) -> anyhow::Result<()> {
    let client = site.client().await?;
    let keys = Vec::from_iter((0..count).map(key));

    let mut transaction = client.begin_with(options).await?;
    for batch in keys.chunks(BATCH_KEYS) {
        // Otherwise each put of a pessimistic transaction would send a lock request.
        transaction.lock(batch).await?;

        for key in batch {
            transaction.put(key, vec![b'v'; VALUE_BYTES]).await?;
        }
    }
    transaction.commit().await?;

    // The secondaries are committed in the background, and belong to the cost.
    let committed = count_keys(&client, PREFIX).await?;
    ensure!(committed == count, "{committed} keys are committed");
    Ok(())
}

pub(super) async fn write_versions(site: &Site, count: usize) -> anyhow::Result<()> {
    let client = site.client().await?;

    for version in 0..count {
        let mut transaction = client.begin().await?;
        transaction.put(key(0), version.to_string()).await?;
        transaction.commit().await?;
    }
    Ok(())
}

/// The rollbacks lie above the only version of the key.
pub(super) async fn write_rollbacks(site: &Site, count: usize) -> anyhow::Result<()> {
    write_versions(site, 1).await?;

    let region = Region::of(&site.target, KeyKind::Txn, PREFIX.as_bytes());
    let first_ts = site.target.timestamps(count).await?;

    for start_ts in (first_ts..).take(count) {
        let response = region.call(requests::rollback([key(0)], start_ts)).await?;
        ensure!(!response.has_error(), "{:?}", response.get_error());
    }
    Ok(())
}

pub(super) async fn read_first_key(site: &Site) -> anyhow::Result<()> {
    let client = site.client().await?;
    let snapshot = client.snapshot().await?;

    for_each_number(READS, async |_| {
        let value = snapshot.get(key(0)).await?;
        ensure!(value.is_some(), "the key has no value");
        Ok(())
    })
    .await
}

/// Prewrites transactions whose locks expire at once.
pub(super) async fn abandon(site: &Site, count: usize) -> anyhow::Result<()> {
    let region = Region::of(&site.target, KeyKind::Txn, PREFIX.as_bytes());
    let first_ts = site.target.timestamps(count).await?;

    for (transaction, start_ts) in (0..count).zip(first_ts..) {
        let first = transaction * ABANDONED_KEYS;
        let puts = (first..first + ABANDONED_KEYS).map(|number| requests::put(key(number), "v"));

        let mut prewrite = requests::prewrite(puts, start_ts);
        prewrite.set_lock_ttl(1);

        let response = region.call(prewrite).await?;
        ensure!(response.errors.is_empty(), "{:?}", response.errors);
    }
    Ok(())
}

pub(super) async fn scan_abandoned(site: &Site) -> anyhow::Result<()> {
    let visible = count_keys(&site.client().await?, PREFIX).await?;

    ensure!(visible == 0, "{visible} abandoned keys are visible");
    Ok(())
}

pub(super) async fn write_table(site: &Site, rows: usize) -> anyhow::Result<()> {
    let client = site.client().await?;
    write_pairs(&client, rows, |number| lineitem::row(number as u64)).await?;

    // A plan does not resolve locks. The keys of all tables begin with `t`.
    count_keys(&client, "t").await?;
    Ok(())
}

/// Runs the aggregation of TPC-H's first query over the table, in ranges of `rows_per_range`.
pub(super) async fn aggregate(
    site: &Site,
    rows: usize,
    rows_per_range: usize,
) -> anyhow::Result<()> {
    let mut request = Request::default();
    request.set_tp(coprocessor::DAG);
    request.set_data(lineitem::q1().write_to_bytes()?);
    request.set_start_ts(site.target.timestamps(1).await?);

    for first in (0..rows).step_by(rows_per_range) {
        let range = request.ranges.push_default();
        range.set_start(lineitem::row_key(first as u64));
        range.set_end(lineitem::row_key((first + rows_per_range) as u64));
    }

    let region = Region::of(&site.target, KeyKind::Txn, &lineitem::row_key(0));
    for _ in 0..PLAN_RUNS {
        let response = region.call(request.clone()).await?;
        ensure!(
            !response.data.is_empty(),
            "the plan has failed: {response:?}"
        );
    }
    Ok(())
}
