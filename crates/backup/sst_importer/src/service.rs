//! The gRPC handlers. The RPCs of log restore and the batch downloads return `UNIMPLEMENTED`.

use std::time::Duration;

use cluster_control::DISCARD;
use cluster_control::transfer::{Frame, PUSH};
use data_files::Obsolete;
use engine_traits::{Cf, KvEngine};
use futures::{FutureExt as _, SinkExt as _};
use grpcio::{
    ClientStreamingSink, RequestStream, RpcContext, ServerStreamingSink, Service, ServiceBuilder,
    UnarySink, WriteFlags,
};
use kv::{Engine as _, SnapshotContext};
use kvproto::import_sstpb::{self as pb, ImportSst, create_import_sst};
use kvproto::kvrpcpb::Context;
use raftstore::SstId;

use crate::download;
use crate::duplicates::Duplicates;
use crate::error::{Error, Result};
use crate::importer::{Importer, SETTING_TIME_MAX};

/// The response to a client stream.
trait NamesFiles {
    /// Returns the staged files that the client learns of only from this response.
    fn files(&self) -> Vec<pb::SSTMeta>;
}

impl NamesFiles for pb::WriteResponse {
    fn files(&self) -> Vec<pb::SSTMeta> {
        self.get_metas().to_vec()
    }
}

impl NamesFiles for pb::RawWriteResponse {
    fn files(&self) -> Vec<pb::SSTMeta> {
        self.get_metas().to_vec()
    }
}

impl NamesFiles for pb::UploadResponse {
    /// The client has named the file itself, and its CRC32 shows that the file is complete.
    fn files(&self) -> Vec<pb::SSTMeta> {
        Vec::new()
    }
}

impl<E: KvEngine> Importer<E> {
    /// Returns the service `ImportSST`.
    pub fn service(&self) -> Service {
        create_import_sst(self.clone())
    }

    /// Returns the service for [`PUSH`], and for the RPC that discards staged files.
    pub fn push_service(&self) -> Service {
        let importer = self.clone();
        let push = move |ctx: RpcContext<'_>, frames, sink| importer.push(&ctx, frames, sink);

        let importer = self.clone();
        let discard = move |ctx: RpcContext<'_>, request, sink| {
            importer.discard(&ctx, request, sink);
        };

        ServiceBuilder::new()
            .add_client_streaming_handler(&PUSH, push)
            .add_unary_handler(&DISCARD, discard)
            .build()
    }

    fn discard(
        &self,
        ctx: &RpcContext<'_>,
        request: pb::MultiIngestRequest,
        sink: UnarySink<pb::IngestResponse>,
    ) {
        let importer = self.clone();
        let deletion = async move {
            importer.delete_staged(request.get_ssts());
            Ok(pb::IngestResponse::default())
        };

        let importer = self.clone();
        respond(ctx, sink, async move {
            let _permit = importer.0.streams.try_acquire().map_err(|_| Error::Busy)?;
            importer.on_thread(deletion).await
        });
    }

    fn push(
        &self,
        ctx: &RpcContext<'_>,
        mut frames: RequestStream<Frame<pb::DownloadRequest>>,
        sink: ClientStreamingSink<pb::DownloadResponse>,
    ) {
        let (importer, this) = (self.clone(), self.clone());
        let work = async move {
            let response = download::response(this.stage_push(&mut frames).await);
            Ok(sink.success(response).await?)
        };
        ctx.spawn(async move {
            let _permit = importer.0.downloads.acquire().await;
            // The caller may have disconnected.
            let _ = importer.on_thread(work).await;
        });
    }

    /// Serves a client stream on a thread of its own. Dropping the stream would cancel the call, so
    /// `work` returns it, and it outlives the response.
    ///
    /// gRPC may report a cancellation as the regular end of the stream. `work` then stages the
    /// pairs that have arrived so far, and only the failed response reveals it. So the files of a
    /// response that cannot be sent are deleted.
    fn serve_stream<Q, R, F>(
        &self,
        ctx: &RpcContext<'_>,
        (stream, sink): (RequestStream<Q>, ClientStreamingSink<R>),
        work: impl FnOnce(Self, RequestStream<Q>) -> F + Send + 'static,
    ) where
        Q: Send + 'static,
        R: NamesFiles + Send + 'static,
        F: Future<Output = (Result<R>, RequestStream<Q>)> + Send + 'static,
    {
        let importer = self.clone();
        ctx.spawn(async move {
            let served = match importer.0.streams.try_acquire() {
                Ok(_permit) => {
                    let work = work(importer.clone(), stream);
                    importer.on_thread(async { Ok(work.await) }).await
                }
                Err(_) => Ok((Err(Error::Busy), stream)),
            };
            // The caller may have disconnected.
            let _ = match served {
                Ok((Ok(response), _stream)) => {
                    let files = response.files();
                    let sent = sink.success(response).await;
                    sent.inspect_err(|_| importer.delete_staged(&files))
                }
                Ok((Err(error), _stream)) => sink.fail(error.into()).await,
                Err(error) => sink.fail(error.into()).await,
            };
        });
    }

    fn delete_staged(&self, files: &[pb::SSTMeta]) {
        for id in files.iter().flat_map(SstId::of) {
            // The periodic sweep deletes a file that stays.
            let _ = Obsolete::StagedSst.remove(&self.0.parts.staged.path(&id));
        }
    }

    fn serve_ingest(
        &self,
        ctx: &RpcContext<'_>,
        context: Context,
        ssts: Vec<pb::SSTMeta>,
        sink: UnarySink<pb::IngestResponse>,
    ) {
        let importer = self.clone();
        respond(ctx, sink, async move {
            let mut response = pb::IngestResponse::default();
            response.error = importer.propose_ingest(context, ssts).await?.into();
            Ok(response)
        });
    }

    async fn send_duplicates(
        &self,
        request: pb::DuplicateDetectRequest,
        sink: &mut ServerStreamingSink<pb::DuplicateDetectResponse>,
    ) -> Result<()> {
        let context = SnapshotContext::new(request.get_context().clone());
        let mut response = pb::DuplicateDetectResponse::default();
        let snapshot = match self.0.parts.engine.async_snapshot(context).await {
            Ok(snapshot) => snapshot,
            Err(error) => {
                let region_error = error.region_error().cloned();
                response.set_region_error(region_error.ok_or(Error::Ended(error.to_string()))?);
                return Ok(sink.send((response, WriteFlags::default())).await?);
            }
        };
        let mut duplicates = Duplicates::new(snapshot, &request)?;
        loop {
            response.set_pairs(duplicates.next_batch()?.into());
            if response.get_pairs().is_empty() {
                return Ok(());
            }
            sink.send((std::mem::take(&mut response), WriteFlags::default()))
                .await?;
        }
    }
}

