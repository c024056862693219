//! The global configuration: named values that clients share under a path of the etcd store.
//! Requests carry no header, so no cluster id is checked.

use cluster_control::STORE_GENERATION_PREFIX;
use futures::{FutureExt as _, SinkExt as _};
use grpcio::{RpcContext, ServerStreamingSink, UnarySink, WriteFlags};
use kvproto::etcdserverpb::{RequestOp, TxnRequest};
use kvproto::mvccpb;
use kvproto::pdpb::{
    ErrorType, EventType, GlobalConfigItem, LoadGlobalConfigRequest, LoadGlobalConfigResponse,
    StoreGlobalConfigRequest, StoreGlobalConfigResponse, WatchGlobalConfigRequest,
    WatchGlobalConfigResponse,
};
use pd_etcd::{EtcdError, EtcdState, KeyRange, WatchFilter, requests};
use protobuf::Message as _;

use super::Service;
use super::events::Follower;
use super::reply::{Cost, Rejection, header_error};
use crate::access_control::{EtcdClaim, EtcdClaims, etcd_range};
use crate::memory::{Connection, message_bytes};
use crate::{Error, Result, until_disconnected};

/// The path of requests that name none.
const DEFAULT_PATH: &str = "/global/config/";
/// The most names that a request loads on its gRPC thread.
const LOOKUP_NAMES_MAX: usize = 128;

/// Stores changes atomically. An error is returned in the response.
pub(super) fn store(
    service: &Service,
    ctx: &RpcContext<'_>,
    req: StoreGlobalConfigRequest,
    sink: UnarySink<StoreGlobalConfigResponse>,
) {
    if let Err(status) = service.shared.authorize_etcd(ctx, &req) {
        return ctx.spawn(sink.fail(status).map(drop));
    }

    let shared = &service.shared;
    let service = service.clone();

    shared.deliver(ctx, sink, async move {
        let mut response = StoreGlobalConfigResponse::default();

        match service.store_config(req).await.map_err(rejection) {
            Ok(()) => {}
            Err(Rejection::Status(status)) => return Err(status),
            Err(Rejection::Header(kind, text)) => response.set_error(header_error(kind, text)),
        }
        Ok(response)
    });
}

/// Loads named values, or all values under a path. A name without a value gets an error item.
pub(super) fn load(
    service: &Service,
    ctx: &RpcContext<'_>,
    req: LoadGlobalConfigRequest,
    sink: UnarySink<LoadGlobalConfigResponse>,
) {
    if let Err(status) = service.shared.authorize_etcd(ctx, &req) {
        return ctx.spawn(sink.fail(status).map(drop));
    }

    // Without names, the request lists a path.
    let cost = if (1..=LOOKUP_NAMES_MAX).contains(&req.get_names().len()) {
        Cost::Lookup
    } else {
        Cost::Scan
    };

    let shared = &service.shared;
    let service = service.clone();

    shared.deliver_admitted(ctx, cost, sink, move |connection| async move {
        // The response has no error field.
        match service
            .load_config(&connection, &req)
            .await
            .map_err(rejection)
        {
            Ok(response) => Ok(response),
            Err(Rejection::Status(status)) => Err(status),
            Err(Rejection::Header(_, text)) => {
                let code = grpcio::RpcStatusCode::INVALID_ARGUMENT;
                Err(grpcio::RpcStatus::with_message(code, text))
            }
        }
    });
}

/// Streams the changes of keys under a path, from a revision on.
pub(super) fn watch(
    service: &Service,
    ctx: &RpcContext<'_>,
    req: WatchGlobalConfigRequest,
    sink: ServerStreamingSink<WatchGlobalConfigResponse>,
) {
    if let Err(status) = service.shared.authorize_etcd(ctx, &req) {
        return ctx.spawn(sink.fail(status).map(drop));
    }

    let watching = follow(service.clone(), service.shared.connection(ctx), req, sink);
    service.shared.watch_worker.spawn(watching.map(drop));
}

impl EtcdClaims for StoreGlobalConfigRequest {
    fn claims(&self) -> Vec<EtcdClaim> {
        let path = path_of(self.get_config_path());

        let claim = |item: &GlobalConfigItem| {
            let key = key_of(&path, item.get_name());
            match item.get_kind() {
                EventType::PUT => EtcdClaim::put(&key, item.value.len() + item.payload.len(), 0),
                EventType::DELETE => EtcdClaim::Delete(etcd_range(&key, b"")),
            }
        };
        self.changes.iter().map(claim).collect()
    }
}

