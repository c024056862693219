//! The streams of `pdpb.PD`: timestamps, region heartbeats, buckets.
//!
//! A stream stays open as long as its client wants. All streams end when the server stops, with a
//! status that makes clients look for the leader again.

use std::time::Duration;

use futures::future::{Either, select};
use futures::{SinkExt as _, StreamExt as _};
use grpcio::{
    ClientStreamingSink, DuplexSink, RequestStream, RpcStatus, RpcStatusCode, WriteFlags,
};
use kvproto::pdpb::{
    ErrorType, QueryRegionRequest, QueryRegionResponse, RegionHeartbeatRequest,
    RegionHeartbeatResponse, ReportBucketsRequest, ReportBucketsResponse, TsoRequest, TsoResponse,
};
use pd_core::stores::is_removed;
use pd_core::tso::Timestamp;
use pd_scheduler::HeartbeatStream;
use protobuf::Message as _;

use super::Service;
use super::reply::{Rejection, Reply as _, header_error};
use crate::Error;
use crate::memory::{Connection, message_bytes};
use crate::metrics::REGION_HEARTBEATS;

/// The maximum number of TSO responses in one write.
const TSO_CHUNK: usize = 256;
/// An idle heartbeat stream gets an empty response this often, so that both sides detect a dead
/// connection.
const KEEP_ALIVE: Duration = Duration::from_secs(60);

/// Why a stream ends early.
enum End {
    /// With this status.
    Rejected(RpcStatus),
    /// The client or its connection is gone, so no status is sent.
    Gone,
}

impl From<grpcio::Error> for End {
    fn from(error: grpcio::Error) -> End {
        malformed(&error).map_or(End::Gone, End::Rejected)
    }
}

/// Returns the status for a message that could not be decoded, or `None` for any other error.
pub(super) fn malformed(error: &grpcio::Error) -> Option<RpcStatus> {
    let grpcio::Error::Codec(error) = error else {
        return None;
    };
    let text = format!("malformed message: {error}");
    Some(RpcStatus::with_message(RpcStatusCode::INTERNAL, text))
}

impl From<Error> for End {
    fn from(error: Error) -> End {
        let text = error.to_string();
        match Rejection::from(error) {
            Rejection::Status(status) => End::Rejected(status),
            // A stream has no header to put this into.
            Rejection::Header(..) => End::Rejected(RpcStatus::with_message(
                grpcio::RpcStatusCode::UNKNOWN,
                text,
            )),
        }
    }
}

/// How a stream ends when the server does: clients look for a leader again.
pub(super) fn stopped() -> RpcStatus {
    let text = Error::Stopped.to_string();
    RpcStatus::with_message(grpcio::RpcStatusCode::UNAVAILABLE, text)
}

/// Serves TSO requests strictly in order. Requests that arrived together are allocated under one
/// lock and sent in one write; nothing here waits for the disk.
pub(super) async fn tso(
    service: Service,
    stream: RequestStream<TsoRequest>,
    mut sink: DuplexSink<TsoResponse>,
) {
    sink.enhance_batch(true);
    let mut chunks = stream.ready_chunks(TSO_CHUNK);
    let mut counts = Vec::new();
    let mut granted = Vec::new();
    let serving = async {
        loop {
            let next = select(chunks.next(), service.shared.stop.wait()).await;
            let Either::Left((chunk, _)) = next else {
                return Err(Error::Stopped.into());
            };
            let Some(chunk) = chunk else {
                return Ok(());
            };
            counts.clear();
            granted.clear();
            let mut end = Ok(());
            for request in chunk {
                match timestamps_requested(&service, request) {
                    Ok(count) => counts.push(count),
                    Err(error) => {
                        end = Err(error);
                        break;
                    }
                }
            }

            let waited = crate::old_copy::wait_for_stores(&service.shared).await;
            waited.map_err(End::Rejected)?;

            let oracle = &service.shared.oracle;
            // Requests before an error still get their responses.
            let outcome = oracle.timestamps_each(&counts, &mut granted).await;
            for (count, last) in counts.iter().zip(&granted) {
                let response = tso_response(&service, *count, *last);
                sink.feed((response, WriteFlags::default())).await?;
            }
            sink.flush().await?;
            outcome?;
            end?;
        }
    };
    let outcome = serving.await;
    finish(outcome, sink).await;
}

