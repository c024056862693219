//! What the consumers of a store share: the engine, the memory quota, the gaps and the reports.

use std::sync::{Arc, Weak};
use std::time::Duration;

use api_version::ApiVersion;
use cluster_control::feeds::{FeedKind, FeedStatus};
use cluster_control::gap_records::Gap;
use concurrency_manager::ConcurrencyManager;
use engine_traits::KvEngine;
use futures::channel::mpsc::UnboundedSender;
use parking_lot::Mutex;
use pd_client::PdClient;
use raftkv::RaftEngine;
use runtime::quota::Quota;
use runtime::{Instant, JoinHandle, Runtime};
use storage::CausalTs;
use txn_types::{KeyRange, TimeStamp};

use crate::event::Gaps;
use crate::gap_log::{GapLog, GapStore};
use crate::gaps::{CatchUp, Recorded, StoreGaps};
use crate::inbox::Inbox;
use crate::memory::{Account, Accounts};
use crate::metrics;
use crate::round::{self, Closed};
use crate::subscriber::Subscriber;

/// The arguments of [`Hub::new`].
pub struct HubParts<E: KvEngine> {
    /// The store's regions. The engine must have been started with `concurrency`.
    pub engine: RaftEngine<E>,
    /// The `max_ts`, the memory locks and the GC safe point of the store.
    pub concurrency: ConcurrencyManager,
    /// The API version of the store.
    pub api_version: ApiVersion,
    /// The source of versions for raw writes, under API V2.
    pub causal_ts: Option<CausalTs>,
    /// Allocates timestamps.
    pub pd: Arc<dyn PdClient>,
    /// Records range deletions and ingests.
    pub gap_store: Arc<dyn GapStore>,
    /// The quota of all consumers. The hub sets its capacity to [`Limits::memory_bytes`].
    pub memory: Quota,
    /// Timers and background tasks.
    pub runtime: Runtime,
}

/// The settings that may change online.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The memory for the queued commands and tracked locks of all consumers.
    pub memory_bytes: usize,
    /// The shortest time between two resolved timestamps.
    pub round_interval: Duration,
}

/// A consumer, for as long as it exists.
struct Consumer {
    status: Weak<Mutex<FeedStatus>>,
    account: Weak<Account>,
}

struct Shared<E: KvEngine> {
    parts: HubParts<E>,
    limits: Mutex<Limits>,
    accounts: Arc<Accounts>,
    gaps: Arc<StoreGaps>,
    consumers: Mutex<Vec<Consumer>>,
}

/// The source of subscriptions of a store. Clones share their state.
#[derive(Clone)]
pub struct Hub<E: KvEngine>(Arc<Shared<E>>);

impl<E: KvEngine> Hub<E> {
    /// Creates the hub of a store. From now on, the store records its range deletions and ingests.
    pub fn new(parts: HubParts<E>, limits: Limits) -> Self {
        let gap_log = GapLog {
            store: parts.gap_store.clone(),
            pd: parts.pd.clone(),
        };
        let gaps = Arc::new(StoreGaps::new(
            gap_log,
            parts.concurrency.clone(),
            parts.api_version,
            parts.runtime.clone(),
        ));
        parts.engine.set_gap_announcer(gaps.clone());

        let hub = Hub(Arc::new(Shared {
            accounts: Accounts::new(parts.memory.clone()),
            parts,
            limits: Mutex::new(limits),
            gaps,
            consumers: Mutex::default(),
        }));
        hub.set_limits(limits);
        hub
    }

    /// Changes the settings.
    pub fn set_limits(&self, limits: Limits) {
        *self.0.limits.lock() = limits;
        self.parts().memory.set_capacity(limits.memory_bytes);

        for consumer in self.0.consumers.lock().iter() {
            if let Some(account) = consumer.account.upgrade() {
                account.resize();
            }
        }
    }

    /// Returns the arguments of [`Hub::new`].
    #[must_use]
    pub fn parts(&self) -> &HubParts<E> {
        &self.0.parts
    }

    /// Returns whether raw keys have versions, so that they can be followed.
    #[must_use]
    pub fn has_versioned_raw_keys(&self) -> bool {
        self.parts().api_version == ApiVersion::V2
    }

