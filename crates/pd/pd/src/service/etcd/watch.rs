//! `etcdserverpb.Watch`: many watchers on one stream.
//!
//! A watcher is a position in history, and no events are queued for it. When a change becomes
//! durable or the client is ready for more, the stream continues from that position. So a client
//! that does not read holds one batch, and a watcher that falls behind compaction is cancelled with
//! that reason. A watcher that has reached the current revision waits in the index of
//! [`idle_watchers`](super::super::idle_watchers), and the stream does not visit it.
//!
//! As in etcd, a client that closes its sending side keeps its watchers.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use futures::channel::mpsc::{self, UnboundedReceiver, UnboundedSender};
use futures::{FutureExt as _, SinkExt as _, StreamExt as _};
use grpcio::{DuplexSink, RequestStream, RpcContext, RpcStatus, WriteFlags};
use kvproto::etcdserverpb::{
    Watch, WatchCreateRequest, WatchCreateRequest_FilterType, WatchRequest,
    WatchRequest_oneof_request_union, WatchResponse,
};
use kvproto::mvccpb::Event;
use pd_etcd::{EtcdError, EtcdResult, EtcdState, EventBatch, KeyRange, WatchFilter, event_bytes};
use runtime::quota::Reservation;
use security::Caller;

use super::super::events::{Progress, round_bytes};
use super::super::idle_watchers::{Registration, Wakeup};
use super::super::streams::malformed;
use super::super::{Service, Shared};
use super::status_of;
use crate::access_control::EtcdClaims as _;
use crate::memory::Connection;
use crate::{Error, Result, until_disconnected};

/// The id that stands for no watcher.
const NO_WATCHER: i64 = -1;
/// The maximum number of etcd watchers of one stream.
pub const WATCHERS_MAX: usize = 10_000;
/// The memory of a watcher, in addition to its keys.
const WATCHER_OVERHEAD: usize = 256;
/// The maximum number of watchers that read in one round, which holds the read lock.
const ROUND_WATCHERS_MAX: usize = 64;
/// A response is fragmented at this size if the watcher accepts fragments.
const FRAGMENT_BYTES: usize = 2 << 20;
/// The interval of progress notifications for an idle watcher that requested them.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(600);

impl Watch for Service {
    fn watch(
        &mut self,
        ctx: RpcContext<'_>,
        stream: RequestStream<WatchRequest>,
        sink: DuplexSink<WatchResponse>,
    ) {
        let service = self.clone();
        let caller = self.shared.gate.caller(&ctx);
        let connection = self.shared.connection(&ctx);

        let watching =
            async move { serve(&service.shared, caller, &connection, stream, sink).await };
        self.shared.watch_worker.spawn(watching);
    }
}

struct Watcher {
    interest: WatchFilter,
    _memory: Reservation,
    /// Where it reads on.
    next: i64,
    state: WatcherState,
    progress: bool,
    /// Whether it received events since the last progress round.
    had_events: bool,
    fragment: bool,
}

enum WatcherState {
    /// It has revisions to read, and is in the queue of its stream.
    Behind,
    /// It waits for a write to its keys.
    Idle(Registration),
}

/// What some watchers have read under one read lock.
struct Round {
    revision: i64,
    /// For the watchers at the front of the queue, in its order.
    reads: Vec<(i64, EtcdResult<Progress>)>,
    bytes: usize,
}

impl Round {
    fn bytes(&self) -> usize {
        self.bytes
    }
}

/// The watchers of a stream.
struct Watchers {
    by_id: BTreeMap<i64, Watcher>,
    /// The ids of those that are behind, in the order in which they read.
    behind: VecDeque<i64>,
    wakeup_sender: UnboundedSender<Wakeup>,
}

impl Watchers {
    fn insert(&mut self, id: i64, watcher: Watcher) {
        self.by_id.insert(id, watcher);
        self.behind.push_back(id);
    }

    /// Returns whether the watcher existed.
    fn remove(&mut self, id: i64) -> bool {
        self.behind.retain(|behind| *behind != id);
        self.by_id.remove(&id).is_some()
    }

    fn wake(&mut self, wakeup: &Wakeup) {
        if let Some(watcher) = self.by_id.get_mut(&wakeup.watch_id)
            && let WatcherState::Idle(registration) = &watcher.state
            && registration.is_ended_by(wakeup)
        {
            // A watcher may start at a future revision.
            watcher.next = watcher.next.max(wakeup.revision);
            watcher.state = WatcherState::Behind;
            self.behind.push_back(wakeup.watch_id);
        }
    }