fn timestamps_requested(
    service: &Service,
    request: grpcio::Result<TsoRequest>,
) -> std::result::Result<u32, End> {
    let request = request?;
    service.shared.check_header(request.get_header())?;
    Ok(request.get_count())
}

fn tso_response(service: &Service, count: u32, last: Timestamp) -> TsoResponse {
    let mut response = TsoResponse::default();
    response.set_header(service.shared.header());
    response.set_count(count);
    response.set_timestamp(last.to_message());
    response
}

/// Serves batched region queries, in order.
pub(super) async fn query_region(
    service: Service,
    connection: Connection,
    mut stream: RequestStream<QueryRegionRequest>,
    mut sink: DuplexSink<QueryRegionResponse>,
) {
    let serving = async {
        loop {
            let next = select(stream.next(), service.shared.stop.wait()).await;
            let Either::Left((request, _)) = next else {
                return Err(Error::Stopped.into());
            };
            let Some(request) = request else {
                return Ok(());
            };
            let request = request?;

            let query = |_bytes_max: usize| service.query_regions(&request);
            let found = connection.build(query, message_bytes).await;

            match service.complete(found) {
                Ok(response) => {
                    let bytes = message_bytes(&response);
                    let sending = sink.send((response, WriteFlags::default()));
                    connection.until_read(bytes, sending).await?;
                }
                Err(status) => return Err(End::Rejected(status)),
            }
        }
    };
    let outcome = serving.await;
    finish(outcome, sink).await;
}

/// Records region heartbeats. Responds only with errors, operator steps and periodic keep-alives.
pub(super) async fn region_heartbeat(
    service: Service,
    mut stream: RequestStream<RegionHeartbeatRequest>,
    mut sink: DuplexSink<RegionHeartbeatResponse>,
) {
    let mut heartbeat_stream = service.shared.scheduler.heartbeat_stream();
    let serving = async {
        loop {
            // A stream that never pauses must not starve operator steps.
            while let Some(step) = heartbeat_stream.waiting() {
                sink.send((step, WriteFlags::default())).await?;
            }
            let pause = service.shared.runtime.timer.sleep(KEEP_ALIVE);
            let idle = select(Box::pin(pause), service.shared.stop.wait());
            let idle = select(Box::pin(heartbeat_stream.next()), idle);
            let next = match select(stream.next(), idle).await {
                Either::Left((None, _)) => return Ok(()),
                Either::Left((Some(request), _)) => Either::Left(request?),
                Either::Right((Either::Left((step, _)), _)) => Either::Right(step),
                Either::Right((Either::Right((Either::Left(_), _)), _)) => {
                    let mut alive = RegionHeartbeatResponse::default();
                    alive.put_header(service.shared.header());
                    Either::Right(Some(alive))
                }
                Either::Right((Either::Right((Either::Right(_), _)), _)) => {
                    return Err(Error::Stopped.into());
                }
            };
            let resp = match next {
                Either::Left(request) => record(&service, &heartbeat_stream, request).await?,
                Either::Right(resp) => resp,
            };
            if let Some(resp) = resp {
                sink.send((resp, WriteFlags::default())).await?;
            }
        }
    };
    let outcome = serving.await;
    finish(outcome, sink).await;
}

impl Service {
    /// Handles one heartbeat from a caller in this process, with the same response as on a stream.
    pub(crate) async fn region_report(
        &self,
        heartbeat_stream: &HeartbeatStream,
        request: RegionHeartbeatRequest,
    ) -> crate::Result<Option<RegionHeartbeatResponse>> {
        record(self, heartbeat_stream, request)
            .await
            .map_err(|end| match end {
                End::Rejected(status) => Error::Refused(status.message().to_owned()),
                End::Gone => Error::Stopped,
            })
    }
}

