//! The named loads that scenarios compare.

use std::rc::Rc;
use std::sync::Arc;

use futures::future::{Either, ready};
use futures::{Future, FutureExt as _, TryFutureExt as _};
use grpcio::{Client, ClientUnaryReceiver};
use kvproto::tikvpb::TikvClient;

use crate::lab::Load;
use crate::load::{self, Batched};
use crate::target::{Keyspace, Rocks, Tikv, key};

/// Returns the response of a call, or the error from sending it.
pub(crate) fn response<T: Send + Unpin + 'static>(
    sent: grpcio::Result<ClientUnaryReceiver<T>>,
) -> impl Future<Output = anyhow::Result<T>> + Send + 'static {
    match sent {
        Ok(receiver) => Either::Left(receiver.map_err(anyhow::Error::from)),
        Err(error) => Either::Right(ready(Err(anyhow::Error::from(error)))),
    }
}

/// The stub of worker `number`.
pub(crate) fn of<C>(stubs: &[C], number: usize) -> &C {
    &stubs[number % stubs.len()]
}

pub(crate) fn raw_get(tikv: &Rc<Tikv>, in_flight: usize) -> Load<'static> {
    let tikv = tikv.clone();
    Load::new(format!("RawGet, {in_flight} in flight"), move |timing| {
        let stubs = tikv.connections.stubs(TikvClient::new);
        let keyspace = tikv.keyspace.clone();
        let op = move |number, random: &mut _| {
            let sent = of(&stubs, number).raw_get_async(&keyspace.raw_get(random));
            response(sent).map(|response| load::check_raw_get(&response?))
        };
        load::closed_loop(&tikv.connections, in_flight, timing, Some(tikv.pid()), op)
    })
}

pub(crate) fn kv_get(tikv: &Rc<Tikv>, in_flight: usize) -> Load<'static> {
    let tikv = tikv.clone();
    Load::new(format!("KvGet, {in_flight} in flight"), move |timing| {
        let stubs = tikv.connections.stubs(TikvClient::new);
        let keyspace = tikv.keyspace.clone();
        let op = move |number, random: &mut _| {
            let sent = of(&stubs, number).kv_get_async(&keyspace.kv_get(random));
            response(sent).map(|response| load::check_kv_get(&response?))
        };
        load::closed_loop(&tikv.connections, in_flight, timing, Some(tikv.pid()), op)
    })
}

pub(crate) fn batched(tikv: &Rc<Tikv>, in_flight: usize, kind: Batched) -> Load<'static> {
    let tikv = tikv.clone();
    let name = match kind {
        Batched::RawGet => "RawGet",
        Batched::KvGet => "KvGet",
        Batched::RawPut => "RawPut",
    };
    let name = format!("{name} in BatchCommands, {in_flight} in flight");
    Load::new(name, move |timing| {
        let server = Some(tikv.pid());
        load::batched(
            &tikv.connections,
            in_flight,
            timing,
            server,
            &tikv.keyspace,
            kind,
        )
    })
}

pub(crate) fn kv_scan(tikv: &Rc<Tikv>, in_flight: usize) -> Load<'static> {
    let tikv = tikv.clone();
    Load::new(format!("KvScan, {in_flight} in flight"), move |timing| {
        let clients = tikv.connections.stubs(Client::new);
        let keyspace = tikv.keyspace.clone();
        let op = move |number, random: &mut _| {
            let sent = load::scan_rows(of(&clients, number), &keyspace.kv_scan(random));
            response(sent).map(|response| response?.into_count())
        };
        load::closed_loop(&tikv.connections, in_flight, timing, Some(tikv.pid()), op)
    })
}

pub(crate) fn raw_put(tikv: &Rc<Tikv>, in_flight: usize) -> Load<'static> {
    let tikv = tikv.clone();
    Load::new(format!("RawPut, {in_flight} in flight"), move |timing| {
        let stubs = tikv.connections.stubs(TikvClient::new);
        let keyspace = tikv.keyspace.clone();
        let op = move |number, random: &mut _| {
            let sent = of(&stubs, number).raw_put_async(&keyspace.raw_put(random));
            response(sent).map(|response| load::check_raw_put(&response?))
        };
        load::closed_loop(&tikv.connections, in_flight, timing, Some(tikv.pid()), op)
    })
}

/// A transaction on `keys` in two phases, each of which is one request.
pub(crate) async fn transaction(
    stubs: Arc<Vec<TikvClient>>,
    number: usize,
    keyspace: Keyspace,
    keys: Vec<Vec<u8>>,
) -> anyhow::Result<u64> {
    let client = of(&stubs, number);
    let start_ts = keyspace.timestamp();
    let prewrite = keyspace.prewrite(keys.clone(), start_ts);
    load::check_prewritten(&response(client.kv_prewrite_async(&prewrite)).await?)?;
    let commit = keyspace.commit(keys, start_ts, keyspace.timestamp());
    load::check_committed(&response(client.kv_commit_async(&commit)).await?)
}

pub(crate) fn txn(tikv: &Rc<Tikv>, in_flight: usize) -> Load<'static> {
    let tikv = tikv.clone();
    let name = format!("prewrite and commit, {in_flight} in flight");
    Load::new(name, move |timing| {
        let stubs = tikv.connections.stubs(TikvClient::new);
        let keyspace = tikv.keyspace.clone();
        let op = move |number, random: &mut crate::random::Random| {
            // The key is unique, so there are no conflicts.
            let key = key(b'w', random.next());
            transaction(stubs.clone(), number, keyspace.clone(), vec![key])
        };
        load::closed_loop(&tikv.connections, in_flight, timing, Some(tikv.pid()), op)
    })
}

pub(crate) fn timestamps(tikv: &Rc<Tikv>, streams: usize, batch: u32) -> Load<'static> {
    let tikv = tikv.clone();
    let name = format!("Tso, {streams} streams, {batch} per request");
    Load::new(name, move |timing| {
        let server = Some(tikv.pid());
        load::timestamps(&tikv.pd, streams, batch, timing, server, tikv.cluster_id)
    })
}

pub(crate) fn rocks_scan(rocks: &Arc<Rocks>, threads: usize) -> Load<'static> {
    let rocks = rocks.clone();
    let name = format!("RocksDB iterator, {threads} threads");
    Load::new(name, move |timing| {
        let rocks = rocks.clone();
        load::threads(threads, timing, move |_, random| rocks.scan(random))
    })
}