    /// Reads events for the first watchers of the queue. Fails if they exceed `bytes_max`.
    fn read_round(&self, shared: &Shared, etcd: &EtcdState, bytes_max: usize) -> EtcdResult<Round> {
        let mut round = Round {
            revision: etcd.revision(),
            reads: Vec::new(),
            bytes: 0,
        };
        let full_round_bytes = round_bytes(bytes_max);

        for &id in self.behind.iter().take(ROUND_WATCHERS_MAX) {
            let watcher = &self.by_id[&id];
            let interest = &watcher.interest;
            let round_bytes_left = full_round_bytes - round.bytes;
            let bytes_left = bytes_max.saturating_sub(round.bytes);

            let batch = etcd.events_within(interest, watcher.next, round_bytes_left, bytes_left);
            let progress = match batch {
                Ok(batch) => {
                    round.bytes += batch.bytes();
                    Ok(shared.progress_of(etcd, batch, interest, id, &self.wakeup_sender))
                }
                Err(compacted @ EtcdError::Compacted { .. }) => Err(compacted),
                Err(error) => return Err(error),
            };
            round.reads.push((id, progress));

            if round.bytes >= full_round_bytes {
                break;
            }
        }
        Ok(round)
    }
}

/// Why a stream ends.
enum End {
    Failed(Error),
    /// With this status.
    Rejected(RpcStatus),
    /// The client or its connection is gone.
    Gone,
}

impl From<Error> for End {
    fn from(error: Error) -> End {
        End::Failed(error)
    }
}

impl From<grpcio::Error> for End {
    fn from(error: grpcio::Error) -> End {
        malformed(&error).map_or(End::Gone, End::Rejected)
    }
}

async fn serve(
    shared: &Shared,
    caller: Option<Caller>,
    connection: &Connection,
    mut stream: RequestStream<WatchRequest>,
    sink: DuplexSink<WatchResponse>,
) {
    let (wakeup_sender, wakeups) = mpsc::unbounded();
    let mut watching = Watching {
        shared,
        caller,
        connection,
        sink,
        watchers: Watchers {
            by_id: BTreeMap::new(),
            behind: VecDeque::new(),
            wakeup_sender,
        },
        wakeups,
        next_id: 0,
    };
    // Also when the client reads nothing and everything waits for it.
    let outcome = tokio::select! {
        biased;
        () = shared.stop.wait() => Err(End::Failed(Error::Stopped)),
        outcome = watching.run(&mut stream) => outcome,
    };
    let sent = match outcome {
        Ok(()) => watching.sink.close().await,
        Err(End::Failed(error)) => watching.sink.fail(status_of(&error)).await,
        Err(End::Rejected(status)) => watching.sink.fail(status).await,
        Err(End::Gone) => return,
    };
    if let Err(error) = sent {
        tracing::debug!(error = %error, "watch ended without its client");
    }
}

struct Watching<'a> {
    shared: &'a Shared,
    /// `None` without TLS.
    caller: Option<Caller>,
    connection: &'a Connection,
    sink: DuplexSink<WatchResponse>,
    watchers: Watchers,
    wakeups: UnboundedReceiver<Wakeup>,
    next_id: i64,
}

