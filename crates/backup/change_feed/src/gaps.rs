//! Tells consumers of a range deletion or an ingest, at its start and at its end.
//!
//! 1. The gap is registered as in flight, and gets its start from PD. Until step 6, the resolved
//!    timestamps of the overlapping subscriptions of this store stay below that.
//! 2. The log backup gets a moment to record all earlier commits, which the gap may destroy. If an
//!    old lock in the range prevents that, the gap is rejected.
//! 3. The gap is written to the gap log as open, and pushed to the consumers of this store.
//! 4. The store executes it.
//! 5. It gets its end from PD, and the gap log records that.
//! 6. It is pushed again, and is no longer in flight.
//!
//! A subscription that has started by step 3 gets both pushes. One that starts before step 6 finds
//! the gap in flight. A later one reads the gaps that have ended after its checkpoint.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::sync::{Arc, Weak};
use std::time::Duration;

use api_version::ApiVersion;
use cluster_control::gap_records::{Gap, whole_keys};
use cluster_control::tso_pauses::TsoPauses;
use concurrency_manager::{ConcurrencyManager, SafePoint};
use engine_traits::Cf;
use fail::fail_point;
use futures::channel::{mpsc, oneshot};
use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _};
use kv::{Modify, region_error};
use parking_lot::Mutex;
use raftkv::{Announcement, GapAnnouncer, GapCause};
use runtime::{Instant, Runtime, Timer};
use txn_types::{KeyRange, TimeStamp};

use crate::backdated;
use crate::gap_log::GapLog;
use crate::inbox::Inbox;

/// A range deletion or an ingest is rejected if PD takes longer to record its start. Its response
/// waits as long for the record of its end.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(5);
/// The limit of step 2.
const CATCH_UP_TIME_MAX: Duration = Duration::from_secs(1);
/// A younger lock does not reject a gap, although it costs the log the times since then. A range
/// under load always has one, and no command can release it while a deletion is in flight.
const TOLERATED_LOCK_AGE_MS: u64 = 3000;

/// The pause before PD is asked again.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// A subscription waits this long for another store to close a gap, and then closes it itself.
const FOREIGN_GAP_WAIT: Duration = Duration::from_secs(1);

/// A store tidies the gap log at this interval, and after this many gaps of its own.
const TIDY_INTERVAL: Duration = Duration::from_secs(60);
const GAPS_PER_TIDYING: u64 = 64;

/// Asks the log backup to record the commits that a gap is about to destroy.
pub struct CatchUp {
    /// The encoded keys.
    pub range: KeyRange,
    /// The checkpoint to reach there.
    pub ts: TimeStamp,
    /// A lock in the range that has lasted since before this time rejects the gap.
    pub oldest_tolerated_lock: TimeStamp,
    /// The gap goes ahead when this is dropped. The start timestamp of a lock rejects it.
    pub done: oneshot::Sender<TimeStamp>,
}

/// What PD knows of the time since some checkpoints.
#[derive(Default)]
pub(crate) struct Recorded {
    /// All of them have an end.
    pub(crate) gaps: Vec<Gap>,
    pub(crate) tso_pauses: TsoPauses,
}

struct InFlight {
    /// Its start is zero until PD has responded.
    gap: Gap,
    /// Whether step 3 is over.
    is_pushed: bool,
}

#[derive(Default)]
struct State {
    in_flight: BTreeMap<u64, InFlight>,
    last_id: u64,
    inboxes: Vec<Weak<Inbox>>,
    catch_ups: Option<mpsc::UnboundedSender<CatchUp>>,
}

impl State {
    fn entry(&mut self, id: u64) -> &mut InFlight {
        let entry = self.in_flight.get_mut(&id);
        entry.expect("only its own task removes a gap")
    }

    fn push(&self, gap: &Gap) {
        for inbox in self.inboxes.iter().filter_map(Weak::upgrade) {
            inbox.push_gap(gap.clone());
        }
    }
}

/// The gaps of one store.
pub(crate) struct StoreGaps {
    pub(crate) log: Arc<GapLog>,
    concurrency: ConcurrencyManager,
    api_version: ApiVersion,
    runtime: Runtime,
    state: Mutex<State>,
    tidy_requests: Mutex<mpsc::Sender<()>>,
}

fn unrecorded_error(failure: impl Display) -> kv::Error {
    let reason = format!("PD must record a range deletion or an ingest first: {failure}");
    region_error::server_is_busy(&reason).into()
}

fn locked_error(start_ts: TimeStamp) -> kv::Error {
    let reason = format!(
        "the log backup needs the outcome of a transaction that has a lock in the range: wait for \
         it, or run `tikv-ctl abort-txn {start_ts}`"
    );
    region_error::server_is_busy(&reason).into()
}

