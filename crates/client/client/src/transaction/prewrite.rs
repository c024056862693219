//! The prewrite phase of a commit: its batches, their retries, and the locks that they meet.
//! [`super::commit`] draws the conclusions.

use std::sync::atomic::Ordering;
use std::time::Duration;

use kvproto::kvrpcpb::{
    KeyError, LockInfo, Mutation, PrewriteRequest,
    PrewriteRequest_PessimisticAction as PessimisticAction, PrewriteResponse,
};
use txn_types::TimeStamp;

use super::commit::Committer;
use crate::attempts::{Attempts, InDoubt};
use crate::batches::concurrently;
use crate::lock_resolver::is_pessimistic;
use crate::{Error, Result};

/// How long a prewrite waits for a pessimistic lock. Its holder may in turn wait for a key that
/// this transaction has prewritten, and the deadlock detector does not see prewrites.
const PESSIMISTIC_LOCK_WAIT_MAX: Duration = Duration::from_secs(1);

/// The texts of `KeyError.abort` with which a store rejects a prewrite before it writes. Any other
/// text may be an IO error in the middle of the write.
const ABORTS_BEFORE_THE_WRITE: [&str; 7] = [
    security::REJECTION_WORDS,
    "KeyTooLarge",
    "Api version in request does not match",
    "Key mode mismatch",
    "PessimisticLockNotFound",
    "PessimisticLockRolledBack",
    "below the safe point",
];

/// The state of a transaction, or of one batch, after its prewrites.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Prewritten {
    /// 1PC has committed all keys at this timestamp.
    Committed(TimeStamp),
    /// The locks are those of an async commit, at this timestamp or above.
    AsyncLocked(TimeStamp),
    /// The locks wait for the commit of the primary key.
    Locked,
}

impl Prewritten {
    fn of(request_was_async: bool, response: &PrewriteResponse) -> Prewritten {
        if response.one_pc_commit_ts > 0 {
            Prewritten::Committed(response.one_pc_commit_ts.into())
        } else if request_was_async && response.min_commit_ts > 0 {
            Prewritten::AsyncLocked(response.min_commit_ts.into())
        } else {
            Prewritten::Locked
        }
    }

    /// Combines two batches. One lock of 2PC makes the whole transaction fall back to it.
    fn and(self, other: Prewritten) -> Prewritten {
        match (self, other) {
            (Prewritten::AsyncLocked(one), Prewritten::AsyncLocked(other)) => {
                Prewritten::AsyncLocked(one.max(other))
            }
            _ => Prewritten::Locked,
        }
    }
}

impl Committer {
    pub(super) async fn prewrite_all(&self) -> Result<Prewritten> {
        let batches = self.router().batches(&self.mutations).await?;
        let tries_one_phase = self.options.allows_one_phase_commit && batches.len() == 1;

        // Stores choose the commit timestamp of 1PC and async commit. With a new timestamp as its
        // lower bound, it is above that of every transaction which has committed before this call.
        // One that is ordered by its start needs that only for those before its start.
        let may_commit_in_prewrite = tries_one_phase || self.uses_async_commit;
        let needs_new_timestamp = may_commit_in_prewrite && !self.options.is_ordered_by_start;

        let below_commit_ts = match needs_new_timestamp {
            true => self.router().timestamp().await?,
            false => self.for_update_ts.unwrap_or(self.primary.start_ts),
        };

        if may_commit_in_prewrite {
            self.may_be_committed.store(true, Ordering::Relaxed);
        }
        if batches.len() > 1 {
            self.may_have_locks.store(true, Ordering::Relaxed);
        }

        let mut tasks = Vec::new();
        for batch in batches {
            tasks.push(self.prewrite_batch(batch, below_commit_ts.next(), tries_one_phase));
        }

        let states = concurrently(tasks).await?.into_iter().flatten();
        Ok(states.reduce(Prewritten::and).unwrap_or(Prewritten::Locked))
    }

    /// Prewrites one batch, and records what its failure proves.
    async fn prewrite_batch(
        &self,
        mutations: &[Mutation],
        min_commit_ts: TimeStamp,
        tries_one_phase: bool,
    ) -> Result<Vec<Prewritten>> {
        let in_doubt = InDoubt::default();
        let attempts = self.router().attempts().counted_in(&in_doubt);

        let parts = self.prewrite_parts(mutations, min_commit_ts, tries_one_phase, attempts);
        let result = parts.await;

        if in_doubt.any() {
            self.may_have_locks.store(true, Ordering::Relaxed);
        } else if result.is_err() {
            // A key of this batch will never be locked, whatever the other batches have done.
            self.may_be_committed.store(false, Ordering::Relaxed);
        }
        result
    }

