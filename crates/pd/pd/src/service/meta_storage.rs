//! `meta_storagepb.MetaStorage`: the API through which stores keep resource groups and backup tasks
//! in the etcd store. It requires neither bootstrap nor a header: Go clients send none.

use cluster_control::gap_records::Gap;
use cluster_control::{gap_records, tso_pauses};
use futures::{FutureExt as _, SinkExt as _};
use grpcio::{RpcContext, RpcStatus, ServerStreamingSink, UnarySink, WriteFlags};
use kvproto::etcdserverpb::RangeResponse;
use kvproto::meta_storagepb::{
    DeleteRequest, DeleteResponse, Error as MetaError, ErrorType, Event, Event_EventType,
    GetRequest, GetResponse, KeyValue, MetaStorage, PutRequest, PutResponse, RequestHeader,
    ResponseHeader, WatchRequest, WatchResponse,
};
use kvproto::mvccpb;
use pd_etcd::{EtcdError, EtcdState, KeyRange, WatchFilter, requests};
use protobuf::Message;

use super::events::Follower;
use super::reply::{Cost, Rejection};
use super::{Service, Shared};
use crate::access_control::{etcd_range, may_see_gap};
use crate::memory::{Connection, message_bytes};
use crate::{Error, Result, until_disconnected};

/// A response that carries this service's header.
trait MetaReply: Message + Default {
    fn put_header(&mut self, header: ResponseHeader);
}

macro_rules! replies {
    ($($message:ty),*) => {
        $(impl MetaReply for $message {
            fn put_header(&mut self, header: ResponseHeader) {
                self.set_header(header);
            }
        })*
    };
}

replies!(GetResponse, PutResponse, DeleteResponse, WatchResponse);

impl MetaStorage for Service {
    fn get(&mut self, ctx: RpcContext<'_>, req: GetRequest, sink: UnarySink<GetResponse>) {
        // Every reader of the past needs the gaps of its own keys.
        let caller = self.shared.gate.caller_if_active(&ctx);
        let gap_reader =
            caller.filter(|_| gap_records::contain(&etcd_range(&req.key, &req.range_end)));

        if gap_reader.is_none()
            && let Err(status) = self.shared.authorize_etcd(&ctx, &req)
        {
            return ctx.spawn(sink.fail(status).map(drop));
        }

        let service = self.clone();
        let cost = Cost::of_range_end(req.get_range_end());
        let queued = self.shared.memory.reserve_request(message_bytes(&req));

        self.respond_meta(&ctx, cost, sink, move |connection| async move {
            service.check_meta(req.get_header())?;
            let _queued = queued?;

            let look = |etcd: &EtcdState, bytes_max: usize| {
                let mut range = requests::range(req.get_key(), req.get_range_end());
                // A filtered page would look like the last one.
                if gap_reader.is_none() {
                    range.set_limit(req.get_limit());
                }
                range.set_revision(req.get_revision());
                etcd.range_within(&range, bytes_max)
            };
            let shared = &service.shared;
            let mut found = shared
                .read_etcd_list(&connection, look, message_bytes::<RangeResponse>)
                .await?;

            if let Some(caller) = &gap_reader {
                found.kvs.retain(|pair| {
                    Gap::decode(&pair.key, &pair.value).is_some_and(|gap| may_see_gap(caller, &gap))
                });
                found.count = found.kvs.len() as i64;
            }

            let mut response = GetResponse::default();
            let kvs = found.take_kvs().into_iter().map(key_value);
            response.set_kvs(kvs.collect());
            response.set_more(found.get_more());
            response.set_count(found.get_count());

            if req.get_key() == tso_pauses::KEY {
                let mut pauses = KeyValue::default();
                pauses.set_key(tso_pauses::KEY.to_vec());
                pauses.set_value(service.shared.oracle.pauses().encode());
                response.kvs.insert(0, pauses);
                response.count += 1;
            }
            Ok((response, found.get_header().get_revision()))
        });
    }