impl Watching<'_> {
    async fn run(
        &mut self,
        stream: &mut RequestStream<WatchRequest>,
    ) -> std::result::Result<(), End> {
        let timer = &self.shared.runtime.timer;
        let mut progress = timer.sleep(PROGRESS_INTERVAL);
        let mut is_half_closed = false;

        loop {
            self.deliver().await?;

            // No request can add a watcher, so there will never be anything to send.
            if is_half_closed && self.watchers.by_id.is_empty() {
                return Ok(());
            }

            tokio::select! {
                biased;
                request = stream.next(), if !is_half_closed => match request {
                    Some(request) => self.take(request?).await?,
                    None => is_half_closed = true,
                },
                _ = until_disconnected(&mut self.sink), if is_half_closed => return Err(End::Gone),
                () = &mut progress => {
                    progress = timer.sleep(PROGRESS_INTERVAL);
                    self.report_progress().await?;
                }
                Some(wakeup) = self.wakeups.next() => self.watchers.wake(&wakeup),
            }
        }
    }

    async fn send(&mut self, response: WatchResponse) -> std::result::Result<(), End> {
        Ok(self.sink.send((response, WriteFlags::default())).await?)
    }

    fn response(&self, watch_id: i64, revision: i64) -> WatchResponse {
        let mut response = WatchResponse::default();
        response.set_header(self.shared.etcd_header(revision));
        response.set_watch_id(watch_id);
        response
    }

    /// Sends events until every watcher that is behind, or has been woken, is idle.
    async fn deliver(&mut self) -> std::result::Result<(), End> {
        while let Some(wakeup) = self.wakeups.next().now_or_never().flatten() {
            self.watchers.wake(&wakeup);
        }

        let shared = self.shared;
        let connection = self.connection;

        while !self.watchers.behind.is_empty() {
            let watchers = &self.watchers;
            let look = move |etcd: &EtcdState, bytes_max: usize| {
                watchers.read_round(shared, etcd, bytes_max)
            };
            let round = shared.read_events(connection, look, Round::bytes).await?;

            let bytes = round.bytes;
            connection.until_read(bytes, self.send_round(round)).await?;
        }
        Ok(())
    }

    /// Sends the events of all watchers up to the current revision, and returns that revision.
    async fn catch_up(&mut self) -> std::result::Result<i64, End> {
        let shared = self.shared;

        // The task that wakes the idle watchers may not have seen this revision yet.
        let look = |etcd: &EtcdState| {
            shared.idle_watchers.wake_matching(etcd);
            Ok(etcd.revision())
        };
        let revision = shared.read_etcd(look).await?;

        self.deliver().await?;
        Ok(revision)
    }

    async fn send_round(&mut self, round: Round) -> std::result::Result<(), End> {
        self.watchers.behind.drain(..round.reads.len());

        for (id, read) in round.reads {
            match read {
                Ok(progress) => {
                    self.send_batch(id, progress.batch, progress.registration)
                        .await?
                }
                Err(reason) => {
                    self.watchers.by_id.remove(&id);

                    let mut response = self.response(id, round.revision);
                    response.set_canceled(true);
                    response.set_cancel_reason(reason.to_string());
                    if let EtcdError::Compacted { compact_revision } = reason {
                        response.set_compact_revision(compact_revision);
                    }
                    self.send(response).await?;
                }
            }
        }
        Ok(())
    }

    /// Moves a watcher past the batch, and sends its events. With a `registration`, the watcher is
    /// idle afterwards.
    async fn send_batch(
        &mut self,
        id: i64,
        batch: EventBatch,
        registration: Option<Registration>,
    ) -> std::result::Result<(), End> {
        let Some(watcher) = self.watchers.by_id.get_mut(&id) else {
            return Ok(());
        };

        watcher.next = batch.next_revision;
        match registration {
            Some(registration) => watcher.state = WatcherState::Idle(registration),
            None => self.watchers.behind.push_back(id),
        }

        if batch.events.is_empty() {
            return Ok(());
        }
        watcher.had_events = true;
        let pieces = if watcher.fragment {
            fragments(batch.events)
        } else {
            vec![batch.events]
        };
        let last = pieces.len() - 1;
        for (at, events) in pieces.into_iter().enumerate() {
            let mut response = self.response(id, batch.next_revision - 1);
            response.set_events(events.into());
            response.set_fragment(at < last);
            self.send(response).await?;
        }
        Ok(())
    }

    async fn take(&mut self, request: WatchRequest) -> std::result::Result<(), End> {
        use WatchRequest_oneof_request_union as Kind;
        match request.request_union {
            Some(Kind::create_request(create)) => self.create(create).await,
            Some(Kind::cancel_request(cancel)) => {
                let id = cancel.get_watch_id();
                // An unknown watcher was already cancelled, and the client was notified.
                if !self.watchers.remove(id) {
                    return Ok(());
                }
                let mut response = self.response(id, self.present().await?);
                response.set_canceled(true);
                self.send(response).await
            }
            Some(Kind::progress_request(_)) => {
                let revision = self.catch_up().await?;
                self.send(self.response(NO_WATCHER, revision)).await
            }
            None => Ok(()),
        }
    }

    async fn present(&self) -> Result<i64> {
        self.shared.read_etcd(|etcd| Ok(etcd.revision())).await
    }

    async fn create(&mut self, create: WatchCreateRequest) -> std::result::Result<(), End> {
        let present = self.present().await?;
        let admitted = self
            .authorize(&create)
            .and_then(|()| Ok(self.admit(&create)?));
        match admitted {
            Ok(mut watcher) => {
                let id = match create.get_watch_id() {
                    0 => self.free_id(),
                    id => id,
                };
                watcher.next = match create.get_start_revision() {
                    start if start > 0 => start,
                    _ => present + 1,
                };
                self.watchers.insert(id, watcher);
                let mut response = self.response(id, present);
                response.set_created(true);
                self.send(response).await
            }
            Err(reason) => {
                let mut response = self.response(NO_WATCHER, present);
                response.set_created(true);
                response.set_canceled(true);
                response.set_cancel_reason(reason);
                self.send(response).await
            }
        }
    }

    /// As in etcd, a rejection cancels only this watcher.
    fn authorize(&mut self, create: &WatchCreateRequest) -> std::result::Result<(), String> {
        let Some(caller) = &mut self.caller else {
            return Ok(());
        };

        let call = "/etcdserverpb.Watch/Watch";
        let verdict = self.shared.check_etcd_claims(caller, call, create.claims());
        verdict.map_err(|rejection| rejection.to_string())
    }

    /// A watcher for the request, or why there is none.
    fn admit(&self, create: &WatchCreateRequest) -> std::result::Result<Watcher, &'static str> {
        let id = create.get_watch_id();
        if id < 0 || (id > 0 && self.watchers.by_id.contains_key(&id)) {
            return Err("mvcc: duplicate watch ID provided on the WatchStream");
        }
        // The empty key is the smallest there is.
        let key = match create.get_key() {
            b"" => b"\0",
            key => key,
        };
        let keys = KeyRange::new(key, create.get_range_end());
        if keys.is_empty() {
            return Err("mvcc: watcher range is empty");
        }

        let bytes = key.len() + create.get_range_end().len() + WATCHER_OVERHEAD;
        let memory = self.connection.admit_watcher(bytes);
        let Some(memory) = memory.filter(|_| self.watchers.by_id.len() < WATCHERS_MAX) else {
            return Err("etcdserver: too many watchers");
        };

        let filtered = |kind| create.get_filters().contains(&kind);
        Ok(Watcher {
            interest: WatchFilter {
                keys,
                puts: !filtered(WatchCreateRequest_FilterType::NOPUT),
                deletes: !filtered(WatchCreateRequest_FilterType::NODELETE),
                previous: create.get_prev_kv(),
            },
            _memory: memory,
            next: 0,
            state: WatcherState::Behind,
            progress: create.get_progress_notify(),
            had_events: false,
            fragment: create.get_fragment(),
        })
    }

    fn free_id(&mut self) -> i64 {
        while self.watchers.by_id.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        let id = self.next_id;
        self.next_id += 1;
        id
    }

    async fn report_progress(&mut self) -> std::result::Result<(), End> {
        let revision = self.catch_up().await?;

        let mut silent = Vec::new();
        for (id, watcher) in &mut self.watchers.by_id {
            let had_events = std::mem::take(&mut watcher.had_events);
            if watcher.progress && !had_events {
                silent.push((*id, revision.max(watcher.next - 1)));
            }
        }
        for (id, revision) in silent {
            // Everything until then was sent, so the watcher may go on from there.
            self.send(self.response(id, revision)).await?;
        }
        Ok(())
    }
}

