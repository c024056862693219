//! The keys that each request reads or writes. A request without an entry here cannot be served.
//!
//! Only keys count. `Context.keyspace_id` is whatever the client says.

use access::KeyKind::{Raw, Txn};
use access::{Denial, KeyKind, Keys, Role, Roles};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use kvproto::kvrpcpb as pb;
use txn_types::reserved;

use super::Hints;
use crate::rpcs::messages::CoprocessorRequest;

/// Serves a request without trusting it.
pub(crate) type HintHandler<Req, Resp> = fn(Hints, Req) -> BoxFuture<'static, Resp>;

/// A request, as far as the access policy is concerned.
pub(crate) trait Claims<Resp>: Sized {
    /// Fails unless all its keys are `granted`. Those are the caller's for the role of the RPC.
    fn check_keys(&self, granted: &Keys) -> Result<(), Denial>;

    /// Returns the handler that replaces the ordinary one, if the request resolves locks on keys
    /// that the caller may not write.
    fn hint_handler(&self, _: &Roles) -> Option<HintHandler<Self, Resp>> {
        None
    }

    /// Returns the start timestamp and the TTL of the locks that it writes.
    fn lock_ttl(&mut self) -> Option<(u64, &mut u64)> {
        None
    }
}

/// Implements [`Claims`] with an expression for `check_keys`, and the two fields of `lock_ttl`.
macro_rules! claims {
    ($(
        $request:ty: |$req:pat_param, $granted:pat_param| $check:expr
        $(, locks($start_ts:ident, $ttl:ident))?;
    )*) => {$(
        impl<Resp> Claims<Resp> for $request {
            fn check_keys(&self, $granted: &Keys) -> Result<(), Denial> {
                let $req = self;
                $check
            }

            $(fn lock_ttl(&mut self) -> Option<(u64, &mut u64)> {
                Some((self.$start_ts, &mut self.$ttl))
            })?
        }
    )*};
}

