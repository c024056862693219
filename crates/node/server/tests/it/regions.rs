//! A test engine whose regions depend on other stores: it has either no region, or one that starts
//! serving when the test triggers it.

use std::future::Future;
use std::sync::Arc;

use engine_mem::MemEngine;
use engine_traits::{Cf, CompactionFilterFactory, KvEngine};
use futures::FutureExt as _;
use futures::channel::{mpsc, oneshot};
use futures::future::{self, BoxFuture, Shared};
use futures::stream::{self, Stream, StreamExt as _};
use kv::in_memory_locks::LockTableLimits;
use kv::{
    DiskStatus, Engine, LocalEngine, LocalRegion, RegionSnapshot, SnapshotContext, Subscribed,
    WriteData, WriteEvent, region_error,
};
use kvproto::{kvrpcpb, metapb, pdpb};
use raft_transport::{RaftInbox, SnapshotInbox};
use server::{EngineContext, Result};
use store_tasks::NodeEngine;
use txn_types::{Key, TimeStamp};

/// Resolves when the region has a leader.
pub(crate) type Elected = Shared<oneshot::Receiver<()>>;

/// An engine with one region or none.
#[derive(Clone)]
pub(crate) struct TestRegions {
    engine: MemEngine,
    region: Option<LocalEngine<MemEngine>>,
    elected: Elected,
    /// Notified of each incoming write.
    writes: mpsc::UnboundedSender<()>,
    inbox: Option<Arc<dyn RaftInbox>>,
    snapshots: Option<Arc<dyn SnapshotInbox>>,
    /// Resolves when the regions that need no other store are serving.
    opened: Shared<BoxFuture<'static, ()>>,
}

impl TestRegions {
    /// Opens the store's region, which serves once `elected` resolves. Each incoming write is
    /// signalled on `writes`.
    pub(crate) fn open(
        on: EngineContext<MemEngine>,
        elected: Elected,
        writes: mpsc::UnboundedSender<()>,
    ) -> Result<TestRegions> {
        let identity = &on.identity;
        let region = (identity.region.get_id() != 0).then(|| {
            let region = LocalRegion {
                region: identity.region.clone(),
                store_id: identity.store_id,
                peer: identity.peer.clone(),
            };
            let settings = kv::Config::default();
            LocalEngine::new(
                on.engine.clone(),
                region,
                &on.runtime,
                settings,
                on.on_fatal,
            )
        });
        Ok(TestRegions {
            engine: on.engine,
            region,
            elected,
            writes,
            inbox: None,
            snapshots: None,
            opened: future::ready(()).boxed().shared(),
        })
    }

    /// Adds an inbox for Raft messages and snapshots from other stores.
    pub(crate) fn with_inbox(self, inbox: Arc<impl RaftInbox + SnapshotInbox + 'static>) -> Self {
        TestRegions {
            inbox: Some(inbox.clone()),
            snapshots: Some(inbox),
            ..self
        }
    }

    /// Delays `NodeEngine::opened` until `opened` resolves.
    pub(crate) fn open_after(
        self,
        opened: impl Future<Output = ()> + Send + 'static,
    ) -> TestRegions {
        let opened = opened.boxed().shared();
        TestRegions { opened, ..self }
    }

    /// Returns the region that a request addresses.
    fn region(&self, ctx: &kvrpcpb::Context) -> kv::Result<LocalEngine<MemEngine>> {
        let missing = || region_error::region_not_found(ctx.get_region_id()).into();
        self.region.clone().ok_or_else(missing)
    }

    /// Runs an operation on the region once it has a leader.
    fn once_led<T, F, G>(
        &self,
        ctx: &kvrpcpb::Context,
        then: G,
    ) -> impl Future<Output = kv::Result<T>> + Send + 'static + use<T, F, G>
    where
        G: FnOnce(LocalEngine<MemEngine>) -> F + Send + 'static,
        F: Future<Output = kv::Result<T>> + Send,
    {
        let (region, elected) = (self.region(ctx), self.elected.clone());
        async move {
            let region = region?;
            let _ = elected.await;
            then(region).await
        }
    }
}

