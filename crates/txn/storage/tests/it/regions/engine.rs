//! A `LocalEngine` that simulates several regions, each with its own faults.
//!
//! All regions show the same data; they differ in how, and whether, they respond.

use std::collections::HashMap;
use std::future::poll_fn;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::task::{Poll, Waker};

use engine_mem::{MemEngine, MemSnapshot};
use engine_traits::{Cf, IterOptions, ReadOptions};
use futures::stream::{self, BoxStream};
use futures::{FutureExt as _, Stream, StreamExt as _};
use kv::in_memory_locks::{RegionLocks, SnapshotLocks};
use kv::{
    Engine, LocalEngine, RegionSnapshot, Snapshot, SnapshotContext, Subscribed, WriteData,
    WriteEvent, region_error,
};
use kvproto_core::errorpb;
use kvproto_core::kvrpcpb::Context;
use parking_lot::Mutex;
use txn_types::{Key, TimeStamp};

use crate::harness::local_region;

/// How a region handles writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Writes {
    #[default]
    Applied,
    /// After this many more writes, event streams end without a result. Those writes are applied
    /// when the fault ends, if the region still has the same leader.
    Lost(usize),
    /// The event streams report the commit and then end without a result.
    Committed,
    /// Writes make no progress while this is set.
    Stuck,
}

/// The simulated behaviour of a region.
#[derive(Clone, Debug)]
pub(super) struct Behaviour {
    /// Its snapshots wait until this is over.
    pub(super) snapshots_wait: bool,
    pub(super) writes: Writes,
    pub(super) is_led: bool,
    pub(super) term: u64,
    pub(super) max_ts_synced: bool,
}

impl Default for Behaviour {
    fn default() -> Self {
        Behaviour {
            snapshots_wait: false,
            writes: Writes::Applied,
            is_led: true,
            term: 6,
            max_ts_synced: true,
        }
    }
}

#[derive(Default)]
struct State {
    regions: HashMap<u64, Behaviour>,
    /// Writes whose results were lost, by region.
    late: HashMap<u64, Vec<(Context, WriteData)>>,
    /// The request contexts of all snapshots.
    request_contexts: Vec<Context>,
    waiting: Vec<Waker>,
}

/// An engine that simulates several regions over one `LocalEngine`.
#[derive(Clone)]
pub(super) struct Regions {
    inner: LocalEngine<MemEngine>,
    state: Arc<Mutex<State>>,
}

impl Regions {
    pub(super) fn over(inner: LocalEngine<MemEngine>) -> Self {
        let state = Arc::default();
        Regions { inner, state }
    }

    /// Returns a request context for one of the regions.
    pub(super) fn context(region_id: u64) -> Context {
        let mut ctx = local_region().context();
        ctx.set_region_id(region_id);
        ctx
    }

    pub(super) fn change(&self, region_id: u64, change: impl FnOnce(&mut Behaviour)) {
        let mut state = self.state.lock();
        let now = state.regions.entry(region_id).or_default();
        change(now);
        let late = match now.writes {
            Writes::Lost(_) | Writes::Committed => None,
            Writes::Applied | Writes::Stuck => state.late.remove(&region_id),
        };
        let waiting = std::mem::take(&mut state.waiting);
        drop(state);
        for (ctx, data) in late.into_iter().flatten() {
            drop(self.write_now(ctx, data, Subscribed::default()));
        }
        waiting.into_iter().for_each(Waker::wake);
    }

    /// The pessimistic locks that all of them have in memory.
    pub(super) fn memory_locks(&self) -> &RegionLocks {
        self.inner.memory_locks()
    }

    /// Returns the request contexts of the snapshots since the last call.
    pub(super) fn take_request_contexts(&self) -> Vec<Context> {
        std::mem::take(&mut self.state.lock().request_contexts)
    }

    fn behaviour(&self, region_id: u64) -> Behaviour {
        let state = self.state.lock();
        state.regions.get(&region_id).cloned().unwrap_or_default()
    }

    /// Waits while a region is what `is_so` says.
    async fn while_it(self, region_id: u64, is_so: fn(&Behaviour) -> bool) {
        poll_fn(|cx| {
            let mut state = self.state.lock();
            if state.regions.get(&region_id).is_none_or(|now| !is_so(now)) {
                return Poll::Ready(());
            }
            state.waiting.push(cx.waker().clone());
            Poll::Pending
        })
        .await;
    }

    fn write_now(
        &self,
        ctx: Context,
        mut data: WriteData,
        subscribed: Subscribed,
    ) -> BoxStream<'static, WriteEvent> {
        let region_id = ctx.get_region_id();
        let now = self.behaviour(region_id);
        let rejected = match data.term {
            _ if !now.is_led => Some(not_leader(region_id)),
            Some(term) if term.get() != now.term => Some(region_error::stale_command()),
            _ => None,
        };
        if let Some(rejected) = rejected {
            return stream::iter([WriteEvent::Finished(Err(rejected.into()))]).boxed();
        }
        match now.writes {
            Writes::Lost(remaining @ 1..) => {
                let mut state = self.state.lock();
                let now = state.regions.entry(region_id).or_default();
                now.writes = Writes::Lost(remaining - 1);
            }
            Writes::Lost(0) | Writes::Committed => {
                let is_committed = now.writes == Writes::Committed;
                if is_committed {
                    data.term = None;
                }
                let proposed = subscribed.proposed.then_some(WriteEvent::Proposed);
                let committed = subscribed.committed && is_committed;
                let committed = committed.then_some(WriteEvent::Committed);
                let mut state = self.state.lock();
                state.late.entry(region_id).or_default().push((ctx, data));
                return stream::iter(proposed.into_iter().chain(committed)).boxed();
            }
            Writes::Applied | Writes::Stuck => {}
        }
        // It has always had one leader.
        data.term = None;
        self.inner
            .async_write(Self::below(ctx), data, subscribed)
            .boxed()
    }

    /// Rewrites a request context for the underlying region.
    fn below(mut ctx: Context) -> Context {
        ctx.set_region_id(local_region().region.get_id());
        ctx
    }
}