claims! {
    pb::GetRequest: |req, granted| granted.check(Txn, [&req.key]);
    pb::BatchGetRequest: |req, granted| granted.check(Txn, req.get_keys());
    pb::BufferBatchGetRequest: |req, granted| granted.check(Txn, req.get_keys());
    pb::MvccGetByKeyRequest: |req, granted| granted.check(Txn, [&req.key]);
    pb::ScanRequest: |req, granted| {
        if req.get_context().get_request_source() == reserved::SCAN_SOURCE {
            granted.check(Txn, [reserved::PREFIX])?;
        }
        check_scan(granted, Txn, &req.start_key, &req.end_key, req.reverse)
    };
    pb::ScanLockRequest: |req, granted| granted.check_range(Txn, &req.start_key, &req.end_key);
    pb::ReadIndexRequest: |req, granted| check_ranges(granted, Txn, req.get_ranges());
    CoprocessorRequest: |req, granted| check_coprocessor(granted, req);

    // PD's GC acts on the primary key and the secondaries of a lock, with the rights of a node.
    pb::PrewriteRequest: |req, granted| {
        check_locks(granted, req.get_mutations(), &req.primary_lock)?;
        granted.check(Txn, req.get_secondaries())
    }, locks(start_version, lock_ttl);
    pb::PessimisticLockRequest: |req, granted| check_locks(granted, req.get_mutations(), &req.primary_lock),
        locks(start_version, lock_ttl);
    pb::FlushRequest: |req, granted| check_locks(granted, req.get_mutations(), &req.primary_key),
        locks(start_ts, lock_ttl);
    pb::CommitRequest: |req, granted| granted.check(Txn, req.get_keys());
    pb::BatchRollbackRequest: |req, granted| granted.check(Txn, req.get_keys());
    pb::CheckSecondaryLocksRequest: |req, granted| granted.check(Txn, req.get_keys());
    pb::TxnHeartBeatRequest: |req, granted| granted.check(Txn, [&req.primary_lock]),
        locks(start_version, advise_lock_ttl);
    pb::DeleteRangeRequest: |req, granted| granted.check_range(Txn, &req.start_key, &req.end_key);
    pb::SplitRegionRequest: |req, granted| check_split(granted, req);

    pb::RawGetRequest: |req, granted| check_raw(granted, &req.cf, [&req.key]);
    pb::RawGetKeyTTLRequest: |req, granted| check_raw(granted, &req.cf, [&req.key]);
    pb::RawBatchGetRequest: |req, granted| check_raw(granted, &req.cf, req.get_keys());
    pb::RawPutRequest: |req, granted| check_raw(granted, &req.cf, [&req.key]);
    pb::RawBatchPutRequest: |req, granted| check_raw(granted, &req.cf, req.pairs.iter().map(|pair| &pair.key));
    pb::RawCASRequest: |req, granted| check_raw(granted, &req.cf, [&req.key]);
    pb::RawDeleteRequest: |req, granted| check_raw(granted, &req.cf, [&req.key]);
    pb::RawBatchDeleteRequest: |req, granted| check_raw(granted, &req.cf, req.get_keys());
    pb::RawDeleteRangeRequest: |req, granted| {
        granted.check_column_family(&req.cf)?;
        granted.check_range(Raw, &req.start_key, &req.end_key)
    };
    pb::RawScanRequest: |req, granted| {
        granted.check_column_family(&req.cf)?;
        check_scan(granted, Raw, &req.start_key, &req.end_key, req.reverse)
    };
    pb::RawBatchScanRequest: |req, granted| check_batch_scan(granted, req);
    pb::RawChecksumRequest: |req, granted| check_ranges(granted, Raw, req.get_ranges());

    // Their roles are not limited to keys.
    pb::BroadcastTxnStatusRequest: |_, _| Ok(());
    pb::CheckLeaderRequest: |_, _| Ok(());
    pb::FlashbackToVersionRequest: |_, _| Ok(());
    pb::GetHealthFeedbackRequest: |_, _| Ok(());
    pb::GetLockWaitInfoRequest: |_, _| Ok(());
    pb::MvccGetByStartTsRequest: |_, _| Ok(());
    pb::PrepareFlashbackToVersionRequest: |_, _| Ok(());
    pb::StoreSafeTSRequest: |_, _| Ok(());
    pb::UnsafeDestroyRangeRequest: |_, _| Ok(());
}

impl Claims<pb::CheckTxnStatusResponse> for pb::CheckTxnStatusRequest {
    fn check_keys(&self, granted: &Keys) -> Result<(), Denial> {
        check_primary(granted, &self.primary_key)
    }

    /// A writer of the primary key decides the transaction. But it may be unable to check the
    /// secondaries of an async commit, so the store must do that.
    fn hint_handler(&self, roles: &Roles) -> Option<HintHandler<Self, pb::CheckTxnStatusResponse>> {
        match roles.keys(Role::Write).is_everything() {
            true => None,
            false => Some(|hints, request| hints.check_txn_status(request).boxed()),
        }
    }
}

impl Claims<pb::CleanupResponse> for pb::CleanupRequest {
    fn check_keys(&self, granted: &Keys) -> Result<(), Denial> {
        check_primary(granted, &self.key)
    }

    fn hint_handler(&self, roles: &Roles) -> Option<HintHandler<Self, pb::CleanupResponse>> {
        match roles.keys(Role::Write).contains(Txn, &self.key) {
            true => None,
            false => Some(|hints, request| hints.cleanup(request).boxed()),
        }
    }
}

impl Claims<pb::ResolveLockResponse> for pb::ResolveLockRequest {
    fn check_keys(&self, granted: &Keys) -> Result<(), Denial> {
        granted.check(Txn, self.get_keys())
    }

