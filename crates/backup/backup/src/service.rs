//! The gRPC handlers. The RPCs for backups by volume snapshot return `UNIMPLEMENTED`.

use std::pin::pin;
use std::sync::Arc;

use access::{Denial, KeyKind, Role};
use api_version::ApiVersion;
use cluster_control::transfer::{Frame, PULL};
use concurrency_manager::ConcurrencyManager;
use engine_traits::KvEngine;
use external_storage::{AllowedStorage, Opener, Policy};
use futures::future::{BoxFuture, select};
use grpcio::{RpcContext, ServerStreamingSink, Service, ServiceBuilder};
use kvproto::brpb::{Backup, BackupRequest, BackupResponse, create_backup};
use pd_client::RpcClient;
use raftkv::RaftEngine;
use raftstore::StagedSsts;
use resource_control::BackgroundLimits;
use runtime::{Priority, Runtime, Shutdown};
use security::{Caller, Gate, Rejection};

use crate::error::{Error, Result};
use crate::job::{Job, has_storage, ranges_of};
use crate::output::Responses;
use crate::slots::Slots;

/// The arguments of [`BackupService::new`].
pub struct BackupParts<E: KvEngine> {
    /// The store's regions.
    pub engine: RaftEngine<E>,
    /// The `max_ts`, the memory locks and the GC safe point of the store.
    pub concurrency: ConcurrencyManager,
    /// Takes the GC barriers.
    pub pd: RpcClient,
    /// The directory for temporary files.
    pub temp: Arc<StagedSsts>,
    /// The API version of the store.
    pub api_version: ApiVersion,
    /// The storages to which the store may write.
    pub policy: Policy,
    /// Whether the store rejects a request whose files would not be encrypted.
    pub needs_key: bool,
    /// The number of requests that run at once, each on a thread of its own. Further ones wait.
    pub threads: usize,
    /// A part ends at this many bytes of keys and values.
    pub part_bytes: u64,
    /// Checks the ranges and the storage of each request against the caller's role.
    pub gate: Gate,
    /// The limits for the requests of background jobs.
    pub background_limits: BackgroundLimits,
    /// Awaited before each request for raw keys. Under API V2, it must wait for the raw writes that
    /// already have a timestamp.
    pub before_raw_scan: Box<dyn Fn() -> BoxFuture<'static, ()> + Send + Sync>,
    /// Ends the waits for an unavailable storage.
    pub shutdown: Shutdown,
    /// Threads and timers.
    pub runtime: Runtime,
}

/// The backup side of a store. Clones share their state.
#[derive(Clone)]
pub struct BackupService<E: KvEngine> {
    parts: Arc<BackupParts<E>>,
    storages: Opener,
    threads: Arc<Slots>,
}

impl<E: KvEngine> BackupService<E> {
    /// Creates a service, which starts no thread until it is called.
    pub fn new(parts: BackupParts<E>) -> Self {
        BackupService {
            storages: Opener::of_store(&parts.runtime, parts.shutdown.clone()),
            threads: Arc::new(Slots::new(parts.threads)),
            parts: Arc::new(parts),
        }
    }

    /// Changes [`BackupParts::threads`]. Running requests are not interrupted.
    pub fn set_threads(&self, threads: usize) {
        self.threads.set_limit(threads);
    }

    /// Returns the service `Backup`.
    pub fn service(&self) -> Service {
        create_backup(self.clone())
    }

    /// Returns the service for [`PULL`].
    pub fn pull_service(&self) -> Service {
        let this = self.clone();
        let handler = move |ctx: RpcContext<'_>, request, sink| {
            this.start(&ctx, request, Responses::Framed(sink))
        };
        ServiceBuilder::new()
            .add_server_streaming_handler(&PULL, handler)
            .build()
    }

    fn start(&self, ctx: &RpcContext<'_>, request: BackupRequest, responses: Responses) {
        let mut caller = self.parts.gate.caller(ctx);
        if let Some(caller) = &mut caller
            && let Err(rejection) = self.authorize(caller, &request, &responses)
        {
            return ctx.spawn(responses.fail(rejection.into()));
        }

        // Dropping the work cancels the call.
        let revoked = Caller::revoked(caller.as_ref());
        let this = self.clone();
        ctx.spawn(async move {
            if request.get_is_raw_kv() {
                (this.parts.before_raw_scan)().await;
            }

            let _slot = this.threads.acquire().await;
            let throttle = this.parts.background_limits.throttle(request.get_context());
            let work = serve(this.parts.clone(), this.storages, request, responses);
            let work = throttle.run(work);
            let work = async move {
                select(pin!(revoked), pin!(work)).await;
            };

            let thread = Priority::Low.spawn(&this.parts.runtime.spawner, "backup", work);

            // The client has disconnected, or the store is stopping.
            let _ = thread.await;
        });
    }

    fn authorize(
        &self,
        caller: &mut Caller,
        request: &BackupRequest,
        responses: &Responses,
    ) -> std::result::Result<(), Rejection> {
        caller.check_details("Backup", |roles| {
            let granted = roles.keys(Role::Backup);

            let kind = if request.is_raw_kv {
                KeyKind::Raw
            } else {
                KeyKind::Txn
            };
            if kind == KeyKind::Raw {
                granted.check_column_family(&request.cf)?;
            }
            for range in ranges_of(request) {
                granted.check_range(kind, &range.start, &range.end)?;
            }

            // The store writes with its own credentials, and to its own disk.
            let allows_any_storage = self.parts.policy.allowed == AllowedStorage::Any;
            match allows_any_storage && has_storage(request, responses) {
                true => Err(Denial::Storage),
                false => Ok(()),
            }
        })
    }
}

async fn serve<E: KvEngine>(
    parts: Arc<BackupParts<E>>,
    storages: Opener,
    request: BackupRequest,
    mut responses: Responses,
) -> Result<()> {
    let done = async {
        Job::new(&parts, &storages, &request, &mut responses)?
            .run()
            .await
    };
    match done.await {
        Ok(()) => {}
        Err(error @ Error::Disconnected(_)) => return Err(error),
        Err(error) => {
            tracing::warn!(error = %logger::Redacted(&error), "backup request failed");
            for _ in 0..error.repeats() {
                responses.send(Frame::Message(error.response())).await?;
            }
        }
    }
    responses.close().await
}

impl<E: KvEngine> Backup for BackupService<E> {
    fn backup(
        &mut self,
        ctx: RpcContext<'_>,
        request: BackupRequest,
        sink: ServerStreamingSink<BackupResponse>,
    ) {
        self.start(&ctx, request, Responses::Plain(sink));
    }
}