    /// Adds a consumer, which reports show under `name`. A command may wait for `linger`, so that
    /// it is handled together with later ones.
    pub fn subscriber(
        &self,
        kind: FeedKind,
        name: String,
        gaps: Gaps,
        linger: Duration,
    ) -> Subscriber<E> {
        let account = Account::open(&self.0.accounts);
        let status = Arc::new(Mutex::new(FeedStatus {
            kind,
            name,
            ..FeedStatus::default()
        }));

        let mut consumers = self.0.consumers.lock();
        consumers.retain(|consumer| consumer.status.strong_count() > 0);
        consumers.push(Consumer {
            status: Arc::downgrade(&status),
            account: Arc::downgrade(&account),
        });
        drop(consumers);

        let inbox = Arc::new(Inbox::new(account));
        if matches!(gaps, Gaps::Reported | Gaps::Copied) {
            self.0.gaps.report_to(&inbox);
        }
        Subscriber::new(self.clone(), inbox, status, gaps, linger)
    }

    /// Makes each further gap wait briefly for the receiver, in place of any earlier one.
    pub fn send_catch_ups_to(&self, sender: UnboundedSender<CatchUp>) {
        self.0.gaps.send_catch_ups_to(sender);
    }

    /// Rejects the further commits in encoded `ranges` up to `checkpoint`, and no others.
    pub fn set_commit_floor(&self, checkpoint: TimeStamp, ranges: &[KeyRange]) {
        self.parts()
            .concurrency
            .commit_floor()
            .set(checkpoint, ranges);
    }

    /// Returns the consumers that have subscriptions, the slowest first, and updates the metrics.
    pub fn report(&self) -> Vec<FeedStatus> {
        let now_ms = self.parts().runtime.clock.unix_millis();

        let consumers = self.0.consumers.lock();
        let status_of = |consumer: &Consumer| {
            let mut status = consumer.status.upgrade()?.lock().clone();
            status.memory_bytes = consumer.account.upgrade()?.used_bytes();
            status.lag_ms = now_ms.saturating_sub(TimeStamp::new(status.resolved_ts).physical());
            (status.slowest_region != 0).then_some(status)
        };
        let mut feeds = Vec::from_iter(consumers.iter().filter_map(status_of));
        drop(consumers);

        feeds.sort_by_key(|feed| feed.resolved_ts);
        metrics::update(&feeds, self.memory_bytes());
        feeds
    }

    /// Returns the memory that all consumers use.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        self.parts().memory.used()
    }

    pub(crate) fn now(&self) -> Instant {
        self.parts().runtime.clock.now()
    }

    pub(crate) fn limits(&self) -> Limits {
        *self.0.limits.lock()
    }

    pub(crate) fn gaps(&self) -> &StoreGaps {
        &self.0.gaps
    }

    // The calls to PD below are tasks of their own. A consumer may stop polling at any time, and a
    // call that is left halfway could hold up the store's other calls.

    /// Steps 1 to 3 of a round. Then it reads the gaps that have not ended by `gaps_after`.
    pub(crate) fn close(
        &self,
        gaps_after: Option<TimeStamp>,
    ) -> JoinHandle<Option<(Closed, Vec<Gap>)>> {
        let parts = self.parts();
        let gaps = self.0.gaps.clone();
        let pd = parts.pd.clone();
        let concurrency = parts.concurrency.clone();
        let causal_ts = parts.causal_ts.clone();

        let close = async move {
            let closed = round::close(&*pd, &concurrency, causal_ts.as_ref()).await?;

            let recorded = match gaps_after {
                Some(ts) => gaps.log.after(ts).await.ok()?,
                None => Vec::new(),
            };
            Some((closed, recorded))
        };
        parts.runtime.spawner.spawn(close)
    }

    pub(crate) fn read_gap_log(
        &self,
        after: TimeStamp,
        ranges: Vec<KeyRange>,
    ) -> JoinHandle<Recorded> {
        let gaps = self.0.gaps.clone();

        let read = async move { gaps.recorded_after(after, &ranges).await };
        self.parts().runtime.spawner.spawn(read)
    }

    /// Asks PD whether the limit of `max_ts` is merely stale, for the consumer's next attempt.
    pub(crate) fn renew_max_ts_limit(&self, ts: TimeStamp) {
        let concurrency = self.parts().concurrency.clone();

        let renew = async move { concurrency.renew_limit_for(ts).await };
        drop(self.parts().runtime.spawner.spawn(renew));
    }
}
