//! `GET /v1/kv`: the keys of a range, page by page.
//!
//! The cursor has the timestamp of the first page and the last key so far. So any server can return
//! the next page, from the same snapshot. A cursor only narrows the range on which the caller's
//! role was checked.

use axum::response::Response;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use client::internal::Gateway;
use client::{Scan, Snapshot};
use futures::TryStreamExt as _;
use schemars::JsonSchema;
use serde::Serialize;
use tokio::sync::Semaphore;
use txn_types::{KeyRange, TimeStamp};

use crate::batch_reader::BatchReader;
use crate::call::{Attempt, Call};
use crate::error::{Result, invalid};
use crate::limits::{PAGE_BYTES, PAGE_ITEMS_DEFAULT, PAGE_ITEMS_MAX};
use crate::query::{Query, span_of};
use crate::shares::take_turn;
use crate::wire::{self, Item, Timestamp};

/// A page of a range.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Page {
    items: Vec<Item>,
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

fn page_size(query: &Query) -> Result<usize> {
    match query.text("limit")?.map(str::parse) {
        None => Ok(PAGE_ITEMS_DEFAULT),
        Some(Ok(limit @ 1..=PAGE_ITEMS_MAX)) => Ok(limit),
        Some(_) => Err(invalid(format!("limit must be from 1 to {PAGE_ITEMS_MAX}"))),
    }
}

pub(crate) async fn list(mut call: Call, turns: &Semaphore) -> Result<Response> {
    let mut range = call.query.range()?;
    call.authorizer.check_range(&range, Attempt::First)?;

    let limit = page_size(&call.query)?;
    let direction = match call.query.flag("reverse")? {
        true => Direction::Reverse,
        false => Direction::Forward,
    };

    let mut read_ts = call.time("at")?;
    if let Some(text) = call.query.get("cursor") {
        let cursor = Cursor::decode(text).ok_or_else(|| invalid("the cursor is malformed"))?;

        // An age names another time with each request, and none before the epoch.
        let fixed_ts = call.query.time("at", 0).ok().flatten();
        if fixed_ts == read_ts && read_ts.is_some_and(|ts| ts != cursor.ts) {
            return Err(invalid("the cursor belongs to another time than at"));
        }

        range = cursor.unread(&range, direction)?;
        read_ts = Some(cursor.ts);
    }

    let snapshot = match read_ts {
        Some(ts) => call.gateway().snapshot_at(ts).await?,
        None => call.gateway().0.snapshot().await?,
    };

    let own_turns = call.share.as_ref().map(|share| &share.lists);
    let _turn = take_turn(own_turns, turns).await;
    let page = read_page(call.gateway(), &snapshot, &range, direction, limit).await?;
    if let Some(ts) = read_ts {
        call.require_no_gap_since(&range, ts).await?;
    }

    let body = call.memory.body(wire::json_body(&page))?;
    Ok(wire::response(wire::JSON, body))
}

/// A scan returns no versions. So it finds the keys, and batch reads fetch their values.
async fn read_page(
    gateway: &Gateway,
    snapshot: &Snapshot,
    range: &KeyRange,
    direction: Direction,
    limit: usize,
) -> Result<Page> {
    let ts = snapshot.timestamp();

    // The extra key tells whether another page follows.
    let mut scan = Scan::from(span_of(range)).keys_only().limit(limit + 1);
    if direction == Direction::Reverse {
        scan = scan.reverse();
    }
    let pairs: Vec<_> = snapshot.scan(scan).try_collect().await?;
    let keys = Vec::from_iter(pairs.iter().map(|(key, _)| key.as_slice()));

    let mut items = Vec::new();
    let mut page_bytes = 0;
    let mut keys_done = 0;

    let page_keys = &keys[..keys.len().min(limit)];
    let mut reader = BatchReader::new(gateway, page_keys, ts);

    while page_bytes < PAGE_BYTES && keys_done < page_keys.len() {
        for (_, item) in reader.next_batch().await? {
            if page_bytes >= PAGE_BYTES {
                break;
            }

            // A range deletion since the scan also removes the versions of this snapshot.
            keys_done += 1;
            page_bytes += item.as_ref().map_or(0, Item::bytes);
            items.extend(item);
        }
    }

    let next = (keys_done < keys.len()).then(|| Cursor {
        direction,
        ts,
        last_key: keys[keys_done - 1].to_vec(),
    });
    Ok(Page {
        items,
        timestamp: Timestamp(ts),
        next: next.as_ref().map(Cursor::encode),
    })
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
