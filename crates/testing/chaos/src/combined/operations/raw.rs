//! Raw puts, deletes and compare-and-swap, with and without a TTL.

use std::time::Duration;

use kvproto::kvrpcpb::{
    KvPair, RawBatchDeleteRequest, RawBatchPutRequest, RawCASRequest, RawDeleteRequest,
};
use rand::RngExt as _;
use rand::rngs::StdRng;
use test_tools::requests;

use super::{Operation, reads};
use crate::combined::history::{Content, Interval, NEVER, Order, Outcome, Read, Write, WritePath};
use crate::combined::layout::{Key, KeyMode, Span};
use crate::combined::pd::Route;
use crate::combined::rpc::Failure;
use crate::combined::world::World;

const BATCH_ROWS_MAX: usize = 6;
const TTL_SECONDS: std::ops::RangeInclusive<u64> = 1..=30;

#[derive(Clone, Copy)]
enum Kind {
    Put,
    Delete,
    CompareAndSwap,
}

pub(super) async fn run(world: &World, operation: Operation, rng: &mut StdRng) {
    let table = world.client.layout.random_table(KeyMode::Raw, rng);
    let first = match world.profile.has_only_large_puts() {
        true => table.random_large_key(rng).row,
        false => table.random_key(rng).row,
    };
    let kind = match rng.random_range(0..8) {
        0 => Kind::Delete,
        1 => Kind::CompareAndSwap,
        _ => Kind::Put,
    };
    let len = match kind {
        Kind::Put | Kind::Delete if rng.random() => rng.random_range(2..=BATCH_ROWS_MAX),
        _ => 1,
    };
    let span = Span {
        table,
        rows: first..table.all_rows().rows.end.min(first + len),
    };

    let content_of = |key: Key| match (kind, operation) {
        (Kind::Delete, _) => (key, Content::Delete),
        (_, Operation::RawWriteWithTtl) => {
            let ttl = Duration::from_secs(rng.random_range(TTL_SECONDS));
            (key, Content::Expiring(world.random_value(key, rng), ttl))
        }
        _ => (key, Content::Put(world.random_value(key, rng))),
    };
    let contents = Vec::from_iter(span.keys().map(content_of));

    let began = world.now();
    let outcome = match kind {
        Kind::CompareAndSwap => put_if_absent(world, &span, &contents[0]).await,
        Kind::Put | Kind::Delete => {
            let attempt = async |route: &Route, rows: &Span| {
                let in_region = contents.iter().filter(|(key, _)| rows.contains(*key));
                write(world, route, kind, &Vec::from_iter(in_region)).await
            };
            world.client.for_each_region(&span, attempt).await;
            Outcome::Applied
        }
    };

    let interval = match outcome {
        Outcome::Undetermined => Interval {
            began,
            ended: NEVER,
        },
        Outcome::Applied | Outcome::Rejected => world.since(began),
    };
    if outcome == Outcome::Applied {
        world.note_write(operation, span.keys(), began);
    }
    world.history.lock().writes.push(Write {
        operation,
        path: WritePath::Raw,
        interval,
        order: Order::RealTime,
        outcome,
        contents,
    });
}

/// Returns the pair that a put sends, and its TTL in seconds.
fn encode(world: &World, (key, content): &(Key, Content)) -> (KvPair, u64) {
    let layout = &world.client.layout;

    let (value, ttl) = match *content {
        Content::Put(value) => (layout.value(value), 0),
        Content::Expiring(value, ttl) => (layout.value(value), ttl.as_secs()),
        Content::Delete | Content::Until(..) | Content::Lock(_) | Content::CopyOf { .. } => {
            (Vec::new(), 0)
        }
    };
    (requests::pair(layout.key(*key), value), ttl)
}

/// Writes keys of one region, with the RPC for one key or that for many.
async fn write(
    world: &World,
    route: &Route,
    kind: Kind,
    contents: &[&(Key, Content)],
) -> Result<(), Failure> {
    let client = &world.client;
    let encoded = contents.iter().map(|content| encode(world, content));
    let (pairs, ttls): (Vec<KvPair>, Vec<u64>) = encoded.unzip();

    let error = match (kind, &pairs[..]) {
        (Kind::Delete, [pair]) => {
            let mut request = RawDeleteRequest::default();
            request.set_key(pair.key.clone());
            client.send_to_leader(route, request).await?.error
        }
        (Kind::Delete, _) => {
            let mut request = RawBatchDeleteRequest::default();
            request.set_keys(pairs.into_iter().map(|pair| pair.key).collect());
            client.send_to_leader(route, request).await?.error
        }
        (_, [pair]) => {
            let mut request = requests::raw_put(&pair.key, &pair.value);
            request.set_ttl(ttls[0]);
            client.send_to_leader(route, request).await?.error
        }
        _ => {
            let mut request = RawBatchPutRequest::default();
            request.set_pairs(pairs.into());
            request.set_ttls(ttls);
            client.send_to_leader(route, request).await?.error
        }
    };
    Failure::of_text(&error)
}

/// Sends one compare-and-swap. The previous value in its response counts as a read.
async fn put_if_absent(world: &World, row: &Span, content: &(Key, Content)) -> Outcome {
    let (pair, ttl) = encode(world, content);
    let mut request = RawCASRequest::default();
    request.set_key(pair.key);
    request.set_value(pair.value);
    request.set_ttl(ttl);
    request.set_previous_not_exist(true);

    let began = world.now();
    let (route, _) = world.client.first_region(row).await;
    let response = match world.client.send_to_leader(&route, request).await {
        Ok(response) if response.error.is_empty() => response,
        Ok(_) => return Outcome::Undetermined,
        Err(failure) => return failure.outcome(),
    };

    let previous = match response.previous_not_exist {
        true => None,
        false => reads::parse_value(world, row.first(), &response.previous_value),
    };
    world.history.lock().reads.push(Read {
        source: format!("a compare-and-swap on store {}", route.leader.store_id),
        span: row.clone(),
        ts: u64::MAX,
        interval: world.since(began),
        values: vec![previous],
    });

    match response.succeed {
        true => Outcome::Applied,
        false => Outcome::Rejected,
    }
}