    fn hint_handler(&self, roles: &Roles) -> Option<HintHandler<Self, pb::ResolveLockResponse>> {
        match may_release(roles, self.get_keys()) {
            true => None,
            false => Some(|hints, request| hints.resolve_lock(request).boxed()),
        }
    }
}

impl Claims<pb::PessimisticRollbackResponse> for pb::PessimisticRollbackRequest {
    fn check_keys(&self, granted: &Keys) -> Result<(), Denial> {
        granted.check(Txn, self.get_keys())
    }

    fn hint_handler(
        &self,
        roles: &Roles,
    ) -> Option<HintHandler<Self, pb::PessimisticRollbackResponse>> {
        match may_release(roles, self.get_keys()) {
            true => None,
            false => Some(|hints, request| hints.pessimistic_rollback(request).boxed()),
        }
    }
}

/// A request without keys covers its whole region, which several prefixes may share.
fn may_release(roles: &Roles, keys: &[Vec<u8>]) -> bool {
    let writable = roles.keys(Role::Write);

    match keys {
        [] => writable.is_everything(),
        keys => writable.check(Txn, keys).is_ok(),
    }
}

/// A lock on a granted key may have its primary key anywhere. So every reader of transactional keys
/// may ask for the status of any.
fn check_primary(granted: &Keys, primary: &[u8]) -> Result<(), Denial> {
    match granted.ranges(Txn) {
        [] => granted.check(Txn, [primary]),
        _ => Ok(()),
    }
}

fn check_locks(granted: &Keys, mutations: &[pb::Mutation], primary: &[u8]) -> Result<(), Denial> {
    let keys = mutations.iter().map(pb::Mutation::get_key);
    granted.check(Txn, keys.chain([primary]))
}

fn check_raw<K: AsRef<[u8]>>(
    granted: &Keys,
    column_family: &str,
    keys: impl IntoIterator<Item = K>,
) -> Result<(), Denial> {
    granted.check_column_family(column_family)?;
    granted.check(Raw, keys)
}

/// A reverse scan names its upper bound first.
fn check_scan(
    granted: &Keys,
    kind: KeyKind,
    from: &[u8],
    to: &[u8],
    is_reverse: bool,
) -> Result<(), Denial> {
    match is_reverse {
        true => granted.check_range(kind, to, from),
        false => granted.check_range(kind, from, to),
    }
}

fn check_ranges(granted: &Keys, kind: KeyKind, ranges: &[pb::KeyRange]) -> Result<(), Denial> {
    ranges
        .iter()
        .try_for_each(|range| granted.check_range(kind, &range.start_key, &range.end_key))
}

/// A range without an end extends to the start of the next one.
fn check_batch_scan(granted: &Keys, request: &pb::RawBatchScanRequest) -> Result<(), Denial> {
    granted.check_column_family(&request.cf)?;

    let ranges = request.get_ranges();
    for (index, range) in ranges.iter().enumerate() {
        let end = match ranges.get(index + 1) {
            Some(next) if range.end_key.is_empty() => &next.start_key,
            _ => &range.end_key,
        };
        check_scan(granted, Raw, &range.start_key, end, request.reverse)?;
    }
    Ok(())
}

/// Each further task reads its own ranges, in another region.
fn check_coprocessor(granted: &Keys, request: &CoprocessorRequest) -> Result<(), Denial> {
    let of_tasks = request.tasks.iter().flat_map(|task| task.get_ranges());

    let mut ranges = request.get_ranges().iter().chain(of_tasks);
    ranges.try_for_each(|range| granted.check_range(Txn, &range.start, &range.end))
}

fn check_split(granted: &Keys, request: &pb::SplitRegionRequest) -> Result<(), Denial> {
    let kind = if request.is_raw_kv { Raw } else { Txn };
    let single_key = Some(&request.split_key).filter(|key| !key.is_empty());

    granted.check(kind, request.split_keys.iter().chain(single_key))
}
