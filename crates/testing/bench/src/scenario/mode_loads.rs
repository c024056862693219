//! The loads for 1PC, async commit, pessimistic locks and rollbacks.

use std::rc::Rc;
use std::sync::Arc;

use anyhow::{bail, ensure};
use futures::FutureExt as _;
use futures::executor::block_on;
use kvproto::etcdserverpb::KvClient;
use kvproto::kvrpcpb::{PessimisticLockRequest, PessimisticLockResponse};
use kvproto::tikvpb::TikvClient;

use super::loads::{of, response};
use crate::client::Connections;
use crate::lab::Load;
use crate::load::{self, check_committed, check_kv_get, check_prewritten};
use crate::random::Random;
use crate::target::{Etcd, Keyspace, Tikv, etcd_get, etcd_set_unchanged, key};

/// The lock wait timeout for the hot key.
const WAIT_MS: i64 = 10_000;
/// The hot key. It is in the same region as all other keys.
const COUNTER: &[u8] = b"sh00000000000000";

pub(crate) fn one_phase(tikv: &Rc<Tikv>, in_flight: usize) -> Load<'static> {
    let tikv = tikv.clone();
    let name = format!("one phase, {in_flight} in flight");
    Load::new(name, move |timing| {
        let stubs = tikv.connections.stubs(TikvClient::new);
        let keyspace = tikv.keyspace.clone();
        let op = move |number, random: &mut Random| {
            let request = keyspace.one_phase(key(b'o', random.next()));
            let sent = of(&stubs, number).kv_prewrite_async(&request);
            response(sent).map(|response| {
                let response = response?;
                check_prewritten(&response)?;
                ensure!(
                    response.get_one_pc_commit_ts() > 0,
                    "the transaction did not use 1PC"
                );
                Ok(1)
            })
        };
        load::closed_loop(&tikv.connections, in_flight, timing, Some(tikv.pid()), op)
    })
}

/// Returns adjacent keys that no other transaction uses.
pub(crate) fn some_keys(random: &mut Random, count: u64) -> Vec<Vec<u8>> {
    let first = random.next();
    (0..count)
        .map(|number| key(b'a', first.wrapping_add(number)))
        .collect()
}

/// Commits in the background, as clients do for commits that they need not wait for.
fn commit_behind(
    connections: &Connections,
    number: usize,
    client: &TikvClient,
    request: kvproto::kvrpcpb::CommitRequest,
) {
    if let Ok(sent) = client.kv_commit_async(&request) {
        connections.spawn(number, sent.map(drop));
    }
}

pub(crate) fn async_commit(tikv: &Rc<Tikv>, keys: u64) -> Load<'static> {
    let tikv = tikv.clone();
    let name = format!("async commit of {keys} keys, 1 in flight");
    Load::new(name, move |timing| {
        let stubs = tikv.connections.stubs(TikvClient::new);
        let (keyspace, connections) = (tikv.keyspace.clone(), tikv.connections.clone());
        let op = move |number, random: &mut Random| {
            let keys = some_keys(random, keys);
            let start_ts = keyspace.timestamp();
            let sent = of(&stubs, number)
                .kv_prewrite_async(&keyspace.async_commit(keys.clone(), start_ts));
            let (stubs, keyspace) = (stubs.clone(), keyspace.clone());
            let connections = connections.clone();
            response(sent).map(move |response| {
                let response = response?;
                check_prewritten(&response)?;
                let commit_ts = response.get_min_commit_ts();
                ensure!(commit_ts > 0, "the transaction did not use async commit");
                let commit = keyspace.commit(keys, start_ts, commit_ts);
                commit_behind(&connections, number, of(&stubs, number), commit);
                Ok(1)
            })
        };
        load::closed_loop(&tikv.connections, 1, timing, Some(tikv.pid()), op)
    })
}

