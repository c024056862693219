//! The state of one stream: its subscriptions, and what is still to be sent. It does no IO but the
//! reads of old values.
//!
//! All output goes through one queue, so its order on the wire is the order of the events. An item
//! whose subscription is gone by the time of its turn is dropped.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use change_feed::{
    End, Event, Gaps, Hub, KeyKinds, OldValues, OldVersion, Request, Subscriber, SubscriptionId,
};
use client::{WatchHeaders, set_old_value};
use cluster_control::feeds::FeedKind;
use engine_traits::KvEngine;
use kvproto::cdcpb::{self, ChangeDataEvent, ChangeDataRequest, ChangeDataRequest_KvAPI as KvApi};
use semver::Version;
use txn_types::{Key, KeyRange, TimeStamp, first_key_from};

use crate::errors;
use crate::resolved::{self, Mark};
use crate::rows::{RawHistory, Row, RowFilter, SOURCE_CHANGE_FEED, SOURCE_NOT_REPLICATED};

/// A message is closed once its rows have this many bytes.
const MESSAGE_BYTES: usize = 1 << 20;
/// The bytes of a row besides its key and values.
const ROW_OVERHEAD_BYTES: usize = 32;

/// A command waits this long for later ones. Under load, one message then has hundreds of rows.
const LINGER: Duration = Duration::from_millis(5);

/// The first client version that understands a `ResolvedTs` message.
const BATCHED_MARKS_SINCE: Version = Version::new(4, 0, 8);
/// The first client version that sends the id of the cluster.
const CLUSTER_ID_SINCE: Version = Version::new(5, 3, 0);

/// What is known of a stream before its first request.
#[derive(Clone, Debug)]
pub struct StreamOptions {
    /// The id of this store's cluster.
    pub cluster_id: u64,
    /// The address of the client.
    pub peer: String,
    /// Whether the client wants the request id in each resolved timestamp.
    pub is_multiplexed: bool,
    /// `None` unless the client is a watch.
    pub watch: Option<WatchHeaders>,
}

/// The client's name for a subscription.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Name {
    request_id: u64,
    region_id: u64,
}

impl Name {
    fn event(self) -> cdcpb::Event {
        let mut event = cdcpb::Event::default();
        event.set_request_id(self.request_id);
        event.set_region_id(self.region_id);
        event
    }

    fn error(self, error: cdcpb::Error) -> cdcpb::Event {
        let mut event = self.event();
        event.set_error(error);
        event
    }
}

struct Registered {
    name: Name,
    filter: RowFilter,
    /// The checkpoint, or the last resolved timestamp that was sent.
    complete_until: TimeStamp,
    /// Whether rows were dropped, so that nothing but an error may follow.
    has_lost_rows: bool,
}

enum Outgoing {
    Rows(SubscriptionId, VecDeque<Row>),
    Marks(Vec<(SubscriptionId, TimeStamp)>),
    /// The error with which a subscription ends.
    End(SubscriptionId, cdcpb::Error),
    /// An error that belongs to no subscription any more.
    Rejection(cdcpb::Event),
    Message(ChangeDataEvent),
}

pub(crate) struct Session<E: KvEngine> {
    subscriber: Subscriber<E>,
    options: StreamOptions,
    has_versioned_raw_keys: bool,
    /// From the first request.
    client_version: Option<Version>,
    ids: BTreeMap<Name, SubscriptionId>,
    registered: BTreeMap<SubscriptionId, Registered>,
    outgoing: VecDeque<Outgoing>,
}

impl<E: KvEngine> Session<E> {
    pub(crate) fn new(hub: &Hub<E>, options: StreamOptions) -> Self {
        let (name, gaps) = match &options.watch {
            Some(watch) => (watch.name.clone(), Gaps::Reported),
            None => (options.peer.clone(), Gaps::OfAllKeys),
        };

        Session {
            subscriber: hub.subscriber(FeedKind::ChangeFeed, name, gaps, LINGER),
            options,
            has_versioned_raw_keys: hub.has_versioned_raw_keys(),
            client_version: None,
            ids: BTreeMap::new(),
            registered: BTreeMap::new(),
            outgoing: VecDeque::new(),
        }
    }

