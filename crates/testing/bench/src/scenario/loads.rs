//! The named loads that scenarios compare.

use std::rc::Rc;

use anyhow::ensure;
use futures::future::{Either, ready};
use futures::{Future, FutureExt as _, TryFutureExt as _};
use grpcio::ClientUnaryReceiver;
use kvproto::kvrpcpb::PessimisticLockResponse;
use kvproto::tikvpb::TikvClient;

use crate::lab::Load;
use crate::load::{self, Batched};
use crate::random::Random;
use crate::target::{Keyspace, Tikv, key};

/// Returns the response of a call, or the error from sending it.
pub(crate) fn response<T: Send + Unpin + 'static>(
    sent: grpcio::Result<ClientUnaryReceiver<T>>,
) -> impl Future<Output = anyhow::Result<T>> + Send + 'static {
    match sent {
        Ok(receiver) => Either::Left(receiver.map_err(anyhow::Error::from)),
        Err(error) => Either::Right(ready(Err(anyhow::Error::from(error)))),
    }
}

/// Returns a closed loop without a cleanup. `op` gets the stub of its worker.
pub(crate) fn closed<Op, Fut>(
    tikv: &Rc<Tikv>,
    name: String,
    in_flight: usize,
    op: Op,
) -> Load<'static>
where
    Op: Fn(&TikvClient, &Keyspace, &mut Random) -> Fut + Clone + Send + Sync + 'static,
    Fut: Future<Output = anyhow::Result<u64>> + Send,
{
    let tikv = tikv.clone();

    Load::new(name, move |timing| {
        let stubs = tikv.connections.stubs();
        let keyspace = tikv.keyspace.clone();
        let op = op.clone();

        let on_stub = move |number: usize, random: &mut Random| {
            let items = op(&stubs[number % stubs.len()], &keyspace, random);
            async { Ok((items.await?, ready(()))) }
        };
        let server = Some(tikv.pid());
        load::closed_loop(&tikv.connections, in_flight, timing, server, on_stub)
    })
}

pub(crate) fn raw_get(tikv: &Rc<Tikv>, in_flight: usize) -> Load<'static> {
    let name = format!("RawGet, {in_flight} in flight");

    closed(tikv, name, in_flight, |client, keyspace, random| {
        let sent = client.raw_get_async(&keyspace.raw_get(random));
        response(sent).map(|response| load::check_raw_get(&response?))
    })
}

pub(crate) fn kv_get(tikv: &Rc<Tikv>, in_flight: usize) -> Load<'static> {
    let name = format!("KvGet, {in_flight} in flight");

    closed(tikv, name, in_flight, |client, keyspace, random| {
        let sent = client.kv_get_async(&keyspace.kv_get(random));
        response(sent).map(|response| load::check_kv_get(&response?))
    })
}

pub(crate) fn batched(tikv: &Rc<Tikv>, in_flight: usize, kind: Batched) -> Load<'static> {
    let tikv = tikv.clone();
    let name = format!("{kind:?} in BatchCommands, {in_flight} in flight");

    Load::new(name, move |timing| {
        let connections = &tikv.connections;
        let server = Some(tikv.pid());
        load::batched(connections, in_flight, timing, server, &tikv.keyspace, kind)
    })
}

pub(crate) fn kv_scan(tikv: &Rc<Tikv>, in_flight: usize) -> Load<'static> {
    let name = format!("KvScan, {in_flight} in flight");

    closed(tikv, name, in_flight, |stub, keyspace, random| {
        let sent = load::scan_rows(&stub.client, &keyspace.kv_scan(random));
        response(sent).map(|response| response?.into_count())
    })
}

pub(crate) fn raw_put(tikv: &Rc<Tikv>, in_flight: usize) -> Load<'static> {
    let name = format!("RawPut, {in_flight} in flight");

    closed(tikv, name, in_flight, |client, keyspace, random| {
        let sent = client.raw_put_async(&keyspace.raw_put(random));
        response(sent).map(|response| load::check_raw_put(&response?))
    })
}

/// A transaction on `keys` in two phases, each of which is one request.
pub(crate) async fn transaction(
    client: TikvClient,
    keyspace: Keyspace,
    keys: Vec<Vec<u8>>,
) -> anyhow::Result<u64> {
    let start_ts = keyspace.timestamp();
    let prewrite = keyspace.prewrite(keys.clone(), start_ts);
    load::check_prewritten(&response(client.kv_prewrite_async(&prewrite)).await?)?;

    let commit = keyspace.commit(keys, start_ts, keyspace.timestamp());
    load::check_committed(&response(client.kv_commit_async(&commit)).await?)
}

pub(crate) fn txn(tikv: &Rc<Tikv>, in_flight: usize) -> Load<'static> {
    let name = format!("prewrite and commit, {in_flight} in flight");

    closed(tikv, name, in_flight, |client, keyspace, random| {
        // The key is unique, so there are no conflicts.
        let key = key(b'w', random.next());
        transaction(client.clone(), keyspace.clone(), vec![key])
    })
}

pub(crate) fn one_phase(tikv: &Rc<Tikv>, in_flight: usize) -> Load<'static> {
    let name = format!("one phase, {in_flight} in flight");

    closed(tikv, name, in_flight, |client, keyspace, random| {
        let request = keyspace.one_phase(key(b'o', random.next()));

        response(client.kv_prewrite_async(&request)).map(|response| {
            let response = response?;
            load::check_prewritten(&response)?;

            let used_one_pc = response.get_one_pc_commit_ts() > 0;
            ensure!(used_one_pc, "the transaction did not use 1PC");
            Ok(1)
        })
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
        let client = tikv.client();
        let keyspace = tikv.keyspace.clone();
        let op = move |_, random: &mut Random| {
            let client = client.clone();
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
        load::closed_loop(&tikv.connections, 1, timing, Some(tikv.pid()), op)
    })
}

pub(crate) fn timestamps(tikv: &Rc<Tikv>, streams: usize, batch: u32) -> Load<'static> {
    let tikv = tikv.clone();
    let name = format!("Tso, {streams} streams, {batch} per request");

    Load::new(name, move |timing| {
        load::timestamps(&tikv.pd, streams, batch, timing, tikv.pid())
    })
}
