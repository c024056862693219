//! The loads for 1PC and pessimistic locks.

use std::rc::Rc;

use anyhow::ensure;
use futures::FutureExt as _;
use kvproto::kvrpcpb::PessimisticLockResponse;
use kvproto::tikvpb::TikvClient;

use super::loads::{of, response};
use crate::lab::Load;
use crate::load::{self, check_prewritten};
use crate::random::Random;
use crate::target::{Tikv, key};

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