    fn client_is_at_least(&self, version: &Version) -> bool {
        self.client_version
            .as_ref()
            .is_some_and(|own| own >= version)
    }

    pub(crate) fn handle(&mut self, request: &ChangeDataRequest) {
        self.client_version.get_or_insert_with(|| {
            let version = Version::parse(request.get_header().get_ticdc_version());
            version.unwrap_or(Version::new(0, 0, 0))
        });

        let name = Name {
            request_id: request.get_request_id(),
            region_id: request.get_region_id(),
        };
        if request.has_deregister() {
            self.deregister(name);
        } else if !request.has_notify_txn_status()
            && let Err(error) = self.register(name, request)
        {
            self.outgoing
                .push_back(Outgoing::Rejection(name.error(*error)));
        }
    }

    fn register(
        &mut self,
        name: Name,
        request: &ChangeDataRequest,
    ) -> Result<(), Box<cdcpb::Error>> {
        let own_cluster = self.options.cluster_id;
        let named_cluster = request.get_header().get_cluster_id();
        if self.client_is_at_least(&CLUSTER_ID_SINCE) && named_cluster != own_cluster {
            return Err(errors::cluster_id_mismatch(own_cluster, named_cluster).into());
        }

        let kinds = match request.get_kv_api() {
            KvApi::TiDB | KvApi::TxnKV => KeyKinds::Transactional,
            KvApi::RawKV if self.has_versioned_raw_keys => KeyKinds::Raw,
            KvApi::RawKV => {
                let reason = "raw keys have a change feed only with storage.api-version = 2";
                return Err(errors::compatibility(reason.to_owned()).into());
            }
        };
        if self.ids.contains_key(&name) {
            return Err(errors::duplicate_request(name.region_id).into());
        }

        // A watch feeds replicas and caches, which need every change.
        let (dropped_sources, raw_history) = match (&self.options.watch, request.filter_loop) {
            (Some(_), _) => (0, RawHistory::All),
            (None, false) => (SOURCE_NOT_REPLICATED, RawHistory::Newest),
            (None, true) => (
                SOURCE_NOT_REPLICATED | SOURCE_CHANGE_FEED,
                RawHistory::Newest,
            ),
        };
        let range = user_key_range(request).encoded();
        let checkpoint = TimeStamp::new(request.get_checkpoint_ts());
        let until = self.options.watch.as_ref().and_then(|watch| watch.until);

        let id = self.subscriber.subscribe(Request {
            region_id: name.region_id,
            version: request.get_region_epoch().get_version(),
            range: range.clone(),
            checkpoint,
            until: until.unwrap_or(TimeStamp::max()),
            kinds,
        });
        let registered = Registered {
            name,
            filter: RowFilter {
                range,
                kinds,
                checkpoint,
                dropped_sources,
                raw_history,
                last_raw_key: Vec::new(),
            },
            complete_until: checkpoint,
            has_lost_rows: false,
        };
        self.ids.insert(name, id);
        self.registered.insert(id, registered);
        Ok(())
    }

    /// The region id 0 stands for all regions of the request.
    fn deregister(&mut self, name: Name) {
        let last = match name.region_id {
            0 => Name {
                region_id: u64::MAX,
                ..name
            },
            _ => name,
        };

        for id in Vec::from_iter(self.ids.range(name..=last).map(|(_, id)| *id)) {
            if let Some(name) = self.forget(id) {
                let confirmation = name.error(errors::region_not_found(name.region_id));
                self.outgoing.push_back(Outgoing::Rejection(confirmation));
            }
        }
    }

    fn forget(&mut self, id: SubscriptionId) -> Option<Name> {
        let registered = self.registered.remove(&id)?;

        self.subscriber.unsubscribe(id);
        self.ids.remove(&registered.name);
        Some(registered.name)
    }

