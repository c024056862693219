//! Lists, watches and transactions of a span.

use std::net::SocketAddr;
use std::time::Duration;

use futures::future::join;
use rand::RngExt as _;
use rand::rngs::StdRng;
use serde_json::{Value as Json, json};
use test_cluster::EventStream;
use tokio::time::timeout;

use super::exchange::{Exchange, Rows, bytes_of, json_of, timestamp_of};
use crate::POLL_INTERVAL;
use crate::combined::client::BACKOFF;
use crate::combined::history::Content;
use crate::combined::layout::{Key, Span};
use crate::combined::operations::reads::parse_value;
use crate::polling::pause;

const PAGE_ITEMS_MAX: usize = 40;
/// Enough deleted keys that a scan remembers them, and few enough values for one transaction.
const TAKEN_ROWS_MAX: usize = 40;
const WATCH_LENGTH_MAX: Duration = Duration::from_secs(6);
/// A watch moves to another server at one event in this many.
const EVENTS_PER_MOVE: u32 = 10;

fn range_parameters(span: &Span) -> String {
    format!("start={}&end={}%00", span.first(), span.last())
}

impl Exchange<'_> {
    /// Applies an item of a page, or a change of a watch. Returns its key.
    fn apply(&self, span: &Span, rows: &mut Rows, pair: &Json) -> Option<Key> {
        let Some(key) = span.keys().find(|key| pair["key"] == key.to_string()) else {
            let violation = format!("HTTP has returned {} for {span:?}", pair["key"]);
            self.world.report_violation(violation);
            return None;
        };

        match &pair["value"] {
            Json::Null => rows.remove(&key),
            data => rows.insert(key, parse_value(self.world, key, &bytes_of(data))?),
        };
        Some(key)
    }

    /// Reads a span in pages, each from another server. Returns `None` after a failure.
    pub(super) async fn list(
        &self,
        span: &Span,
        at: Option<u64>,
        rng: &mut StdRng,
    ) -> Option<Rows> {
        let limit = rng.random_range(1..=PAGE_ITEMS_MAX);
        let is_reverse: bool = rng.random();
        let range = range_parameters(span);
        let first_path = format!("/v1/kv?{range}&limit={limit}&reverse={is_reverse}");

        let mut path = at.map_or(first_path.clone(), |ts| format!("{first_path}&at={ts}"));
        let mut rows = Rows::new();
        let mut keys = Vec::new();

        let ts = loop {
            let server = self.pick_server(rng).await;
            let response = self.send(server, ("GET", &path), &[], b"").await.ok()?;

            let page = json_of(&response);
            for item in page["items"].as_array().expect("a page has items") {
                keys.push(self.apply(span, &mut rows, item)?);
            }

            match page["next"].as_str() {
                Some(cursor) => path = format!("{first_path}&cursor={cursor}"),
                None => break timestamp_of(&page),
            }
        };

        if is_reverse {
            keys.reverse();
        }
        if !keys.is_sorted_by(|left, right| left < right) {
            self.world
                .report_violation(format!("{first_path} has returned {keys:?}"));
        }
        self.check_real_time(ts).await;
        self.record_read(span, ts, &rows);
        Some(rows)
    }

    /// Reads and deletes the start of a span in one transaction, while another request puts a key
    /// there. Then it lists those rows before and after one more put.
    pub(super) async fn take_span(&self, span: &Span, rng: &mut StdRng) -> Option<()> {
        let rows = span.rows.start..span.rows.end.min(span.rows.start + TAKEN_ROWS_MAX);
        let span = Span {
            table: span.table,
            rows,
        };
        let server = self.pick_server(rng).await;

        join(self.take(server, &span), self.put_within(&span, rng)).await;

        self.list(&span, None, rng).await?;
        self.put_within(&span, rng).await;
        self.list(&span, None, rng).await.map(drop)
    }

    async fn put_within(&self, span: &Span, rng: &mut StdRng) {
        let key = span.table.key(rng.random_range(span.rows.clone()));
        let content = Content::Put(self.world.random_value(key, rng));

        self.write(self.pick_server(rng).await, key, content).await;
    }

    async fn take(&self, server: SocketAddr, span: &Span) {
        let range =
            json!({ "start": span.first().to_string(), "end": format!("{}\0", span.last()) });
        let body = json!({ "success": [{ "get_range": range }, { "delete_range": range }] });
        let body = body.to_string();

        let result = self
            .send(server, ("POST", "/v1/txn"), &[], body.as_bytes())
            .await;

        // A range deletion between the two reads hides some of the keys that are deleted.
        let names_all_keys = |response: &Json| {
            let results = &response["results"];
            results[0]["items"]
                .as_array()
                .is_some_and(|items| results[1]["deleted"] == items.len())
        };
        let Some(response) = result.as_ref().ok().map(json_of).filter(names_all_keys) else {
            let all_deleted = span.keys().map(|key| (key, Content::Delete));
            self.record_write(all_deleted.collect(), result).await;
            return;
        };

        let mut rows = Rows::new();
        for item in response["results"][0]["items"]
            .as_array()
            .expect("a range has items")
        {
            self.apply(span, &mut rows, item);
        }

        // Without a write, the transaction has taken effect at its snapshot.
        if rows.is_empty() {
            self.check_real_time(timestamp_of(&response)).await;
            return self.record_read(span, timestamp_of(&response), &rows);
        }

        // An absent key must still be absent at the commit.
        let read = span
            .keys()
            .map(|key| (key, Content::Lock(rows.get(&key).copied())));
        let deleted = rows.keys().map(|key| (*key, Content::Delete));
        self.record_write(read.chain(deleted).collect(), result)
            .await;
    }

    /// Keeps a replica of a span, which goes into the history at each event. Returns `None` after a
    /// failure.
    pub(super) async fn watch(&self, span: &Span, rng: &mut StdRng) -> Option<()> {
        let world = self.world;
        let end = world.now() + WATCH_LENGTH_MAX.mul_f64(rng.random());
        let path = format!("/v1/watch?{}", range_parameters(span));

        let mut position = None;
        let mut replica = None;

        while world.now() < end && !world.is_stopping() {
            let trust = world.tenants.application.trust();
            let opened =
                EventStream::open_with(trust, self.pick_server(rng).await, &path, position);
            let Ok(Ok(mut stream)) = timeout(WATCH_LENGTH_MAX, opened).await else {
                pause(BACKOFF).await;
                continue;
            };

            while world.now() < end {
                let event = match timeout(POLL_INTERVAL, stream.next_event()).await {
                    Ok(Ok(Some(event))) if event.name == "stalled" => continue,
                    Ok(Ok(Some(event))) => event,
                    Ok(_) => break,
                    Err(_) => continue,
                };
                let Some(ts) = event.id else {
                    world
                        .client
                        .note_failure("an HTTP watch", event.data.to_string());
                    return None;
                };

                if event.name == "changes" && Some(ts) <= position {
                    world.report_violation(format!("an HTTP watch has gone back to {ts}"));
                }
                position = Some(ts);

                let rows = match &mut replica {
                    Some(rows) => rows,
                    None => replica.insert(self.list(span, position, rng).await?),
                };
                for change in event.data["changes"].as_array().into_iter().flatten() {
                    self.apply(span, rows, change)?;
                }
                self.record_read(span, ts, rows);

                if rng.random_ratio(1, EVENTS_PER_MOVE) {
                    break;
                }
            }
        }
        Some(())
    }
}
