//! Raw scans, region by region.
//!
//! `tikv-client` keeps scanning past the end of the range if the range has fewer keys than the
//! limit, and stops at the end of the first region if the range is unbounded. An operator's tool
//! must do neither, so this module sends the requests itself. Region boundaries are plain raw keys
//! in API V1 and encoded in API V2, which is assumed whenever a keyspace is given.
//!
//! The `output` module prints the result.

use anyhow::{anyhow, bail};
use kvproto::kvrpcpb::{APIVersion, RawScanRequest};
use pd_client::RegionWithLeader;
use txn_types::Key;

use crate::cluster::{ATTEMPTS, Cluster};

/// Keys, with their values unless the scan is keys-only.
pub(crate) type Pairs = Vec<(Vec<u8>, Option<Vec<u8>>)>;

/// A key in the last region, or in the last one of API V1: no real boundary has this many `0xff`
/// bytes.
const MAX_KEY: [u8; 64] = [0xff; 64];

/// The direction of a scan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Order {
    /// Smallest key first.
    Ascending,
    /// Largest key first.
    Descending,
}

/// The parameters of a raw scan.
#[derive(Debug)]
pub(crate) struct RawScan {
    /// The start key (inclusive).
    pub(crate) start: Vec<u8>,
    /// The end key (exclusive), or `None` if unbounded.
    pub(crate) end: Option<Vec<u8>>,
    pub(crate) limit: u32,
    pub(crate) order: Order,
    pub(crate) keys_only: bool,
}

/// The key encoding of requests and region boundaries, with or without a keyspace.
struct Keys {
    /// The keyspace prefix; empty without a keyspace.
    prefix: Vec<u8>,
}

impl Keys {
    fn api_version(&self) -> APIVersion {
        if self.prefix.is_empty() {
            APIVersion::V1
        } else {
            APIVersion::V2
        }
    }

    /// Encodes a request key as a region boundary.
    fn encode(&self, key: &[u8]) -> Vec<u8> {
        match self.api_version() {
            APIVersion::V2 => Key::from_raw(key).into_encoded(),
            _ => key.to_vec(),
        }
    }

    /// Decodes a region boundary into a request key. Returns `None` for the ends of the key space.
    fn boundary(&self, encoded: &[u8]) -> anyhow::Result<Option<Vec<u8>>> {
        if encoded.is_empty() {
            return Ok(None);
        }
        match self.api_version() {
            APIVersion::V2 => Ok(Some(Key::from_encoded_slice(encoded).to_raw()?)),
            _ => Ok(Some(encoded.to_vec())),
        }
    }

    /// Returns the request range. An unbounded scan ends at the end of the keyspace.
    fn range(&self, scan: &RawScan) -> (Vec<u8>, Option<Vec<u8>>) {
        let prefixed = |key: &[u8]| [self.prefix.as_slice(), key].concat();
        let end = match &scan.end {
            Some(end) => Some(prefixed(end)),
            None => prefix_end(&self.prefix),
        };
        (prefixed(&scan.start), end)
    }
}

/// Returns the smallest key greater than all keys with `prefix`, or `None` if there is none.
pub(crate) fn prefix_end(prefix: &[u8]) -> Option<Vec<u8>> {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if let Some(next) = last.checked_add(1) {
            end.push(next);
            return Some(end);
        }
    }
    None
}

impl RawScan {
    /// Scans until the limit or the end of the range.
    pub(crate) async fn run(
        &self,
        cluster: &Cluster,
        keyspace: Option<&str>,
    ) -> anyhow::Result<Pairs> {
        let prefix = match keyspace {
            Some(name) => cluster.keyspace_prefix(b'r', name).await?,
            None => Vec::new(),
        };
        let keys = Keys { prefix };
        let (mut lower, mut upper) = keys.range(self);
        let mut found = Pairs::new();
        let mut region_errors = 0;
        while found.len() < self.limit as usize && upper.as_ref().is_none_or(|end| lower < *end) {
            let region = self
                .next_region(cluster, &keys, &lower, upper.as_deref())
                .await?;
            let first = keys.boundary(region.region.get_start_key())?;
            let last = keys.boundary(region.region.get_end_key())?;
            let part = (
                first.clone().unwrap_or_default().max(lower.clone()),
                least(upper.clone(), last.clone()),
            );
            let missing = self.limit - found.len() as u32;
            let Some(pairs) = self
                .scan_region(cluster, &keys, &region, part, missing)
                .await?
            else {
                region_errors += 1;
                if region_errors == ATTEMPTS {
                    bail!(
                        "region {} is unavailable: it has no leader, or keeps changing; see tikv-ctl status",
                        region.region.get_id()
                    );
                }
                continue;
            };
            region_errors = 0;
            found.extend(pairs);
            let next = match self.order {
                Order::Ascending => last.map(|last| lower = last),
                Order::Descending => first.map(|first| upper = Some(first)),
            };
            if next.is_none() {
                break;
            }
        }
        for (key, _) in &mut found {
            key.drain(..keys.prefix.len().min(key.len()));
        }
        Ok(found)
    }

