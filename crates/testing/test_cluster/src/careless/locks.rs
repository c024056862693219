//! Many pessimistic transactions on one key.

use anyhow::ensure;
use futures::future::try_join_all;
use kvproto::kvrpcpb::{KeyError, Op, PessimisticLockRequest, PessimisticLockWakeUpMode};
use test_tools::requests;

use super::store::txn_prefix;
use super::target::TIMEOUT;
use super::{KeyKind, Outcome, Region, Target};
use crate::Wait;

const TIMEOUT_MS: u64 = TIMEOUT.as_secs() * 1000;
/// The `wait_timeout` of a request that fails at once if the key is locked.
const NO_WAIT: i64 = -1;
/// A connection carries `server.grpc-concurrent-stream` calls at once. With more waiters, the call
/// that releases the lock would queue behind theirs, in the client.
const WAITERS_PER_CONNECTION: usize = 500;

fn lock_request(key: &[u8], start_ts: u64) -> PessimisticLockRequest {
    let mut request = requests::pessimistic_lock([key], start_ts, start_ts);
    request.set_lock_ttl(TIMEOUT_MS);
    request
}

async fn unlock(region: &Region<'_>, key: &[u8], start_ts: u64) -> anyhow::Result<()> {
    let request = requests::pessimistic_rollback([key], start_ts, start_ts);

    let response = region.call(request).await?;
    ensure!(response.errors.is_empty(), "{:?}", response.errors);
    Ok(())
}

/// The transactions take the lock one after another. They release it at the end, or when the key
/// has as many holders as the store allows, and the next one would have to wait.
pub(super) async fn share_one_key(
    target: &Target,
    name: &str,
    count: usize,
) -> anyhow::Result<Outcome> {
    let key = txn_prefix(target, name);
    let region = Region::of(target, KeyKind::Txn, &key);
    let first_ts = target.timestamps(count).await?;

    let mut holders = Vec::new();
    for start_ts in (first_ts..).take(count) {
        let mut request = lock_request(&key, start_ts);
        request.mutations[0].set_op(Op::SharedPessimisticLock);
        request.set_wait_timeout(NO_WAIT);

        let mut response = region.call(request.clone()).await?;
        if response.errors.iter().any(KeyError::has_locked) {
            for holder_ts in std::mem::take(&mut holders) {
                unlock(&region, &key, holder_ts).await?;
            }
            response = region.call(request).await?;
        }

        ensure!(response.errors.is_empty(), "{:?}", response.errors);
        holders.push(start_ts);
    }

    for holder_ts in holders {
        unlock(&region, &key, holder_ts).await?;
    }
    Ok(Outcome::Served)
}

/// All transactions ask for the lock at once, and each releases it as soon as it has it.
pub(super) async fn wait_for_one_key(
    target: &Target,
    name: &str,
    count: usize,
) -> anyhow::Result<Outcome> {
    let key = txn_prefix(target, name);
    let first_ts = target.timestamps(count).await?;

    // Each of these has a connection of its own, once it knows the leader.
    let mut connections = Vec::new();
    for _ in 0..count.div_ceil(WAITERS_PER_CONNECTION) {
        let region = Region::of(target, KeyKind::Txn, &key);
        region.leader().await?;
        connections.push(region);
    }

    let waiters = (first_ts..)
        .zip(connections.iter().cycle())
        .take(count)
        .map(|(start_ts, region)| Outcome::of(lock_and_unlock(region, &key, start_ts)));
    Ok(Outcome::of_all(try_join_all(waiters).await?))
}

async fn lock_and_unlock(region: &Region<'_>, key: &[u8], start_ts: u64) -> anyhow::Result<()> {
    let mut request = lock_request(key, start_ts);
    request.set_wait_timeout(TIMEOUT_MS as i64);
    // The store hands the lock to the next waiter, instead of waking all of them for a retry.
    request.set_wake_up_mode(PessimisticLockWakeUpMode::WakeUpModeForceLock);

    let mut wait = Wait::up_to(TIMEOUT);
    loop {
        let response = region.call(request.clone()).await?;
        let Some(error) = response.errors.first() else {
            return unlock(region, key, start_ts).await;
        };

        // The store may end a wait early, and a client then waits again.
        let may_retry = error.has_locked() || error.has_conflict();
        ensure!(may_retry && !wait.is_over(), "{error:?}");
        wait.until_next_poll().await;
    }
}