impl Engine for TestRegions {
    type Snap = RegionSnapshot<<MemEngine as KvEngine>::Snapshot>;

    fn async_snapshot(
        &self,
        ctx: SnapshotContext,
    ) -> impl Future<Output = kv::Result<Self::Snap>> + Send + 'static + use<> {
        let request_context = ctx.ctx.clone();
        let taken = self.once_led(&request_context, |region| region.async_snapshot(ctx));
        // Boxed, because a command's future contains all futures that it awaits and has a size
        // limit.
        taken.boxed()
    }

    fn async_write(
        &self,
        ctx: kvrpcpb::Context,
        data: WriteData,
        subscribed: Subscribed,
    ) -> impl Stream<Item = WriteEvent> + Send + Unpin + 'static + use<> {
        // The test may have dropped the receiver.
        let _ = self.writes.unbounded_send(());
        let (region, elected) = (self.region(&ctx), self.elected.clone());
        let written = async move {
            let _ = elected.await;
            match region {
                Ok(region) => region.async_write(ctx, data, subscribed).boxed(),
                Err(error) => stream::iter([WriteEvent::Finished(Err(error))]).boxed(),
            }
        };
        written.flatten_stream().boxed()
    }

    fn prepare_flashback(
        &self,
        ctx: kvrpcpb::Context,
        start_ts: TimeStamp,
    ) -> impl Future<Output = kv::Result<()>> + Send + 'static + use<> {
        let request_context = ctx.clone();
        self.once_led(&request_context, move |region| {
            region.prepare_flashback(ctx, start_ts)
        })
    }

    fn finish_flashback(
        &self,
        ctx: kvrpcpb::Context,
        start_ts: TimeStamp,
    ) -> impl Future<Output = kv::Result<()>> + Send + 'static + use<> {
        let request_context = ctx.clone();
        self.once_led(&request_context, move |region| {
            region.finish_flashback(ctx, start_ts)
        })
    }

    fn destroy_range(
        &self,
        start: Key,
        end: Key,
    ) -> impl Future<Output = kv::Result<()>> + Send + 'static + use<> {
        let region = self.region.clone();
        async move {
            match region {
                Some(region) => region.destroy_range(start, end).await,
                None => Ok(()),
            }
        }
    }
}

impl NodeEngine for TestRegions {
    type Kv = MemEngine;

    fn opened(&self) -> impl Future<Output = ()> + Send {
        self.opened.clone()
    }

    fn raft_inbox(&self) -> Option<Arc<dyn RaftInbox>> {
        self.inbox.clone()
    }

    fn snapshot_inbox(&self) -> Option<Arc<dyn SnapshotInbox>> {
        self.snapshots.clone()
    }

    fn kv_engine(&self) -> &MemEngine {
        &self.engine
    }

    fn region_by_id(&self, id: u64) -> Option<metapb::Region> {
        self.region.as_ref()?.region_by_id(id)
    }

    fn region_count(&self) -> usize {
        usize::from(self.region.is_some())
    }

    async fn region_reports(&self, of: Option<Vec<u64>>) -> Vec<pdpb::RegionHeartbeatRequest> {
        match &self.region {
            Some(region) => region.region_reports(of).await,
            None => Vec::new(),
        }
    }

    fn filter_compactions(&self, _: Cf, _: CompactionFilterFactory) -> kv::Result<()> {
        Ok(())
    }

    fn disk_status(&self) -> DiskStatus {
        DiskStatus::Normal
    }

    fn set_disk_room(&self, _: DiskStatus, _: u64) {}

    fn disk_room_used(&self) -> impl Future<Output = ()> + Send {
        future::pending()
    }

    fn flush_soon(&self) {}

    fn set_write_limits(&self, _: usize, _: usize) {}

    fn set_memory_lock_limits(&self, _: LockTableLimits) {}

    fn close(&self) -> impl Future<Output = ()> + Send + 'static + use<> {
        let closed = self.region.as_ref().map(LocalEngine::close);
        async move {
            if let Some(closed) = closed {
                closed.await;
            }
        }
    }
}
