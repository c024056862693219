//! The subscriptions of a watch, over one stream for each store. Keys are request keys.
//!
//! Each key of the range is always in exactly one span, and each span has a resolved timestamp. A
//! span is either subscribed or waits to be. When its subscription ends, it is subscribed again
//! from that timestamp, in as many regions as it has by then. The frontier is the least of them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::channel::mpsc::{UnboundedSender, unbounded};
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt as _, StreamExt as _};
use kvproto::cdcpb::{
    self, ChangeDataEvent, ChangeDataRequest, ChangeDataRequest_KvAPI as KvApi, Event_LogType,
    Event_oneof_event as Payload,
};
use kvproto::metapb::Peer;
use runtime::{Backoff, Instant, Sleep};
use txn_types::{KeyRange, TimeStamp};

use super::matcher::{Committed, Matcher};
use super::stall::Suspect;
use super::wire::{FeedFailure, WatchHeaders};
use crate::keyspace::KeyMode;
use crate::region_cache::Route;
use crate::router::Router;
use crate::transport::CallError;
use crate::{Client, Error, Rejection, RejectionKind, Result};

/// Stores choose the form of their messages by the version of TiCDC that a client claims.
const PROTOCOL_VERSION: &str = "8.5.0";

/// The pauses from a span's second retry on. Its first retry is immediate.
const BACKOFF: Backoff = Backoff {
    min: Duration::from_millis(5),
    max: Duration::from_millis(500),
};
/// A span tries the peers of its region in turn, and asks PD after this many failures.
const FAILURES_PER_LOOKUP: u32 = 4;

struct Span {
    range: KeyRange,
    resolved_ts: TimeStamp,
    /// The subscriptions that have ended since the timestamp has last advanced.
    failures: u32,
}

/// Names a subscription. Two spans in one region have different request ids.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Name {
    store_id: u64,
    region_id: u64,
    request_id: u64,
}

struct Subscription {
    span: Span,
    route: Arc<Route>,
    matcher: Matcher,
}

struct StoreStream {
    requests: UnboundedSender<ChangeDataRequest>,
    messages: BoxStream<'static, Result<ChangeDataEvent, CallError>>,
}

/// A span, and the lookup of its first region.
struct Locating {
    span: Span,
    route: BoxFuture<'static, Result<Arc<Route>>>,
}

pub(super) struct Feed {
    client: Client,
    mode: KeyMode,
    headers: WatchHeaders,
    /// The spans that wait, by their first key, each with the end of its backoff.
    waiting: BTreeMap<Vec<u8>, (Span, Instant)>,
    locating: Option<Locating>,
    /// Ends with the earliest backoff. It is `None` whenever that must be looked for.
    backoff: Option<Sleep>,
    subscriptions: BTreeMap<Name, Subscription>,
    streams: BTreeMap<u64, StoreStream>,
    /// The changes that the caller has not taken yet. Some may be repeated.
    committed: Vec<Committed>,
    /// The memory of the rows in all matchers.
    unmatched_bytes: usize,
    /// The last result of [`Feed::frontier`], unless a span has advanced since.
    frontier: Option<TimeStamp>,
}

impl Feed {
    pub(super) fn new(
        client: Client,
        mode: KeyMode,
        headers: WatchHeaders,
        range: KeyRange,
        checkpoint: TimeStamp,
    ) -> Feed {
        let mut feed = Feed {
            client,
            mode,
            headers,
            waiting: BTreeMap::new(),
            locating: None,
            backoff: None,
            subscriptions: BTreeMap::new(),
            streams: BTreeMap::new(),
            committed: Vec::new(),
            unmatched_bytes: 0,
            frontier: None,
        };

        let span = Span {
            range,
            resolved_ts: checkpoint,
            failures: 0,
        };
        feed.wait(span, Duration::ZERO);
        feed
    }

    fn router(&self) -> &Router {
        self.client.router_of(self.mode)
    }

    /// Returns the timestamp up to which all changes of the range have arrived.
    pub(super) fn frontier(&mut self) -> TimeStamp {
        if let Some(frontier) = self.frontier {
            return frontier;
        }

        let spans = (self.waiting.values().map(|(span, _)| span))
            .chain(self.locating.iter().map(|locating| &locating.span))
            .chain(
                self.subscriptions
                    .values()
                    .map(|subscription| &subscription.span),
            );
        let frontier = spans.map(|span| span.resolved_ts).min();

        *self
            .frontier
            .insert(frontier.expect("the spans cover the range"))
    }

