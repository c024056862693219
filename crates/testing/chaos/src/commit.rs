//! Atomic commits with `tikv-client`.
//!
//! When `tikv-client` 0.4 gives up looking up the region of some keys, it skips those keys,
//! continues with the next phase and reports success. The only sign is its counter of failed PD
//! requests. The client retries many times, or for seconds, before it gives up, so a commit that is
//! dropped at the first failed lookup has not skipped anything yet. To the cluster, this looks like
//! a client crash.
//!
//! The client's `cleanup_locks` takes the removal of a pessimistic primary lock for a rollback, and
//! then rolls back the other locks of the transaction, even if they were prewritten meanwhile. So a
//! commit is also dropped as soon as a cleanup may cover its transaction.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Poll;

use prometheus::process_collector::ProcessCollector;
use test_tools::Outcome;
use tikv_client::{Error, Timestamp, TimestampExt as _, Transaction, TransactionClient};

/// Resolves the locks of transactions that may still be running.
#[derive(Debug, Default)]
pub(crate) struct LockCleaner {
    /// The newest `start_ts` that a cleanup has covered.
    until: AtomicU64,
}

impl LockCleaner {
    /// Resolves the locks of all transactions up to `until`, regardless of their TTL.
    pub(crate) async fn clean(
        &self,
        client: &TransactionClient,
        until: &Timestamp,
    ) -> tikv_client::Result<()> {
        self.until.fetch_max(until.version(), Ordering::SeqCst);
        let cleaned = client.cleanup_locks(.., until, Default::default());
        cleaned.await.map(drop)
    }
}

/// Commits, but abandons the commit once `cleaner` covers the transaction, or if a region lookup
/// fails meanwhile in any client of this process: all clients share the counter. The outcome of
/// an abandoned commit is unknown, and the next transaction that meets its locks resolves them.
pub(crate) async fn commit(
    mut transaction: Transaction,
    cleaner: &LockCleaner,
) -> tikv_client::Result<Outcome> {
    let failed_lookups = || count("pd_failed_request_total", "get_region");
    let (before, start_ts) = (failed_lookups(), transaction.start_timestamp().version());
    let may_tear = || failed_lookups() > before || cleaner.until.load(Ordering::SeqCst) >= start_ts;
    match unless(may_tear, transaction.commit()).await {
        None => Ok(Outcome::Unknown),
        Some(Ok(_)) => Ok(Outcome::Committed),
        Some(Err(error)) if is_conflict(&error) => {
            let _ = transaction.rollback().await;
            Ok(Outcome::Failed)
        }
        Some(Err(error)) => Err(error),
    }
}

/// Polls `work` until it completes or `must_stop` holds, and never after that.
async fn unless<T>(must_stop: impl Fn() -> bool, work: impl Future<Output = T>) -> Option<T> {
    let mut work = pin!(work);
    let steps = poll_fn(|context| match must_stop() {
        true => Poll::Ready(None),
        false => work.as_mut().poll(context).map(Some),
    });
    steps.await
}

/// Returns the value of a client counter for one request type.
fn count(name: &str, request: &str) -> f64 {
    prometheus::gather()
        .iter()
        .filter(|family| family.get_name() == name)
        .flat_map(|family| family.get_metric())
        .filter(|it| it.get_label().iter().any(|it| it.get_value() == request))
        .map(|it| it.get_counter().get_value())
        .sum()
}

/// Unregisters the process collector. Metrics can only be gathered all at once, and it would read
/// `/proc` at each poll of each commit.
pub(crate) fn drop_process_metrics() {
    // An earlier run may have unregistered it.
    let _ = prometheus::unregister(Box::new(ProcessCollector::for_self()));
}

