//! SST ingest, as TiDB Lightning does it: stage a file on every replica, then ask the leader.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::SinkExt as _;
use futures::future::join_all;
use grpcio::{Channel, ClientCStreamReceiver, ClientCStreamSender, WriteFlags};
use kvproto::import_sstpb::{
    ImportSstClient, IngestRequest, MultiIngestRequest, Pair, RawWriteRequest, SSTMeta,
    WriteRequest,
};
use kvproto::metapb::PeerRole;
use rand::RngExt as _;
use rand::rngs::StdRng;

use super::{Operation, log_replay, random_pause, ranges};
use crate::combined::client::Client;
use crate::combined::history::{Content, Interval, NEVER, Order, Outcome, Write, WritePath};
use crate::combined::layout::{Key, KeyMode, Span, Value};
use crate::combined::pd::Route;
use crate::combined::rpc::{Failure, write_option};
use crate::combined::world::World;

/// An ingest needs every replica, and holds GC back. So it gives up while a store is down.
const ATTEMPTS_MAX: usize = 10;
/// The time in which other clients write the versions that an old timestamp goes below.
const OVERWRITE_TIME_MAX: Duration = Duration::from_secs(3);

/// What an operation ingests, as the model sees it.
pub(super) struct Import {
    pub(super) operation: Operation,
    pub(super) span: Span,
    pub(super) order: Order,
    pub(super) contents: Vec<(Key, Content)>,
}

pub(super) async fn with_new_timestamp(world: &World, rng: &mut StdRng) {
    let table = world.client.layout.any_table(rng);
    let span = world.pick_span(table, rng);

    if span.table.mode == KeyMode::Txn && rng.random_ratio(1, 4) {
        return log_replay::run(world, span, rng).await;
    }
    write_and_ingest(world, Operation::Ingest, span, None, rng).await;
}

pub(super) async fn with_old_timestamp(world: &World, rng: &mut StdRng) {
    let table = world.client.layout.random_table(KeyMode::Txn, rng);
    let span = world.pick_span(table, rng);

    let _gc_hold = world.snapshot().await;
    let old_ts = world.client.ingest_timestamp().await;
    overwrite(world, &span, rng).await;

    ranges::wipe(world, &span).await;
    write_and_ingest(world, Operation::IngestOld, span, Some(old_ts), rng).await;
}

/// Gives rows of a span newer versions. The other clients reach only a few of them in that time, so
/// half of the calls also ingest all of them.
pub(super) async fn overwrite(world: &World, span: &Span, rng: &mut StdRng) {
    if rng.random() {
        write_and_ingest(world, Operation::Ingest, span.clone(), None, rng).await;
    }
    random_pause(OVERWRITE_TIME_MAX, rng).await;
}

async fn write_and_ingest(
    world: &World,
    operation: Operation,
    span: Span,
    old_ts: Option<u64>,
    rng: &mut StdRng,
) {
    let began = world.now();
    let _gc_hold = world.snapshot().await;
    let ts = match old_ts {
        Some(old_ts) => old_ts,
        None => world.client.ingest_timestamp().await,
    };
    let values = BTreeMap::from_iter(span.keys().map(|key| (key, world.small_value(rng))));

    let import = Import {
        operation,
        order: match span.table.mode {
            KeyMode::Txn => Order::CommitTs(ts..=ts),
            KeyMode::Raw => Order::RealTime,
        },
        contents: Vec::from_iter(
            values
                .iter()
                .map(|(key, value)| (*key, Content::Put(*value))),
        ),
        span,
    };
    let stage = async |store: Channel, meta: SSTMeta, rows: &Span| {
        let store = ImportSstClient::new(store);
        write_rows(&world.client, &store, meta, (rows, &values), ts).await
    };
    run(world, &import, began, stage, rng).await;
}

/// Ingests an import region by region. `stage` stages the files for some rows on one store.
pub(super) async fn run(
    world: &World,
    import: &Import,
    began: Duration,
    stage: impl AsyncFn(Channel, SSTMeta, &Span) -> Result<Vec<SSTMeta>, Failure>,
    rng: &mut StdRng,
) {
    let client = &world.client;

    let attempt = async |route: &Route, rows: &Span| {
        let mut meta = SSTMeta::default();
        meta.set_uuid(rng.random::<[u8; 16]>().to_vec());
        meta.set_region_id(route.region.get_id());
        meta.set_region_epoch(route.region.get_region_epoch().clone());
        meta.set_api_version(client.api_version());
        meta.mut_range()
            .set_start(client.layout.region_key(rows.first()));
        meta.mut_range()
            .set_end(client.layout.region_key(rows.last()));

        let stage_on =
            async |store_id: u64| stage(client.channel(store_id)?, meta.clone(), rows).await;
        let stores = stores_to_stage_on(world, route, rng);
        let staged = join_all(stores.into_iter().map(&stage_on)).await;

        match staged.into_iter().collect::<Result<Vec<_>, _>>() {
            Ok(mut copies) => ingest(client, route, copies.pop().unwrap_or_default()).await,
            Err(_) => Outcome::Rejected,
        }
    };
    for_each_region(world, import, began, attempt).await;
}

