//! Announces the writes that leave no versions behind: range deletions and ingests.
//!
//! A change feed cannot find them by a scan, so they are recorded before they take effect. This
//! module only orders the steps:
//!
//! 1. It notes the term in which this store leads the region.
//! 2. It waits for the announcer, which holds back the store's resolved timestamps from then on.
//! 3. It proposes the write only in that term. So no other store has published a resolved timestamp
//!    between the announcement and the write.
//! 4. It ends the announcement when the write has finished, and only then responds. So a read after
//!    the response lies above the gap.

use std::num::NonZeroU64;
use std::sync::Arc;

use engine_traits::{Cf, KvEngine, PutWatch};
use futures::channel::mpsc::{UnboundedReceiver, unbounded};
use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _};
use kv::{Error, Modify, Result, Subscribed, WriteData, WriteEvent};
use kvproto::import_sstpb::SSTMeta;
use kvproto::kvrpcpb::Context;
use txn_types::{Key, KeyRange, first_key_from, hull};

use crate::engine::RaftEngine;

/// No leader has this term. A write that names it is rejected, with the peer's own region error if
/// there is one.
const IMPOSSIBLE_TERM: NonZeroU64 = NonZeroU64::MAX;

/// Lives for as long as the announced write may still take effect. Awaiting it records the end of
/// the gap. Dropping it does that in the background.
pub type Announcement = BoxFuture<'static, ()>;

fn no_announcement() -> Announcement {
    futures::future::ready(()).boxed()
}

/// The kind of write that a gap stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GapCause {
    /// A range deletion or an ingest, through the Raft log.
    RangeWrite,
    /// A commit below the checkpoint of the log backup.
    BackdatedCommit,
    /// An `UnsafeDestroyRange`, which each store executes by itself.
    Destruction,
}

/// Records range deletions and ingests for the consumers of a store's changes.
pub trait GapAnnouncer: Send + Sync {
    /// Returns whether a write to `cf` can change what a consumer follows.
    fn is_followed(&self, cf: Cf) -> bool;

    /// Records that a range of encoded keys is about to change. After an error it must not.
    fn announce(
        self: Arc<Self>,
        range: KeyRange,
        cause: GapCause,
    ) -> BoxFuture<'static, Result<Announcement>>;

    /// Returns the keys that a write commits below the checkpoint of the log backup, if any.
    fn backdated_keys(&self, modifies: &[Modify]) -> Option<KeyRange>;
}

/// Returns the keys that an SST declares. The end counts as inclusive whatever the SST says: a
/// client may put in the last key that a download has returned.
fn declared_range(sst: &SSTMeta) -> KeyRange {
    let mut range = KeyRange::new(sst.get_range().get_start(), sst.get_range().get_end());

    if !range.end.is_empty() {
        range.end.push(0);
    }
    range
}

/// Returns the range of the encoded keys between two bounds, unless there can be none. A bound that
/// is a raw key would make the gap overlap the range of a watch next to it.
fn encoded_keys_between(start: &Key, end: &Key) -> Option<KeyRange> {
    let user_keys = KeyRange {
        start: first_key_from(start.as_encoded()),
        end: first_key_from(end.as_encoded()),
    };

    (end.is_empty() || user_keys.start < user_keys.end).then(|| user_keys.encoded())
}

impl<E: KvEngine> RaftEngine<E> {
    /// Sets the announcer of a store. Only the first call has an effect.
    ///
    /// It cannot be an option of the start, because the announcer needs the running engine.
    pub fn set_gap_announcer(&self, announcer: Arc<dyn GapAnnouncer>) {
        self.inner.gap_announcer.get_or_init(|| announcer);
    }

    /// Announces writes of old versions, which no resolved timestamp has waited for. The caller
    /// proposes them only in the returned term, and awaits the announcement afterwards.
    pub async fn announce_gap(
        &self,
        ctx: &Context,
        range: KeyRange,
    ) -> Result<(NonZeroU64, Announcement)> {
        self.announce_in_region(ctx, range, GapCause::RangeWrite)
            .await
    }

    /// Returns the range that a write deletes or backdates, if that must be announced.
    pub(crate) fn gap_of_write(&self, modifies: &[Modify]) -> Option<KeyRange> {
        let announcer = self.inner.gap_announcer.get()?;

        let ranges = modifies.iter().filter_map(|modify| match modify {
            Modify::DeleteRange(cf, start, end) if announcer.is_followed(*cf) => {
                Some(KeyRange::new(start.as_encoded(), end.as_encoded()))
            }
            _ => None,
        });
        ranges
            .chain(announcer.backdated_keys(modifies))
            .reduce(hull)
    }

