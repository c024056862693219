//! A watch: the committed changes of a range, as a stream. This file has its public face.
//!
//! `feed` subscribes to the regions of the range, `matcher` joins the prewrites and commits of each
//! subscription, and `driver` puts the changes in order.

mod barrier;
mod buffer;
mod driver;
mod feed;
mod matcher;
mod options;
mod stall;
pub(crate) mod wire;

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures::stream::BoxStream;
use futures::{Stream, StreamExt as _};
use txn_types::TimeStamp;

use self::options::Delivery;
pub use self::options::WatchOptions;
use crate::keyspace::KeyMode;
use crate::{Client, KeySpan, Pair, RawClient, Result};

/// What a [`Watch`] delivers.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum WatchEvent {
    /// A page of the pairs with which [`WatchOptions::snapshot`] starts, in key order. The first
    /// [`Resolved`](WatchEvent::Resolved) says that all pages have come.
    #[non_exhaustive]
    Snapshot {
        /// The timestamp of the snapshot.
        ts: TimeStamp,
        /// The keys and their values.
        pairs: Vec<Pair>,
    },
    /// All changes of the range that were committed at one timestamp, in key order.
    #[non_exhaustive]
    Changes {
        /// Their commit timestamp. Two transactions may share one.
        commit_ts: TimeStamp,
        /// The changes.
        changes: Vec<Change>,
    },
    /// All changes up to this timestamp have been delivered.
    #[non_exhaustive]
    Resolved {
        /// The timestamp.
        ts: TimeStamp,
    },
    /// The watch has not advanced for some seconds. It keeps trying, and repeats this event.
    Stalled(Stall),
}

/// A committed put or delete of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Change {
    /// The key.
    pub key: Vec<u8>,
    /// The new value, or `None` if the key was deleted.
    pub value: Option<Vec<u8>>,
    /// The value before the change, with [`WatchOptions::with_previous`]. It is `None` if there was
    /// none. TiKV also reports an empty value as none.
    pub previous: Option<Vec<u8>>,
    /// The start timestamp of the transaction.
    pub start_ts: TimeStamp,
    /// When a raw value with a TTL expires, in seconds since the Unix epoch. The expiry itself is
    /// no event.
    pub expires_at: Option<u64>,
}

/// What holds a watch back.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Stall {
    /// All changes up to this timestamp have been delivered.
    pub position: TimeStamp,
    /// The slowest region, unless its leader is unknown or unreachable.
    pub region_id: Option<u64>,
    /// A key there that a live transaction has locked, and that transaction's start timestamp.
    pub lock: Option<(Vec<u8>, TimeStamp)>,
}

/// The stream of [`Client::watch`]. It ends only with an error, and works only while it is polled.
pub struct Watch {
    events: BoxStream<'static, Result<WatchEvent>>,
    delivery: Delivery,
    position: Option<TimeStamp>,
}

impl Watch {
    /// Returns the timestamp up to which all changes have been delivered.
    /// [`WatchOptions::after`] resumes from there. It is `None` while a snapshot is incomplete.
    #[must_use]
    pub fn position(&self) -> Option<TimeStamp> {
        self.position
    }
}

impl Stream for Watch {
    type Item = Result<WatchEvent>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let event = ready!(self.events.poll_next_unpin(cx));

        match (&event, self.delivery) {
            (Some(Ok(WatchEvent::Resolved { ts })), _)
            | (Some(Ok(WatchEvent::Changes { commit_ts: ts, .. })), Delivery::Ordered) => {
                self.position = Some(*ts);
            }
            _ => {}
        }
        Poll::Ready(event)
    }
}

impl fmt::Debug for Watch {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields = formatter.debug_struct("Watch");
        fields.field("position", &self.position);
        fields.finish_non_exhaustive()
    }
}

impl Client {
    /// Watches the transactional keys in `span`. The stream has each committed change exactly once,
    /// in commit order, and each transaction's changes together. It follows splits, merges and
    /// failures of stores by itself.
    ///
    /// ```no_run
    /// # async fn example(client: client::Client) -> client::Result<()> {
    /// use client::{KeySpan, WatchEvent, WatchOptions};
    /// use futures::TryStreamExt as _;
    ///
    /// let mut watch = client.watch(KeySpan::prefix("user/"), WatchOptions::now()).await?;
    ///
    /// while let Some(event) = watch.try_next().await? {
    ///     if let WatchEvent::Changes { commit_ts, changes, .. } = event {
    ///         println!("{} keys have changed at {commit_ts}", changes.len());
    ///     }
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// The call fails with [`Error::Invalid`](crate::Error::Invalid) for an empty span or a start
    /// in the future. It or the stream fails with [`Error::Compacted`](crate::Error::Compacted) if
    /// GC has passed the position. The stream ends with [`Error::Reset`](crate::Error::Reset) after
    /// a range deletion or an ingest, and with [`Error::Backlog`](crate::Error::Backlog).
    pub async fn watch(&self, span: impl Into<KeySpan>, options: WatchOptions) -> Result<Watch> {
        driver::start(self.clone(), KeyMode::Txn, span.into(), options).await
    }
}

impl RawClient {
    /// Like [`Client::watch`], for the raw keys of a keyspace. Each write is a transaction of its
    /// own.
    ///
    /// Raw keys have no snapshots, so the pages of [`WatchOptions::snapshot`] may be ahead of the
    /// position. The changes that follow repeat those writes.
    ///
    /// # Errors
    ///
    /// Also [`Error::Invalid`](crate::Error::Invalid) without a keyspace: only API V2 has versions
    /// of raw keys.
    pub async fn watch(&self, span: impl Into<KeySpan>, options: WatchOptions) -> Result<Watch> {
        driver::start(self.client().clone(), KeyMode::Raw, span.into(), options).await
    }
}