    /// Returns whether the whole range is subscribed, and all incremental scans have ended.
    pub(super) fn is_initialized(&self) -> bool {
        let mut subscriptions = self.subscriptions.values();

        self.waiting.is_empty()
            && self.locating.is_none()
            && subscriptions.all(|subscription| subscription.matcher.is_initialized())
    }

    pub(super) fn take_committed(&mut self) -> Vec<Committed> {
        std::mem::take(&mut self.committed)
    }

    pub(super) fn unmatched_bytes(&self) -> usize {
        self.unmatched_bytes
    }

    /// Returns up to `count` subscriptions that have not passed `ts`, the slowest first.
    pub(super) fn suspects(&self, ts: TimeStamp, count: usize) -> Vec<Suspect> {
        let mut slow = Vec::from_iter(self.subscriptions.values());
        slow.retain(|subscription| subscription.span.resolved_ts <= ts);
        slow.sort_by_key(|subscription| subscription.span.resolved_ts);

        let suspect = |subscription: &Subscription| Suspect {
            route: subscription.route.clone(),
            range: subscription.span.range.clone(),
            resolved_ts: subscription.span.resolved_ts,
        };
        slow.into_iter().take(count).map(suspect).collect()
    }

    /// Drops the routes of the subscriptions that have not finished their scans from the cache.
    pub(super) fn distrust_routes(&self) {
        for subscription in self.subscriptions.values() {
            if !subscription.matcher.is_initialized() {
                self.router()
                    .cluster()
                    .regions
                    .invalidate(&subscription.route);
            }
        }
    }

    /// Makes progress, and is ready when any has been made.
    pub(super) fn poll_progress(&mut self, cx: &mut Context<'_>) -> Poll<Result<()>> {
        let mut has_progressed = self.poll_subscribing(cx)?.is_ready();

        for store_id in Vec::from_iter(self.streams.keys().copied()) {
            has_progressed |= self.poll_stream(store_id, cx)?.is_ready();
        }

        match has_progressed {
            true => Poll::Ready(Ok(())),
            false => Poll::Pending,
        }
    }

    fn wait(&mut self, span: Span, pause: Duration) {
        let due_at = self.router().runtime().clock.now() + pause;

        self.backoff = None;
        self.waiting
            .insert(span.range.start.clone(), (span, due_at));
    }

    fn retry(&mut self, mut span: Span) {
        let pause = BACKOFF.pause_after(span.failures);

        span.failures = span.failures.saturating_add(1);
        self.wait(span, pause);
    }

    /// Subscribes to one region of the waiting spans.
    fn poll_subscribing(&mut self, cx: &mut Context<'_>) -> Poll<Result<()>> {
        if self.locating.is_none() {
            let span = std::task::ready!(self.poll_due_span(cx));
            self.locate(span);
        }

        let locating = self.locating.as_mut().expect("it was just set");
        let located = std::task::ready!(locating.route.poll_unpin(cx));
        let Locating { span, .. } = self.locating.take().expect("it was just polled");

        match located {
            Ok(route) => self.subscribe(span, route),
            Err(Error::Unavailable(_)) => self.retry(span),
            Err(error) => return Poll::Ready(Err(error)),
        }
        Poll::Ready(Ok(()))
    }

    /// Takes a span whose backoff is over, joined with the waiting spans that follow it. So the
    /// spans of merged regions become one again.
    fn poll_due_span(&mut self, cx: &mut Context<'_>) -> Poll<Span> {
        let runtime = self.router().runtime().clone();

        let start = loop {
            if let Some(backoff) = &mut self.backoff {
                std::task::ready!(backoff.poll_unpin(cx));
                self.backoff = None;
            }

            let now = runtime.clock.now();
            if let Some((start, _)) = self.waiting.iter().find(|(_, (_, due_at))| *due_at <= now) {
                break start.clone();
            }

            let Some(earliest) = self.waiting.values().map(|(_, due_at)| *due_at).min() else {
                return Poll::Pending;
            };
            self.backoff = Some(runtime.timer.sleep_until(earliest));
        };

        let (mut span, _) = self.waiting.remove(&start).expect("it was just found");
        while !span.range.end.is_empty()
            && let Some((next, _)) = self.waiting.remove(&span.range.end)
        {
            span.range.end = next.range.end;
            span.resolved_ts = span.resolved_ts.min(next.resolved_ts);
            span.failures = span.failures.max(next.failures);
        }
        Poll::Ready(span)
    }