/// Runs until the sender of `requests` is dropped.
async fn tidy_regularly(
    log: Arc<GapLog>,
    safe_point: SafePoint,
    timer: Timer,
    mut requests: mpsc::Receiver<()>,
) {
    while !matches!(
        timer.timeout(TIDY_INTERVAL, requests.next()).await,
        Ok(None)
    ) {
        let lowest = {
            let points = safe_point.points();
            let of_keyspaces = points.own().map(|(_, safe_point)| safe_point);
            of_keyspaces.fold(points.common(), TimeStamp::min)
        };

        // The heartbeats log it if PD is unavailable.
        let _ = log.tidy(lowest).await;
    }
}

impl StoreGaps {
    pub(crate) fn new(
        log: GapLog,
        concurrency: ConcurrencyManager,
        api_version: ApiVersion,
        runtime: Runtime,
    ) -> StoreGaps {
        let log = Arc::new(log);
        let (tidy_requests, requests) = mpsc::channel(0);

        let safe_point = concurrency.safe_point().clone();
        let tidy = tidy_regularly(log.clone(), safe_point, runtime.timer.clone(), requests);
        drop(runtime.spawner.spawn(tidy));

        StoreGaps {
            log,
            concurrency,
            api_version,
            runtime,
            state: Mutex::default(),
            tidy_requests: Mutex::new(tidy_requests),
        }
    }

    /// Pushes all further gaps to `inbox`, for as long as it exists.
    pub(crate) fn report_to(&self, inbox: &Arc<Inbox>) {
        let mut state = self.state.lock();

        state.inboxes.retain(|inbox| inbox.strong_count() > 0);
        state.inboxes.push(Arc::downgrade(inbox));
    }

    pub(crate) fn send_catch_ups_to(&self, sender: mpsc::UnboundedSender<CatchUp>) {
        self.state.lock().catch_ups = Some(sender);
    }

    /// Returns the gaps below whose starts the resolved timestamps must stay.
    pub(crate) fn in_flight(&self) -> Vec<Gap> {
        let state = self.state.lock();
        let entries = state.in_flight.values();
        entries.map(|entry| entry.gap.clone()).collect()
    }

    /// Returns the gaps between their two pushes.
    pub(crate) fn unfinished(&self) -> Vec<Gap> {
        let state = self.state.lock();

        let pushed = state.in_flight.values().filter(|entry| entry.is_pushed);
        pushed.map(|entry| entry.gap.clone()).collect()
    }

    /// Reads the gaps in `ranges` that have not ended by `ts`, and retries until that succeeds.
    pub(crate) async fn recorded_after(&self, ts: TimeStamp, ranges: &[KeyRange]) -> Recorded {
        fail_point!("change_feed_gap_log_ignored", |_| Recorded::default());

        let close_at = self.runtime.clock.now() + FOREIGN_GAP_WAIT;
        loop {
            // The heartbeats log it if PD is unavailable.
            if let Ok(Some(recorded)) = self.try_read(ts, ranges, close_at).await {
                return recorded;
            }
            self.runtime.timer.sleep(RETRY_PAUSE).await;
        }
    }

    /// Returns `None` while it waits for the end of another store's gap.
    async fn try_read(
        &self,
        ts: TimeStamp,
        ranges: &[KeyRange],
        close_at: Instant,
    ) -> pd_client::Result<Option<Recorded>> {
        let recorded = self.log.after(ts).await?;
        let own_starts = BTreeSet::from_iter(self.in_flight().into_iter().map(|gap| gap.ts));

        let mut gaps = Vec::new();
        for gap in recorded {
            let is_wanted = ranges.iter().any(|range| gap.within(range).is_some());
            if !is_wanted || own_starts.contains(&gap.ts) {
                continue;
            }

            // This store leads the range now, so no earlier leader's write can still take effect.
            match gap.end {
                Some(_) => gaps.push(gap),
                None if self.runtime.clock.now() < close_at => return Ok(None),
                None => gaps.push(self.log.close(&gap).await?),
            }
        }

        let tso_pauses = self.log.tso_pauses().await?;
        Ok(Some(Recorded { gaps, tso_pauses }))
    }

    fn register(&self, range: KeyRange, cause: GapCause) -> u64 {
        let gap = Gap {
            range,
            ts: TimeStamp::zero(),
            end: None,
            is_destruction: cause == GapCause::Destruction,
        };
        let entry = InFlight {
            gap,
            is_pushed: false,
        };

        let mut state = self.state.lock();
        state.last_id += 1;
        let id = state.last_id;
        state.in_flight.insert(id, entry);
        id
    }

