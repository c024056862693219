//! One `EventFeedV2` stream. It checks the order of every message that a test takes from it.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::{SinkExt as _, StreamExt as _};
use grpcio::{CallOption, ClientDuplexReceiver, ClientDuplexSender, MetadataBuilder, WriteFlags};
use kvproto::cdcpb::{
    self, ChangeDataClient, ChangeDataEvent, ChangeDataRequest, Event_LogType as LogType,
    Event_Row, Event_oneof_event as Payload,
};
use kvproto::kvrpcpb::Context;
use test_cluster::TikvServer;
use test_tools::tier::time_limit;
use tokio::time::timeout;
use txn_types::Key;

use crate::wire::channel;

const TIMEOUT: Duration = Duration::from_secs(60);

/// What has arrived for one subscription.
#[derive(Debug, Default)]
pub(super) struct Received {
    pub(super) rows: Vec<Event_Row>,
    is_initialized: bool,
    pub(super) resolved_ts: u64,
    pub(super) error: Option<cdcpb::Error>,
}

impl Received {
    fn add_row(&mut self, row: Event_Row) {
        assert!(self.error.is_none(), "{row:?} follows an error");

        match row.get_field_type() {
            LogType::INITIALIZED => self.is_initialized = true,
            LogType::COMMIT | LogType::COMMITTED => {
                assert!(
                    row.commit_ts > self.resolved_ts,
                    "{row:?} follows {}",
                    self.resolved_ts
                );
                self.rows.push(row);
            }
            _ => self.rows.push(row),
        }
    }

    fn resolve(&mut self, ts: u64) {
        assert!(
            self.is_initialized && self.error.is_none(),
            "a mark for {self:?}"
        );
        self.resolved_ts = self.resolved_ts.max(ts);
    }

    /// Returns each row as its type, its key, its value and its old value.
    pub(super) fn lines(&self) -> Vec<String> {
        let line_of = |row: &Event_Row| {
            let [key, value, old_value] =
                [&row.key, &row.value, &row.old_value].map(|bytes| bytes.escape_ascii());
            format!("{:?} {key}={value} was {old_value}", row.get_field_type())
        };
        self.rows.iter().map(line_of).collect()
    }
}

/// The subscriptions are in one region, and are named by their request ids.
pub(super) struct Stream {
    requests: ClientDuplexSender<ChangeDataRequest>,
    messages: ClientDuplexReceiver<ChangeDataEvent>,
    pub(super) region: Context,
    pub(super) received: BTreeMap<u64, Received>,
    _client: ChangeDataClient,
}

impl Stream {
    pub(super) fn open(server: &TikvServer, region: Context) -> Stream {
        let mut headers = MetadataBuilder::new();
        headers.add_str("features", "stream-multiplexing").unwrap();

        let client = ChangeDataClient::new(channel(&server.client_address().to_string()));
        let options = CallOption::default().headers(headers.build());
        let (requests, messages) = client.event_feed_v2_opt(options).unwrap();

        Stream {
            requests,
            messages,
            region,
            received: BTreeMap::new(),
            _client: client,
        }
    }

    pub(super) fn request(&self, request_id: u64, checkpoint: u64) -> ChangeDataRequest {
        let mut request = ChangeDataRequest::default();
        request.mut_header().set_cluster_id(self.region.cluster_id);
        request.mut_header().set_ticdc_version("8.5.0".to_owned());
        request.set_region_id(self.region.region_id);
        request.set_region_epoch(self.region.get_region_epoch().clone());
        request.set_request_id(request_id);
        request.set_checkpoint_ts(checkpoint);
        request
    }

    pub(super) async fn send(&mut self, request: ChangeDataRequest) {
        if !request.has_deregister() {
            self.received
                .insert(request.request_id, Received::default());
        }
        self.requests
            .send((request, WriteFlags::default()))
            .await
            .unwrap();
    }

    /// Subscribes to a range. An empty bound is open.
    pub(super) async fn subscribe(
        &mut self,
        request_id: u64,
        [start, end]: [&str; 2],
        checkpoint: u64,
    ) {
        let encoded = |key: &str| match key.is_empty() {
            true => Vec::new(),
            false => Key::from_raw(key.as_bytes()).into_encoded(),
        };

        let mut request = self.request(request_id, checkpoint);
        request.set_start_key(encoded(start));
        request.set_end_key(encoded(end));
        self.send(request).await;
    }

    /// Subscribes, and waits until the incremental scan has ended.
    pub(super) async fn initialize(&mut self, request_id: u64, range: [&str; 2], checkpoint: u64) {
        self.subscribe(request_id, range, checkpoint).await;
        self.until(request_id, |received| received.is_initialized)
            .await;
    }

    pub(super) async fn deregister(&mut self, request_id: u64) {
        let mut request = self.request(request_id, 0);
        request.mut_deregister();
        self.send(request).await;
    }

    /// Takes messages until a condition holds for one subscription.
    async fn until(&mut self, request_id: u64, holds: impl Fn(&Received) -> bool) -> &Received {
        let take_messages = async {
            while !holds(&self.received[&request_id]) {
                self.take_message().await;
            }
        };

        let is_in_time = timeout(time_limit(TIMEOUT), take_messages).await.is_ok();
        let received = &self.received[&request_id];
        assert!(
            is_in_time,
            "resolved {}, error {:?}",
            received.resolved_ts, received.error
        );
        received
    }

    pub(super) async fn until_resolved(&mut self, request_id: u64, ts: u64) -> &Received {
        self.until(request_id, |received| received.resolved_ts >= ts)
            .await
    }

    pub(super) async fn until_error(&mut self, request_id: u64) -> cdcpb::Error {
        let received = self
            .until(request_id, |received| received.error.is_some())
            .await;
        received.error.clone().unwrap()
    }

    async fn take_message(&mut self) {
        let mut message = self.messages.next().await.unwrap().unwrap();

        for event in message.take_events() {
            let received = self.received.get_mut(&event.request_id).unwrap();

            match event.event.unwrap() {
                Payload::entries(rows) => rows
                    .entries
                    .into_iter()
                    .for_each(|row| received.add_row(row)),
                Payload::error(error) => assert_eq!(received.error.replace(error), None),
                other => panic!("a multiplexed stream has no {other:?}"),
            }
        }

        if let Some(resolved) = message.resolved_ts.take() {
            assert_eq!(resolved.regions, [self.region.region_id]);
            self.received
                .get_mut(&resolved.request_id)
                .unwrap()
                .resolve(resolved.ts);
        }
    }
}