fn respond<R: Send + 'static>(
    ctx: &RpcContext<'_>,
    sink: UnarySink<R>,
    result: impl Future<Output = Result<R>> + Send + 'static,
) {
    ctx.spawn(async move {
        // The caller may have disconnected.
        let _ = match result.await {
            Ok(response) => sink.success(response).await,
            Err(error) => sink.fail(error.into()).await,
        };
    });
}

/// Answers a hint that compactions should cut their files at the bounds of a range, which is about
/// to be ingested. RocksDB's C API can cut only at key prefixes of a fixed length, so the hint has
/// no effect. The response has no field to say that; `docs/reference/rpc-coverage.md` does.
fn accept_partition_hint<R: Default>(range: &pb::Range) -> Result<R> {
    let is_bounded = !range.get_end().is_empty();
    if is_bounded && range.get_start() >= range.get_end() {
        return Err(Error::invalid(
            "a partition range must start before its end",
        ));
    }

    Ok(R::default())
}

impl<E: KvEngine> ImportSst for Importer<E> {
    fn add_force_partition_range(
        &mut self,
        ctx: RpcContext<'_>,
        request: pb::AddPartitionRangeRequest,
        sink: UnarySink<pb::AddPartitionRangeResponse>,
    ) {
        respond(&ctx, sink, async move {
            accept_partition_hint(request.get_range())
        });
    }

    fn remove_force_partition_range(
        &mut self,
        ctx: RpcContext<'_>,
        request: pb::RemovePartitionRangeRequest,
        sink: UnarySink<pb::RemovePartitionRangeResponse>,
    ) {
        respond(&ctx, sink, async move {
            accept_partition_hint(request.get_range())
        });
    }

    fn switch_mode(
        &mut self,
        ctx: RpcContext<'_>,
        request: pb::SwitchModeRequest,
        sink: UnarySink<pb::SwitchModeResponse>,
    ) {
        self.set_import_mode(request.get_mode() == pb::SwitchMode::Import);
        respond(&ctx, sink, async { Ok(Default::default()) });
    }

    fn upload(
        &mut self,
        ctx: RpcContext<'_>,
        stream: RequestStream<pb::UploadRequest>,
        sink: ClientStreamingSink<pb::UploadResponse>,
    ) {
        self.serve_stream(&ctx, (stream, sink), |this, mut stream| async move {
            let staged = this.stage_upload(&mut stream).await;
            (staged.map(|()| Default::default()), stream)
        });
    }

    fn write(
        &mut self,
        ctx: RpcContext<'_>,
        stream: RequestStream<pb::WriteRequest>,
        sink: ClientStreamingSink<pb::WriteResponse>,
    ) {
        self.serve_stream(&ctx, (stream, sink), |this, mut stream| async move {
            let response = this.stage_txn(&mut stream).await.map(|metas| {
                let mut response = pb::WriteResponse::default();
                response.set_metas(metas.into());
                response
            });
            (response, stream)
        });
    }

