//! The gRPC client: leader tracking, retries, and the tasks of its streams.
//!
//! 1. Every attempt of a call uses the current connection. After a failure that a new leader or a
//!    later attempt may resolve, the client searches for the leader and retries.
//! 2. Only one search runs at a time. A call that failed on a connection that has since been
//!    replaced just uses the new one. The backoff between failed searches doubles up to its limit.
//! 3. The streams have their own tasks, which follow the connection in the same way.
//! 4. When another member is found to be the leader (`leader_watch`), all calls and streams that
//!    wait for the former one end.

use std::sync::Arc;

use futures::future::{Either, select};
use futures::pin_mut;
use grpcio::{CallOption, ClientUnaryReceiver, Environment, RpcStatusCode};
use kvproto::{metapb, pdpb};
use parking_lot::{Mutex, RwLock};
use runtime::{Runtime, Shutdown, ShutdownTrigger, shutdown_pair};
use security::Security;

use crate::bell::Bell;
use crate::connection::{Connection, Connector};
use crate::error::{RpcCause, says_not_leader};
use crate::outbox::HeartbeatOutbox;
use crate::tso_batcher::TsoBatcher;
use crate::{Config, Error, ReconnectHandler, RegionHeartbeatHandler, Result};
use crate::{leader_watch, reports, tso_stream};

/// A [`PdClient`](crate::PdClient) over gRPC. Clones share everything; the tasks end with the last
/// clone or with [`close`](RpcClient::close).
#[derive(Clone)]
pub struct RpcClient {
    pub(crate) inner: Arc<Inner>,
    /// Triggers when the last client is dropped: the tasks share `Inner`, but not this.
    trigger: Arc<ShutdownTrigger>,
}

/// The newest unsent buckets of each region; see [`reports`].
#[derive(Default)]
pub(crate) struct BucketReports {
    pub(crate) waiting: Mutex<std::collections::BTreeMap<u64, pdpb::ReportBucketsRequest>>,
    pub(crate) bell: Bell,
}

/// The state shared by the clients and their tasks.
pub(crate) struct Inner {
    pub(crate) config: Config,
    pub(crate) runtime: Runtime,
    pub(crate) cluster_id: u64,
    pub(crate) closed: Shutdown,
    pub(crate) connector: Connector,
    connection: RwLock<Arc<Connection>>,
    /// The failed searches in a row. The lock is held during a search, so that only one runs
    /// at a time.
    search: futures::lock::Mutex<u32>,
    pub(crate) reconnect_handler: Mutex<Option<ReconnectHandler>>,
    pub(crate) region_handler: Mutex<Option<RegionHeartbeatHandler>>,
    pub(crate) outbox: Mutex<HeartbeatOutbox>,
    pub(crate) outbox_bell: Bell,
    pub(crate) buckets: BucketReports,
    pub(crate) tso: Mutex<TsoBatcher>,
    pub(crate) tso_bell: Bell,
}

impl RpcClient {
    /// Finds the PD leader and starts the streams. All connections are encrypted if `security` has
    /// certificates.
    ///
    /// # Errors
    ///
    /// Fails if the configuration is invalid, the endpoints belong to different clusters, or no
    /// leader is found within [`Config::connect_timeout`].
    pub async fn connect(
        config: Config,
        security: Security,
        env: Arc<Environment>,
        runtime: &Runtime,
    ) -> Result<RpcClient> {
        RpcClient::connect_to(None, config, security, env, runtime).await
    }

    /// Like [`connect`](Self::connect), but skips endpoints of another cluster than `cluster_id`.
    ///
    /// # Errors
    ///
    /// Fails with [`Error::ClusterIdMismatch`] if only such endpoints respond.
    pub async fn connect_to(
        cluster_id: Option<u64>,
        config: Config,
        security: Security,
        env: Arc<Environment>,
        runtime: &Runtime,
    ) -> Result<RpcClient> {
        config.validate()?;
        if !security.is_enabled() {
            config.validate_plain()?;
        }
        let connector = Connector {
            env,
            security,
            endpoints: config.endpoints.clone(),
            timeout: config.request_timeout,
            caller_component: config.caller_component,
            timer: runtime.timer.clone(),
        };
        let deadline = runtime.clock.now() + config.connect_timeout;
        let no_members = pdpb::GetMembersResponse::default();
        let mut failures = 0;
        let connection = loop {
            match connector.find_leader(&no_members, cluster_id, 0).await {
                Ok(connection) => break connection,
                Err(error @ Error::Unreachable { .. }) => {
                    failures += 1;

                    let wait = config.pause_after(failures);
                    if runtime.clock.now() + wait > deadline {
                        return Err(error);
                    }
                    runtime.timer.sleep(wait).await;
                }
                Err(error) => return Err(error),
            }
        };
        let (trigger, closed) = shutdown_pair();
        let inner = Arc::new(Inner {
            cluster_id: connection.cluster_id(),
            search: futures::lock::Mutex::new(0),
            config,
            runtime: runtime.clone(),
            closed,
            connector,
            connection: RwLock::new(Arc::new(connection)),
            reconnect_handler: Mutex::default(),
            region_handler: Mutex::default(),
            outbox: Mutex::default(),
            outbox_bell: Bell::default(),
            buckets: BucketReports::default(),
            tso: Mutex::default(),
            tso_bell: Bell::default(),
        });
        tso_stream::spawn(&inner);
        reports::spawn(&inner);
        leader_watch::spawn(&inner);
        Ok(RpcClient {
            inner,
            trigger: Arc::new(trigger),
        })
    }

    /// Ends the streams and fails further calls. Idempotent.
    pub fn close(&self) {
        self.trigger.trigger();
    }

    /// Returns the leader's last `GetMembers` response.
    pub fn members(&self) -> pdpb::GetMembersResponse {
        self.inner.connection().members()
    }

