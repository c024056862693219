//! Resolves a lock that blocks a backup or an export, as a reading client does.

use anyhow::bail;
use futures::executor::block_on;
use grpcio::CallOption;
use kvproto::kvrpcpb::{
    Action, CheckSecondaryLocksRequest, CheckTxnStatusRequest, CheckTxnStatusResponse, Context,
    LockInfo, ResolveLockRequest,
};
use kvproto::tikvpb::TikvClient;
use txn_types::{Key, TimeStamp};

use super::session::{Session, Transient, check_region_error};

/// What a reader does next.
pub(super) enum Resolution {
    /// The transaction's locks in the region are gone.
    Resolved,
    /// The transaction will commit after the read, which may ignore its locks.
    Ignore(u64),
}

impl Session {
    /// Calls the leader of a user key's region.
    fn call_leader<R>(
        &self,
        key: &[u8],
        call: impl FnOnce(&TikvClient, Context, CallOption) -> grpcio::Result<R>,
    ) -> anyhow::Result<R> {
        let route = self.route(Key::from_raw(key).as_encoded())?;
        self.on_store(route.leader.get_store_id(), |channel| {
            Ok(call(
                &TikvClient::new(channel),
                self.context_for(&route, key),
                self.cluster.call_options(),
            )?)
        })
    }

    /// Fails with a transient error while the transaction may still commit at or below `read_ts`.
    pub(super) fn resolve_lock(&self, lock: &LockInfo, read_ts: u64) -> anyhow::Result<Resolution> {
        let (start_ts, now) = (lock.get_lock_version(), block_on(self.cluster.now())?);
        let is_expired =
            |ttl: u64| TimeStamp::new(start_ts).physical().saturating_add(ttl) < now.physical();
        let mut request = CheckTxnStatusRequest::default();
        request.set_primary_key(lock.get_primary_lock().to_vec());
        (request.lock_ts, request.caller_start_ts, request.current_ts) =
            (start_ts, read_ts, now.into_inner());
        request.set_rollback_if_not_exist(is_expired(lock.get_lock_ttl()));
        let mut status = self.check_primary(&request)?;
        let mut commit_ts = None;
        if status.get_lock_info().get_use_async_commit() && is_expired(status.get_lock_ttl()) {
            commit_ts = self.check_secondaries(status.get_lock_info())?;
            if commit_ts.is_none() {
                request.set_force_sync_commit(true);
                status = self.check_primary(&request)?;
            }
        }
        let is_alive = status.has_error() || status.has_lock_info() || status.get_lock_ttl() > 0;
        let commit_ts = match commit_ts {
            Some(commit_ts) => commit_ts,
            None if status.get_action() == Action::MinCommitTSPushed => {
                return Ok(Resolution::Ignore(start_ts));
            }
            None if is_alive => {
                return Err(Transient(format!("the transaction {start_ts} holds a lock")).into());
            }
            None => status.get_commit_version(),
        };
        let mut request = ResolveLockRequest::default();
        (request.start_version, request.commit_version) = (start_ts, commit_ts);
        let response = self.call_leader(lock.get_key(), |client, context, options| {
            request.set_context(context);
            client.kv_resolve_lock_opt(&request, options)
        })?;
        check_region_error(response.region_error.as_ref())?;
        if response.has_error() {
            bail!(
                "failed to resolve a lock of the transaction {start_ts}: {:?}",
                response.get_error()
            );
        }
        Ok(Resolution::Resolved)
    }

    fn check_primary(
        &self,
        request: &CheckTxnStatusRequest,
    ) -> anyhow::Result<CheckTxnStatusResponse> {
        let response =
            self.call_leader(request.get_primary_key(), |client, context, options| {
                let mut request = request.clone();
                request.set_context(context);
                client.kv_check_txn_status_opt(&request, options)
            })?;
        check_region_error(response.region_error.as_ref())?;
        Ok(response)
    }

    /// Returns the commit timestamp of an expired async commit, which is 0 for a rollback, or
    /// `None` if the transaction has fallen back to 2PC.
    fn check_secondaries(&self, primary: &LockInfo) -> anyhow::Result<Option<u64>> {
        let mut commit_ts = primary.get_min_commit_ts();
        for key in primary.get_secondaries() {
            let mut request = CheckSecondaryLocksRequest::default();
            request.set_start_version(primary.get_lock_version());
            request.mut_keys().push(key.clone());
            let response = self.call_leader(key, |client, context, options| {
                request.set_context(context);
                client.kv_check_secondary_locks_opt(&request, options)
            })?;
            check_region_error(response.region_error.as_ref())?;
            if response.has_error() {
                bail!("failed to check a lock: {:?}", response.get_error());
            }
            match response.get_locks().first() {
                None => return Ok(Some(response.get_commit_ts())),
                Some(lock) if !lock.get_use_async_commit() => return Ok(None),
                Some(lock) => commit_ts = commit_ts.max(lock.get_min_commit_ts()),
            }
        }
        Ok(Some(commit_ts))
    }
}
