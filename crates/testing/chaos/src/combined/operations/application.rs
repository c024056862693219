//! Transactions and reads through the `client` crate, whose outcomes the model judges.

use std::collections::BTreeSet;
use std::time::Duration;

use ::client::{Client, Error, Snapshot, TimeStamp, TransactionOptions};
use futures::TryStreamExt as _;
use rand::RngExt as _;
use rand::rngs::StdRng;

use super::Operation;
use super::reads::parse_value;
use crate::combined::client::BACKOFF;
use crate::combined::history::{Content, Outcome, Read};
use crate::combined::layout::{Api, Key, KeyMode, Span};
use crate::combined::world::World;
use crate::polling::pause;

const KEYS_MAX: usize = 4;

/// Shorter than most faults, so that commits also end as undetermined.
const TIMEOUT: Duration = Duration::from_secs(3);

pub(super) async fn run(world: &World, rng: &mut StdRng) {
    let client = client_of(world).await;

    match rng.random_ratio(1, 4) {
        true => scan(world, client, rng).await,
        false => transact(world, client, rng).await,
    }
}

pub(super) async fn client_of(world: &World) -> &Client {
    world.application.get_or_init(|| connect(world)).await
}

async fn connect(world: &World) -> Client {
    let tenant = &world.tenants.application;
    let mut config = tenant.client_config(&world.pd_endpoints).timeout(TIMEOUT);
    if world.profile.api == Api::V2 {
        config = config.keyspace("DEFAULT");
    }

    loop {
        match Client::connect_with(config.clone()).await {
            Ok(client) => return client,
            Err(error) => note_failure(world, &error),
        }
        pause(BACKOFF).await;
    }
}

fn note_failure(world: &World, error: &Error) {
    world
        .client
        .note_failure("the client crate", error.to_string());
}

fn random_options(rng: &mut StdRng) -> TransactionOptions {
    let mut options = match rng.random() {
        true => TransactionOptions::optimistic(),
        false => TransactionOptions::pessimistic(),
    };

    if rng.random() {
        options = options.without_one_phase_commit();
    }
    if rng.random() {
        options = options.without_async_commit();
    }
    options
}

async fn transact(world: &World, client: &Client, rng: &mut StdRng) {
    let keys = world.random_keys(KEYS_MAX, rng);
    let with_content = |key: &Key| (*key, world.random_content(*key, rng));
    let contents = Vec::from_iter(keys.iter().map(with_content));

    let gc_hold = world.snapshot().await;
    let began = gc_hold.requested;

    let result = commit(world, client, random_options(rng), &contents).await;
    until_unlocked(world, client, &keys).await;

    let result = match result {
        Ok(commit_ts) => {
            world.note_write(Operation::Application, keys.into_iter(), began);
            Ok(commit_ts)
        }
        Err(Error::Undetermined(_)) => Err(Outcome::Undetermined),
        Err(error) => {
            note_failure(world, &error);
            Err(Outcome::Rejected)
        }
    };
    let write = world
        .transaction_write(Operation::Application, began, gc_hold.ts, result, contents)
        .await;
    world.history.lock().writes.push(write);
}

/// Returns the commit timestamp.
async fn commit(
    world: &World,
    client: &Client,
    options: TransactionOptions,
    contents: &[(Key, Content)],
) -> Result<u64, Error> {
    let mut transaction = client.begin_with(options).await?;

    for (key, content) in contents {
        let key = key.to_string();
        match content {
            Content::Put(value) => {
                transaction
                    .put(key, world.client.layout.value(*value))
                    .await?
            }
            _ => transaction.delete(key).await?,
        }
    }

    let commit_ts = transaction.commit().await?;
    Ok(commit_ts
        .map(TimeStamp::into_inner)
        .expect("the transaction has written"))
}

/// The client commits secondaries in the background. A range deletion of the primary before that
/// would roll them back, so the model must see the transaction last until they are unlocked.
pub(super) async fn until_unlocked(world: &World, client: &Client, keys: &BTreeSet<Key>) {
    client.clone().close().await;

    loop {
        let read = async {
            let snapshot = client.snapshot().await?;
            snapshot.batch_get(keys.iter().map(Key::to_string)).await
        };
        match read.await {
            Ok(_) => return,
            Err(error) => note_failure(world, &error),
        }
        pause(BACKOFF).await;
    }
}

async fn scan(world: &World, client: &Client, rng: &mut StdRng) {
    let table = world.client.layout.random_table(KeyMode::Txn, rng);
    let span = table.random_span(rng);
    let gc_hold = world.snapshot().await;

    let read = async {
        let snapshot = client.snapshot_at(gc_hold.ts.into()).await?;
        pairs_of(&snapshot, &span, rng.random()).await
    };
    let pairs = match read.await {
        Ok(pairs) => pairs,
        Err(error) => return note_failure(world, &error),
    };

    let mut pairs = pairs.into_iter().peekable();
    let value_of = |key: Key| {
        let (_, bytes) = pairs.next_if(|(found, _)| *found == key.to_string().as_bytes())?;
        parse_value(world, key, &bytes)
    };
    let values = span.keys().map(value_of).collect();

    if let Some((key, _)) = pairs.next() {
        world.report_violation(format!(
            "the client crate's scan of {span:?} returned the key {key:?}, which is unknown or out of order"
        ));
    }
    world.history.lock().reads.push(Read {
        source: "a scan by the client crate".to_owned(),
        span,
        ts: gc_hold.ts,
        interval: world.since(gc_hold.requested),
        values,
    });
}

/// Returns the pairs in key order.
async fn pairs_of(
    snapshot: &Snapshot,
    span: &Span,
    is_reverse: bool,
) -> Result<Vec<::client::Pair>, Error> {
    let mut scan = ::client::Scan::from(span.first().to_string()..=span.last().to_string());
    if is_reverse {
        scan = scan.reverse();
    }

    let mut pairs: Vec<_> = snapshot.scan(scan).try_collect().await?;
    if is_reverse {
        pairs.reverse();
    }
    Ok(pairs)
}