impl EtcdClaims for LoadGlobalConfigRequest {
    fn claims(&self) -> Vec<EtcdClaim> {
        if self.names.is_empty() {
            return vec![read_of_path(self.get_config_path())];
        }

        let path = path_of(self.get_config_path());
        let claim = |name: &String| EtcdClaim::Read(etcd_range(&key_of(&path, name), b""));
        self.names.iter().map(claim).collect()
    }
}

impl EtcdClaims for WatchGlobalConfigRequest {
    fn claims(&self) -> Vec<EtcdClaim> {
        vec![read_of_path(self.get_config_path())]
    }
}

fn read_of_path(path: &str) -> EtcdClaim {
    let (key, end) = prefixed(path);
    EtcdClaim::Read(etcd_range(&key, &end))
}

impl Service {
    async fn store_config(&self, mut req: StoreGlobalConfigRequest) -> Result<()> {
        let path = path_of(req.get_config_path());
        let bytes = req.compute_size();
        let mut txn = TxnRequest::default();
        for item in req.take_changes() {
            txn.mut_success().push(operation(&path, item));
        }
        let plan = move |etcd: &EtcdState| etcd.plan_txn(&txn);
        self.shared.change_etcd(bytes, plan).await?;
        Ok(())
    }

    async fn load_config(
        &self,
        connection: &Connection,
        req: &LoadGlobalConfigRequest,
    ) -> Result<LoadGlobalConfigResponse> {
        let _request = self.shared.memory.reserve_request(message_bytes(req))?;

        // A starting store reads its generation. One of release 0.1.4 shows itself by nothing else
        // until it has a timestamp, so PD would wait for its report forever.
        let is_generation = |name: &String| name.starts_with(STORE_GENERATION_PREFIX);
        if req.get_names().iter().any(is_generation) {
            let now = self.shared.runtime.clock.now();
            self.shared.store_reports.record_running_store(now);
        }

        let path = path_of(req.get_config_path());
        let look = |etcd: &EtcdState, bytes_max: usize| {
            let bytes_max = bytes_max.min(etcd.limits().response_bytes_max);

            let mut response = LoadGlobalConfigResponse::default();
            response.set_revision(etcd.revision());
            let items = response.mut_items();
            if req.get_names().is_empty() {
                let (key, end) = prefixed(req.get_config_path());
                for kv in etcd
                    .range_within(&requests::range(key, end), bytes_max)?
                    .take_kvs()
                {
                    let name = String::from_utf8_lossy(kv.get_key()).into_owned();
                    items.push(loaded(name, kv));
                }
            }
            let mut bytes = 0;
            for name in req.get_names() {
                let key = key_of(&path, name);
                items.push(match etcd.get(&key) {
                    Some(kv) => {
                        // A name may be asked for again and again.
                        bytes += 2 * kv.get_value().len();
                        if bytes > bytes_max {
                            return Err(EtcdError::ResponseTooLarge);
                        }
                        loaded(name.clone(), kv)
                    }
                    None => missing(name),
                });
            }
            Ok(response)
        };
        let bytes_of = message_bytes::<LoadGlobalConfigResponse>;
        self.shared.read_etcd_list(connection, look, bytes_of).await
    }
}

async fn follow(
    service: Service,
    connection: Connection,
    req: WatchGlobalConfigRequest,
    mut sink: ServerStreamingSink<WatchGlobalConfigResponse>,
) -> grpcio::Result<()> {
    let shared = &service.shared;
    let (key, end) = prefixed(req.get_config_path());
    let interest = WatchFilter {
        keys: KeyRange::new(&key, &end),
        puts: true,
        deletes: true,
        previous: true,
    };
    let mut follower = Follower::new(shared, interest, req.get_revision()).await;
    loop {
        let next = match &mut follower {
            // Without events to send, the watch would otherwise outlive its client.
            Ok(follower) => tokio::select! {
                biased;
                error = until_disconnected(&mut sink) => return Err(error),
                next = follower.next(shared, &connection) => next,
            },
            Err(error) => Err(error.clone()),
        };
        let mut response = WatchGlobalConfigResponse::default();
        let mut header = shared.header();
        match next.map_err(rejection) {
            Ok((batch, revision)) => {
                response.set_changes(batch.events.into_iter().map(changed).collect());
                response.set_revision(revision);
                response.set_header(header);

                let bytes = message_bytes(&response);
                let sending = sink.send((response, WriteFlags::default()));
                connection.until_read(bytes, sending).await?;
            }
            Err(Rejection::Status(status)) => return sink.fail(status).await,
            Err(Rejection::Header(kind, text)) => {
                header.set_error(header_error(kind, text));
                response.set_header(header);
                sink.send((response, WriteFlags::default())).await?;
                return sink.close().await;
            }
        }
    }
}

