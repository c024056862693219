//! The etcd keys that a request names, through any of the three services that reach them.

use access::{Denial, EtcdUse, Roles};
use cluster_control::log_task;
use grpcio::{RpcContext, RpcStatus};
use kvproto::etcdserverpb::{self as etcd, RequestOp_oneof_request as Operation};
use kvproto::meta_storagepb as meta;
use pd_core::state::PdState;
use pd_etcd::requests;
use security::{Caller, Rejection};
use txn_types::KeyRange;

use crate::service::Shared;

/// The times of the backups of keyspaces and ranges are all that a scoped role may write.
const BACKUP_TIMES_PREFIX: &[u8] = b"/global/config/last-scoped-backup-";
const BACKUP_TIMES_MAX: usize = 4096;
const BACKUP_TIME_BYTES_MAX: usize = 256;

/// What a request does with some keys.
pub(crate) enum EtcdClaim {
    Read(KeyRange),
    Put {
        key: Vec<u8>,
        value_bytes: usize,
        /// 0 for none.
        lease: i64,
    },
    Delete(KeyRange),
    /// It renews, inspects or revokes a lease, which decides how long the lease's keys last.
    Lease(i64),
}

impl EtcdClaim {
    pub(crate) fn put(key: &[u8], value_bytes: usize, lease: i64) -> EtcdClaim {
        EtcdClaim::Put {
            key: key.to_vec(),
            value_bytes,
            lease,
        }
    }
}

/// A request to the etcd store.
pub(crate) trait EtcdClaims {
    /// Returns all that it may do, whichever way its comparisons turn out.
    fn claims(&self) -> Vec<EtcdClaim>;
}

/// Converts etcd's notation, in which an empty end means one key and `\0` means no end.
pub(crate) fn etcd_range(key: &[u8], range_end: &[u8]) -> KeyRange {
    match range_end {
        b"" => KeyRange::new(key, &[key, b"\0"].concat()),
        b"\0" => KeyRange::new(key, b""),
        end => KeyRange::new(key, end),
    }
}

/// Implements [`EtcdClaims`] for requests with one key or one range.
macro_rules! single_claims {
    ($($request:ty: |$req:ident| $claim:expr;)*) => {$(
        impl EtcdClaims for $request {
            fn claims(&self) -> Vec<EtcdClaim> {
                let $req = self;
                vec![$claim]
            }
        }
    )*};
}

single_claims! {
    etcd::RangeRequest: |req| EtcdClaim::Read(etcd_range(&req.key, &req.range_end));
    etcd::Compare: |req| EtcdClaim::Read(etcd_range(&req.key, &req.range_end));
    etcd::WatchCreateRequest: |req| EtcdClaim::Read(etcd_range(&req.key, &req.range_end));
    etcd::PutRequest: |req| EtcdClaim::put(&req.key, req.value.len(), req.lease);
    etcd::DeleteRangeRequest: |req| EtcdClaim::Delete(etcd_range(&req.key, &req.range_end));

    meta::GetRequest: |req| EtcdClaim::Read(etcd_range(&req.key, &req.range_end));
    meta::WatchRequest: |req| EtcdClaim::Read(etcd_range(&req.key, &req.range_end));
    meta::PutRequest: |req| EtcdClaim::put(&req.key, req.value.len(), req.lease);
    meta::DeleteRequest: |req| EtcdClaim::Delete(etcd_range(&req.key, &req.range_end));
}

impl EtcdClaims for etcd::TxnRequest {
    fn claims(&self) -> Vec<EtcdClaim> {
        let mut claims = Vec::from_iter(self.compare.iter().flat_map(EtcdClaims::claims));

        for operation in self.success.iter().chain(&self.failure) {
            claims.extend(match &operation.request {
                Some(Operation::request_range(range)) => range.claims(),
                Some(Operation::request_put(put)) => put.claims(),
                Some(Operation::request_delete_range(delete)) => delete.claims(),
                Some(Operation::request_txn(nested)) => nested.claims(),
                None => Vec::new(),
            });
        }
        claims
    }
}

fn check_backup_time(state: &PdState, key: &[u8], value_bytes: usize) -> Result<(), Denial> {
    let keys = KeyRange::with_prefix(BACKUP_TIMES_PREFIX);

    let mut request = requests::range(keys.start, keys.end);
    request.set_count_only(true);
    let count = state.etcd().range(&request).map_or(0, |found| found.count);

    let has_room = (count as usize) < BACKUP_TIMES_MAX || state.etcd().get(key).is_some();
    if has_room && key.len() + value_bytes <= BACKUP_TIME_BYTES_MAX {
        return Ok(());
    }

    Err(Denial::Quota {
        what: "times of backups",
        count_max: BACKUP_TIMES_MAX,
        bytes_max: BACKUP_TIME_BYTES_MAX,
    })
}

impl Shared {
    /// Fails unless the caller of `ctx` may use all keys of `request`.
    pub(crate) fn authorize_etcd(
        &self,
        ctx: &RpcContext<'_>,
        request: &impl EtcdClaims,
    ) -> Result<(), RpcStatus> {
        self.authorize_claims(ctx, || request.claims())
    }

    /// Fails unless the caller of `ctx` may delete the keys of a lease, as its revocation does.
    pub(crate) fn authorize_lease(&self, ctx: &RpcContext<'_>, id: i64) -> Result<(), RpcStatus> {
        self.authorize_claims(ctx, || vec![EtcdClaim::Lease(id)])
    }

    fn authorize_claims(
        &self,
        ctx: &RpcContext<'_>,
        claims: impl FnOnce() -> Vec<EtcdClaim>,
    ) -> Result<(), RpcStatus> {
        let Some(mut caller) = self.gate.caller_if_active(ctx) else {
            return Ok(());
        };

        let call = String::from_utf8_lossy(ctx.method());
        Ok(self.check_etcd_claims(&mut caller, &call, claims())?)
    }

    pub(crate) fn check_etcd_claims(
        &self,
        caller: &mut Caller,
        call: &str,
        claims: Vec<EtcdClaim>,
    ) -> Result<(), Rejection> {
        // One by one: that an admin may use one key says nothing about the policy's key.
        for claim in claims {
            caller.check_details(call, |roles| self.check_etcd_claim(roles, &claim))?;
        }
        Ok(())
    }

    fn check_etcd_claim(&self, roles: &Roles, claim: &EtcdClaim) -> Result<(), Denial> {
        match claim {
            EtcdClaim::Read(range) => roles.check_etcd(EtcdUse::Read, range),
            EtcdClaim::Delete(range) => roles.check_etcd(EtcdUse::Write, range),
            EtcdClaim::Lease(id) => self.cluster.read(|state| {
                let lease = state.etcd().leases().get(*id);
                let mut keys = lease.into_iter().flat_map(|lease| lease.keys());
                keys.try_for_each(|key| roles.check_etcd(EtcdUse::Write, &etcd_range(key, b"")))
            }),
            EtcdClaim::Put {
                key,
                value_bytes,
                lease,
            } => {
                roles.check_etcd(EtcdUse::Write, &etcd_range(key, b""))?;
                self.check_etcd_claim(roles, &EtcdClaim::Lease(*lease))?;

                if key.starts_with(BACKUP_TIMES_PREFIX) {
                    return self
                        .cluster
                        .read(|state| check_backup_time(state, key, *value_bytes));
                }

                // The stores write a log where its task says, with their own credentials.
                match log_task::all_tasks().contains(key) && self.access.allows_any_storage() {
                    true => Err(Denial::Storage),
                    false => Ok(()),
                }
            }
        }
    }
}
