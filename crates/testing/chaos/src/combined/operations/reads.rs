//! Scans of single replicas. Their results go into the history, where the model judges them.

use std::time::Duration;

use kvproto::kvrpcpb::{
    Context, KvPair, LockInfo, MvccGetByKeyRequest, MvccWrite, Op, RawScanRequest, ScanRequest,
};
use kvproto::metapb::Peer;
use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;

use super::{locks, random_pause};
use crate::combined::client::Client;
use crate::combined::history::{BrokenRead, Read};
use crate::combined::layout::{Key, KeyMode, Span, Value};
use crate::combined::pd::Route;
use crate::combined::rpc::{Failure, RangeRequest as _};
use crate::combined::world::{Snapshot, World};

/// How old the timestamp of a read may be. A stale read needs about 1.5 s.
const AGE_MAX: Duration = Duration::from_secs(3);

/// Part of the error for a write record whose long value is not in the default column family.
const MISSING_VALUE: &str = "DefaultNotFound";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::combined) enum ReadMode {
    /// A follower read, which the leader serves like any other read.
    Replica,
    Stale,
}

/// The result of a scan that a replica has served.
pub(in crate::combined) enum Scanned {
    Recorded,
    Locked(Box<LockInfo>),
}

/// Scans some rows on a random replica, at the current or an earlier timestamp.
pub(super) async fn read_a_replica(world: &World, rng: &mut StdRng) {
    let client = &world.client;
    let span = client.layout.any_table(rng).random_span(rng);
    let snapshot = world.snapshot().await;

    let mut mode = ReadMode::Replica;
    if span.table.mode == KeyMode::Txn && rng.random_ratio(1, 6) {
        random_pause(AGE_MAX, rng).await;
        if rng.random() {
            mode = ReadMode::Stale;
        }
    }

    let (route, span) = client.first_region(&span).await;
    let Some(peer) = route.region.get_peers().choose(rng) else {
        return;
    };
    match scan(world, (&route, peer), mode, &span, &snapshot).await {
        Ok(Scanned::Recorded) => {}
        Ok(Scanned::Locked(lock)) => locks::resolve(client, &lock).await,
        Err(_) => client.refresh().await,
    }
}

/// Scans rows of one region on one replica, once.
pub(in crate::combined) async fn scan(
    world: &World,
    (route, peer): (&Route, &Peer),
    mode: ReadMode,
    span: &Span,
    snapshot: &Snapshot<'_>,
) -> Result<Scanned, Failure> {
    let mut context = world.client.context(route, peer);
    context.set_replica_read(mode == ReadMode::Replica && peer.id != route.leader.id);
    context.set_stale_read(mode == ReadMode::Stale);

    let (began, ts) = match span.table.mode {
        KeyMode::Txn => (snapshot.requested, snapshot.ts),
        KeyMode::Raw => (world.now(), u64::MAX),
    };
    let mut pairs = send_scan(&world.client, context, span, ts).await?;

    if let Some(mut error) = pairs.iter_mut().find_map(|pair| pair.error.take()) {
        if let Some(lock) = error.locked.take() {
            return Ok(Scanned::Locked(Box::new(lock)));
        }

        if error.abort.contains(MISSING_VALUE) {
            let interval = world.since(began);
            let records = records_without_values(world, route, span).await;
            world.history.lock().broken_reads.push(BrokenRead {
                span: span.clone(),
                interval,
                description: format!("store {}: {error:?}{records}", peer.store_id),
            });
        }
        return Err(Failure::Other(format!("{error:?}")));
    }

    let values = values_of(world, span, pairs);
    world.history.lock().reads.push(Read {
        source: format!("a {mode:?} read on store {}", peer.store_id),
        span: span.clone(),
        ts,
        interval: world.since(began),
        values,
    });
    Ok(Scanned::Recorded)
}

/// Returns the value of each row of a span, from the pairs of its scan.
pub(super) fn values_of(world: &World, span: &Span, pairs: Vec<KvPair>) -> Vec<Option<Value>> {
    let mut values = vec![None; span.rows.len()];
    let mut rows = span.keys().enumerate();

    for pair in pairs {
        match rows.find(|(_, key)| world.client.layout.key(*key) == pair.key) {
            Some((index, key)) if !pair.has_error() => {
                values[index] = parse_value(world, key, &pair.value);
            }
            _ => world.report_violation(format!(
                "a scan of {span:?} returned the key {:?}, which is unknown or out of order, or the error {:?}",
                pair.key, pair.error
            )),
        }
    }
    values
}

/// Describes the leader's write records in a span whose values it lacks.
async fn records_without_values(world: &World, route: &Route, span: &Span) -> String {
    let mut text = String::new();
    for key in span.keys() {
        let mut request = MvccGetByKeyRequest::default();
        request.set_key(world.client.layout.key(key));
        let Ok(response) = world.client.send_to_leader(route, request).await else {
            break;
        };

        let info = response.get_info();
        let lacks_value = |record: &&MvccWrite| {
            record.field_type == Op::Put
                && record.short_value.is_empty()
                && info
                    .values
                    .iter()
                    .all(|value| value.start_ts != record.start_ts)
        };
        for record in info.writes.iter().filter(lacks_value) {
            text += &format!("\n  {key}: {record:?}");
        }
    }
    text
}

/// Returns the pairs of a span. An error of the whole response becomes a pair with that error.
pub(super) async fn send_scan(
    client: &Client,
    context: Context,
    span: &Span,
    ts: u64,
) -> Result<Vec<KvPair>, Failure> {
    let bounds = client.layout.bounds(span);
    // One more than the rows, so that a key which no client has written is noticed.
    let limit = span.rows.len() as u32 + 1;

    if span.table.mode == KeyMode::Raw {
        let mut request = RawScanRequest::over(bounds);
        request.set_limit(limit);
        return Ok(client.send(context, request).await?.kvs.into_vec());
    }

    let mut request = ScanRequest::over(bounds);
    request.set_limit(limit);
    request.set_version(ts);
    let mut response = client.send(context, request).await?;

    if let Some(error) = response.error.take() {
        let mut pair = KvPair::default();
        pair.set_error(error);
        return Ok(vec![pair]);
    }
    Ok(response.pairs.into_vec())
}

/// Parses a value that a store has returned. Bytes that no client has written are a violation.
pub(super) fn parse_value(world: &World, key: Key, bytes: &[u8]) -> Option<Value> {
    let value = world.client.layout.parse_value(bytes);
    if value.is_none() {
        world.report_violation(format!(
            "{key} has {} bytes that no client wrote",
            bytes.len()
        ));
    }
    value
}
