//! A workload that never overwrites a key, so that any lost write is still missing at the end.
//!
//! Its values are large enough to switch the WAL and to flush every few seconds.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::ensure;
use parking_lot::Mutex;
use tikv_client::{Config, RawClient};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::polling::pause;

const WRITERS: usize = 3;
/// Key prefixes that lie in different regions.
const PREFIXES: [&str; 4] = ["a", "f", "m", "t"];
/// The default time between two writes of one writer.
const PAUSE: Duration = Duration::from_millis(10);
/// The default timeout of a write, including the connect.
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);
/// Keys per read when the ledger is verified.
const READ_BATCH: usize = 256;

/// The numbers of the acknowledged writes.
pub(crate) struct Ledger {
    /// Time between two writes of one writer.
    pause: Duration,
    /// A writer reconnects after this time, instead of waiting for the client's own retries.
    write_timeout: Duration,
    next: AtomicU64,
    acknowledged: Mutex<Vec<u64>>,
}

fn prefix(number: u64) -> &'static str {
    PREFIXES[number as usize % PREFIXES.len()]
}

fn key(number: u64) -> String {
    format!("{}/ledger/{number:08}", prefix(number))
}

fn value(number: u64) -> Vec<u8> {
    format!("{number:08}").repeat(256).into_bytes()
}

impl Default for Ledger {
    fn default() -> Ledger {
        Ledger::new(PAUSE, WRITE_TIMEOUT)
    }
}

impl Ledger {
    pub(crate) fn new(pause: Duration, write_timeout: Duration) -> Ledger {
        Ledger {
            pause,
            write_timeout,
            next: AtomicU64::default(),
            acknowledged: Mutex::default(),
        }
    }

    /// Starts the writers. They stop when the returned set is dropped.
    pub(crate) fn start(self: &Arc<Ledger>, pd_endpoints: &[String]) -> JoinSet<()> {
        let writers = (0..WRITERS).map(|_| self.clone().write_forever(pd_endpoints.to_vec()));
        writers.collect()
    }

    async fn write_forever(self: Arc<Ledger>, pd_endpoints: Vec<String>) {
        let mut client = None;
        loop {
            pause(self.pause).await;
            let written = timeout(self.write_timeout, self.write(&mut client, &pd_endpoints)).await;
            if !matches!(written, Ok(Ok(()))) {
                client = None;
            }
        }
    }

    async fn write(
        &self,
        client: &mut Option<RawClient>,
        pd_endpoints: &[String],
    ) -> tikv_client::Result<()> {
        let client = match client {
            Some(client) => client,
            None => client.insert(RawClient::new(pd_endpoints.to_vec()).await?),
        };
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        client.put(key(number), value(number)).await?;
        self.acknowledged.lock().push(number);
        Ok(())
    }

    /// Returns the number of acknowledged writes.
    pub(crate) fn acknowledged(&self) -> u64 {
        self.acknowledged.lock().len() as u64
    }

    /// Returns the number of the next write.
    pub(crate) fn next_number(&self) -> u64 {
        self.next.load(Ordering::Relaxed)
    }

    /// Returns a key prefix under which no write numbered `first` or later is acknowledged.
    pub(crate) fn stalled_prefix(&self, first: u64) -> Option<&'static str> {
        let acknowledged = self.acknowledged.lock();
        let recent = || acknowledged.iter().filter(|number| **number >= first);
        let is_stalled = |it: &&str| !recent().any(|number| prefix(*number) == *it);
        PREFIXES.into_iter().find(is_stalled)
    }

    /// Fails unless the current leaders have every acknowledged write.
    pub(crate) async fn verify(&self, pd_endpoints: &[String]) -> anyhow::Result<()> {
        let config = Config::default().with_timeout(Duration::from_secs(30));
        let client = RawClient::new_with_config(pd_endpoints.to_vec(), config).await?;
        let acknowledged = self.acknowledged.lock().clone();
        let mut lost = Vec::new();
        for numbers in acknowledged.chunks(READ_BATCH) {
            let found = client.batch_get(numbers.iter().copied().map(key)).await?;
            lost.extend(numbers.iter().copied().filter(|number| {
                let expected = (key(*number), value(*number)).into();
                !found.contains(&expected)
            }));
        }
        ensure!(
            lost.is_empty(),
            "{} of {} acknowledged writes are lost, the first is {}",
            lost.len(),
            acknowledged.len(),
            key(lost[0])
        );
        Ok(())
    }
}
