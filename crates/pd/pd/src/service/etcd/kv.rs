//! `etcdserverpb.KV`: Range, Put, DeleteRange, Txn, Compact.

use access::Need;
use futures::FutureExt as _;
use grpcio::{RpcContext, RpcStatus, UnarySink};
use kvproto::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, Kv, PutRequest,
    PutResponse, RangeRequest, RangeResponse, TxnRequest, TxnResponse,
};
use pd_etcd::txn_writes;
use protobuf::Message as _;

use super::super::{Service, Shared};
use crate::Result;

impl Kv for Service {
    fn range(&mut self, ctx: RpcContext<'_>, req: RangeRequest, sink: UnarySink<RangeResponse>) {
        if let Err(status) = self.shared.authorize_etcd(&ctx, &req) {
            return ctx.spawn(sink.fail(status).map(drop));
        }

        let shared = self.shared.clone();
        self.respond_etcd(&ctx, sink, async move {
            let mut response = shared.read_etcd(|etcd| etcd.range(&req)).await?;
            shared.fill_etcd_header(response.mut_header());
            Ok(response)
        });
    }

    fn put(&mut self, ctx: RpcContext<'_>, req: PutRequest, sink: UnarySink<PutResponse>) {
        if let Err(status) = self.shared.authorize_etcd(&ctx, &req) {
            return ctx.spawn(sink.fail(status).map(drop));
        }

        let shared = self.shared.clone();
        self.respond_etcd(&ctx, sink, async move {
            let plan = shared.change_etcd(req.compute_size(), move |etcd| etcd.plan_put(&req));
            let mut response = plan.await?;
            shared.fill_etcd_header(response.mut_header());
            Ok(response)
        });
    }

    fn delete_range(
        &mut self,
        ctx: RpcContext<'_>,
        req: DeleteRangeRequest,
        sink: UnarySink<DeleteRangeResponse>,
    ) {
        if let Err(status) = self.shared.authorize_etcd(&ctx, &req) {
            return ctx.spawn(sink.fail(status).map(drop));
        }

        let shared = self.shared.clone();
        self.respond_etcd(&ctx, sink, async move {
            let bytes = req.compute_size();
            let plan = shared.change_etcd(bytes, move |etcd| etcd.plan_delete_range(&req));
            let mut response = plan.await?;
            shared.fill_etcd_header(response.mut_header());
            Ok(response)
        });
    }

    fn txn(&mut self, ctx: RpcContext<'_>, req: TxnRequest, sink: UnarySink<TxnResponse>) {
        if let Err(status) = authorize_txn(&self.shared, &ctx, &req) {
            return ctx.spawn(sink.fail(status).map(drop));
        }

        let shared = self.shared.clone();
        self.respond_etcd(&ctx, sink, async move {
            let mut response = transaction(&shared, req).await?;
            shared.fill_etcd_header(response.mut_header());
            Ok(response)
        });
    }

    fn compact(
        &mut self,
        ctx: RpcContext<'_>,
        req: CompactionRequest,
        sink: UnarySink<CompactionResponse>,
    ) {
        let shared = self.shared.clone();
        self.respond_etcd(&ctx, sink, async move {
            let plan = shared.change_etcd(req.compute_size(), move |etcd| {
                let changes = etcd.plan_compact(req.get_revision())?;
                Ok((changes, etcd.revision()))
            });
            let mut response = CompactionResponse::default();
            response.set_header(shared.etcd_header(plan.await?));
            Ok(response)
        });
    }
}

/// The gate lets every transaction pass, because it cannot see whether it writes.
fn authorize_txn(
    shared: &Shared,
    ctx: &RpcContext<'_>,
    req: &TxnRequest,
) -> std::result::Result<(), RpcStatus> {
    if let Some(mut caller) = shared
        .gate
        .caller_if_active(ctx)
        .filter(|_| txn_writes(req))
    {
        caller.require("/etcdserverpb.KV/Txn", Need::ETCD_WRITER)?;
    }

    shared.authorize_etcd(ctx, req)
}

/// A transaction that only reads does not wait behind those that write.
async fn transaction(shared: &Shared, req: TxnRequest) -> Result<TxnResponse> {
    if txn_writes(&req) {
        let bytes = req.compute_size();
        return shared
            .change_etcd(bytes, move |etcd| etcd.plan_txn(&req))
            .await;
    }
    shared
        .read_etcd(|etcd| etcd.plan_txn(&req).map(|(_, response)| response))
        .await
}