    /// Sends reports of buckets; see [`PdClient::report_buckets`](crate::PdClient::report_buckets).
    pub(crate) fn queue_buckets(
        &self,
        epoch: metapb::RegionEpoch,
        buckets: metapb::Buckets,
    ) -> Result<()> {
        if self.inner.closed.is_triggered() {
            return Err(Error::Closed);
        }
        let mut request = pdpb::ReportBucketsRequest::default();
        request.set_header(self.inner.header());
        request.set_region_epoch(epoch);
        let region_id = buckets.get_region_id();
        request.set_buckets(buckets);
        let reports = &self.inner.buckets;
        reports.waiting.lock().insert(region_id, request);
        reports.bell.ring();
        Ok(())
    }
}

impl Inner {
    /// The connection to use now.
    pub(crate) fn connection(&self) -> Arc<Connection> {
        Arc::clone(&self.connection.read())
    }

    /// The header of every request.
    pub(crate) fn header(&self) -> pdpb::RequestHeader {
        let mut header = pdpb::RequestHeader::default();
        header.set_cluster_id(self.cluster_id);
        header
    }

    /// Makes one unary call with retries. `send` starts an attempt, and `header_of` returns the
    /// header of the response.
    pub(crate) async fn call<Resp: Unpin>(
        &self,
        method: &'static str,
        send: impl Fn(&Connection, CallOption) -> grpcio::Result<ClientUnaryReceiver<Resp>>,
        header_of: impl Fn(&Resp) -> &pdpb::ResponseHeader,
    ) -> Result<Resp> {
        let mut attempts = 0;
        loop {
            if self.closed.is_triggered() {
                return Err(Error::Closed);
            }
            let connection = self.connection();
            let options = CallOption::default().timeout(self.config.request_timeout);
            let result = match send(&connection, options) {
                Ok(receiver) => connection.while_leading(receiver).await.flatten(),
                Err(error) => Err(error),
            };
            let error = match result {
                Ok(response) => {
                    let header = header_of(&response);
                    if !header.has_error() {
                        return Ok(response);
                    }
                    return Err(Error::from_header(method, header.get_error()));
                }
                Err(error) => error,
            };
            if attempts == self.config.leader_retries || !is_worth_retrying(&error) {
                return Err(call_error(method, &error));
            }
            attempts += 1;
            if attempts > 1 {
                // For a moment during a role change, a PD member names the leader but still ends
                // all calls.
                let pause = self.runtime.timer.sleep(self.config.retry_interval);
                self.unless_closed(pause).await?;
            }
            match self.reconnect(connection.generation).await {
                Ok(()) | Err(Error::Unreachable { .. }) => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Searches for the leader, unless the connection of this generation has already been replaced.
    /// After a failed search it waits for the backoff, so that callers can simply loop.
    pub(crate) async fn reconnect(&self, failed_generation: u64) -> Result<()> {
        let mut failures = self.search.lock().await;
        let current = self.connection();
        if current.generation != failed_generation {
            return Ok(());
        }
        let search = async {
            let (known, next) = (current.members(), failed_generation + 1);
            let found = self
                .connector
                .find_leader(&known, Some(self.cluster_id), next)
                .await;
            if found.is_err() {
                *failures += 1;

                let wait = self.config.pause_after(*failures);
                self.runtime.timer.sleep(wait).await;
            }
            found
        };
        if let Ok(found) = self.unless_closed(current.while_leading(search)).await? {
            self.replace(found?);
        }
        *failures = 0;
        Ok(())
    }

    /// Makes this the current connection, unless another task has installed a newer one.
    pub(crate) fn replace(&self, mut found: Connection) {
        let mut current = self.connection.write();
        if found.generation <= current.generation {
            return;
        }
        found.succeed(&current);
        *current = Arc::new(found);
        drop(current);
        tracing::info!(cluster_id = self.cluster_id, "connected to PD leader");
        let handler = self.reconnect_handler.lock().clone();
        if let Some(handler) = handler {
            handler();
        }
    }

    /// The future's output, or [`Error::Closed`] when the client is closed first.
    pub(crate) async fn unless_closed<F: Future>(&self, future: F) -> Result<F::Output> {
        let closed = self.closed.wait();
        pin_mut!(closed, future);
        match select(closed, future).await {
            Either::Left(_) => Err(Error::Closed),
            Either::Right((output, _)) => Ok(output),
        }
    }
}

/// Returns whether a retry, possibly on another leader, may succeed. A rejection of the request
/// itself is not retried.
fn is_worth_retrying(error: &grpcio::Error) -> bool {
    match error {
        grpcio::Error::RpcFailure(status) => match status.code() {
            RpcStatusCode::UNAVAILABLE
            | RpcStatusCode::DEADLINE_EXCEEDED
            | RpcStatusCode::CANCELLED
            | RpcStatusCode::RESOURCE_EXHAUSTED => true,
            _ => says_not_leader(status.message()),
        },
        grpcio::Error::CallFailure(_)
        | grpcio::Error::RpcFinished(_)
        | grpcio::Error::RemoteStopped => true,
        _ => false,
    }
}

fn call_error(method: &'static str, error: &grpcio::Error) -> Error {
    match error {
        grpcio::Error::RpcFailure(status) if status.code() == RpcStatusCode::DEADLINE_EXCEEDED => {
            Error::Timeout { method }
        }
        grpcio::Error::RpcFailure(status) if status.code() == RpcStatusCode::UNIMPLEMENTED => {
            Error::Unimplemented { method }
        }
        grpcio::Error::QueueShutdown => Error::Closed,
        other => Error::Rpc {
            method,
            cause: RpcCause::of(other),
            detail: other.to_string(),
        },
    }
}