/// The events in pieces of bounded size, each at least one event.
fn fragments(events: Vec<Event>) -> Vec<Vec<Event>> {
    let mut pieces = vec![Vec::new()];
    let mut bytes = 0;
    for event in events {
        let size = event_bytes(&event);
        if bytes + size > FRAGMENT_BYTES && bytes > 0 {
            pieces.push(Vec::new());
            bytes = 0;
        }
        bytes += size;
        if let Some(piece) = pieces.last_mut() {
            piece.push(event);
        }
    }
    pieces
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fragments_keep_order_and_are_bounded() {
        let event = |size: usize| {
            let mut event = Event::default();
            event.mut_kv().set_value(vec![0; size]);
            event
        };
        let sizes = [1 << 20, 1 << 20, 3 << 20, 10, 20];
        let pieces = fragments(sizes.map(event).to_vec());
        let shape: Vec<Vec<usize>> = pieces
            .iter()
            .map(|piece| {
                piece
                    .iter()
                    .map(|event| event.get_kv().get_value().len())
                    .collect()
            })
            .collect();
        assert_eq!(
            shape,
            [vec![1 << 20], vec![1 << 20], vec![3 << 20], vec![10, 20]]
        );
        assert_eq!(fragments(vec![event(5)]).len(), 1);
    }
}