    /// Returns the region that contains the next keys of `[lower, upper)`.
    async fn next_region(
        &self,
        cluster: &Cluster,
        keys: &Keys,
        lower: &[u8],
        upper: Option<&[u8]>,
    ) -> anyhow::Result<RegionWithLeader> {
        if self.order == Order::Ascending {
            return cluster.region_of(&keys.encode(lower)).await;
        }
        let encoded = upper.map_or(MAX_KEY.to_vec(), |upper| keys.encode(upper));
        let region = cluster.region_of(&encoded).await?;
        // The upper bound is exclusive: if it is a region boundary, scan the previous region.
        if upper.is_some() && region.region.get_start_key() == encoded {
            return cluster.region_before(&encoded).await;
        }
        Ok(region)
    }

    /// Scans `[lower, upper)` in one region. Returns `None` on a region error.
    async fn scan_region(
        &self,
        cluster: &Cluster,
        keys: &Keys,
        region: &RegionWithLeader,
        (lower, upper): (Vec<u8>, Option<Vec<u8>>),
        limit: u32,
    ) -> anyhow::Result<Option<Pairs>> {
        let (client, mut context) = cluster.leader(region).await?;
        context.set_api_version(keys.api_version());
        let upper = upper.unwrap_or_default();
        let (start, end) = match self.order {
            Order::Ascending => (lower, upper),
            Order::Descending => (upper, lower),
        };
        let mut request = RawScanRequest::default();
        request.set_context(context);
        request.set_start_key(start);
        request.set_end_key(end);
        request.set_limit(limit);
        request.set_key_only(self.keys_only);
        request.set_reverse(self.order == Order::Descending);
        let options = cluster.call_options();
        let mut response = client.raw_scan_async_opt(&request, options)?.await?;
        if response.has_region_error() {
            return Ok(None);
        }
        let mut pairs = Pairs::new();
        for mut pair in response.take_kvs() {
            if pair.has_error() {
                return Err(anyhow!("{:?}", pair.get_error()));
            }
            let value = (!self.keys_only).then(|| pair.take_value());
            pairs.push((pair.take_key(), value));
        }
        Ok(Some(pairs))
    }
}

/// Returns the smaller of two upper bounds, where `None` is unbounded.
fn least(one: Option<Vec<u8>>, other: Option<Vec<u8>>) -> Option<Vec<u8>> {
    match (one, other) {
        (Some(one), Some(other)) => Some(one.min(other)),
        (one, other) => one.or(other),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scan(end: Option<&[u8]>) -> RawScan {
        RawScan {
            start: b"a".to_vec(),
            end: end.map(<[u8]>::to_vec),
            limit: 1,
            order: Order::Ascending,
            keys_only: false,
        }
    }

    #[test]
    fn a_keyspace_bounds_a_range_without_end() {
        let none = Keys { prefix: Vec::new() };
        assert_eq!(none.range(&scan(None)), (b"a".to_vec(), None));
        let some = Keys {
            prefix: b"r\x00\x00\xff".to_vec(),
        };
        let (start, end) = some.range(&scan(None));
        assert_eq!(start, b"r\x00\x00\xffa");
        assert_eq!(end.unwrap(), b"r\x00\x01");
        let (_, end) = some.range(&scan(Some(b"b")));
        assert_eq!(end.unwrap(), b"r\x00\x00\xffb");
    }

    #[test]
    fn boundaries_are_encoded_under_a_keyspace_only() {
        let none = Keys { prefix: Vec::new() };
        assert_eq!(none.encode(b"k"), b"k");
        assert_eq!(none.boundary(b"").unwrap(), None);
        let some = Keys {
            prefix: b"r\x00\x00\x00".to_vec(),
        };
        let encoded = some.encode(b"r\x00\x00\x00k");
        assert_eq!(encoded, Key::from_raw(b"r\x00\x00\x00k").into_encoded());
        assert_eq!(some.boundary(&encoded).unwrap().unwrap(), b"r\x00\x00\x00k");
        assert!(some.boundary(b"short").is_err());
    }

    #[test]
    fn least_picks_the_smaller_upper_bound() {
        let (a, b) = (Some(b"a".to_vec()), Some(b"b".to_vec()));
        assert_eq!(least(a.clone(), b.clone()), a);
        assert_eq!(least(None, b.clone()), b);
        assert_eq!(least(None, None), None);
        assert_eq!(prefix_end(b"\xff"), None);
    }
}