    /// Steps 1 to 3, after the registration.
    async fn begin(&self, id: u64, cause: GapCause) -> kv::Result<Gap> {
        // A 1PC or an async commit may have taken the next timestamp already.
        let ts = self.log.pd.get_tso(2).await.map_err(unrecorded_error)?;

        let gap = {
            let mut state = self.state.lock();
            state.entry(id).gap.ts = ts;
            state.entry(id).gap.clone()
        };

        self.wait_for_log_backup(&gap, cause).await?;
        self.log.open(&gap).await.map_err(unrecorded_error)?;

        let mut state = self.state.lock();
        state.entry(id).is_pushed = true;
        state.push(&gap);
        Ok(gap)
    }

    /// Step 2.
    async fn wait_for_log_backup(&self, gap: &Gap, cause: GapCause) -> kv::Result<()> {
        let oldest_tolerated_ms = match cause {
            GapCause::RangeWrite => gap.ts.physical().saturating_sub(TOLERATED_LOCK_AGE_MS),
            // The commit releases that lock, and the followers destroy the range in any case.
            GapCause::BackdatedCommit | GapCause::Destruction => 0,
        };

        let (done, caught_up) = oneshot::channel();
        let request = CatchUp {
            range: gap.range.clone(),
            ts: gap.ts.prev(),
            oldest_tolerated_lock: TimeStamp::compose(oldest_tolerated_ms, 0),
            done,
        };

        let sender = self.state.lock().catch_ups.clone();
        let is_log_running = sender.is_some_and(|sender| sender.unbounded_send(request).is_ok());
        if !is_log_running {
            return Ok(());
        }

        // If the log is too slow, it reports the times that it cannot restore.
        let timer = &self.runtime.timer;
        match timer.timeout(CATCH_UP_TIME_MAX, caught_up).await {
            Ok(Ok(start_ts)) => Err(locked_error(start_ts)),
            Ok(Err(_)) | Err(_) => Ok(()),
        }
    }

    /// Steps 5 and 6.
    async fn end(&self, id: u64, open: &Gap) {
        let ended = loop {
            match self.log.close(open).await {
                Ok(ended) => break ended,
                Err(pd_client::Error::Closed) => return,
                Err(_) => self.runtime.timer.sleep(RETRY_PAUSE).await,
            }
        };

        let mut state = self.state.lock();
        state.push(&ended);
        state.in_flight.remove(&id);
    }

    /// Runs all steps but the fourth, which lasts from `begun` until `executed`.
    async fn run(
        self: Arc<Self>,
        range: KeyRange,
        cause: GapCause,
        begun: oneshot::Sender<kv::Result<()>>,
        executed: oneshot::Receiver<()>,
    ) {
        let id = self.register(range, cause);
        if id.is_multiple_of(GAPS_PER_TIDYING) {
            // A full channel has a request already.
            let _ = self.tidy_requests.lock().try_send(());
        }

        // The caller may have timed out.
        match self.begin(id, cause).await {
            Ok(gap) => {
                let _ = begun.send(Ok(()));
                let _ = executed.await;
                self.end(id, &gap).await;
            }
            Err(error) => {
                self.state.lock().in_flight.remove(&id);
                let _ = begun.send(Err(error));
            }
        }
    }
}

impl GapAnnouncer for StoreGaps {
    fn is_followed(&self, cf: Cf) -> bool {
        // Without API V2, a write to the default column family alone is about raw keys, or about
        // values that no record points to yet.
        cf != Cf::Default || self.api_version == ApiVersion::V2
    }

    fn backdated_keys(&self, modifies: &[Modify]) -> Option<KeyRange> {
        backdated::below_floor(modifies, self.concurrency.commit_floor())
    }

    fn announce(
        self: Arc<Self>,
        range: KeyRange,
        cause: GapCause,
    ) -> BoxFuture<'static, kv::Result<Announcement>> {
        let runtime = self.runtime.clone();
        let (begun_sender, begun) = oneshot::channel();
        let (executing, executed) = oneshot::channel();

        // A call to PD must not be dropped halfway, so the steps have a task of their own.
        let range = whole_keys(&range).encoded();
        let task = runtime
            .spawner
            .spawn(self.run(range, cause, begun_sender, executed));

        let timer = runtime.timer.clone();
        let announcement = async move {
            drop(executing);

            // The write has its result, whether or not PD responds.
            let _ = timer.timeout(ANNOUNCE_TIMEOUT, task).await;
        };

        async move {
            match runtime.timer.timeout(ANNOUNCE_TIMEOUT, begun).await {
                Ok(Ok(begun)) => begun.map(|()| announcement.boxed()),
                Ok(Err(_)) => Err(kv::Error::Closed),
                Err(_) => Err(unrecorded_error("it does not respond")),
            }
        }
        .boxed()
    }
}
