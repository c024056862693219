//! Careless clients of a store: splits, range deletions, large puts and unread responses.

use anyhow::{bail, ensure};
use futures::{SinkExt as _, StreamExt as _, TryStreamExt as _, stream};
use grpcio::WriteFlags;
use kvproto::kvrpcpb::{Context, RawDeleteRangeRequest, RawPutRequest};
use kvproto::tikvpb::{
    BatchCommandsRequest, BatchCommandsRequest_Request, BatchCommandsRequest_Request_oneof_cmd,
    TikvClient,
};
use test_tools::requests;

use super::{
    KeyKind, MIB, Outcome, Region, StoreRequest as _, Target, end_of, leave_unread, numbered,
};

/// It is below the default of `storage.max-key-size`.
const SPLIT_KEY_BYTES: usize = 7_000;
const TRIMS_IN_FLIGHT: usize = 32;
const GETS_PER_STREAM: u64 = 24;

fn raw_prefix(target: &Target, name: &str) -> Vec<u8> {
    [target.raw_prefix.as_slice(), name.as_bytes()].concat()
}

pub(super) fn txn_prefix(target: &Target, name: &str) -> Vec<u8> {
    [target.txn_prefix.as_slice(), name.as_bytes()].concat()
}

fn padded(mut key: Vec<u8>, key_bytes: usize) -> Vec<u8> {
    key.resize(key_bytes.max(key.len()), b'k');
    key
}

/// Gives a case a region of its own, so that its splits do not disturb the routes of other cases.
pub(super) async fn split_off(target: &Target, name: &str) -> anyhow::Result<()> {
    let prefix = txn_prefix(target, name);
    let region = Region::of(target, KeyKind::Txn, &prefix);

    region.split_at(vec![prefix.clone(), end_of(&prefix)]).await
}

pub(super) async fn split_at_many_keys(
    target: &Target,
    name: &str,
    count: usize,
) -> anyhow::Result<Outcome> {
    let prefix = txn_prefix(target, name);
    let region = Region::of(target, KeyKind::Txn, &prefix);

    let keys = (0..count).map(|number| padded(numbered(&prefix, number), SPLIT_KEY_BYTES));
    Outcome::of(region.split_at(keys.collect())).await
}

/// The region between the two keys would have both in each of its heartbeats.
pub(super) async fn split_at_long_keys(
    target: &Target,
    name: &str,
    key_bytes: usize,
) -> anyhow::Result<Outcome> {
    let prefix = txn_prefix(target, name);
    let mut outcomes = Vec::new();

    for number in 0..2 {
        let short_key = numbered(&prefix, number);
        let region = Region::of(target, KeyKind::Txn, &short_key);

        let split = region.split_at(vec![padded(short_key, key_bytes)]);
        outcomes.push(Outcome::of(split).await?);
    }
    Ok(Outcome::of_all(outcomes))
}

/// Each deletion overlaps all earlier ones. A read of any key then has to pass their tombstones.
pub(super) async fn trim_journal(
    target: &Target,
    name: &str,
    count: usize,
) -> anyhow::Result<Outcome> {
    let prefix = raw_prefix(target, name);
    let region = Region::of(target, KeyKind::Raw, &prefix);

    let trim = async |number: usize| {
        let mut request = RawDeleteRangeRequest::default();
        request.set_start_key(prefix.clone());
        request.set_end_key(numbered(&prefix, number));

        let response = region.call(request).await?;
        ensure!(response.error.is_empty(), "{}", response.error);
        anyhow::Ok(())
    };
    let trims = stream::iter(0..count).map(&trim);
    trims
        .buffer_unordered(TRIMS_IN_FLIGHT)
        .try_collect::<()>()
        .await?;

    let response = region.call(requests::raw_get(end_of(&prefix))).await?;
    ensure!(response.error.is_empty(), "{}", response.error);
    Ok(Outcome::Served)
}

pub(super) async fn put_compressed(
    target: &Target,
    name: &str,
    value_bytes: usize,
) -> anyhow::Result<Outcome> {
    let key = raw_prefix(target, name);
    let leader = Region::of(target, KeyKind::Raw, &key).leader().await?;
    let client = TikvClient::new(target.connect_with_gzip(&leader.address).await?);

    put_zeros(&client, leader.context, key, value_bytes).await
}

pub(super) async fn put_uncompressed(
    target: &Target,
    name: &str,
    value_bytes: usize,
) -> anyhow::Result<Outcome> {
    let key = raw_prefix(target, name);
    let leader = Region::of(target, KeyKind::Raw, &key).leader().await?;
    let client = TikvClient::new(target.connect(&leader.address));

    put_zeros(&client, leader.context, key, value_bytes).await
}

/// Sends one raw put, and does not retry it.
async fn put_zeros(
    client: &TikvClient,
    context: Context,
    key: Vec<u8>,
    value_bytes: usize,
) -> anyhow::Result<Outcome> {
    let mut request = RawPutRequest::default();
    request.set_key(key);
    request.set_value(vec![0; value_bytes]);

    Outcome::of(async {
        let response = request.start(client, context)?.await?;
        if response.has_region_error() {
            bail!("{:?}", response.get_region_error());
        }

        ensure!(response.error.is_empty(), "{}", response.error);
        Ok(())
    })
    .await
}

pub(super) async fn put_large_value(target: &Target, name: &str) -> anyhow::Result<()> {
    let key = raw_prefix(target, name);
    let region = Region::of(target, KeyKind::Raw, &key);

    let response = region
        .call(requests::raw_put(&key, vec![b'v'; MIB]))
        .await?;
    ensure!(response.error.is_empty(), "{}", response.error);
    Ok(())
}

/// All streams share one connection, which still responds to pings.
pub(super) async fn get_without_reading(
    target: &Target,
    name: &str,
    stream_count: usize,
) -> anyhow::Result<Outcome> {
    let key = raw_prefix(target, name);
    let region = Region::of(target, KeyKind::Raw, &key);

    // With a stale route, the unread responses would be small region errors.
    let mut get = requests::raw_get(&key);
    let response = region.call(get.clone()).await?;
    ensure!(response.value.len() == MIB, "the value is missing");

    let leader = region.leader().await?;
    get.set_context(leader.context);

    let mut batch = BatchCommandsRequest::default();
    for request_id in 0..GETS_PER_STREAM {
        let mut request = BatchCommandsRequest_Request::default();
        request.cmd = Some(BatchCommandsRequest_Request_oneof_cmd::RawGet(get.clone()));

        batch.mut_requests().push(request);
        batch.mut_request_ids().push(request_id);
    }

    let client = TikvClient::new(target.connect_with_small_window(&leader.address));
    let mut streams = Vec::new();
    for _ in 0..stream_count {
        let (mut sink, responses) = client.batch_commands()?;

        // The store may already have ended the stream of a client that is beyond its share.
        let _ = sink.send((batch.clone(), WriteFlags::default())).await;
        streams.push((sink, responses));
    }
    Ok(leave_unread(streams).await)
}