    fn raw_write(
        &mut self,
        ctx: RpcContext<'_>,
        stream: RequestStream<pb::RawWriteRequest>,
        sink: ClientStreamingSink<pb::RawWriteResponse>,
    ) {
        self.serve_stream(&ctx, (stream, sink), |this, mut stream| async move {
            let response = this.stage_raw(&mut stream).await.map(|metas| {
                let mut response = pb::RawWriteResponse::default();
                response.set_metas(metas.into());
                response
            });
            (response, stream)
        });
    }

    fn apply(
        &mut self,
        ctx: RpcContext<'_>,
        request: pb::ApplyRequest,
        sink: UnarySink<pb::ApplyResponse>,
    ) {
        let importer = self.clone();

        respond(&ctx, sink, async move {
            let _permit = importer.0.downloads.acquire().await;
            let throttle = importer.throttle(request.get_context());
            let work = throttle.run(importer.clone().apply_log(request).map(Ok));

            crate::apply::response(importer.on_thread(work).await?)
        });
    }

    /// `Apply` keeps no files, so none are left to clear.
    fn clear_files(
        &mut self,
        ctx: RpcContext<'_>,
        _: pb::ClearRequest,
        sink: UnarySink<pb::ClearResponse>,
    ) {
        respond(&ctx, sink, async { Ok(pb::ClearResponse::default()) });
    }

    fn download(
        &mut self,
        ctx: RpcContext<'_>,
        request: pb::DownloadRequest,
        sink: UnarySink<pb::DownloadResponse>,
    ) {
        let importer = self.clone();
        respond(&ctx, sink, async move {
            let _permit = importer.0.downloads.acquire().await;
            let throttle = importer.throttle(request.get_context());
            let work = throttle.run(importer.clone().stage_download(request));
            Ok(download::response(importer.on_thread(work).await))
        });
    }

    fn ingest(
        &mut self,
        ctx: RpcContext<'_>,
        mut request: pb::IngestRequest,
        sink: UnarySink<pb::IngestResponse>,
    ) {
        self.serve_ingest(&ctx, request.take_context(), vec![request.take_sst()], sink);
    }

    fn multi_ingest(
        &mut self,
        ctx: RpcContext<'_>,
        mut request: pb::MultiIngestRequest,
        sink: UnarySink<pb::IngestResponse>,
    ) {
        self.serve_ingest(
            &ctx,
            request.take_context(),
            request.take_ssts().into(),
            sink,
        );
    }

    fn set_download_speed_limit(
        &mut self,
        ctx: RpcContext<'_>,
        request: pb::SetDownloadSpeedLimitRequest,
        sink: UnarySink<pb::SetDownloadSpeedLimitResponse>,
    ) {
        self.set_speed_limit(request);
        respond(&ctx, sink, async { Ok(Default::default()) });
    }

    fn suspend_import_rpc(
        &mut self,
        ctx: RpcContext<'_>,
        request: pb::SuspendImportRPCRequest,
        sink: UnarySink<pb::SuspendImportRPCResponse>,
    ) {
        let importer = self.clone();
        respond(&ctx, sink, async move {
            let time = match request.get_should_suspend_imports() {
                true => Duration::from_secs(request.get_duration_in_secs()),
                false => Duration::ZERO,
            };
            if time > SETTING_TIME_MAX {
                return Err(Error::invalid(
                    "imports can be suspended for at most 6 hours",
                ));
            }
            tracing::info!(?time, caller = request.get_caller(), "suspending imports");
            let mut response = pb::SuspendImportRPCResponse::default();
            response.set_already_suspended(importer.suspend(time));
            Ok(response)
        });
    }

    fn compact(
        &mut self,
        ctx: RpcContext<'_>,
        request: pb::CompactRequest,
        sink: UnarySink<pb::CompactResponse>,
    ) {
        let (importer, engine) = (self.clone(), self.0.parts.engine.kv_engine().clone());
        let work = async move {
            let range = request.get_range();
            let (start, end) = (
                keys::data_key(range.get_start()),
                keys::data_end_key(range.get_end()),
            );
            for cf in [Cf::Default, Cf::Write] {
                engine.compact_range(cf, Some(&start), Some(&end))?;
            }
            Ok(Default::default())
        };
        respond(&ctx, sink, async move {
            let _permit = importer.0.streams.try_acquire().map_err(|_| Error::Busy)?;
            importer.on_thread(work).await
        });
    }

    fn duplicate_detect(
        &mut self,
        ctx: RpcContext<'_>,
        request: pb::DuplicateDetectRequest,
        mut sink: ServerStreamingSink<pb::DuplicateDetectResponse>,
    ) {
        let (importer, this) = (self.clone(), self.clone());
        let work = async move {
            if let Err(error) = this.send_duplicates(request, &mut sink).await {
                let mut response = pb::DuplicateDetectResponse::default();
                response.mut_key_error().set_message(error.to_string());
                sink.send((response, WriteFlags::default())).await?;
            }
            Ok(sink.close().await?)
        };
        ctx.spawn(async move {
            let _permit = importer.0.downloads.acquire().await;
            // The caller may have disconnected.
            let _ = importer.on_thread(work).await;
        });
    }
}
