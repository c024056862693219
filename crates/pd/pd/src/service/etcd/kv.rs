//! `etcdserverpb.KV`: Range, Put, DeleteRange, Txn, Compact.

use access::Need;
use futures::FutureExt as _;
use grpcio::{RpcContext, RpcStatus, UnarySink};
use kvproto::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, Kv, PutRequest,
    PutResponse, RangeRequest, RangeResponse, TxnRequest, TxnResponse,
};
use pd_etcd::{EtcdResult, EtcdState, txn_writes};
use protobuf::Message as _;

use super::super::reply::Cost;
use super::super::{Service, Shared};
use crate::memory::message_bytes;

impl Kv for Service {
    fn range(&mut self, ctx: RpcContext<'_>, req: RangeRequest, sink: UnarySink<RangeResponse>) {
        if let Err(status) = self.shared.authorize_etcd(&ctx, &req) {
            return ctx.spawn(sink.fail(status).map(drop));
        }

        let shared = self.shared.clone();
        let cost = Cost::of_range_end(req.get_range_end());
        let queued = shared.memory.reserve_request(message_bytes(&req));

        self.respond_etcd_admitted(&ctx, cost, sink, move |connection| async move {
            let _queued = queued?;

            let look = |etcd: &EtcdState, bytes_max: usize| etcd.range_within(&req, bytes_max);
            let reading = shared.read_etcd_list(&connection, look, message_bytes::<RangeResponse>);

            let mut response = reading.await?;
            shared.fill_etcd_header(response.mut_header());
            Ok(response)
        });
    }

    fn put(&mut self, ctx: RpcContext<'_>, req: PutRequest, sink: UnarySink<PutResponse>) {
        if let Err(status) = self.shared.authorize_etcd(&ctx, &req) {
            return ctx.spawn(sink.fail(status).map(drop));
        }

        let shared = self.shared.clone();
        self.respond_etcd_admitted(&ctx, Cost::Lookup, sink, move |connection| async move {
            let bytes = req.compute_size();
            let plan = move |etcd: &EtcdState| etcd.plan_put(&req);

            let mut response = shared.change_etcd_admitted(connection, bytes, plan).await?;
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
        let cost = if req.get_prev_kv() {
            Cost::of_range_end(req.get_range_end())
        } else {
            Cost::Lookup
        };

        self.respond_etcd_admitted(&ctx, cost, sink, move |connection| async move {
            let bytes = req.compute_size();
            let plan = move |etcd: &EtcdState| etcd.plan_delete_range(&req);

            let mut response = shared.change_etcd_admitted(connection, bytes, plan).await?;
            shared.fill_etcd_header(response.mut_header());
            Ok(response)
        });
    }

    fn txn(&mut self, ctx: RpcContext<'_>, req: TxnRequest, sink: UnarySink<TxnResponse>) {
        if let Err(status) = authorize_txn(&self.shared, &ctx, &req) {
            return ctx.spawn(sink.fail(status).map(drop));
        }

        // A transaction that only reads does not wait behind those that write.
        if txn_writes(&req) {
            self.write_txn(&ctx, req, sink);
        } else {
            self.read_txn(&ctx, req, sink);
        }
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

impl Service {
    fn write_txn(&self, ctx: &RpcContext<'_>, req: TxnRequest, sink: UnarySink<TxnResponse>) {
        let shared = self.shared.clone();

        self.respond_etcd_admitted(ctx, Cost::Lookup, sink, move |connection| async move {
            let bytes = req.compute_size();
            let plan = move |etcd: &EtcdState| etcd.plan_txn(&req);

            let mut response = shared.change_etcd_admitted(connection, bytes, plan).await?;
            shared.fill_etcd_header(response.mut_header());
            Ok(response)
        });
    }

    fn read_txn(&self, ctx: &RpcContext<'_>, req: TxnRequest, sink: UnarySink<TxnResponse>) {
        let shared = self.shared.clone();
        let queued = shared.memory.reserve_request(message_bytes(&req));

        self.respond_etcd_admitted(ctx, Cost::Scan, sink, move |connection| async move {
            let _queued = queued?;

            let look = |etcd: &EtcdState, bytes_max: usize| -> EtcdResult<TxnResponse> {
                let (_, response) = etcd.plan_txn_within(&req, bytes_max)?;
                Ok(response)
            };
            let reading = shared.read_etcd_list(&connection, look, message_bytes::<TxnResponse>);

            let mut response = reading.await?;
            shared.fill_etcd_header(response.mut_header());
            Ok(response)
        });
    }
}
