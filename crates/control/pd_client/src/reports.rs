//! The streams on which a store sends region heartbeats and buckets.
//!
//! Each stream has one task. A broken stream is reopened on a new connection, and every new
//! heartbeat stream starts with the newest heartbeat of each region. Buckets are hints: those in
//! flight are not resent, because the next report replaces them.

use std::sync::Arc;
use std::time::Duration;

use futures::future::{Either, select};
use futures::{SinkExt as _, StreamExt as _, pin_mut, stream};
use grpcio::WriteFlags;

use crate::Result;
use crate::connection::Connection;
use crate::rpc_client::Inner;

/// A stream that lasted this long was healthy, and resets the backoff.
const HEALTHY_AFTER: Duration = Duration::from_secs(10);

/// Starts both tasks. They end when the client is closed.
///
/// Each opens its stream with the first report. Tools use this client too, and PD accepts these
/// streams only from a node.
pub(crate) fn spawn(inner: &Arc<Inner>) {
    let spawner = &inner.runtime.spawner;

    let client = Arc::clone(inner);
    drop(spawner.spawn(async move {
        if client
            .unless_closed(client.outbox_bell.wait())
            .await
            .is_ok()
        {
            keep_streaming(&client, "RegionHeartbeat", run_heartbeats).await;
        }
    }));

    let client = Arc::clone(inner);
    drop(spawner.spawn(async move {
        if client
            .unless_closed(client.buckets.bell.wait())
            .await
            .is_ok()
        {
            keep_streaming(&client, "ReportBuckets", run_buckets).await;
        }
    }));
}

/// Runs one stream after the other until the client is closed. `run` lasts as long as its stream.
pub(crate) async fn keep_streaming(
    inner: &Inner,
    name: &'static str,
    run: impl AsyncFn(&Inner, &Connection) -> grpcio::Result<()>,
) {
    let mut failures = 0;

    loop {
        let connection = inner.connection();
        let started = inner.runtime.clock.now();
        let Ok(outcome) = inner.unless_closed(run(inner, &connection)).await else {
            return;
        };

        if inner.runtime.clock.now() - started > HEALTHY_AFTER {
            failures = 0;
        }
        failures += 1;

        let reason = outcome.map_or_else(|error| error.to_string(), |()| "closed".to_owned());
        tracing::info!(stream = name, reason = %reason, "stream to PD ended");

        let wait = inner.config.pause_after(failures);
        if pause_and_reconnect(inner, &connection, wait).await.is_err() {
            return;
        }
    }
}

/// Returns once `failed` has been replaced. Fails only if the client is closed.
///
/// A stream on `failed` might work again, because gRPC reconnects by itself. But only a replacement
/// calls the reconnect handler, so the store would not learn that PD has restarted.
async fn pause_and_reconnect(inner: &Inner, failed: &Connection, wait: Duration) -> Result<()> {
    loop {
        // The pause also lets the calls take the lock of the search, which is not fair.
        let pause = failed.while_leading(inner.runtime.timer.sleep(wait));
        if inner.unless_closed(pause).await?.is_err() {
            return Ok(());
        }

        match inner.reconnect(failed.generation).await {
            Ok(()) => return Ok(()),
            Err(error) if inner.closed.is_triggered() => return Err(error),
            Err(error) => tracing::warn!(error = %error, "failed to reconnect to PD"),
        }
    }
}

async fn run_heartbeats(inner: &Inner, connection: &Connection) -> grpcio::Result<()> {
    let (mut sink, mut responses) = connection.pd.region_heartbeat()?;
    // All regions send their heartbeats at once, so let them share socket writes.
    sink.enhance_batch(true);
    inner.outbox.lock().restart();
    let send = async {
        loop {
            let waiting = std::iter::from_fn(|| inner.outbox.lock().pop());
            let waiting = waiting.map(|heartbeat| Ok((heartbeat, WriteFlags::default())));
            sink.send_all(&mut stream::iter(waiting)).await?;
            inner.outbox_bell.wait().await;
        }
    };
    let receive = async {
        while let Some(response) = responses.next().await {
            let response = response?;
            if response.get_header().has_error() {
                let error = response.get_header().get_error();
                tracing::info!(
                    region_id = response.get_region_id(),
                    error = error.get_message(),
                    "region heartbeat rejected"
                );
                continue;
            }
            // Keepalive responses concern no region.
            if response.get_region_id() == 0 {
                continue;
            }
            let handler = inner.region_handler.lock().clone();
            if let Some(handler) = handler {
                handler(response);
            }
        }
        Ok(())
    };
    connection.while_leading(first_of(send, receive)).await?
}

async fn run_buckets(inner: &Inner, connection: &Connection) -> grpcio::Result<()> {
    let (mut sink, receiver) = connection.pd.report_buckets()?;
    let send = async {
        loop {
            loop {
                let next = inner.buckets.waiting.lock().pop_first();
                let Some((_, request)) = next else {
                    break;
                };
                sink.send((request, WriteFlags::default())).await?;
            }
            inner.buckets.bell.wait().await;
        }
    };
    let receive = async { receiver.await.map(drop) };
    connection.while_leading(first_of(send, receive)).await?
}

/// The output of whichever direction of a stream ends first.
pub(crate) async fn first_of(
    send: impl Future<Output = grpcio::Result<()>>,
    receive: impl Future<Output = grpcio::Result<()>>,
) -> grpcio::Result<()> {
    pin_mut!(send, receive);
    match select(send, receive).await {
        Either::Left((outcome, _)) | Either::Right((outcome, _)) => outcome,
    }
}
