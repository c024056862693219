//! Careless clients of PD's etcd API.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use futures::future::try_join_all;
use futures::{SinkExt as _, StreamExt as _, TryStreamExt as _, stream};
use grpcio::{Client, Marshaller, Method, MethodType, WriteFlags};
use kvproto::etcdserverpb::{
    Compare, Compare_CompareResult, DeleteRangeRequest, KvClient, LeaseClient, LeaseGrantRequest,
    LeaseKeepAliveRequest, PutRequest, RangeRequest, RangeResponse, RequestOp, TxnRequest,
    WatchClient, WatchRequest,
};

use super::target::{TIMEOUT, call_option};
use super::{MIB, Outcome, Target, end_of, leave_unread, numbered};
use crate::Wait;

/// The default of `max-txn-ops`.
const TXN_OPS_MAX: usize = 128;
const TXNS_IN_FLIGHT: usize = 4;
const PAGE_KEYS: i64 = 100;
const NO_LEASE: i64 = 0;
const LEASE_TTL: Duration = Duration::from_secs(8);
const LEASED_KEY_BYTES: usize = 4_000;
/// The values of 1 MiB in a list. They must fit the etcd store beside the data of the other cases.
const LISTED_VALUES_MAX: usize = 16;

/// `Range` as a stream, which looks the same on the wire. gRPC reads the response of a unary call
/// at once, but that of a stream only on demand.
const RANGE_AS_STREAM: Method<RangeRequest, RangeResponse> = Method {
    ty: MethodType::ServerStreaming,
    name: "/etcdserverpb.KV/Range",
    req_mar: Marshaller {
        ser: grpcio::pb_ser,
        de: grpcio::pb_de,
    },
    resp_mar: Marshaller {
        ser: grpcio::pb_ser,
        de: grpcio::pb_de,
    },
};

fn prefix_of(target: &Target, name: &str) -> Vec<u8> {
    format!("/{}{name}", target.text_prefix).into_bytes()
}

/// Returns a numbered key that is padded to `key_bytes`, if it is shorter.
fn key_of(prefix: &[u8], number: usize, key_bytes: usize) -> Vec<u8> {
    let mut key = numbered(prefix, number);
    key.resize(key_bytes.max(key.len()), b'k');
    key
}

fn range_of(prefix: &[u8]) -> RangeRequest {
    let mut request = RangeRequest::default();
    request.set_key(prefix.to_vec());
    request.set_range_end(end_of(prefix));
    request
}

fn count_of(prefix: &[u8]) -> RangeRequest {
    let mut request = range_of(prefix);
    request.set_count_only(true);
    request
}

async fn put(kv: &KvClient, key: Vec<u8>, value_bytes: usize) -> anyhow::Result<()> {
    let mut request = PutRequest::default();
    request.set_key(key);
    request.set_value(vec![0; value_bytes]);

    let call = kv.put_async_opt(&request, call_option())?;
    // gRPC has a copy, and the value may have hundreds of MiB.
    drop(request);

    call.await?;
    Ok(())
}

/// Puts keys with empty values, in one transaction.
async fn put_batch(kv: &KvClient, keys: &[Vec<u8>], lease_id: i64) -> anyhow::Result<()> {
    let mut request = TxnRequest::default();

    for key in keys {
        let mut operation = RequestOp::default();
        operation.mut_request_put().set_key(key.clone());
        operation.mut_request_put().set_lease(lease_id);
        request.mut_success().push(operation);
    }

    kv.txn_async_opt(&request, call_option())?.await?;
    Ok(())
}

async fn count_keys(kv: &KvClient, prefix: &[u8]) -> anyhow::Result<i64> {
    let request = count_of(prefix);

    let response = kv.range_async_opt(&request, call_option())?.await?;
    Ok(response.get_count())
}

pub(super) async fn put_keys(
    target: &Target,
    name: &str,
    count: usize,
    key_bytes: usize,
) -> anyhow::Result<()> {
    let kv = KvClient::new(target.connect_to_pd());
    let prefix = prefix_of(target, name);
    let keys = Vec::from_iter((0..count).map(|number| key_of(&prefix, number, key_bytes)));

    stream::iter(keys.chunks(TXN_OPS_MAX))
        .map(|batch| put_batch(&kv, batch, NO_LEASE))
        .buffer_unordered(TXNS_IN_FLIGHT)
        .try_collect()
        .await
}

pub(super) async fn put_large_values(
    target: &Target,
    name: &str,
    count: usize,
) -> anyhow::Result<()> {
    let kv = KvClient::new(target.connect_to_pd());
    let prefix = prefix_of(target, name);

    for number in 0..count.min(LISTED_VALUES_MAX) {
        put(&kv, numbered(&prefix, number), MIB).await?;
    }
    Ok(())
}

/// All puts overwrite one key, so that they do not fill the etcd store.
pub(super) async fn put_concurrently(
    target: &Target,
    name: &str,
    count: usize,
    value_bytes: usize,
) -> anyhow::Result<Outcome> {
    let kv = KvClient::new(target.connect_to_pd());
    let key = prefix_of(target, name);

    let puts = (0..count).map(|_| Outcome::of(put(&kv, key.clone(), value_bytes)));
    Ok(Outcome::of_all(try_join_all(puts).await?))
}

pub(super) async fn put_compressed(
    target: &Target,
    name: &str,
    value_bytes: usize,
) -> anyhow::Result<Outcome> {
    let kv = KvClient::new(target.connect_with_gzip(&target.pd.to_string()).await?);

    Outcome::of(put(&kv, prefix_of(target, name), value_bytes)).await
}