/// Returns the `NotLeader` error of a region.
pub(super) fn not_leader(region_id: u64) -> errorpb::Error {
    let mut error = errorpb::Error::default();
    error.mut_not_leader().set_region_id(region_id);
    error
}

/// A snapshot of one of the regions.
#[derive(Clone)]
pub(super) struct RegionView {
    inner: RegionSnapshot<MemSnapshot>,
    behaviour: Behaviour,
}

impl Snapshot for RegionView {
    type Iter = <RegionSnapshot<MemSnapshot> as Snapshot>::Iter;

    fn get_with<R>(
        &self,
        cf: Cf,
        key: &Key,
        opts: &ReadOptions,
        f: impl FnOnce(&[u8]) -> R,
    ) -> kv::Result<Option<R>> {
        self.inner.get_with(cf, key, opts, f)
    }

    fn iter(&self, cf: Cf, opts: IterOptions) -> kv::Result<Self::Iter> {
        self.inner.iter(cf, opts)
    }

    fn term(&self) -> Option<NonZeroU64> {
        NonZeroU64::new(self.behaviour.term)
    }

    fn max_ts_synced(&self) -> bool {
        self.behaviour.max_ts_synced
    }

    fn flashback_start_ts(&self) -> Option<TimeStamp> {
        self.inner.flashback_start_ts()
    }

    fn memory_locks(&self) -> Option<&SnapshotLocks> {
        self.inner.memory_locks()
    }
}

impl Engine for Regions {
    type Snap = RegionView;

    fn async_snapshot(
        &self,
        mut ctx: SnapshotContext,
    ) -> impl Future<Output = kv::Result<RegionView>> + Send + 'static + use<> {
        let this = self.clone();
        this.state.lock().request_contexts.push(ctx.ctx.clone());
        async move {
            let region_id = ctx.ctx.get_region_id();
            this.clone()
                .while_it(region_id, |now| now.snapshots_wait)
                .await;
            this.check_leader(&ctx.ctx)?;
            ctx.ctx = Self::below(ctx.ctx);
            let inner = this.inner.async_snapshot(ctx).await?;
            let behaviour = this.behaviour(region_id);
            Ok(RegionView { inner, behaviour })
        }
        .boxed()
    }

    fn memory_snapshot(
        &self,
        ctx: &Context,
        start_ts: TimeStamp,
        key: Option<&Key>,
    ) -> Option<kv::Result<RegionView>> {
        let behaviour = self.behaviour(ctx.get_region_id());
        if behaviour.snapshots_wait {
            return None;
        }
        self.state.lock().request_contexts.push(ctx.clone());
        if let Err(error) = self.check_leader(ctx) {
            return Some(Err(error));
        }
        let ctx = Self::below(ctx.clone());
        let taken = self.inner.memory_snapshot(&ctx, start_ts, key)?;
        Some(taken.map(|inner| RegionView { inner, behaviour }))
    }

    fn check_leader(&self, ctx: &Context) -> kv::Result<()> {
        let region_id = ctx.get_region_id();
        match self.behaviour(region_id).is_led {
            true => Ok(()),
            false => Err(not_leader(region_id).into()),
        }
    }

    fn async_write(
        &self,
        ctx: Context,
        data: WriteData,
        subscribed: Subscribed,
    ) -> impl Stream<Item = WriteEvent> + Send + Unpin + 'static + use<> {
        let region_id = ctx.get_region_id();
        if self.behaviour(region_id).writes != Writes::Stuck {
            return self.write_now(ctx, data, subscribed);
        }
        let this = self.clone();
        let write = async move {
            let stuck = |now: &Behaviour| now.writes == Writes::Stuck;
            this.clone().while_it(region_id, stuck).await;
            this.write_now(ctx, data, subscribed)
        };
        stream::once(write).flatten().boxed()
    }

    fn prepare_flashback(
        &self,
        ctx: Context,
        start_ts: TimeStamp,
    ) -> impl Future<Output = kv::Result<()>> + Send + 'static + use<> {
        self.inner.prepare_flashback(Self::below(ctx), start_ts)
    }

    fn finish_flashback(
        &self,
        ctx: Context,
        start_ts: TimeStamp,
    ) -> impl Future<Output = kv::Result<()>> + Send + 'static + use<> {
        self.inner.finish_flashback(Self::below(ctx), start_ts)
    }

    fn destroy_range(
        &self,
        start: Key,
        end: Key,
    ) -> impl Future<Output = kv::Result<()>> + Send + 'static + use<> {
        self.inner.destroy_range(start, end)
    }
}
