//! Transactions in every mode. Each ends with a known status and without locks.
//!
//! A transaction that fails at any step asks the stores for its status, in a way that rolls it back
//! unless it has committed.

use std::collections::BTreeSet;
use std::time::Duration;

use kvproto::kvrpcpb::{
    CleanupRequest, FlushRequest, KeyError, Mutation, Op, PrewriteRequest,
    PrewriteRequest_PessimisticAction,
};
use rand::RngExt as _;
use rand::rngs::StdRng;
use test_tools::requests;

use super::locks::{self, TxnStatus, call};
use super::{Operation, random_pause};
use crate::combined::client::Client;
use crate::combined::history::{Content, Outcome};
use crate::combined::layout::{Key, KeyMode, memcomparable};
use crate::combined::world::World;

const KEYS_MAX: usize = 4;
const LOCK_TTL_MS: u64 = 2_000;
const LOCK_WAIT_MS: i64 = 200;
/// How long a committed transaction may leave its secondaries to readers and to PD's GC worker.
const ABANDON_MAX: Duration = Duration::from_secs(4);

struct Transaction<'a> {
    client: &'a Client,
    mode: Operation,
    start_ts: u64,
    /// The first is the primary.
    mutations: Vec<Mutation>,
}

/// A step has failed, and the status of the transaction is not known yet.
struct Failed;

pub(super) async fn run(world: &World, mode: Operation, rng: &mut StdRng) {
    let client = &world.client;
    let keys = pick_keys(world, mode, rng).await;
    let with_content = |key: &Key| (*key, world.random_content(*key, rng));
    let contents = Vec::from_iter(keys.iter().map(with_content));

    let snapshot = world.snapshot().await;
    let began = snapshot.requested;
    let transaction = Transaction {
        client,
        mode,
        start_ts: snapshot.ts,
        mutations: contents.iter().map(|pair| mutation(client, pair)).collect(),
    };
    let status = match transaction.try_commit().await {
        Ok(commit_ts) => TxnStatus::Committed(commit_ts),
        Err(Failed) => transaction.decide().await,
    };

    if matches!(status, TxnStatus::Committed(_)) && rng.random_ratio(1, 40) {
        drop(snapshot);
        random_pause(ABANDON_MAX, rng).await;
    }
    transaction.finish(status).await;

    let result = match status {
        TxnStatus::Committed(commit_ts) => {
            world.note_write(mode, keys.into_iter(), began);
            Ok(commit_ts)
        }
        TxnStatus::RolledBack => Err(Outcome::Rejected),
    };
    let write = world
        .transaction_write(mode, began, transaction.start_ts, result, contents)
        .await;
    world.history.lock().writes.push(write);
}

async fn pick_keys(world: &World, mode: Operation, rng: &mut StdRng) -> BTreeSet<Key> {
    if mode != Operation::OnePhaseCommit {
        return world.random_keys(KEYS_MAX, rng);
    }

    let count = rng.random_range(1..=KEYS_MAX);
    let table = world.client.layout.random_table(KeyMode::Txn, rng);
    let (_, in_one_region) = world.client.first_region(&table.random_span(rng)).await;
    in_one_region.keys().take(count).collect()
}

fn mutation(client: &Client, (key, content): &(Key, Content)) -> Mutation {
    let key = client.layout.key(*key);

    match content {
        Content::Put(value) => requests::put(key, client.layout.value(*value)),
        _ => requests::mutation(Op::Del, key),
    }
}