/// Handles one heartbeat. Returns the region's next operator step, or an error response that leaves
/// the stream open.
async fn record(
    service: &Service,
    heartbeat_stream: &HeartbeatStream,
    request: RegionHeartbeatRequest,
) -> std::result::Result<Option<RegionHeartbeatResponse>, End> {
    let shared = &service.shared;
    shared.check_header(request.get_header())?;
    let mut resp = RegionHeartbeatResponse::default();
    resp.set_region_id(request.get_region().get_id());
    resp.set_region_epoch(request.get_region().get_region_epoch().clone());
    resp.set_target_peer(request.get_leader().clone());
    let store_id = request.get_leader().get_store_id();
    if store_id != 0 {
        // An unregistered or removed store may not use this stream.
        let known = shared.cluster.read(|state| {
            let info = state.stores().get(store_id);
            info.map(|info| is_removed(&info.store))
        });
        match known {
            Some(true) => return Ok(None),
            Some(false) => {}
            None if shared.cluster.read(|state| state.is_bootstrapped()) => {
                return Err(Error::Refused(format!("store {store_id} not found")).into());
            }
            None => {}
        }
    }
    crate::old_copy::check_region(shared, store_id, request.get_region()).await;

    // Only a region with a Raft term can be split.
    let can_split = shared.separate_keyspaces && request.get_term() > 0;
    let count = |status: &str| REGION_HEARTBEATS.with_label_values(&[status]).inc();
    match remember(service, request).await.map_err(Rejection::from) {
        Ok(()) => {
            count("ok");
            heartbeat_stream.bind(store_id);
            let region_id = resp.get_region_id();
            if can_split {
                let separated = shared
                    .scheduler
                    .separate_keyspaces(&shared.cluster, region_id);
                if let Err(error) = separated.await {
                    tracing::debug!(region_id, %error, "failed to split region at keyspace boundary");
                }
            }
            Ok(shared
                .scheduler
                .on_region_heartbeat(&shared.cluster, region_id))
        }
        Err(Rejection::Status(status)) => Err(End::Rejected(status)),
        Err(Rejection::Header(kind, message)) => {
            count("refused");
            tracing::debug!(
                region_id = resp.get_region_id(),
                reason = %message,
                "region heartbeat rejected"
            );
            let mut header = shared.header();
            header.set_error(header_error(kind, message));
            resp.put_header(header);
            Ok(Some(resp))
        }
    }
}

/// Applies a heartbeat to the metadata. Most heartbeats change nothing, and do not wake the writer
/// thread.
async fn remember(service: &Service, report: RegionHeartbeatRequest) -> crate::Result<()> {
    let (cluster, stop) = (&service.shared.cluster, &service.shared.stop);
    if !stop.is_triggered() && cluster.read(|state| state.knows_already(&report)) {
        return Ok(());
    }
    let bytes = usize::try_from(report.compute_size()).unwrap_or(usize::MAX);
    let plan =
        move |state: &pd_core::state::PdState| Ok((state.plan_region_heartbeat(report)?, ()));
    cluster.mutate_sized(bytes, plan).await
}

/// Accepts buckets. Nothing asks for them yet, so they are not kept.
pub(super) async fn report_buckets(
    service: Service,
    mut stream: RequestStream<ReportBucketsRequest>,
    sink: ClientStreamingSink<ReportBucketsResponse>,
) {
    let shared = &service.shared;
    let outcome: std::result::Result<Option<Error>, End> = async {
        loop {
            let Either::Left((next, _)) = select(stream.next(), shared.stop.wait()).await else {
                return Err(Error::Stopped.into());
            };
            let Some(request) = next else {
                return Ok(None);
            };
            shared.check_header(request?.get_header())?;
            if let Err(error) = shared.cluster.read_bootstrapped(|_| Ok(())) {
                return Ok(Some(error));
            }
        }
    }
    .await;
    let sent = match outcome {
        Ok(error) => {
            let mut response = ReportBucketsResponse::default();
            let mut header = shared.header();
            if let Some(error) = error {
                let text = error.to_string();
                header.set_error(header_error(ErrorType::NOT_BOOTSTRAPPED, text));
            }
            response.put_header(header);
            sink.success(response).await
        }
        Err(End::Rejected(status)) => sink.fail(status).await,
        Err(End::Gone) => return,
    };
    drop(sent);
}

/// Ends a stream as its outcome demands. Whether that still reaches the client is its concern.
async fn finish<T>(outcome: std::result::Result<(), End>, mut sink: DuplexSink<T>) {
    let sent = match outcome {
        Ok(()) => sink.close().await,
        Err(End::Rejected(status)) => sink.fail(status).await,
        Err(End::Gone) => return,
    };
    if let Err(error) = sent {
        tracing::debug!(error = %error, "stream ended without its client");
    }
}