/// Runs `attempt` on each region of an import and records the outcomes, until too many have failed.
pub(super) async fn for_each_region(
    world: &World,
    import: &Import,
    began: Duration,
    mut attempt: impl AsyncFnMut(&Route, &Span) -> Outcome,
) {
    let client = &world.client;
    let mut rest = Some(import.span.clone());
    let mut failures = 0;

    while let Some(span) = rest.clone().filter(|_| failures < ATTEMPTS_MAX) {
        let (route, rows) = client.first_region(&span).await;
        let outcome = attempt(&route, &rows).await;
        record(world, import, &rows, began, outcome);

        if outcome == Outcome::Applied {
            rest = span.after(&rows);
        } else {
            failures += 1;
            client.back_off().await;
        }
    }
}

/// Returns the stores of a region's replicas. It sometimes omits the victim, whose replica then
/// cannot apply the ingest and needs a snapshot. A quorum of the others must have the files.
fn stores_to_stage_on(world: &World, route: &Route, rng: &mut StdRng) -> Vec<u64> {
    let peers = route.region.get_peers();
    let mut stores = Vec::from_iter(peers.iter().map(|peer| peer.store_id));

    let has_three_voters =
        peers.len() == 3 && peers.iter().all(|peer| peer.role == PeerRole::Voter);
    if has_three_voters && rng.random_ratio(1, 10) {
        stores.retain(|store_id| !world.is_victim(*store_id));
    }
    stores
}

fn record(world: &World, import: &Import, rows: &Span, began: Duration, outcome: Outcome) {
    let interval = match outcome {
        Outcome::Rejected => return,
        Outcome::Undetermined => Interval {
            began,
            ended: NEVER,
        },
        Outcome::Applied => {
            world.note_write(import.operation, rows.keys(), began);
            world.since(began)
        }
    };

    let contents = import
        .contents
        .iter()
        .filter(|(key, _)| rows.contains(*key));
    world.history.lock().writes.push(Write {
        operation: import.operation,
        path: WritePath::Ingest,
        interval,
        order: import.order.clone(),
        outcome,
        contents: contents.copied().collect(),
    });
}

async fn ingest(client: &Client, route: &Route, files: Vec<SSTMeta>) -> Outcome {
    let context = client.context(route, &route.leader);
    let name = match files.len() {
        0 => return Outcome::Applied,
        1 => "Ingest",
        _ => "MultiIngest",
    };

    let attempt = async {
        let leader = ImportSstClient::new(client.channel(route.leader.store_id)?);
        let call = if let [file] = &files[..] {
            let mut request = IngestRequest::default();
            request.set_context(context);
            request.set_sst(file.clone());
            leader.ingest_async_opt(&request, write_option())
        } else {
            let mut request = MultiIngestRequest::default();
            request.set_context(context);
            request.set_ssts(files.into());
            leader.multi_ingest_async_opt(&request, write_option())
        };

        match call?.await?.error.take() {
            Some(error) => Err(Failure::Region(Box::new(error))),
            None => Ok(()),
        }
    };
    match client.track(name, attempt.await) {
        Ok(()) => Outcome::Applied,
        Err(failure) => failure.outcome(),
    }
}

/// Stages rows on one store, and returns its files.
async fn write_rows(
    client: &Client,
    store: &ImportSstClient,
    meta: SSTMeta,
    (rows, values): (&Span, &BTreeMap<Key, Value>),
    ts: u64,
) -> Result<Vec<SSTMeta>, Failure> {
    let pairs = rows.keys().map(|key| {
        let mut pair = Pair::default();
        pair.set_key(client.layout.key(key));
        pair.set_value(client.layout.value(values[&key]));
        pair
    });

    let (error, files) = match rows.table.mode {
        KeyMode::Txn => {
            let [mut header, mut batch] = <[WriteRequest; 2]>::default();
            header.set_meta(meta);
            batch.mut_batch().set_commit_ts(ts);
            batch.mut_batch().set_pairs(pairs.collect());

            let response = send_all(store.write_opt(write_option())?, [header, batch]).await;
            let response = client.track("Write", response)?;
            (response.error, response.metas)
        }
        KeyMode::Raw => {
            let [mut header, mut batch] = <[RawWriteRequest; 2]>::default();
            header.set_meta(meta);
            batch.mut_batch().set_ts(ts);
            batch.mut_batch().set_pairs(pairs.collect());

            let response = send_all(store.raw_write_opt(write_option())?, [header, batch]).await;
            let response = client.track("RawWrite", response)?;
            (response.error, response.metas)
        }
    };
    match error.into_option() {
        Some(error) => Err(Failure::Other(format!("{error:?}"))),
        None => Ok(files.into_vec()),
    }
}

/// Sends the messages of a client stream, and returns its response.
pub(super) async fn send_all<Message, Response: Unpin>(
    (mut sink, response): (
        ClientCStreamSender<Message>,
        ClientCStreamReceiver<Response>,
    ),
    messages: [Message; 2],
) -> Result<Response, Failure> {
    for message in messages {
        sink.send((message, WriteFlags::default())).await?;
    }
    sink.close().await?;
    Ok(response.await?)
}