/// Returns whether the prewrite failed with a write conflict.
fn is_conflict(error: &Error) -> bool {
    match error {
        Error::KeyError(error) => error.conflict.is_some(),
        Error::ExtractedErrors(errors) | Error::MultipleKeyErrors(errors) => {
            errors.iter().any(is_conflict)
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use test_cluster::{PdServer, TikvServer, pd_api};
    use test_tools::tier::time_limit;
    use tikv_client::{CheckLevel, TransactionOptions};
    use tokio::runtime::Builder;
    use tokio::sync::Mutex;
    use tokio::task::yield_now;
    use tokio::time::Instant;

    use super::*;
    use crate::POLL_INTERVAL;
    use crate::polling::retry;

    const TIMEOUT: Duration = Duration::from_secs(60);
    /// Held by each test, since the client's counters are global.
    static COUNTERS: Mutex<()> = Mutex::const_new(());

    /// Starts a cluster with several regions.
    async fn cluster() -> (PdServer, TikvServer) {
        let pd = PdServer::start().await.unwrap();
        let address = pd.address().to_string();
        let server = TikvServer::builder().pd_endpoints(&address).start();
        let server = server.await.unwrap();

        // The initial split is at the start of the keyspaces, between `b` and `y`.
        let is_split =
            |regions: &serde_json::Value| regions["count"].as_u64().filter(|count| *count > 1);
        pd_api::until(pd.address(), "regions", is_split)
            .await
            .unwrap();
        (pd, server)
    }

    async fn connect(pd: &PdServer) -> TransactionClient {
        let client = TransactionClient::new(vec![pd.address().to_string()]);
        client.await.unwrap()
    }

    /// Polls `work` until the client sends a request of this type.
    async fn until_sent<T>(request: &str, work: impl Future<Output = T>) {
        let sent = || count("tikv_request_total", request);
        let before = sent();
        assert!(unless(|| sent() > before, work).await.is_none());
    }

    fn options() -> TransactionOptions {
        TransactionOptions::new_optimistic().drop_check(CheckLevel::None)
    }

    /// Returns which keys have a value, retrying until the cluster is available.
    async fn present(client: &TransactionClient, keys: &[&str]) -> Vec<bool> {
        let read = async || {
            let mut snapshot = client.begin_with_options(options()).await?;
            let mut found = Vec::new();
            for key in keys {
                found.push(snapshot.get((*key).to_owned()).await?.is_some());
            }
            anyhow::Ok(found)
        };
        retry(time_limit(TIMEOUT), POLL_INTERVAL, read)
            .await
            .unwrap()
    }

    async fn writing(client: &TransactionClient, keys: &[&str]) -> Transaction {
        let mut transaction = client.begin_with_options(options()).await.unwrap();
        for key in keys {
            transaction.put((*key).to_owned(), "v").await.unwrap();
        }
        transaction
    }

    #[tokio::test]
    async fn failed_region_lookup_tears_a_plain_commit_and_abandons_a_guarded_one() {
        let _counters = COUNTERS.lock().await;
        let (mut pd, _server) = cluster().await;
        let client = connect(&pd).await;
        // The client caches the first region, but not the last.
        assert_eq!(present(&client, &["a"]).await, [false]);
        let mut plain = writing(&client, &["a", "z"]).await;
        let guarded = writing(&client, &["b", "y"]).await;

        pd.kill().unwrap();
        let outcome = commit(guarded, &LockCleaner::default()).await;
        assert_eq!(outcome.unwrap(), Outcome::Unknown);
        // PD comes back between prewrite and commit.
        let mut plain = pin!(plain.commit());
        until_sent("kv_prewrite", &mut plain).await;
        pd.restart().await.unwrap();
        assert_eq!(present(&client, &["b", "y"]).await, [false, false]);

        plain.await.unwrap();
        assert_eq!(present(&client, &["a", "z"]).await, [true, false]);
    }

    #[test]
    fn lock_cleanup_tears_a_plain_pessimistic_commit_and_abandons_a_guarded_one() {
        // The cleanup has its own runtime, so that it advances only when the test polls it.
        let runtime = || Builder::new_current_thread().enable_all().build().unwrap();
        let (main, cleaning) = (runtime(), runtime());
        let _counters = COUNTERS.blocking_lock();
        let (pd, _server) = main.block_on(cluster());
        let client = main.block_on(connect(&pd));
        let locking = async |keys: [&str; 2]| {
            assert_eq!(present(&client, &keys).await, [false, false]);
            let options = TransactionOptions::new_pessimistic().drop_check(CheckLevel::None);
            let mut transaction = client.begin_with_options(options).await.unwrap();
            for key in keys {
                transaction.put(key.to_owned(), "v").await.unwrap();
            }
            transaction
        };
        let mut plain = main.block_on(locking(["a", "z"]));
        let now = main.block_on(client.current_timestamp()).unwrap();

        // The cleanup finds the secondary lock, and stops once it has removed the primary lock.
        let other = cleaning.block_on(connect(&pd));
        let mut cleanup = pin!(other.cleanup_locks("z".to_owned().., &now, Default::default()));
        let is_primary_locked = async || {
            let locks = client.scan_locks(&now, .."b".to_owned(), 10).await;
            !locks.unwrap().is_empty()
        };
        let began = Instant::now();
        while main.block_on(is_primary_locked()) {
            assert!(
                began.elapsed() < time_limit(TIMEOUT),
                "the primary lock stays"
            );
            cleaning.block_on(async {
                tokio::select! {
                    biased;
                    _ = &mut cleanup => panic!("the cleanup ended early"),
                    () = yield_now() => {}
                }
            });
        }
        // The prewrite amends the missing lock.
        let mut committing = pin!(plain.commit());
        main.block_on(until_sent("kv_commit", &mut committing));
        cleaning.block_on(cleanup).unwrap();
        main.block_on(async {
            committing.await.unwrap();
            assert_eq!(present(&client, &["a", "z"]).await, [true, false]);

            let (guarded, cleaner) = (locking(["b", "y"]).await, LockCleaner::default());
            let now = client.current_timestamp().await.unwrap();
            cleaner.clean(&client, &now).await.unwrap();
            let outcome = commit(guarded, &cleaner).await;
            assert_eq!(outcome.unwrap(), Outcome::Unknown);
            assert_eq!(present(&client, &["b", "y"]).await, [false, false]);
        });
    }
}