    /// Returns the state of each request. A batch takes several if its region has split.
    async fn prewrite_parts(
        &self,
        mut mutations: &[Mutation],
        min_commit_ts: TimeStamp,
        mut tries_one_phase: bool,
        mut attempts: Attempts<'_>,
    ) -> Result<Vec<Prewritten>> {
        let router = self.router();
        let began_at = router.runtime().clock.now();
        let mut states = Vec::new();

        while !mutations.is_empty() {
            // Once a part of the keys has been sent, it may have left locks. 1PC must not follow
            // even if the regions merge again: it would commit only the other keys.
            let next_request = |part: &[Mutation]| {
                tries_one_phase &= part.len() == self.mutations.len();
                self.prewrite_request(part, min_commit_ts, tries_one_phase)
            };
            let call = router.call_first(mutations, &mut attempts, next_request);
            let (response, rest) = call.await?;

            if response.errors.is_empty() {
                self.may_have_locks.store(true, Ordering::Relaxed);
                states.push(Prewritten::of(self.uses_async_commit, &response));

                attempts.on_progress();
                mutations = rest;
                continue;
            }

            let mut locks = Vec::new();
            for mut error in response.errors {
                if may_have_written(&error) {
                    attempts.on_doubt();
                }
                match error.locked.take() {
                    Some(lock) => locks.push(lock),
                    None => return Err(self.primary.error_of(&error)),
                }
            }

            let now = router.runtime().clock.now();
            let waited = now.saturating_duration_since(began_at);
            self.resolve_or_wait(locks, waited, &mut attempts).await?;
        }
        Ok(states)
    }

    fn prewrite_request(
        &self,
        mutations: &[Mutation],
        min_commit_ts: TimeStamp,
        tries_one_phase: bool,
    ) -> PrewriteRequest {
        let primary = &self.primary.key;

        let mut request = PrewriteRequest::default();
        request.set_mutations(mutations.into());
        request.set_primary_lock(primary.clone());
        request.set_start_version(self.primary.start_ts.into_inner());
        request.set_lock_ttl(self.primary.lock_ttl_ms());
        request.set_txn_size(self.mutations.len() as u64);
        request.set_try_one_pc(tries_one_phase);
        request.set_use_async_commit(self.uses_async_commit);

        // No reader can push a lock without a minimum commit timestamp.
        if self.read_set.is_empty() {
            request.set_min_commit_ts(min_commit_ts.into_inner());
        }

        if self.uses_async_commit && mutations.iter().any(|mutation| mutation.key == *primary) {
            let keys = self.mutations.iter().map(|mutation| &mutation.key);
            request.set_secondaries(keys.filter(|key| *key != primary).cloned().collect());
        }

        if let Some(for_update_ts) = self.for_update_ts {
            let checks = vec![PessimisticAction::DO_PESSIMISTIC_CHECK; mutations.len()];
            request.set_for_update_ts(for_update_ts.into_inner());
            request.set_pessimistic_actions(checks);
        }
        request
    }

    /// Resolves the locks that a prewrite has met, or else waits a while for them, or gives way.
    async fn resolve_or_wait(
        &self,
        locks: Vec<LockInfo>,
        waited: Duration,
        attempts: &mut Attempts<'_>,
    ) -> Result<()> {
        let client = &self.primary.client;

        // A conflict names one key. The caller meets the other locks if it tries again.
        if self.options.gives_way_to_locks {
            let key = client.keyspace().user_key(locks[0].key.clone());
            return Err(Error::Conflict { key });
        }

        let timed_out = client.resolver().timed_out_on(&locks[0]);
        for lock in client.resolver().resolve(locks, None).await?.alive {
            // Only a younger transaction waits for an older one, so prewrites cannot deadlock.
            let gives_way = match is_pessimistic(&lock) {
                true => waited >= PESSIMISTIC_LOCK_WAIT_MAX,
                false => lock.lock_version > self.primary.start_ts.into_inner(),
            };

            if gives_way {
                let key = client.keyspace().user_key(lock.key);
                return Err(Error::Conflict { key });
            }
        }
        attempts.back_off(timed_out).await
    }
}

fn may_have_written(error: &KeyError) -> bool {
    let text = error.get_abort();
    let is_harmless = |known: &&str| text.contains(known);

    !text.is_empty() && !ABORTS_BEFORE_THE_WRITE.iter().any(is_harmless)
}