    fn put(&mut self, ctx: RpcContext<'_>, mut req: PutRequest, sink: UnarySink<PutResponse>) {
        if let Err(status) = self.shared.authorize_etcd(&ctx, &req) {
            return ctx.spawn(sink.fail(status).map(drop));
        }

        let service = self.clone();
        self.respond_meta(&ctx, Cost::Lookup, sink, move |connection| async move {
            service.check_meta(req.get_header())?;
            let bytes = req.compute_size();
            let mut put = requests::put(req.take_key(), req.take_value());
            put.set_lease(req.get_lease());
            put.set_prev_kv(req.get_prev_kv());
            let plan = move |etcd: &EtcdState| etcd.plan_put(&put);
            let mut done = service
                .shared
                .change_etcd_admitted(connection, bytes, plan)
                .await?;
            let mut response = PutResponse::default();
            if done.has_prev_kv() {
                response.set_prev_kv(key_value(done.take_prev_kv()));
            }
            Ok((response, done.get_header().get_revision()))
        });
    }

    fn delete(
        &mut self,
        ctx: RpcContext<'_>,
        mut req: DeleteRequest,
        sink: UnarySink<DeleteResponse>,
    ) {
        if let Err(status) = self.shared.authorize_etcd(&ctx, &req) {
            return ctx.spawn(sink.fail(status).map(drop));
        }

        let service = self.clone();
        self.respond_meta(&ctx, Cost::Lookup, sink, move |connection| async move {
            service.check_meta(req.get_header())?;
            let bytes = req.compute_size();
            let mut delete = requests::delete(req.take_key());
            delete.set_range_end(req.take_range_end());
            delete.set_prev_kv(req.get_prev_kv());
            let plan = move |etcd: &EtcdState| etcd.plan_delete_range(&delete);
            let mut done = service
                .shared
                .change_etcd_admitted(connection, bytes, plan)
                .await?;
            let mut response = DeleteResponse::default();
            response.set_deleted(done.get_deleted());
            let previous = done.take_prev_kvs().into_iter().map(key_value);
            response.set_prev_kvs(previous.collect());
            Ok((response, done.get_header().get_revision()))
        });
    }

    fn watch(
        &mut self,
        ctx: RpcContext<'_>,
        req: WatchRequest,
        sink: ServerStreamingSink<WatchResponse>,
    ) {
        if let Err(status) = self.shared.authorize_etcd(&ctx, &req) {
            return ctx.spawn(sink.fail(status).map(drop));
        }

        let watching = watch(self.clone(), self.shared.connection(&ctx), req, sink);
        self.shared.watch_worker.spawn(watching.map(drop));
    }
}

async fn watch(
    service: Service,
    connection: Connection,
    req: WatchRequest,
    mut sink: ServerStreamingSink<WatchResponse>,
) -> grpcio::Result<()> {
    let interest = WatchFilter {
        keys: KeyRange::new(req.get_key(), req.get_range_end()),
        puts: true,
        deletes: true,
        previous: req.get_prev_kv(),
    };
    let shared = &service.shared;
    let begun = async {
        service.check_meta(req.get_header())?;
        if req.get_key().is_empty() {
            return Err(EtcdError::EmptyKey.into());
        }
        Follower::new(shared, interest, req.get_start_revision()).await
    };
    let mut follower = match begun.await {
        Ok(follower) => follower,
        Err(error) => return end(&service, error, sink).await,
    };
    loop {
        // Without events to send, the watch would otherwise outlive its client.
        let next = tokio::select! {
            biased;
            error = until_disconnected(&mut sink) => return Err(error),
            next = follower.next(shared, &connection) => next,
        };

        let (batch, revision) = match next {
            Ok(found) => found,
            Err(error) => return end(&service, error, sink).await,
        };
        let mut response = WatchResponse::default();
        response.set_events(batch.events.into_iter().map(event).collect());
        response.set_header(meta_header(shared, revision));

        let bytes = message_bytes(&response);
        let sending = sink.send((response, WriteFlags::default()));
        connection.until_read(bytes, sending).await?;
    }
}