    pub(crate) async fn ready(&mut self) {
        self.subscriber.ready().await;
    }

    /// Queues the events of the subscriber's next step.
    pub(crate) fn step(&mut self) {
        let mut marks = Vec::new();

        for (id, event) in self.subscriber.step() {
            let Some(registered) = self.registered.get_mut(&id) else {
                continue;
            };

            let rows = match event {
                Event::Started { .. }
                | Event::ReadStarted(_)
                | Event::Read(_)
                | Event::ReadDone(_) => continue,
                Event::Scanned(chunk) => registered.filter.rows_of_scan(chunk),
                Event::Applied(command) => registered.filter.rows_of_command(&command),
                Event::Initialized => Ok(vec![Row::initialized()]),
                Event::Ended(end) => Err(end),
                Event::Gap { gap, .. } => {
                    let error = match self.options.watch {
                        Some(_) => errors::of_gap(gap),
                        None => errors::of_lost_writes(&gap),
                    };
                    self.outgoing.push_back(Outgoing::End(id, error));
                    continue;
                }
                Event::Resolved(ts) => {
                    marks.push((id, ts));
                    continue;
                }
            };

            self.queue_marks(&mut marks);
            match rows {
                Ok(rows) => self.queue_rows(id, rows),
                Err(end) => self.queue_end(id, end),
            }
        }
        self.queue_marks(&mut marks);
    }

    fn queue_marks(&mut self, marks: &mut Vec<(SubscriptionId, TimeStamp)>) {
        if !marks.is_empty() {
            self.outgoing
                .push_back(Outgoing::Marks(std::mem::take(marks)));
        }
    }

    fn queue_rows(&mut self, id: SubscriptionId, rows: Vec<Row>) {
        match self.outgoing.back_mut() {
            _ if rows.is_empty() => {}
            Some(Outgoing::Rows(last_id, queued)) if *last_id == id => queued.extend(rows),
            _ => self.outgoing.push_back(Outgoing::Rows(id, rows.into())),
        }
    }

    fn queue_end(&mut self, id: SubscriptionId, end: End) {
        if let Some(registered) = self.registered.get(&id) {
            let error = errors::of_end(registered.name.region_id, end);
            self.outgoing.push_back(Outgoing::End(id, error));
        }
    }

    /// Returns the next message, or `None` if nothing is queued.
    pub(crate) fn next_message(&mut self) -> Option<ChangeDataEvent> {
        let mut message = ChangeDataEvent::default();
        let mut bytes = 0;
        let mut readers = BTreeMap::new();

        while bytes < MESSAGE_BYTES
            && let Some(outgoing) = self.outgoing.pop_front()
        {
            match outgoing {
                Outgoing::Rows(id, rows) => {
                    let event = self.take_rows(id, rows, &mut readers, &mut bytes);
                    message.events.extend(event);
                }
                Outgoing::Marks(marks) => self.expand_marks(marks),
                Outgoing::End(id, error) => {
                    message
                        .events
                        .extend(self.forget(id).map(|name| name.error(error)));
                }
                Outgoing::Rejection(event) => message.events.push(event),
                Outgoing::Message(whole) if message.events.is_empty() => return Some(whole),
                whole @ Outgoing::Message(_) => {
                    self.outgoing.push_front(whole);
                    break;
                }
            }
        }

        (!message.events.is_empty()).then_some(message)
    }

