//! The cluster's record of range deletions and ingests, for consumers that were away.
//!
//! Any store may close, merge or delete a record at any time. It writes the new record before it
//! deletes the old ones, so stores need no lock, and no scan misses a gap.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use cluster_control::gap_records::Gap;
use cluster_control::tso_pauses::TsoPauses;
use cluster_control::{gap_records, tso_pauses};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use pd_client::{PdClient, Result, RpcClient};
use txn_types::{KeyRange, TimeStamp, hull};

/// Beyond this many records, stores merge them down to half as many.
const RECORDS_MAX: usize = 512;
/// They first merge within the prefixes that have this many.
const CROWD_RECORDS: usize = 64;
/// The store of a gap that is open for this long has probably crashed. If not, it records its own
/// end later.
const OPEN_TIME_MAX: Duration = Duration::from_secs(60);

/// A key and its value.
type Pair = (Vec<u8>, Vec<u8>);

/// Keeps the records of gaps durably, for all stores of a cluster.
pub trait GapStore: Send + Sync {
    /// Sets the value of a key.
    fn put(&self, key: Vec<u8>, value: Vec<u8>) -> BoxFuture<'_, Result<()>>;

    /// Returns the pairs of a bounded range.
    fn scan(&self, keys: KeyRange) -> BoxFuture<'_, Result<Vec<Pair>>>;

    /// Deletes a key, if it exists.
    fn delete(&self, key: Vec<u8>) -> BoxFuture<'_, Result<()>>;
}

impl GapStore for RpcClient {
    fn put(&self, key: Vec<u8>, value: Vec<u8>) -> BoxFuture<'_, Result<()>> {
        async move { self.meta_put(&key, value).await }.boxed()
    }

    fn scan(&self, keys: KeyRange) -> BoxFuture<'_, Result<Vec<Pair>>> {
        self.meta_scan(keys).boxed()
    }

    fn delete(&self, key: Vec<u8>) -> BoxFuture<'_, Result<()>> {
        async move { self.meta_delete(&key).await }.boxed()
    }
}

struct Record {
    key: Vec<u8>,
    gap: Gap,
}

pub(crate) struct GapLog {
    pub(crate) store: Arc<dyn GapStore>,
    pub(crate) pd: Arc<dyn PdClient>,
}

impl GapLog {
    pub(crate) async fn open(&self, gap: &Gap) -> Result<()> {
        self.store.put(gap.key(), gap.value()).await
    }

    /// Gives an open gap its end.
    pub(crate) async fn close(&self, open: &Gap) -> Result<Gap> {
        let ended = Gap {
            end: Some(self.pd.get_tso(1).await?),
            ..open.clone()
        };

        // After a failure the open record stays, and the next store that finds it tries again.
        if self.store.put(ended.key(), ended.value()).await.is_ok() {
            let _ = self.store.delete(open.key()).await;
        }
        Ok(ended)
    }

    /// Returns the gaps that are open, or have ended above `ts`.
    pub(crate) async fn after(&self, ts: TimeStamp) -> Result<Vec<Gap>> {
        let records = self.records_after(ts).await?;
        Ok(records.into_iter().map(|record| record.gap).collect())
    }

    async fn records_after(&self, ts: TimeStamp) -> Result<Vec<Record>> {
        let pairs = self.store.scan(gap_records::after(ts)).await?;

        let records = pairs.into_iter().filter_map(|(key, value)| {
            let gap = Gap::decode(&key, &value)?;
            Some(Record { key, gap })
        });
        Ok(records.collect())
    }

    /// Returns none if PD does not record them.
    pub(crate) async fn tso_pauses(&self) -> Result<TsoPauses> {
        let keys = KeyRange::with_prefix(tso_pauses::KEY);
        let pairs = self.store.scan(keys).await?;

        let pauses = pairs
            .first()
            .and_then(|(_, value)| TsoPauses::decode(value));
        Ok(pauses.unwrap_or_default())
    }

