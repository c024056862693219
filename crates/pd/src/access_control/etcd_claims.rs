//! The etcd keys that a request names, through any of the three services that reach them.

use access::internal::{Denial, EtcdUse, Roles};
use cluster_control::internal::log_task;
use grpcio::{RpcContext, RpcStatus};
use kvproto::etcdserverpb::{self as etcd, RequestOp_oneof_request as Operation};
use kvproto::meta_storagepb as meta;
use pd_core::state::PdState;
use security::internal::{Caller, Rejection};
use txn_types::KeyRange;

use crate::service::Shared;

/// What a request does with some keys.
pub(crate) enum EtcdClaim {
    Read(KeyRange),
    Put(Vec<u8>),
    Delete(KeyRange),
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
    etcd::PutRequest: |req| EtcdClaim::Put(req.key.clone());
    etcd::DeleteRangeRequest: |req| EtcdClaim::Delete(etcd_range(&req.key, &req.range_end));

    meta::GetRequest: |req| EtcdClaim::Read(etcd_range(&req.key, &req.range_end));
    meta::WatchRequest: |req| EtcdClaim::Read(etcd_range(&req.key, &req.range_end));
    meta::PutRequest: |req| EtcdClaim::Put(req.key.clone());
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
        let claims = |state: &PdState| {
            let lease = state.etcd().leases().get(id);
            let keys = lease.into_iter().flat_map(|lease| lease.keys());
            keys.map(|key| EtcdClaim::Delete(etcd_range(key, b"")))
                .collect()
        };

        self.authorize_claims(ctx, || self.cluster.read(claims))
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
            EtcdClaim::Put(key) => {
                roles.check_etcd(EtcdUse::Write, &etcd_range(key, b""))?;

                // The stores write a log where its task says, with their own credentials.
                match log_task::all_tasks().contains(key) && self.access.allows_any_storage() {
                    true => Err(Denial::Storage),
                    false => Ok(()),
                }
            }
        }
    }
}