    fn locate(&mut self, span: Span) {
        let client = self.client.clone();
        let mode = self.mode;
        let key = span.range.start.clone();

        let route = async move {
            let router = client.router_of(mode);
            router.locate(&key, &mut router.attempts()).await
        };
        self.locating = Some(Locating {
            span,
            route: route.boxed(),
        });
    }

    /// Subscribes to the part of `span` in its first region, and goes on to locate the rest.
    fn subscribe(&mut self, mut span: Span, route: Arc<Route>) {
        let part = self.router().part_in(&span.range, &route);
        if part.end != span.range.end {
            // The rest keeps the span's resolved timestamp and its backoff.
            self.locate(Span {
                range: KeyRange::new(&part.end, &span.range.end),
                ..span
            });
        }
        span.range = part;

        // A name is reused only after its error has arrived, which is its last message.
        let mut name = Name {
            store_id: route.leader.get_store_id(),
            region_id: route.region.get_id(),
            request_id: 1,
        };
        while self.subscriptions.contains_key(&name) {
            name.request_id += 1;
        }

        let request = self.request_for(name, &span, &route);
        self.send(name.store_id, request);

        let subscription = Subscription {
            matcher: Matcher::new(span.resolved_ts),
            span,
            route,
        };
        self.subscriptions.insert(name, subscription);
    }

    fn request_for(&self, name: Name, span: &Span, route: &Route) -> ChangeDataRequest {
        let range = span.range.encoded();

        let mut request = ChangeDataRequest::default();
        request
            .mut_header()
            .set_ticdc_version(PROTOCOL_VERSION.to_owned());
        request.set_region_id(name.region_id);
        request.set_request_id(name.request_id);
        request.set_region_epoch(route.region.get_region_epoch().clone());
        request.set_checkpoint_ts(span.resolved_ts.into_inner());
        request.set_start_key(range.start);
        request.set_end_key(range.end);

        // TiKV rejects `TxnKV`, and takes `TiDB` for all transactional keys.
        request.set_kv_api(match self.mode {
            KeyMode::Txn => KvApi::TiDB,
            KeyMode::Raw => KvApi::RawKV,
        });
        request
    }

    fn send(&mut self, store_id: u64, request: ChangeDataRequest) {
        let stream = self.streams.entry(store_id).or_insert_with(|| {
            let stores = &self.client.router().cluster().stores;
            let (requests, unsent) = unbounded();

            StoreStream {
                requests,
                messages: stores.open_feed(store_id, &self.headers, unsent),
            }
        });

        // If the stream is broken, its next poll says so.
        let _ = stream.requests.unbounded_send(request);
    }

    fn poll_stream(&mut self, store_id: u64, cx: &mut Context<'_>) -> Poll<Result<()>> {
        let Some(stream) = self.streams.get_mut(&store_id) else {
            return Poll::Pending;
        };

        Poll::Ready(
            match std::task::ready!(stream.messages.poll_next_unpin(cx)) {
                Some(Ok(message)) => self.handle_message(store_id, message),
                Some(Err(CallError::Rejected(reason))) => Err(stream_rejected(store_id, reason)),
                Some(Err(_)) | None => {
                    self.close_stream(store_id);
                    Ok(())
                }
            },
        )
    }

    fn names_on(&self, store_id: u64) -> impl Iterator<Item = Name> {
        let first = Name {
            store_id,
            region_id: 0,
            request_id: 0,
        };

        let names = self.subscriptions.range(first..).map(|(name, _)| *name);
        names.take_while(move |name| name.store_id == store_id)
    }

    /// Ends all subscriptions on a store, and looks for their leaders anew.
    pub(super) fn close_stream(&mut self, store_id: u64) {
        self.streams.remove(&store_id);

        for name in Vec::from_iter(self.names_on(store_id)) {
            if let Some(subscription) = self.take_subscription(name) {
                self.try_another_peer(&subscription, None);
                self.retry(subscription.span);
            }
        }
    }

    fn take_subscription(&mut self, name: Name) -> Option<Subscription> {
        let subscription = self.subscriptions.remove(&name)?;

        self.unmatched_bytes -= subscription.matcher.bytes();
        Some(subscription)
    }

    fn try_another_peer(&self, subscription: &Subscription, named: Option<&Peer>) {
        let Subscription { span, route, .. } = subscription;
        let regions = &self.router().cluster().regions;

        match (span.failures + 1).is_multiple_of(FAILURES_PER_LOOKUP) {
            true => regions.invalidate(route),
            false => regions.set_leader(route, named.unwrap_or(route.next_peer())),
        }
    }