    /// Deletes the gaps below the GC safe point, from where no consumer can resume. Closes the
    /// abandoned ones, and merges the others if they are too many.
    pub(crate) async fn tidy(&self, safe_point: TimeStamp) -> Result<()> {
        let records = self.records_after(TimeStamp::zero()).await?;
        if records.is_empty() {
            return Ok(());
        }
        let now = self.pd.get_tso(1).await?;

        let mut kept = Vec::new();
        for record in records {
            let age_ms = now.physical().saturating_sub(record.gap.ts.physical());

            match record.gap.end {
                Some(end) if end < safe_point => self.store.delete(record.key).await?,
                Some(_) => kept.push(record),
                None if Duration::from_millis(age_ms) > OPEN_TIME_MAX => {
                    self.close(&record.gap).await?;
                }
                None => {}
            }
        }
        if kept.len() <= RECORDS_MAX {
            return Ok(());
        }

        for (number, group) in groups_of(kept, RECORDS_MAX / 2).into_iter().enumerate() {
            if group.len() > 1 {
                self.merge(group, &format!("{now}-{number}")).await?;
            }
        }
        Ok(())
    }

    async fn merge(&self, group: Vec<Record>, id: &str) -> Result<()> {
        let gaps = group.iter().map(|record| record.gap.clone());
        let merged = gaps.reduce(|left, right| Gap {
            ts: left.ts.max(right.ts),
            end: left.end.max(right.end),
            is_destruction: left.is_destruction || right.is_destruction,
            range: hull(left.range, right.range),
        });
        let merged = merged.expect("a group has records");

        self.store
            .put(merged.merged_key(id), merged.value())
            .await?;

        let deletions = group
            .into_iter()
            .map(|record| self.store.delete(record.key));
        let results = futures::future::join_all(Vec::from_iter(deletions)).await;
        results.into_iter().collect()
    }
}

/// Returns the length of the prefix that all keys of two ranges share, and those between them.
fn closeness(left: &KeyRange, right: &KeyRange) -> usize {
    if left == right {
        return usize::MAX;
    }

    let KeyRange { start, end } = hull(left.clone(), right.clone());
    let bytes = start.iter().zip(&end);
    bytes.take_while(|(first, last)| first == last).count()
}

/// Joins the closest neighbours until `count` groups are left. A tenant's keys share a prefix, so a
/// flood of its gaps merges within its own keys.
fn groups_of(mut records: Vec<Record>, count: usize) -> Vec<Vec<Record>> {
    records.sort_by(|left, right| left.gap.range.start.cmp(&right.gap.range.start));

    let pairs = records.windows(2);
    let to_next =
        Vec::from_iter(pairs.map(|pair| closeness(&pair[0].gap.range, &pair[1].gap.range)));

    // Two tenants with one gap each may share a longer prefix than the gaps of a flood. So a pair
    // ranks by the longest prefix that it shares with a crowd.
    let mut to_crowd = vec![0; to_next.len()];
    for (first, crowd) in to_next.windows(CROWD_RECORDS).enumerate() {
        let shared = crowd.iter().copied().min().unwrap_or(0);

        for longest in &mut to_crowd[first..first + CROWD_RECORDS] {
            *longest = shared.max(*longest);
        }
    }

    let mut indexes = Vec::from_iter(1..records.len());
    indexes.sort_by_key(|index| Reverse((to_crowd[index - 1], to_next[index - 1])));
    indexes.truncate(records.len().saturating_sub(count));
    let joins_previous = BTreeSet::from_iter(indexes);

    let mut groups: Vec<Vec<Record>> = Vec::new();
    for (index, record) in records.into_iter().enumerate() {
        match groups.last_mut() {
            Some(group) if joins_previous.contains(&index) => group.push(record),
            _ => groups.push(vec![record]),
        }
    }
    groups
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flood_of_one_tenant_merges_within_its_prefix() {
        let record_of = |prefix: String| Record {
            gap: Gap {
                range: KeyRange::with_prefix(prefix.as_bytes()).encoded(),
                ts: 1.into(),
                end: Some(2.into()),
                is_destruction: false,
            },
            key: prefix.into_bytes(),
        };

        let flood = (0..1000).map(|number| format!("b/{number}/"));
        let prefixes = flood.chain(["a/", "tenant/a/", "tenant/c/"].map(str::to_owned));

        let groups = groups_of(prefixes.map(record_of).collect(), 4);
        assert_eq!(Vec::from_iter(groups.iter().map(Vec::len)), [1, 1000, 1, 1]);
    }
}