pub(crate) fn two_phases(tikv: &Rc<Tikv>, keys: u64) -> Load<'static> {
    let tikv = tikv.clone();
    let name = format!("two phases of {keys} keys, 1 in flight");
    Load::new(name, move |timing| {
        let stubs = tikv.connections.stubs(TikvClient::new);
        let (keyspace, connections) = (tikv.keyspace.clone(), tikv.connections.clone());
        let op = move |number, random: &mut Random| {
            let keys = some_keys(random, keys);
            let (stubs, keyspace) = (stubs.clone(), keyspace.clone());
            let connections = connections.clone();
            async move {
                let client = of(&stubs, number);
                let start_ts = keyspace.timestamp();
                let prewrite = keyspace.prewrite(keys.clone(), start_ts);
                check_prewritten(&response(client.kv_prewrite_async(&prewrite)).await?)?;
                let commit_ts = keyspace.timestamp();
                let (primary, secondaries) = keys.split_at(1);
                let commit = keyspace.commit(primary.to_vec(), start_ts, commit_ts);
                check_committed(&response(client.kv_commit_async(&commit)).await?)?;
                let rest = keyspace.commit(secondaries.to_vec(), start_ts, commit_ts);
                commit_behind(&connections, number, client, rest);
                Ok(1)
            }
        };
        load::closed_loop(&tikv.connections, 1, timing, Some(tikv.pid()), op)
    })
}

fn check_locked(response: &PessimisticLockResponse) -> anyhow::Result<()> {
    let rejected = response.has_region_error() || !response.get_errors().is_empty();
    ensure!(!rejected, "KvPessimisticLock: {response:?}");
    Ok(())
}

pub(crate) fn pessimistic_lock(tikv: &Rc<Tikv>) -> Load<'static> {
    let tikv = tikv.clone();
    Load::new("KvPessimisticLock, 1 in flight", move |timing| {
        let stubs = tikv.connections.stubs(TikvClient::new);
        let keyspace = tikv.keyspace.clone();
        let op = move |number, random: &mut Random| {
            let client = of(&stubs, number).clone();
            let keyspace = keyspace.clone();
            let lock =
                keyspace.pessimistic_lock(keyspace.any_key(random), keyspace.timestamp(), -1);
            async move {
                check_locked(&response(client.kv_pessimistic_lock_async(&lock)).await?)?;
                let rollback = keyspace.pessimistic_rollback(&lock);
                let given_up = async move {
                    // A leftover lock would fail the next request on that key.
                    let _ = response(client.kv_pessimistic_rollback_async(&rollback)).await;
                };
                Ok((1, given_up))
            }
        };
        load::closed_loop_with_rest(&tikv.connections, 1, timing, Some(tikv.pid()), op)
    })
}

/// Returns the counter value plus one.
fn incremented(value: &[u8]) -> anyhow::Result<Vec<u8>> {
    let before: u64 = match value {
        b"" => 0,
        value => std::str::from_utf8(value)?.parse()?,
    };
    Ok((before + 1).to_string().into_bytes())
}

/// Locks the counter, retrying on write conflicts. Returns the lock request and the value.
async fn lock_counter(
    client: &TikvClient,
    keyspace: &Keyspace,
) -> anyhow::Result<(PessimisticLockRequest, Vec<u8>)> {
    let start_ts = keyspace.timestamp();
    loop {
        let lock = keyspace.pessimistic_lock(COUNTER.to_vec(), start_ts, WAIT_MS);
        let mut locked = response(client.kv_pessimistic_lock_async(&lock)).await?;
        let conflict = locked.get_errors().iter().any(|error| error.has_conflict());
        if conflict {
            continue;
        }
        check_locked(&locked)?;
        let value = locked.take_values().into_iter().next().unwrap_or_default();
        return Ok((lock, value));
    }
}

pub(crate) fn increments(tikv: &Rc<Tikv>, clients: usize) -> Load<'static> {
    let tikv = tikv.clone();
    let name = format!("{clients} clients that lock and increment one key");
    Load::new(name, move |timing| {
        let stubs = tikv.connections.stubs(TikvClient::new);
        let keyspace = tikv.keyspace.clone();
        let tso = tikv.tso.clone();
        let op = move |number, _: &mut Random| {
            let client = of(&stubs, number).clone();
            let keyspace = keyspace.clone();
            let tso = tso.clone();

            async move {
                let (lock, value) = lock_counter(&client, &keyspace).await?;
                let set = keyspace.set_locked(&lock, incremented(&value)?);
                let set = response(client.kv_prewrite_async(&set)).await?;
                check_prewritten(&set)?;
                ensure!(
                    set.get_one_pc_commit_ts() > 0,
                    "the transaction did not use 1PC"
                );
                keyspace
                    .advance_past(set.get_one_pc_commit_ts(), &tso)
                    .await?;
                Ok(1)
            }
        };
        load::closed_loop(&tikv.connections, clients, timing, Some(tikv.pid()), op)
    })
}

