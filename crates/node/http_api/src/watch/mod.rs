//! `GET /v1/watch`: the changes of a range, as server-sent events.
//!
//! A watch of the `client` crate has connections of its own, and gets a resolved timestamp ten
//! times a second. Thousands of them would keep a server busy. So HTTP watches share a few of those
//! (`feeds`), and an idle one costs a socket and a heartbeat.
//!
//! 1. A watcher subscribes to a shared feed that covers its range, and so gets all changes after
//!    the feed's current position.
//! 2. If the watcher's own position is older, a private watch collects the changes up to there.
//! 3. It sends the changes of the subscription that are above its position.
//! 4. The subscription ends if the watcher is too slow, or if the feed fails. The watcher then
//!    returns to step 1. The cause may lie outside its range, such as a range deletion nearby, so
//!    only an error of the private watch goes to the caller.
//!
//! A watcher joins only feeds within its bounds, which are the caller's grant at first. It narrows
//! them when a key outside its range holds its feed up. If the caller may start no more feeds, the
//! watcher shares one of the whole grant, and returns to step 2 whenever that is held up.
//!
//! A feed that finds no memory for its changes fails, and a catch-up that finds none waits for it.

mod batch;
mod events;
mod feeds;
mod watcher;

use std::convert::Infallible;
use std::sync::Arc;

use axum::body::Body;
use axum::http::HeaderValue;
use axum::response::Response;
use futures::{StreamExt as _, stream};
use runtime::quota::Quota;
use runtime::{Shutdown, Timer};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use txn_types::TimeStamp;

pub(crate) use self::events::{ChangesEvent, ProgressEvent, StalledEvent};
pub(crate) use self::feeds::{FeedQuota, SharedFeeds};
use self::watcher::Watcher;
use crate::call::{Attempt, Call};
use crate::error::{Code, Result, invalid};
use crate::shares::Share;
use crate::wire::Timestamp;
use crate::{metrics, wire};

pub(crate) const EVENT_STREAM: &str = "text/event-stream";
pub(crate) const LAST_EVENT_ID: &str = "Last-Event-ID";

/// The watchers that catch up at once. Others wait for their turn.
const CATCH_UPS_MAX: usize = 32;

/// What the watches of a server share.
pub(crate) struct Watches {
    watches_max: usize,
    slots: Arc<Semaphore>,
    catch_ups: Semaphore,
    /// The buffers of all feeds and catch-ups, and the changes that clients have not read yet.
    memory: Quota,
    timer: Timer,
    stop: Shutdown,
}

/// Counts a watch as open until it is dropped.
struct Slot {
    _permit: OwnedSemaphorePermit,
    _own_permit: Option<OwnedSemaphorePermit>,
}

impl Drop for Slot {
    fn drop(&mut self) {
        metrics::WATCHES.dec();
    }
}

impl Watches {
    pub(crate) fn new(watches_max: usize, memory: Quota, timer: Timer, stop: Shutdown) -> Watches {
        Watches {
            watches_max,
            slots: Arc::new(Semaphore::new(watches_max)),
            catch_ups: Semaphore::new(CATCH_UPS_MAX),
            memory,
            timer,
            stop,
        }
    }

    fn take_slot(&self, share: Option<&Share>) -> Result<Slot> {
        let own_permit = share.map(|share| share.watches.clone().try_acquire_owned());
        let own_permit = own_permit.transpose().map_err(|_| {
            Code::TooManyRequests.because("a scoped role may have a quarter of api.max-watches")
        })?;

        let permit = self.slots.clone().try_acquire_owned().map_err(|_| {
            Code::TooManyRequests.because(format!(
                "this server has {} watches; the limit is api.max-watches, or its open file limit",
                self.watches_max
            ))
        })?;

        metrics::WATCHES.inc();
        Ok(Slot {
            _permit: permit,
            _own_permit: own_permit,
        })
    }

    pub(crate) async fn open(self: &Arc<Self>, mut call: Call) -> Result<Response> {
        let range = call.query.range()?;
        if !range.ends_after(&range.start) {
            return Err(invalid("the range of a watch is empty"));
        }
        call.authorizer.check_range(&range, Attempt::First)?;

        let slot = self.take_slot(call.share.as_deref())?;
        let after = resume_position(&call).await?;
        let watcher = Watcher::start(self.clone(), call, range, after);
        let watcher = Box::new(watcher.await?);

        let events = stream::unfold(Some((watcher, slot)), async |state| {
            let (mut watcher, slot) = state?;

            Some(match watcher.next_event().await {
                Ok(event) => (event, Some((watcher, slot))),
                Err(error) => (events::error(&error), None),
            })
        });
        let events = events.take_until(self.stop.wait());
        let parts = events.flat_map(stream::iter).map(Ok::<_, Infallible>);

        // Without this header nginx would hold the events back.
        let mut response = wire::response(EVENT_STREAM, Body::from_stream(parts));
        let headers = response.headers_mut();
        headers.insert("x-accel-buffering", HeaderValue::from_static("no"));
        Ok(response)
    }
}

/// Returns the timestamp after which the watch begins, unless it begins now. `Last-Event-ID` wins,
/// because a client that reconnects repeats its first URL.
async fn resume_position(call: &Call) -> Result<Option<TimeStamp>> {
    let after = match call.headers.get(LAST_EVENT_ID).filter(|id| !id.is_empty()) {
        Some(id) => {
            let malformed = || invalid(format!("{LAST_EVENT_ID} must be a timestamp"));
            Some(Timestamp::parse(id.as_bytes()).ok_or_else(malformed)?)
        }
        None => call.time("after").await?,
    };
    let Some(after) = after else {
        return Ok(None);
    };

    // The watch would find these errors too. But only a status keeps a client from reconnecting.
    call.gateway().snapshot_at(after).await?;

    let safe_point = call.gateway().gc_safe_point().await?;
    if after < safe_point {
        let reason = format!("the position is below the GC safe point {safe_point}");
        return Err(Code::Compacted.because(reason));
    }
    Ok(Some(after))
}