    /// Takes rows until the message is full, and puts the others back.
    fn take_rows(
        &mut self,
        id: SubscriptionId,
        mut rows: VecDeque<Row>,
        readers: &mut BTreeMap<SubscriptionId, OldValues<E::Snapshot>>,
        bytes: &mut usize,
    ) -> Option<cdcpb::Event> {
        let registered = self
            .registered
            .get(&id)
            .filter(|known| !known.has_lost_rows)?;
        let complete_until = registered.complete_until;
        let mut event = registered.name.event();

        while *bytes < MESSAGE_BYTES
            && let Some(mut row) = rows.pop_front()
        {
            if let Err(end) = self.fill_old_value(id, &mut row, complete_until, readers) {
                // The client gets these rows from its next subscription. If this one has ended
                // already, the real reason is earlier in the queue.
                self.registered.get_mut(&id)?.has_lost_rows = true;
                self.queue_end(id, end);
                return None;
            }

            let message = row.message;
            *bytes += ROW_OVERHEAD_BYTES + message.key.len();
            *bytes += message.value.len() + message.old_value.len();
            event.mut_entries().mut_entries().push(message);
        }

        if !rows.is_empty() {
            self.outgoing.push_front(Outgoing::Rows(id, rows));
        }
        Some(event)
    }

    fn fill_old_value(
        &self,
        id: SubscriptionId,
        row: &mut Row,
        complete_until: TimeStamp,
        readers: &mut BTreeMap<SubscriptionId, OldValues<E::Snapshot>>,
    ) -> Result<(), End> {
        let watch = self.options.watch.as_ref();
        let is_wanted = watch.is_none_or(|watch| watch.wants_old_values);
        let Some(mut version) = row.old_version.filter(|_| is_wanted) else {
            return Ok(());
        };

        // A pessimistic transaction checks no conflict on a key that it has not locked. TiDB has
        // none there, so TiCDC is spared this slower read.
        if watch.is_some() && row.message.get_field_type() == cdcpb::Event_LogType::PREWRITE {
            version = OldVersion::BeforeCommit(row.message.start_ts.into());
        }

        let reader = match readers.entry(id) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => entry.insert(self.subscriber.old_values(id)?),
        };
        let key = Key::from_raw(&row.message.key);
        let old_value = reader.read(&key, version, complete_until)?;

        set_old_value(&mut row.message, old_value);
        Ok(())
    }

    /// Puts the messages for a round at the front of the queue.
    fn expand_marks(&mut self, resolved: Vec<(SubscriptionId, TimeStamp)>) {
        let mut marks = Vec::with_capacity(resolved.len());
        for (id, ts) in resolved {
            if let Some(registered) = self.registered.get_mut(&id)
                && !registered.has_lost_rows
            {
                registered.complete_until = registered.complete_until.max(ts);
                marks.push(Mark {
                    request_id: registered.name.request_id,
                    region_id: registered.name.region_id,
                    ts,
                });
            }
        }

        let messages = match self.client_is_at_least(&BATCHED_MARKS_SINCE) {
            true => self.batched_marks(marks),
            false => Vec::from_iter(single_marks(&marks)),
        };
        for message in messages.into_iter().rev() {
            self.outgoing.push_front(Outgoing::Message(message));
        }
    }

    fn batched_marks(&self, mut marks: Vec<Mark>) -> Vec<ChangeDataEvent> {
        if !self.options.is_multiplexed {
            marks.iter_mut().for_each(|mark| mark.request_id = 0);
        }

        let message_of = |group| {
            let mut message = ChangeDataEvent::default();
            message.set_resolved_ts(group);
            message
        };
        resolved::group(marks).into_iter().map(message_of).collect()
    }
}

/// The old form, with an event for each region. TiKV-CDC gets it, because its own version is 1.x.
fn single_marks(marks: &[Mark]) -> Option<ChangeDataEvent> {
    let mut message = ChangeDataEvent::default();

    for mark in marks {
        let name = Name {
            request_id: mark.request_id,
            region_id: mark.region_id,
        };
        let mut event = name.event();
        event.set_resolved_ts(mark.ts.into_inner());
        message.events.push(event);
    }
    (!marks.is_empty()).then_some(message)
}

/// Returns the user keys of a request. A region boundary need not be an encoded key, and must not
/// separate the lock of a key from its versions, so each bound is moved up to one.
pub(crate) fn user_key_range(request: &ChangeDataRequest) -> KeyRange {
    KeyRange {
        start: first_key_from(request.get_start_key()),
        end: first_key_from(request.get_end_key()),
    }
}
