//! Tells consumers of a range deletion or an ingest, before it takes effect.
//!
//! 1. The gap is registered as in flight. Until it has finished, no overlapping subscription of
//!    this store gets a resolved timestamp.
//! 2. It gets a timestamp from PD, which is therefore above all resolved timestamps of its range.
//! 3. It is written to the gap log, and pushed to the consumers of this store.
//! 4. The store executes it.
//!
//! A subscription that has started by step 3 gets the push. One that starts before the end of step
//! 4 finds the gap in flight. A later one reads the gap log from its checkpoint on.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use api_version::ApiVersion;
use concurrency_manager::SafePoint;
use engine_traits::Cf;
use fail::fail_point;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use kv::region_error;
use parking_lot::Mutex;
use pd_client::PdClient;
use raftkv::internal::{Announcement, GapAnnouncer};
use runtime::{Instant, Runtime};
use txn_types::{KeyRange, TimeStamp};

use crate::gap_log::{Gap, GapLog};
use crate::inbox::Inbox;

/// A range deletion or an ingest is rejected if PD takes longer.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause after a failed read of the gap log.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// A store deletes the gaps that GC has passed at most this often.
const PRUNE_INTERVAL: Duration = Duration::from_secs(60);

struct InFlight {
    range: KeyRange,
    /// `None` before step 3.
    ts: Option<TimeStamp>,
}

#[derive(Default)]
struct State {
    in_flight: BTreeMap<u64, InFlight>,
    next_id: u64,
    inboxes: Vec<Weak<Inbox>>,
    pruned_at: Option<Instant>,
}

/// The gaps of one store.
pub(crate) struct StoreGaps {
    log: Arc<dyn GapLog>,
    pd: Arc<dyn PdClient>,
    safe_point: SafePoint,
    api_version: ApiVersion,
    runtime: Runtime,
    state: Mutex<State>,
}

/// Ends step 4 when it is dropped.
struct Registration {
    gaps: Arc<StoreGaps>,
    id: u64,
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.gaps.state.lock().in_flight.remove(&self.id);
    }
}

impl StoreGaps {
    pub(crate) fn new(
        log: Arc<dyn GapLog>,
        pd: Arc<dyn PdClient>,
        safe_point: SafePoint,
        api_version: ApiVersion,
        runtime: Runtime,
    ) -> StoreGaps {
        StoreGaps {
            log,
            pd,
            safe_point,
            api_version,
            runtime,
            state: Mutex::default(),
        }
    }

    /// Pushes all further gaps to `inbox`, for as long as it exists.
    pub(crate) fn report_to(&self, inbox: &Arc<Inbox>) {
        let mut state = self.state.lock();

        state.inboxes.retain(|inbox| inbox.strong_count() > 0);
        state.inboxes.push(Arc::downgrade(inbox));
    }

    /// Returns the ranges whose resolved timestamps must not advance.
    pub(crate) fn held_ranges(&self) -> Vec<KeyRange> {
        let state = self.state.lock();
        let in_flight = state.in_flight.values();
        in_flight.map(|gap| gap.range.clone()).collect()
    }

    /// Returns the gaps that have been pushed, and may not have taken effect yet.
    pub(crate) fn unfinished(&self) -> Vec<Gap> {
        let state = self.state.lock();

        let pushed = state.in_flight.values().filter_map(|gap| {
            let range = gap.range.clone();
            gap.ts.map(|ts| Gap { range, ts })
        });
        pushed.collect()
    }

    /// Reads the gap log above `ts`, and retries until that succeeds.
    pub(crate) async fn recorded_after(&self, ts: TimeStamp) -> Vec<Gap> {
        fail_point!("change_feed_gap_log_ignored", |_| Vec::new());

        loop {
            match self.log.list_after(ts).await {
                Ok(gaps) => return gaps,
                // The heartbeats log it if PD is unavailable.
                Err(_) => self.runtime.timer.sleep(RETRY_PAUSE).await,
            }
        }
    }

    /// Step 1.
    fn register(self: &Arc<Self>, range: KeyRange) -> Registration {
        let mut state = self.state.lock();
        let id = state.next_id;

        state.next_id += 1;
        state.in_flight.insert(id, InFlight { range, ts: None });
        Registration {
            gaps: self.clone(),
            id,
        }
    }

    /// Steps 2 and 3.
    async fn publish(&self, id: u64, range: KeyRange) -> pd_client::Result<()> {
        let ts = self.pd.get_tso(1).await?;
        let gap = Gap { range, ts };
        self.log.record(gap.clone()).await?;

        let mut state = self.state.lock();
        if let Some(in_flight) = state.in_flight.get_mut(&id) {
            in_flight.ts = Some(ts);
        }
        for inbox in state.inboxes.iter().filter_map(Weak::upgrade) {
            inbox.push_gap(gap.clone());
        }
        Ok(())
    }

    fn prune_if_due(&self) {
        let now = self.runtime.clock.now();
        let mut state = self.state.lock();
        if state
            .pruned_at
            .is_some_and(|last| now < last + PRUNE_INTERVAL)
        {
            return;
        }
        state.pruned_at = Some(now);
        drop(state);

        let points = self.safe_point.points();
        let of_keyspaces = points.own().map(|(_, safe_point)| safe_point);
        let lowest = of_keyspaces.fold(points.common(), TimeStamp::min);

        // After a failure the next announcement deletes these gaps.
        let log = self.log.clone();
        let prune = async move { drop(log.delete_before(lowest).await) };
        drop(self.runtime.spawner.spawn(prune));
    }
}

impl GapAnnouncer for StoreGaps {
    fn is_followed(&self, cf: Cf) -> bool {
        // Without API V2, a write to the default column family alone is about raw keys, or about
        // values that no record points to yet.
        cf != Cf::Default || self.api_version == ApiVersion::V2
    }

    fn announce(self: Arc<Self>, range: KeyRange) -> BoxFuture<'static, kv::Result<Announcement>> {
        let registration = self.register(range.clone());

        // A call to PD must not be dropped halfway, so it has a task of its own.
        let gaps = self.clone();
        let id = registration.id;
        let publish = async move { gaps.publish(id, range).await };
        let published = self.runtime.spawner.spawn(publish);

        async move {
            let failure = match self
                .runtime
                .timer
                .timeout(ANNOUNCE_TIMEOUT, published)
                .await
            {
                Ok(Ok(Ok(()))) => {
                    self.prune_if_due();
                    return Ok(Box::new(registration) as Announcement);
                }
                Ok(Ok(Err(error))) => error.to_string(),
                Ok(Err(_)) => return Err(kv::Error::Closed),
                Err(_) => "it does not respond".to_owned(),
            };

            let reason = format!("PD must record a range deletion or an ingest first: {failure}");
            Err(region_error::server_is_busy(&reason).into())
        }
        .boxed()
    }
}