impl Transaction<'_> {
    fn primary(&self) -> &[u8] {
        self.mutations[0].get_key()
    }

    fn keys(&self) -> Vec<Vec<u8>> {
        let keys = self.mutations.iter().map(|mutation| mutation.key.clone());
        keys.collect()
    }

    /// Runs the transaction up to its commit point, and returns its commit timestamp.
    async fn try_commit(&self) -> Result<u64, Failed> {
        match self.mode {
            Operation::OnePhaseCommit => return self.commit_in_one_phase().await,
            Operation::AsyncCommit => return self.commit_async().await,
            Operation::Pipelined => self.flush().await?,
            Operation::Pessimistic => self.lock_and_prewrite().await?,
            _ => drop(self.prewrite_each(&self.prewrite_request()).await?),
        }
        self.commit_primary().await
    }

    /// Returns the prewrite of all keys.
    fn prewrite_request(&self) -> PrewriteRequest {
        let mut request = requests::prewrite(self.mutations.clone(), self.start_ts);
        request.set_lock_ttl(LOCK_TTL_MS);
        request.set_txn_size(self.mutations.len() as u64);
        request
    }

    /// Prewrites one key after the other, and returns the `min_commit_ts` of each.
    async fn prewrite_each(&self, template: &PrewriteRequest) -> Result<Vec<u64>, Failed> {
        let mut min_commit_timestamps = Vec::new();
        for mutation in &self.mutations {
            let mut request = template.clone();
            request.set_mutations(vec![mutation.clone()].into());
            if mutation.key != self.primary() {
                request.clear_secondaries();
            }

            let response = call(self.client, &mutation.key, request).await;
            self.check(response.get_errors()).await?;
            min_commit_timestamps.push(response.min_commit_ts);
        }
        Ok(min_commit_timestamps)
    }

    async fn commit_in_one_phase(&self) -> Result<u64, Failed> {
        let mut request = self.prewrite_request();
        request.set_try_one_pc(true);
        request.set_min_commit_ts(self.client.timestamp().await + 1);

        // One attempt only, because a split can separate the keys.
        let primary = memcomparable(self.primary());
        let route = self.client.cached_route(&primary).ok_or(Failed)?;
        let response = self.client.send_to_leader(&route, request).await;
        let response = response.map_err(|_| Failed)?;
        self.check(response.get_errors()).await?;

        match response.one_pc_commit_ts {
            0 => self.commit_primary().await,
            commit_ts => Ok(commit_ts),
        }
    }

    async fn commit_async(&self) -> Result<u64, Failed> {
        let mut request = self.prewrite_request();
        request.set_use_async_commit(true);
        request.set_secondaries(self.keys()[1..].into());
        request.set_min_commit_ts(self.client.timestamp().await + 1);

        // A store responds with 0 if it has fallen back to two phases.
        let min_commit_timestamps = self.prewrite_each(&request).await?;
        match min_commit_timestamps.contains(&0) {
            true => self.commit_primary().await,
            false => min_commit_timestamps.into_iter().max().ok_or(Failed),
        }
    }

    async fn lock_and_prewrite(&self) -> Result<(), Failed> {
        let for_update_ts = self.client.timestamp().await;
        for key in self.keys() {
            let mut request = requests::pessimistic_lock([&key], self.start_ts, for_update_ts);
            request.set_primary_lock(self.primary().to_vec());
            request.set_lock_ttl(LOCK_TTL_MS);
            request.set_wait_timeout(LOCK_WAIT_MS);

            let response = call(self.client, &key, request).await;
            self.check(response.get_errors()).await?;
        }
        self.heartbeat().await;

        let mut request = self.prewrite_request();
        request.set_for_update_ts(for_update_ts);
        request.set_pessimistic_actions(vec![
            PrewriteRequest_PessimisticAction::DO_PESSIMISTIC_CHECK,
        ]);
        self.prewrite_each(&request).await.map(drop)
    }

    /// Flushes a deletion of every key, and then overwrites it in the next generation.
    async fn flush(&self) -> Result<(), Failed> {
        for generation in [1, 2] {
            for mutation in &self.mutations {
                let mut mutation = mutation.clone();
                if generation == 1 {
                    mutation.set_op(Op::Del);
                    mutation.clear_value();
                }
                let key = mutation.key.clone();

                let mut request = FlushRequest::default();
                request.mut_mutations().push(mutation);
                request.set_primary_key(self.primary().to_vec());
                request.set_start_ts(self.start_ts);
                request.set_min_commit_ts(self.start_ts + 1);
                request.set_generation(generation);
                request.set_lock_ttl(LOCK_TTL_MS);

                let response = call(self.client, &key, request).await;
                self.check(response.get_errors()).await?;
            }
            self.heartbeat().await;
        }
        Ok(())
    }

    async fn heartbeat(&self) {
        let request = requests::heartbeat(self.primary(), self.start_ts, 2 * LOCK_TTL_MS);
        call(self.client, self.primary(), request).await;
    }

    /// Fails on a key error, after an attempt to resolve the lock that it names.
    async fn check(&self, errors: &[KeyError]) -> Result<(), Failed> {
        let Some(error) = errors.first() else {
            return Ok(());
        };
        if error.has_locked() {
            locks::resolve(self.client, error.get_locked()).await;
        }
        Err(Failed)
    }

    async fn commit_primary(&self) -> Result<u64, Failed> {
        let commit_ts = self.client.timestamp().await;
        self.commit_key(self.primary(), commit_ts).await?;
        Ok(commit_ts)
    }

    async fn commit_key(&self, key: &[u8], commit_ts: u64) -> Result<(), Failed> {
        let request = requests::commit([key], self.start_ts, commit_ts);

        match call(self.client, key, request).await.has_error() {
            true => Err(Failed),
            false => Ok(()),
        }
    }

    /// Rolls the transaction back unless it has passed its commit point.
    async fn decide(&self) -> TxnStatus {
        if self.mode == Operation::AsyncCommit {
            let status = locks::async_commit_status(self.client, self.start_ts, &self.keys()).await;
            if let Some(status) = status {
                return status;
            }
        }

        // Without `current_ts`, the store rolls the primary back whatever its TTL.
        let mut request = CleanupRequest::default();
        request.set_key(self.primary().to_vec());
        request.set_start_version(self.start_ts);
        loop {
            let response = call(self.client, self.primary(), request.clone()).await;
            match response.commit_version {
                0 if response.has_error() => {
                    let error = format!("{:?}", response.get_error());
                    self.client.note_failure("KvCleanup", error);
                    self.client.back_off().await;
                }
                0 => return TxnStatus::RolledBack,
                commit_ts => return TxnStatus::Committed(commit_ts),
            }
        }
    }

    /// Releases the locks. A key error means that a wipe, a flashback or GC has come first.
    async fn finish(&self, status: TxnStatus) {
        for key in self.keys() {
            match (status, self.mode) {
                (_, Operation::Pipelined) => {
                    locks::resolve_region(self.client, self.start_ts, status, &key).await;
                }
                (TxnStatus::Committed(commit_ts), _) => {
                    let _ = self.commit_key(&key, commit_ts).await;
                }
                (TxnStatus::RolledBack, mode) => {
                    if mode == Operation::Pessimistic {
                        locks::roll_back_pessimistic(self.client, self.start_ts, &key).await;
                    }

                    let request = requests::rollback([&key], self.start_ts);
                    call(self.client, &key, request).await;
                }
            }
        }
    }
}
