//! The gRPC handlers of `diagnosticspb.Diagnostics`.

use std::sync::Arc;
use std::time::Duration;

use futures::SinkExt as _;
use grpcio::{RpcContext, RpcStatus, RpcStatusCode, ServerStreamingSink, UnarySink, WriteFlags};
use kvproto::diagnosticspb::{
    Diagnostics, SearchLogRequest, SearchLogRequest_Target as Target, SearchLogResponse,
    ServerInfoRequest, ServerInfoResponse, create_diagnostics,
};
use runtime::Runtime;
use tokio::sync::Semaphore;

use crate::log_search::LogSearch;
use crate::server_info;

/// Further requests wait.
const THREADS_MAX: usize = 4;
/// A client that reads nothing for this long loses its search.
const SEND_TIME_MAX: Duration = Duration::from_secs(60);
/// The pause between two steps of a search, in which a shutdown can end it.
const STEP_PAUSE: Duration = Duration::from_millis(1);

/// Returns the service for this process.
pub fn service(runtime: &Runtime) -> grpcio::Service {
    create_diagnostics(Service {
        runtime: runtime.clone(),
        threads: Arc::new(Semaphore::new(THREADS_MAX)),
    })
}

#[derive(Clone)]
struct Service {
    runtime: Runtime,
    threads: Arc<Semaphore>,
}

impl Service {
    fn on_thread(
        &self,
        ctx: &RpcContext<'_>,
        work: impl Future<Output = grpcio::Result<()>> + Send + 'static,
    ) {
        let this = self.clone();
        ctx.spawn(async move {
            let _permit = this.threads.acquire().await;
            // The client has disconnected, or the server is stopping.
            let _ = this
                .runtime
                .spawner
                .spawn_dedicated("diagnostics", work)
                .await;
        });
    }
}

fn status(code: RpcStatusCode, cause: impl ToString) -> RpcStatus {
    RpcStatus::with_message(code, cause.to_string())
}

fn begin_search(request: SearchLogRequest) -> Result<LogSearch, RpcStatus> {
    let files = match request.target {
        Target::Normal => logger::log_files(),
        Target::Slow => logger::slow_log_files(),
    };
    if files.is_empty() {
        let cause = "this server has no such log file; start it with --log-file";
        return Err(status(RpcStatusCode::FAILED_PRECONDITION, cause));
    }
    LogSearch::new(request, files).map_err(|it| status(RpcStatusCode::INVALID_ARGUMENT, it))
}

impl Diagnostics for Service {
    fn search_log(
        &mut self,
        ctx: RpcContext<'_>,
        request: SearchLogRequest,
        mut sink: ServerStreamingSink<SearchLogResponse>,
    ) {
        let timer = self.runtime.timer.clone();
        self.on_thread(&ctx, async move {
            let mut search = match begin_search(request) {
                Ok(search) => search,
                Err(status) => return sink.fail(status).await,
            };
            loop {
                let mut response = SearchLogResponse::default();
                match search.step() {
                    Ok(Some(messages)) => response.set_messages(messages.into()),
                    Ok(None) => return sink.close().await,
                    Err(error) => return sink.fail(status(RpcStatusCode::INTERNAL, error)).await,
                }
                // TiDB takes an empty response for the end.
                if !response.messages.is_empty() {
                    let sent =
                        timer.timeout(SEND_TIME_MAX, sink.send((response, WriteFlags::default())));
                    sent.await.unwrap_or(Err(grpcio::Error::RemoteStopped))?;
                }
                timer.sleep(STEP_PAUSE).await;
            }
        });
    }

    fn server_info(
        &mut self,
        ctx: RpcContext<'_>,
        request: ServerInfoRequest,
        sink: UnarySink<ServerInfoResponse>,
    ) {
        let runtime = self.runtime.clone();
        self.on_thread(&ctx, async move {
            let mut response = ServerInfoResponse::default();
            response.set_items(server_info::collect(request.tp, &runtime).await.into());
            sink.success(response).await
        });
    }
}