    /// Returns the range that an ingest replaces, if that must be announced.
    pub(crate) fn gap_of_ingest(&self, ssts: &[SSTMeta]) -> Option<KeyRange> {
        let announcer = self.inner.gap_announcer.get()?;

        let is_followed = |sst: &&SSTMeta| {
            let cf = Cf::DATA
                .into_iter()
                .find(|cf| cf.name() == sst.get_cf_name());
            announcer.is_followed(cf.unwrap_or(Cf::Default))
        };
        ssts.iter()
            .filter(is_followed)
            .map(declared_range)
            .reduce(hull)
    }

    /// Steps 1 and 2. Returns the term in which the write may be proposed.
    pub(crate) async fn announce_in_region(
        &self,
        ctx: &Context,
        range: KeyRange,
        cause: GapCause,
    ) -> Result<(NonZeroU64, Announcement)> {
        let view = self.inner.regions.get(ctx.get_region_id());
        let Some(view) = view.filter(|view| view.matches_context(ctx)) else {
            return Ok((IMPOSSIBLE_TERM, no_announcement()));
        };
        let term = view.term().unwrap_or(IMPOSSIBLE_TERM);

        let region = view.region();
        let bounds = KeyRange::new(region.get_start_key(), region.get_end_key());
        let announcement = match range.intersection(&bounds) {
            Some(range) => self.announce(range, cause).await?,
            None => no_announcement(),
        };
        Ok((term, announcement))
    }

    async fn announce(&self, range: KeyRange, cause: GapCause) -> Result<Announcement> {
        match self.inner.gap_announcer.get() {
            Some(announcer) => announcer.clone().announce(range, cause).await,
            None => Ok(no_announcement()),
        }
    }

    /// Submits a write after announcing `range`.
    pub(crate) fn write_after_announcing(
        &self,
        range: KeyRange,
        ctx: Context,
        mut data: WriteData,
        subscribed: Subscribed,
    ) -> UnboundedReceiver<WriteEvent> {
        let (sender, events) = unbounded();
        let engine = self.clone();

        let is_deletion = |modify: &Modify| matches!(modify, Modify::DeleteRange(..));
        let cause = match data.modifies.iter().any(is_deletion) {
            true => GapCause::RangeWrite,
            false => GapCause::BackdatedCommit,
        };

        // The task outlives a caller that gives up, because the write does too.
        drop(self.inner.spawner.spawn(async move {
            let announced = engine.announce_in_region(&ctx, range, cause).await;
            let (term, announcement) = match announced {
                Ok(announced) => announced,
                Err(error) => {
                    let _ = sender.unbounded_send(WriteEvent::Finished(Err(error)));
                    return;
                }
            };
            data.term = data.term.or(Some(term));

            let mut write_events = engine.submit_write(ctx, data, subscribed);
            drop(engine);
            while let Some(event) = write_events.next().await {
                // The caller may have dropped the stream.
                if matches!(event, WriteEvent::Finished(_)) {
                    announcement.await;
                    let _ = sender.unbounded_send(event);
                    return;
                }
                let _ = sender.unbounded_send(event);
            }
        }));
        events
    }

    /// Destroys a range on this store, after announcing it. No term is needed: every store that
    /// has a replica gets a request of its own.
    pub(crate) fn destroy_after_announcing(
        &self,
        start: Key,
        end: Key,
        watch: Option<PutWatch>,
    ) -> BoxFuture<'static, Result<()>> {
        let destroy = self.inner.destroy.clone();
        let announcer = self.inner.gap_announcer.get().cloned();

        let Some((announcer, range)) = announcer.zip(encoded_keys_between(&start, &end)) else {
            let queued = destroy.push(start, end, watch);
            return async move { queued?.await.unwrap_or(Err(Error::Closed)) }.boxed();
        };

        let task = self.inner.spawner.spawn(async move {
            let announcement = announcer.announce(range, GapCause::Destruction).await?;
            let destroyed = destroy.push(start, end, watch)?.await;

            announcement.await;
            destroyed.unwrap_or(Err(Error::Closed))
        });
        task.map(|ended| ended.unwrap_or(Err(Error::Closed)))
            .boxed()
    }
}