    fn handle_message(&mut self, store_id: u64, mut message: ChangeDataEvent) -> Result<()> {
        for event in message.take_events() {
            let name = Name {
                store_id,
                region_id: event.region_id,
                request_id: event.request_id,
            };

            match event.event {
                Some(Payload::entries(entries)) => self.handle_rows(name, entries)?,
                Some(Payload::error(error)) => self.handle_error(name, &error)?,
                Some(Payload::resolved_ts(ts)) => self.advance(name, ts.into()),
                _ => {}
            }
        }

        let resolved = message.get_resolved_ts();
        for region_id in resolved.get_regions() {
            let name = Name {
                store_id,
                region_id: *region_id,
                request_id: resolved.request_id,
            };
            self.advance(name, resolved.ts.into());
        }

        // An idle stream would keep a connection, and a task on the store.
        if self.names_on(store_id).next().is_none() {
            self.streams.remove(&store_id);
        }
        Ok(())
    }

    fn advance(&mut self, name: Name, ts: TimeStamp) {
        if let Some(subscription) = self.subscriptions.get_mut(&name)
            && subscription.matcher.is_initialized()
            && ts > subscription.span.resolved_ts
        {
            subscription.span.resolved_ts = ts;
            subscription.span.failures = 0;
            self.frontier = None;
        }
    }

    fn handle_rows(&mut self, name: Name, rows: cdcpb::Event_Entries) -> Result<()> {
        let Some(Subscription { span, matcher, .. }) = self.subscriptions.get_mut(&name) else {
            return Ok(());
        };

        let first_new = self.committed.len();
        self.unmatched_bytes -= matcher.bytes();
        for row in rows.entries {
            // TiKV sends the whole region if the range is open at an end.
            if span.range.contains(&row.key) || row.get_field_type() == Event_LogType::INITIALIZED {
                matcher.add(row, &mut self.committed)?;
            }
        }
        self.unmatched_bytes += matcher.bytes();

        let mut changes = self.committed[first_new..].iter();
        match changes.find(|(commit_ts, _)| *commit_ts <= span.resolved_ts) {
            Some((commit_ts, change)) => Err(Error::rejected(format!(
                "the key \"{}\" was committed at {commit_ts}, but region {} had resolved {}",
                change.key.escape_ascii(),
                name.region_id,
                span.resolved_ts
            ))),
            None => Ok(()),
        }
    }

    fn handle_error(&mut self, name: Name, error: &cdcpb::Error) -> Result<()> {
        if let Some(fatal) = self.fatal_error(error) {
            return Err(fatal);
        }
        let Some(mut subscription) = self.take_subscription(name) else {
            return Ok(());
        };

        if error.has_not_leader() {
            self.try_another_peer(&subscription, error.get_not_leader().leader.as_ref());
        } else if error.has_congested() || error.has_server_is_busy() {
            // Another scan at once would only add to the store's load.
            subscription.span.failures = subscription.span.failures.max(FAILURES_PER_LOOKUP);
        } else {
            // Another cluster's store may have taken over the address.
            if error.has_cluster_id_mismatch() {
                self.close_stream(name.store_id);
            }
            self.router()
                .cluster()
                .regions
                .invalidate(&subscription.route);
        }

        self.retry(subscription.span);
        Ok(())
    }

    fn fatal_error(&self, error: &cdcpb::Error) -> Option<Error> {
        match FeedFailure::of(error) {
            Some(FeedFailure::Compacted { safe_point }) => Some(Error::Compacted { safe_point }),
            Some(FeedFailure::Gap { range, ts }) => {
                let (start, end) = self.router().keyspace().user_bounds(&range);
                Some(Error::Reset { start, end, ts })
            }
            None if error.has_compatibility() || error.has_duplicate_request() => Some(
                Error::rejected(format!("a store has rejected the watch: {error:?}")),
            ),
            None => None,
        }
    }
}

/// Returns the error for a store that has rejected the stream of a watch.
fn stream_rejected(store_id: u64, reason: String) -> Error {
    let rejection = Rejection::parse(reason);
    if rejection.kind() == RejectionKind::PermissionDenied {
        return Error::Rejected(rejection);
    }

    Error::rejected(format!(
        "store {store_id} serves no change feed, and may need an upgrade: {rejection}"
    ))
}