/// A deletion that is served leaves no key, and one that is rejected leaves all.
pub(super) async fn delete_prefix(target: &Target, name: &str) -> anyhow::Result<Outcome> {
    let kv = KvClient::new(target.connect_to_pd());
    let prefix = prefix_of(target, name);
    let count_before = count_keys(&kv, &prefix).await?;

    let mut request = DeleteRangeRequest::default();
    request.set_key(prefix.clone());
    request.set_range_end(end_of(&prefix));

    let deletion = async { anyhow::Ok(kv.delete_range_async_opt(&request, call_option())?.await?) };
    let outcome = Outcome::of(deletion).await?;

    let expected = if outcome.is_rejection() {
        count_before
    } else {
        0
    };
    let count_after = count_keys(&kv, &prefix).await?;
    ensure!(
        count_after == expected,
        "{count_after} of {count_before} keys are left, and the deletion was {outcome}"
    );
    Ok(outcome)
}

/// PD may reject further keys for the lease, but those that it has accepted must expire.
pub(super) async fn let_lease_expire(
    target: &Target,
    name: &str,
    count: usize,
) -> anyhow::Result<Outcome> {
    let channel = target.connect_to_pd();
    let kv = KvClient::new(channel.clone());
    let leases = LeaseClient::new(channel);

    let prefix = prefix_of(target, name);
    let keys = Vec::from_iter((0..count).map(|number| key_of(&prefix, number, LEASED_KEY_BYTES)));

    let mut grant = LeaseGrantRequest::default();
    grant.set_TTL(LEASE_TTL.as_secs() as i64);
    let lease = leases.lease_grant_async_opt(&grant, call_option())?.await?;

    let mut keep_alive = LeaseKeepAliveRequest::default();
    keep_alive.set_ID(lease.get_ID());
    let (mut renewals, mut renewed) = leases.lease_keep_alive()?;

    let mut outcome = Outcome::Served;
    for batch in keys.chunks(TXN_OPS_MAX) {
        outcome = Outcome::of(put_batch(&kv, batch, lease.get_ID())).await?;
        if outcome.is_rejection() {
            break;
        }

        let renewal = (keep_alive.clone(), WriteFlags::default());
        renewals.send(renewal).await?;
        renewed.try_next().await?;
    }

    let mut wait = Wait::up_to(LEASE_TTL + TIMEOUT);
    while count_keys(&kv, &prefix).await? > 0 {
        ensure!(!wait.is_over(), "the keys of an expired lease stay");
        wait.until_next_poll().await;
    }
    Ok(outcome)
}

pub(super) async fn delete_beside_watchers(
    target: &Target,
    name: &str,
    watcher_count: usize,
) -> anyhow::Result<Outcome> {
    let watches = WatchClient::new(target.connect_to_pd());
    let (mut requests, mut responses) = watches.watch()?;
    let watched_prefix = prefix_of(target, "watched/");

    let mut watchers = Outcome::Served;
    for number in 0..watcher_count {
        let mut request = WatchRequest::default();
        let key = numbered(&watched_prefix, number);
        request.mut_create_request().set_key(key);

        watchers = Outcome::of(async {
            requests.send((request, WriteFlags::default())).await?;

            let response = responses.try_next().await?;
            let response = response.context("PD has closed the watch stream")?;
            ensure!(!response.get_canceled(), "{}", response.get_cancel_reason());
            Ok(())
        })
        .await?;
        if watchers.is_rejection() {
            break;
        }
    }

    let deletion = delete_prefix(target, name).await?;
    Ok(Outcome::of_all(vec![watchers, deletion]))
}

pub(super) async fn list_in_pages(
    target: &Target,
    name: &str,
    count: usize,
) -> anyhow::Result<Outcome> {
    let kv = KvClient::new(target.connect_to_pd());

    let mut request = range_of(&prefix_of(target, name));
    request.set_limit(PAGE_KEYS);

    let mut listed = 0;
    loop {
        let page = kv.range_async_opt(&request, call_option())?.await?;
        listed += page.get_kvs().len();
        if !page.get_more() {
            break;
        }

        // The next page starts at the successor of the last key.
        let last = page.get_kvs().last().context("a page is empty")?;
        request.set_key([last.get_key(), &[0]].concat());
    }

    ensure!(listed == count, "the pages have {listed} of {count} keys");
    Ok(Outcome::Served)
}

pub(super) async fn compare_and_count(target: &Target, name: &str) -> anyhow::Result<Outcome> {
    let kv = KvClient::new(target.connect_to_pd());
    let prefix = prefix_of(target, name);

    // It holds for every key, so PD cannot stop at the first.
    let mut comparison = Compare::default();
    comparison.set_key(prefix.clone());
    comparison.set_range_end(end_of(&prefix));
    comparison.set_result(Compare_CompareResult::GREATER);
    comparison.set_version(0);

    let mut count = RequestOp::default();
    count.set_request_range(count_of(&prefix));

    let mut request = TxnRequest::default();
    request.set_compare(vec![comparison; TXN_OPS_MAX].into());
    request.set_success(vec![count; TXN_OPS_MAX].into());

    Outcome::of(async {
        let response = kv.txn_async_opt(&request, call_option())?.await?;
        ensure!(response.get_succeeded(), "the comparisons have failed");
        Ok(())
    })
    .await
}

pub(super) async fn list_without_reading(
    target: &Target,
    name: &str,
    count: usize,
) -> anyhow::Result<Outcome> {
    let client = Client::new(target.connect_with_small_window(&target.pd.to_string()));
    let request = range_of(&prefix_of(target, name));

    let mut lists = Vec::new();
    for _ in 0..count {
        lists.push(client.server_streaming(&RANGE_AS_STREAM, &request, call_option())?);
    }
    Ok(leave_unread(lists).await)
}
