//! `GET /v1/kv`: the keys of a range, page by page.
//!
//! The cursor has the timestamp of the first page and the last key so far. So any server can return
//! the next page, from the same snapshot. A cursor only narrows the range on which the caller's
//! role was checked.

use axum::response::Response;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use client::{Gateway, Scan, Snapshot};
use futures::{Stream, TryStreamExt as _};
use schemars::JsonSchema;
use serde::Serialize;
use tokio::sync::Semaphore;
use txn_types::{KeyRange, TimeStamp};

use crate::batch_reader::BatchReader;
use crate::call::{Attempt, Call};
use crate::error::{Result, invalid};
use crate::limits::{PAGE_BYTES, PAGE_COUNT_MAX, PAGE_ITEMS_DEFAULT, PAGE_ITEMS_MAX};
use crate::memory::RequestMemory;
use crate::query::{Query, span_of};
use crate::shares::take_turn;
use crate::wire::{self, Data, Item, Timestamp};

/// A page of a range.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Page {
    /// Empty with `keys_only` or `count`.
    items: Vec<Item>,
    /// Only with `keys_only`.
    #[serde(skip_serializing_if = "Option::is_none")]
    keys: Option<Vec<Data>>,
    /// Only with `count`: the number of keys in this page, which has up to 100,000 by default.
    #[serde(skip_serializing_if = "Option::is_none")]
    count: Option<usize>,
    /// The snapshot of all pages. A watch `after` it has every later change.
    timestamp: Timestamp,
    /// Null on the last page. Otherwise repeat the request with this as its `cursor`.
    next: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Direction {
    Forward = 0,
    Reverse = 1,
}

/// Encoded as one byte for the direction, the timestamp in big-endian order, and the key.
#[derive(Debug, PartialEq, Eq)]
struct Cursor {
    direction: Direction,
    ts: TimeStamp,
    last_key: Vec<u8>,
}

impl Cursor {
    fn encode(&self) -> String {
        let mut bytes = vec![self.direction as u8];
        bytes.extend(self.ts.into_inner().to_be_bytes());
        bytes.extend(&self.last_key);

        URL_SAFE_NO_PAD.encode(bytes)
    }

    fn decode(text: &[u8]) -> Option<Cursor> {
        let bytes = URL_SAFE_NO_PAD.decode(text).ok()?;
        let (tag, rest) = bytes.split_first()?;
        let (ts, last_key) = rest.split_first_chunk()?;

        let mut directions = [Direction::Forward, Direction::Reverse].into_iter();
        Some(Cursor {
            direction: directions.find(|direction| *direction as u8 == *tag)?,
            ts: u64::from_be_bytes(*ts).into(),
            last_key: last_key.to_vec(),
        })
    }

    /// Returns the keys of `range` that follow the last page. Fails if the cursor belongs to
    /// another request, whose pages would silently skip keys.
    fn unread(&self, range: &KeyRange, direction: Direction) -> Result<KeyRange> {
        // Nothing follows the empty key in reverse, and an empty end would mean all keys.
        let is_below_all = direction == Direction::Reverse && self.last_key.is_empty();

        if self.direction != direction || !range.contains(&self.last_key) || is_below_all {
            return Err(invalid("the cursor belongs to another range or direction"));
        }

        Ok(match direction {
            Direction::Forward => KeyRange::new(&[&self.last_key[..], &[0]].concat(), &range.end),
            Direction::Reverse => KeyRange::new(&range.start, &self.last_key),
        })
    }
}

/// What a page says about its keys.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Content {
    Items,
    Keys,
    Count,
}

impl Content {
    fn of(query: &Query) -> Result<Content> {
        match (query.flag("keys_only")?, query.flag("count")?) {
            (false, false) => Ok(Content::Items),
            (true, false) => Ok(Content::Keys),
            (false, true) => Ok(Content::Count),
            (true, true) => Err(invalid("name only one of keys_only and count")),
        }
    }
}

fn page_size(query: &Query, content: Content) -> Result<usize> {
    match query.text("limit")?.map(str::parse) {
        None if content == Content::Count => Ok(PAGE_COUNT_MAX),
        None => Ok(PAGE_ITEMS_DEFAULT),
        Some(Ok(limit @ 1..=PAGE_ITEMS_MAX)) => Ok(limit),
        Some(_) => Err(invalid(format!("limit must be from 1 to {PAGE_ITEMS_MAX}"))),
    }
}

pub(crate) async fn list(mut call: Call, turns: &Semaphore) -> Result<Response> {
    let mut range = call.query.range()?;
    call.authorizer.check_range(&range, Attempt::First)?;

    let content = Content::of(&call.query)?;
    let limit = page_size(&call.query, content)?;
    let direction = match call.query.flag("reverse")? {
        true => Direction::Reverse,
        false => Direction::Forward,
    };

    let read_ts = if let Some(text) = call.query.get("cursor") {
        let cursor = Cursor::decode(text).ok_or_else(|| invalid("the cursor is malformed"))?;

        // An age names another time with each request.
        let is_fixed = call.query.age("at")?.is_none();
        if is_fixed && call.time("at").await?.is_some_and(|ts| ts != cursor.ts) {
            return Err(invalid("the cursor belongs to another time than at"));
        }

        range = cursor.unread(&range, direction)?;
        Some(cursor.ts)
    } else {
        call.time("at").await?
    };

    let snapshot = match read_ts {
        Some(ts) => call.gateway().snapshot_at(ts).await?,
        None => call.gateway().0.snapshot().await?,
    };

    let own_turns = call.share.as_ref().map(|share| &share.lists);
    let _turn = take_turn(own_turns, turns).await;

    let reader = PageReader {
        gateway: call.gateway(),
        memory: &call.memory,
        snapshot: &snapshot,
        range: &range,
        direction,
        limit,
    };
    let page = reader.read(content).await?;
    if let Some(ts) = read_ts {
        call.require_no_gap_since(&range, ts).await?;
    }

    let body = call.memory.charge_json(&page)?.into_json_body(&page);
    Ok(wire::response(wire::JSON, body))
}

