//! A well-behaved client, which must not notice the careless ones.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use client::Client;
use tokio::sync::{oneshot, watch};
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::{Instant, sleep_until};

/// The pause between two requests of one kind.
const PAUSE: Duration = Duration::from_millis(50);

/// What the client has seen of one kind of request.
#[derive(Debug, Default)]
pub(super) struct Requests {
    pub(super) count: usize,
    pub(super) longest_wait: Duration,
    pub(super) errors: Vec<String>,
}

/// What the client has seen.
#[derive(Debug)]
pub(super) struct Report {
    pub(super) timestamps: Requests,
    raw: Requests,
    transactions: Requests,
    http: Requests,
}

impl Report {
    /// Returns each kind of request with its name.
    pub(super) fn kinds(&self) -> [(&'static str, &Requests); 4] {
        [
            ("timestamps", &self.timestamps),
            ("raw puts and gets", &self.raw),
            ("transactions", &self.transactions),
            ("HTTP puts and gets", &self.http),
        ]
    }
}

/// The running client. It stops when this is dropped.
pub(super) struct Bystander {
    stop: watch::Sender<()>,
    thread: JoinHandle<anyhow::Result<Report>>,
}

impl Bystander {
    /// Connects, and starts to send requests.
    ///
    /// The client has a thread of its own, because a careless client blocks its thread while it
    /// encodes a large message. That time must not count as a wait for the cluster.
    pub(super) async fn start(pd_endpoints: String, api: SocketAddr) -> anyhow::Result<Bystander> {
        let (stop, stopped) = watch::channel(());
        let (connected, until_connected) = oneshot::channel();

        let thread = spawn_blocking(move || {
            let mut builder = tokio::runtime::Builder::new_current_thread();
            let runtime = builder.enable_all().build()?;

            runtime.block_on(async {
                let client = Client::connect(&pd_endpoints).await?;
                client.timestamp().await?;

                // The receiver is gone only if the caller no longer waits for the start.
                let _ = connected.send(());

                anyhow::Ok(send_requests(&client, api, &stopped).await)
            })
        });

        if until_connected.await.is_err() {
            let error = thread.await?.err().context("the bystander has ended")?;
            return Err(error.context("connect the bystander"));
        }
        Ok(Bystander { stop, thread })
    }

    /// Waits for the requests in flight, and for one more of each kind.
    pub(super) async fn stop(self) -> anyhow::Result<Report> {
        drop(self.stop);

        self.thread.await?
    }
}

async fn send_requests(client: &Client, api: SocketAddr, stopped: &watch::Receiver<()>) -> Report {
    let timestamp = async |_round: usize| {
        client.timestamp().await?;
        anyhow::Ok(())
    };

    let (timestamps, raw, transactions, http) = tokio::join!(
        repeat(stopped, timestamp),
        repeat(stopped, async |round| put_and_get(client, round).await),
        repeat(stopped, async |round| transact(client, round).await),
        repeat(stopped, async |round| put_and_get_by_http(api, round).await),
    );

    Report {
        timestamps,
        raw,
        transactions,
        http,
    }
}

/// Repeats a request. The last one starts after the stop, so it shows any lasting damage.
async fn repeat(
    stopped: &watch::Receiver<()>,
    request: impl AsyncFn(usize) -> anyhow::Result<()>,
) -> Requests {
    let mut requests = Requests::default();

    loop {
        // The channel is closed once its sender is dropped.
        let is_last = stopped.has_changed().is_err();

        let started_at = Instant::now();
        if let Err(error) = request(requests.count).await {
            requests.errors.push(format!("{error:#}"));
        }
        requests.longest_wait = requests.longest_wait.max(started_at.elapsed());
        requests.count += 1;

        if is_last {
            return requests;
        }
        sleep_until(Instant::now() + PAUSE).await;
    }
}

async fn put_and_get(client: &Client, round: usize) -> anyhow::Result<()> {
    let raw = client.raw();
    let value = round.to_string().into_bytes();

    raw.put("bystander/raw", value.clone()).await?;

    let read = raw.get("bystander/raw").await?;
    ensure!(read == Some(value), "round {round} has read {read:?}");
    Ok(())
}

async fn transact(client: &Client, round: usize) -> anyhow::Result<()> {
    let value = round.to_string().into_bytes();

    let mut transaction = client.begin().await?;
    transaction.put("bystander/a", value.clone()).await?;
    transaction.put("bystander/b", value.clone()).await?;
    transaction.commit().await?;

    let read = client.get("bystander/b").await?;
    ensure!(read == Some(value), "round {round} has read {read:?}");
    Ok(())
}

async fn put_and_get_by_http(api: SocketAddr, round: usize) -> anyhow::Result<()> {
    let path = "/v1/kv/bystander/http";
    let value = round.to_string();

    let put = crate::request(api, "PUT", path, &[], value.as_bytes()).await?;
    ensure!(put.status == 200, "{} {}", put.status, put.body);

    let get = crate::get(api, path).await?;
    ensure!(get.body == value, "{} {}", get.status, get.body);
    Ok(())
}