/// Converts an error for this service, which returns etcd errors as text in the response.
fn rejection(error: Error) -> Rejection {
    let text = error.to_string();
    match error {
        Error::Etcd(EtcdError::Compacted { .. }) => {
            Rejection::Header(ErrorType::DATA_COMPACTED, text)
        }
        Error::Etcd(EtcdError::NoSpace | EtcdError::ResponseTooLarge) => Rejection::from(error),
        Error::Etcd(_) => Rejection::Header(ErrorType::INVALID_VALUE, text),
        _ => Rejection::from(error),
    }
}

fn or_default(path: &str) -> &str {
    if path.is_empty() { DEFAULT_PATH } else { path }
}

fn path_of(path: &str) -> String {
    or_default(path).trim_end_matches('/').to_owned()
}

/// Returns the value of a name under the default path.
pub(crate) fn value_of(etcd: &EtcdState, name: &str) -> Option<Vec<u8>> {
    let pair = etcd.get(&key_of(&path_of(""), name))?;
    Some(pair.get_value().to_vec())
}

/// Returns the number of names under the default path that begin with `prefix`.
pub(crate) fn count_names(etcd: &EtcdState, prefix: &str) -> u64 {
    let (start, end) = prefixed(&format!("{DEFAULT_PATH}{prefix}"));
    let mut request = requests::range(start, end);
    request.set_count_only(true);

    etcd.range(&request)
        .map_or(0, |response| response.get_count().unsigned_abs())
}

/// Returns the values of the names under the default path that begin with `prefix`, each with the
/// rest of its name.
pub(crate) fn values_under(etcd: &EtcdState, prefix: &str) -> Vec<(String, Vec<u8>)> {
    let (start, end) = prefixed(&format!("{DEFAULT_PATH}{prefix}"));
    let prefix_bytes = start.len();

    let request = requests::range(start, end);
    let pairs = etcd.range(&request).unwrap_or_default().take_kvs();

    let entry = |pair: mvccpb::KeyValue| {
        let name = String::from_utf8_lossy(&pair.key[prefix_bytes..]);
        (name.into_owned(), pair.value)
    };
    pairs.into_iter().map(entry).collect()
}

fn key_of(path: &str, name: &str) -> Vec<u8> {
    format!("{path}/{}", name.trim_start_matches('/')).into_bytes()
}

/// The keys that begin with a path, that very key among them, as a range.
fn prefixed(path: &str) -> (Vec<u8>, Vec<u8>) {
    let start = or_default(path).as_bytes().to_vec();
    let mut end = start.clone();
    // No byte of a text is the highest there is.
    if let Some(last) = end.last_mut() {
        *last += 1;
    }
    (start, end)
}

fn operation(path: &str, mut item: GlobalConfigItem) -> RequestOp {
    let key = key_of(path, item.get_name());

    match item.get_kind() {
        // Old clients know the text only.
        EventType::PUT if item.get_payload().is_empty() => {
            requests::put_op(requests::put(key, item.take_value()))
        }
        EventType::PUT => requests::put_op(requests::put(key, item.take_payload())),
        EventType::DELETE => requests::delete_op(requests::delete(key)),
    }
}

/// A value in both of its forms; the text only when it is one.
fn item(name: String, kind: EventType, value: Vec<u8>) -> GlobalConfigItem {
    let mut item = GlobalConfigItem::default();
    item.set_name(name);
    item.set_kind(kind);
    if let Ok(text) = std::str::from_utf8(&value) {
        item.set_value(text.to_owned());
    }
    item.set_payload(value);
    item
}

fn loaded(name: String, mut kv: mvccpb::KeyValue) -> GlobalConfigItem {
    item(name, EventType::PUT, kv.take_value())
}

fn missing(name: &str) -> GlobalConfigItem {
    let mut item = GlobalConfigItem::default();
    item.set_name(name.to_owned());
    let text = format!("no global configuration {name:?}");
    item.set_error(header_error(ErrorType::GLOBAL_CONFIG_NOT_FOUND, text));
    item
}

fn changed(mut event: mvccpb::Event) -> GlobalConfigItem {
    let key = event.get_kv().get_key();
    let name = String::from_utf8_lossy(key).into_owned();
    match event.get_field_type() {
        mvccpb::Event_EventType::PUT => item(name, EventType::PUT, event.mut_kv().take_value()),
        // The previous value.
        mvccpb::Event_EventType::DELETE => {
            item(name, EventType::DELETE, event.mut_prev_kv().take_value())
        }
    }
}