/// Reads one page of a range.
struct PageReader<'a> {
    gateway: &'a Gateway,
    memory: &'a RequestMemory,
    snapshot: &'a Snapshot,
    range: &'a KeyRange,
    direction: Direction,
    limit: usize,
}

impl PageReader<'_> {
    async fn read(&self, content: Content) -> Result<Page> {
        match content {
            Content::Items => self.read_items().await,
            Content::Keys => self.read_keys().await,
            Content::Count => self.count().await,
        }
    }

    /// Returns the keys of the page. One more tells that another page follows.
    fn scan(&self) -> impl Stream<Item = client::Result<Vec<u8>>> + Unpin {
        let mut scan = Scan::from(span_of(self.range)).keys_only();
        if self.direction == Direction::Reverse {
            scan = scan.reverse();
        }

        let pairs = self.snapshot.scan(scan.limit(self.limit + 1));
        pairs.map_ok(|(key, _)| key)
    }

    /// Returns a page without content. Another one follows `last_key`, if that is given.
    fn page_ending_at(&self, last_key: Option<&[u8]>) -> Page {
        let ts = self.snapshot.timestamp();
        let next = last_key.map(|last_key| Cursor {
            direction: self.direction,
            ts,
            last_key: last_key.to_vec(),
        });

        Page {
            items: Vec::new(),
            keys: None,
            count: None,
            timestamp: Timestamp(ts),
            next: next.as_ref().map(Cursor::encode),
        }
    }

    /// A scan returns no versions. So it finds the keys, and batch reads fetch their values.
    async fn read_items(&self) -> Result<Page> {
        let keys: Vec<Vec<u8>> = self.scan().try_collect().await?;
        let keys = Vec::from_iter(keys.iter().map(Vec::as_slice));

        let mut items = Vec::new();
        let mut page_bytes = 0;
        let mut keys_done = 0;
        let mut charge = self.memory.charge(0)?;

        let page_keys = &keys[..keys.len().min(self.limit)];
        let mut reader = BatchReader::new(self.gateway, page_keys, self.snapshot.timestamp());

        while page_bytes < PAGE_BYTES && keys_done < page_keys.len() {
            for (_, item) in reader.next_batch().await? {
                if page_bytes >= PAGE_BYTES {
                    break;
                }

                // A range deletion since the scan also removes the versions of this snapshot.
                keys_done += 1;
                let Some(item) = item else {
                    continue;
                };

                charge.grow(item.bytes())?;
                page_bytes += wire::json_bytes(&item);
                items.push(item);
            }
        }

        let last_key = (keys_done < keys.len()).then(|| keys[keys_done - 1]);
        Ok(Page {
            items,
            ..self.page_ending_at(last_key)
        })
    }

    async fn read_keys(&self) -> Result<Page> {
        let mut scan = self.scan();
        let mut keys: Vec<Data> = Vec::new();
        let mut page_bytes = 0;
        let mut last_key = None;

        while let Some(key) = scan.try_next().await? {
            if keys.len() == self.limit || page_bytes >= PAGE_BYTES {
                last_key = keys.last().map(|key| key.0.clone());
                break;
            }

            page_bytes += key.len();
            keys.push(Data(key));
        }

        Ok(Page {
            keys: Some(keys),
            ..self.page_ending_at(last_key.as_deref())
        })
    }

    async fn count(&self) -> Result<Page> {
        let mut scan = self.scan();
        let mut count = 0;
        let mut last_key = Vec::new();
        let mut has_more = false;

        while let Some(key) = scan.try_next().await? {
            if count == self.limit {
                has_more = true;
                break;
            }

            count += 1;
            last_key = key;
        }

        Ok(Page {
            count: Some(count),
            ..self.page_ending_at(has_more.then_some(&last_key))
        })
    }
}

#[cfg(test)]
mod tests {
    use test_case::test_case;

    use super::*;

    fn cursor(direction: Direction, last_key: &str) -> Cursor {
        Cursor {
            direction,
            ts: TimeStamp::new(7),
            last_key: last_key.into(),
        }
    }

    /// A cursor outlives a rolling upgrade, so its format is fixed.
    #[test]
    fn cursor_has_its_format() {
        let cursor = cursor(Direction::Reverse, "key");

        assert_eq!(cursor.encode(), "AQAAAAAAAAAHa2V5");
        assert_eq!(Cursor::decode(b"AQAAAAAAAAAHa2V5"), Some(cursor));
    }

    #[test_case(Direction::Forward, "b" => Some(KeyRange::new(b"b\0", b"c")); "forward")]
    #[test_case(Direction::Reverse, "b" => Some(KeyRange::new(b"", b"b")); "reverse")]
    #[test_case(Direction::Reverse, "d" => None; "above the range")]
    #[test_case(Direction::Reverse, "" => None; "empty key would mean no end")]
    fn cursor_only_narrows_the_range(direction: Direction, last_key: &str) -> Option<KeyRange> {
        let range = KeyRange::new(b"", b"c");
        cursor(direction, last_key).unread(&range, direction).ok()
    }
}