/// Ends a watch, with the error in a header if the protocol has a field for it.
async fn end(
    service: &Service,
    error: Error,
    mut sink: ServerStreamingSink<WatchResponse>,
) -> grpcio::Result<()> {
    let compacted = match &error {
        Error::Etcd(EtcdError::Compacted { compact_revision }) => *compact_revision,
        _ => 0,
    };
    match service.complete_meta::<WatchResponse>(Err(error)) {
        Ok(mut response) => {
            response.set_compact_revision(compacted);
            sink.send((response, WriteFlags::default())).await?;
            sink.close().await
        }
        Err(status) => sink.fail(status).await,
    }
}

impl Service {
    /// Rejects a request for another cluster. A request without a cluster id is accepted.
    fn check_meta(&self, header: &RequestHeader) -> Result<()> {
        self.shared.check_cluster_id(match header.get_cluster_id() {
            0 => self.shared.cluster_id,
            named => named,
        })
    }

    /// A successful result is a response and its revision.
    fn complete_meta<R: MetaReply>(
        &self,
        result: Result<(R, i64)>,
    ) -> std::result::Result<R, RpcStatus> {
        let mut header = meta_header(&self.shared, 0);
        let error = match result {
            Ok((mut response, revision)) => {
                header.set_revision(revision);
                response.put_header(header);
                return Ok(response);
            }
            Err(error) => error,
        };
        let kind = match &error {
            Error::Etcd(EtcdError::Compacted { .. }) => ErrorType::DATA_COMPACTED,
            _ => ErrorType::UNKNOWN,
        };
        let text = error.to_string();
        match (Rejection::from(error.clone()), error) {
            (_, Error::Etcd(_)) | (Rejection::Header(..), _) => {}
            (Rejection::Status(status), _) => return Err(status),
        }
        let mut converted = MetaError::default();
        converted.set_field_type(kind);
        converted.set_message(text);
        header.set_error(converted);
        let mut response = R::default();
        response.put_header(header);
        Ok(response)
    }

    /// Serves a unary call whose `work` makes sure that its connection has room for the response.
    fn respond_meta<R, F>(
        &self,
        ctx: &RpcContext<'_>,
        cost: Cost,
        sink: UnarySink<R>,
        work: impl FnOnce(Connection) -> F,
    ) where
        R: MetaReply,
        F: Future<Output = Result<(R, i64)>> + Send + 'static,
    {
        let service = self.clone();

        self.shared
            .deliver_admitted(ctx, cost, sink, move |connection| {
                work(connection).map(move |result| service.complete_meta(result))
            });
    }
}

fn meta_header(shared: &Shared, revision: i64) -> ResponseHeader {
    let mut header = ResponseHeader::default();
    header.set_cluster_id(shared.cluster_id);
    header.set_revision(revision);
    header
}

fn key_value(mut kv: mvccpb::KeyValue) -> KeyValue {
    let mut converted = KeyValue::default();
    converted.set_key(kv.take_key());
    converted.set_value(kv.take_value());
    converted.set_create_revision(kv.get_create_revision());
    converted.set_mod_revision(kv.get_mod_revision());
    converted.set_version(kv.get_version());
    converted.set_lease(kv.get_lease());
    converted
}

fn event(mut event: mvccpb::Event) -> Event {
    let mut converted = Event::default();
    converted.set_field_type(match event.get_field_type() {
        mvccpb::Event_EventType::PUT => Event_EventType::PUT,
        mvccpb::Event_EventType::DELETE => Event_EventType::DELETE,
    });
    converted.set_kv(key_value(event.take_kv()));
    if event.has_prev_kv() {
        converted.set_prev_kv(key_value(event.take_prev_kv()));
    }
    converted
}