pub(crate) fn etcd_increments(etcd: &Rc<Etcd>, clients: usize) -> Load<'static> {
    let etcd = etcd.clone();
    let name = format!("{clients} clients of etcd that compare and swap one key");
    Load::new(name, move |timing| {
        let stubs: Arc<Vec<KvClient>> = etcd.connections.stubs(KvClient::new);
        let op = move |number, _: &mut Random| {
            let client = of(&stubs, number).clone();
            async move {
                loop {
                    let found = response(client.range_async(&etcd_get(COUNTER))).await?;
                    let (revision, value) = match found.get_kvs() {
                        [pair] => (pair.get_mod_revision(), pair.get_value()),
                        _ => (0, &b""[..]),
                    };
                    let swap = etcd_set_unchanged(COUNTER, revision, incremented(value)?);
                    let swapped = response(client.txn_async(&swap)).await?;
                    if swapped.get_succeeded() {
                        return Ok(1);
                    }
                }
            }
        };
        load::closed_loop(&etcd.connections, clients, timing, Some(etcd.pid()), op)
    })
}

/// The role of a key in the transactions that were rolled back on it.
#[derive(Clone, Copy)]
pub(crate) enum RolledBack {
    /// A secondary key: a later rollback record can replace the earlier one.
    Secondary,
    /// The primary key, which determines the transaction status.
    Primary,
}

impl RolledBack {
    pub(crate) fn word(self) -> &'static str {
        match self {
            RolledBack::Secondary => "secondary",
            RolledBack::Primary => "primary",
        }
    }
}

/// Writes two keys, and rolls `count` transactions back on the first.
pub(crate) fn prepare_rolled_back(
    tikv: &Tikv,
    how: RolledBack,
    count: u64,
) -> anyhow::Result<(Vec<u8>, Vec<u8>)> {
    let client = TikvClient::new(tikv.connections.channel(0));
    let keyspace = &tikv.keyspace;
    let crowded = [b"s-crowded-", how.word().as_bytes()].concat();
    let plain = [b"s-plain-", how.word().as_bytes()].concat();
    for key in [&crowded, &plain] {
        let response = client.kv_prewrite(&keyspace.one_phase(key.clone()))?;
        check_prewritten(&response)?;
        block_on(keyspace.advance_past(response.get_one_pc_commit_ts(), &tikv.tso))?;
    }
    for _ in 0..count {
        let start_ts = keyspace.timestamp();
        let rejected = match how {
            RolledBack::Secondary => {
                let request = keyspace.rollback(crowded.clone(), start_ts);
                let response = client.kv_batch_rollback(&request)?;
                response.has_region_error() || response.has_error()
            }
            RolledBack::Primary => {
                let response = client.kv_cleanup(&keyspace.cleanup(crowded.clone(), start_ts))?;
                response.has_region_error() || response.has_error()
            }
        };
        if rejected {
            bail!("a rollback was rejected");
        }
    }
    Ok((crowded, plain))
}

pub(crate) fn get_one(tikv: &Rc<Tikv>, key: &[u8], what: &str) -> Load<'static> {
    let (tikv, key) = (tikv.clone(), key.to_vec());
    let name = format!("KvGet of one key, rolled back: {what}, 1 in flight");
    Load::new(name, move |timing| {
        let stubs = tikv.connections.stubs(TikvClient::new);
        let (keyspace, key) = (tikv.keyspace.clone(), key.clone());
        let op = move |number, _: &mut Random| {
            let sent = of(&stubs, number).kv_get_async(&keyspace.get_latest(key.clone()));
            response(sent).map(|response| check_kv_get(&response?))
        };
        load::closed_loop(&tikv.connections, 1, timing, Some(tikv.pid()), op)
    })
}
