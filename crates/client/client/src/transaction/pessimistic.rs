//! The pessimistic locks of a transaction: acquiring them, and releasing them without a commit.

use std::time::Duration;

use kvproto::kvrpcpb::{
    Mutation, Op, PessimisticLockRequest, PessimisticLockResponse, WriteConflict_Reason,
};
use runtime::JoinHandle;
use txn_types::TimeStamp;

use super::primary_lock::PrimaryLock;
use crate::Result;
use crate::attempts::Attempts;

/// With less time left, another lock request could not be answered before the deadline.
const LOCK_WAIT_MIN: Duration = Duration::from_millis(250);

/// The versions of a key that a lock request accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LockAt {
    /// A version above the transaction's snapshot is a conflict.
    Snapshot,
    /// Any version is accepted, and the request returns the value of its only key.
    LatestAndRead,
}

/// Dropping it releases the locks in the background.
pub(super) struct PessimisticLocks {
    primary: PrimaryLock,
    /// Each key that may be locked. A key is added before its request is sent.
    requested: Vec<Vec<u8>>,
    /// The highest `for_update_ts` of any request.
    for_update_ts: TimeStamp,
    /// Set once the primary key is locked.
    heartbeats: Option<JoinHandle<()>>,
}

impl PessimisticLocks {
    pub(super) fn new(primary: PrimaryLock) -> PessimisticLocks {
        PessimisticLocks {
            for_update_ts: primary.start_ts,
            primary,
            requested: Vec::new(),
            heartbeats: None,
        }
    }

    pub(super) fn primary(&self) -> &PrimaryLock {
        &self.primary
    }

    /// Locks sorted keys in that order, so that two such calls cannot deadlock. The first key of
    /// the first call is the primary key. Returns the value for [`LockAt::LatestAndRead`].
    pub(super) async fn acquire(
        &mut self,
        mut keys: &[Vec<u8>],
        lock_at: LockAt,
    ) -> Result<Option<Vec<u8>>> {
        self.requested.extend_from_slice(keys);

        let client = self.primary.client.clone();
        let mut attempts = client.router().attempts();
        let mut value = None;

        while !keys.is_empty() {
            let (mut response, rest) = self.lock_first(keys, lock_at, &mut attempts).await?;
            self.start_heartbeats();

            if response.not_founds.first() != Some(&true) {
                value = response.values.pop();
            }
            attempts.on_progress();
            keys = rest;
        }
        Ok(value)
    }

    /// Locks as many of the first `keys` as fit into one request. Returns the others.
    async fn lock_first<'a>(
        &mut self,
        keys: &'a [Vec<u8>],
        lock_at: LockAt,
        attempts: &mut Attempts<'_>,
    ) -> Result<(PessimisticLockResponse, &'a [Vec<u8>])> {
        let client = self.primary.client.clone();

        loop {
            let for_update_ts = match lock_at {
                LockAt::Snapshot => self.primary.start_ts,
                LockAt::LatestAndRead => client.timestamp().await?,
            };
            self.for_update_ts = self.for_update_ts.max(for_update_ts);

            // The store ends the wait before the deadline, so that the error names the holder.
            let wait_ms = (attempts.time_left() / 2).as_millis().max(1) as i64;
            let request = |keys: &[Vec<u8>]| {
                let mut request = self.request(keys, for_update_ts, lock_at);
                request.set_wait_timeout(wait_ms);
                request
            };
            let (mut response, rest) = client.router().call_first(keys, attempts, request).await?;

            let Some(mut error) = response.errors.pop() else {
                return Ok((response, rest));
            };

            // The store has let the request wait for a while already.
            if let Some(lock) = error.locked.take() {
                let timed_out = client.resolver().timed_out_on(&lock);
                let remaining = client.resolver().resolve(vec![lock], None).await?;

                if !remaining.alive.is_empty() && attempts.time_left() < LOCK_WAIT_MIN {
                    return Err(timed_out);
                }
                attempts.back_off(timed_out).await?;
                continue;
            }

            // A store also ends a wait with a conflict, even if the holder has written nothing.
            let conflict = error.get_conflict();
            let is_acceptable_version = lock_at != LockAt::Snapshot
                || conflict.conflict_commit_ts <= self.primary.start_ts.into_inner();
            let may_lock_again = conflict.get_reason() == WriteConflict_Reason::PessimisticRetry
                && is_acceptable_version;

            let error = self.primary.error_of(&error);
            if !may_lock_again || attempts.time_left().is_zero() {
                return Err(error);
            }
        }
    }

    fn request(
        &self,
        keys: &[Vec<u8>],
        for_update_ts: TimeStamp,
        lock_at: LockAt,
    ) -> PessimisticLockRequest {
        let mutation = |key: &Vec<u8>| {
            let mut mutation = Mutation::default();
            mutation.set_op(Op::PessimisticLock);
            mutation.set_key(key.clone());
            mutation
        };

        let mut request = PessimisticLockRequest::default();
        request.set_mutations(keys.iter().map(mutation).collect());
        request.set_primary_lock(self.primary.key.clone());
        request.set_start_version(self.primary.start_ts.into_inner());
        request.set_for_update_ts(for_update_ts.into_inner());
        request.set_lock_ttl(self.primary.lock_ttl_ms());
        request.set_return_values(lock_at == LockAt::LatestAndRead);

        // With a `min_commit_ts`, readers can push the transaction instead of waiting for it.
        request.set_min_commit_ts(for_update_ts.next().into_inner());

        // A transaction without locks cannot be part of a deadlock, so stores skip the detection.
        request.set_is_first_lock(self.requested.len() == 1);
        request
    }

    fn start_heartbeats(&mut self) {
        if self.heartbeats.is_some() {
            return;
        }

        let primary = self.primary.clone();
        let heartbeats = async move {
            primary.send_heartbeats().await;
        };

        let spawner = &self.primary.client.router().runtime().spawner;
        self.heartbeats = Some(spawner.spawn(heartbeats));
    }

    /// Leaves the locks to the committer. Returns the `for_update_ts` for its prewrites.
    pub(super) fn hand_over(mut self) -> TimeStamp {
        self.requested.clear();
        self.for_update_ts
    }

    pub(super) async fn release(mut self) -> Result<()> {
        // The keys stay listed meanwhile, in case this future is dropped.
        let result = release(self.primary.clone(), self.requested.clone()).await;
        self.requested.clear();
        result
    }
}

impl Drop for PessimisticLocks {
    fn drop(&mut self) {
        if let Some(heartbeats) = &self.heartbeats {
            heartbeats.abort();
        }
        if self.requested.is_empty() {
            return;
        }

        let released = release(self.primary.clone(), std::mem::take(&mut self.requested));
        self.primary.client.in_background(async move {
            // A lock that stays expires with its TTL.
            let _ = released.await;
        });
    }
}

async fn release(primary: PrimaryLock, mut keys: Vec<Vec<u8>>) -> Result<()> {
    keys.sort_unstable();

    let resolver = primary.client.resolver();
    resolver
        .release_pessimistic(primary.start_ts, TimeStamp::max(), &keys)
        .await
}
