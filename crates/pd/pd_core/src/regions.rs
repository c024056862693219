//! The region tree: regions as their leaders last reported them, without overlaps. No IO.
//!
//! Heartbeats arrive late, duplicated and out of order. A region's metadata (range, peers) is
//! ordered by its epoch: `version` grows with splits and merges, `conf_ver` with conf changes. A
//! heartbeat is accepted if no overlapping region has a larger version and, for the same region,
//! neither term nor epoch is stale. An accepted heartbeat removes every other region that it
//! overlaps: those are older versions of the same keys. The tree may have holes meanwhile; later
//! heartbeats fill them.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::collections::{BTreeSet, HashMap, VecDeque};
use std::ops::Bound;
use std::sync::Arc;

use kvproto::metapb::{Peer, PeerRole, Region};
use kvproto::pdpb::{PeerStats, RegionHeartbeatRequest};
use pd_etcd::{Error, Result};

/// Bytes of a key in an error.
const SHOWN_BYTES: usize = 64;
/// The journal holds this many changes, or half as many as there are regions if that is more. A
/// reader that misses more reads all regions, which then costs little per change.
const JOURNAL_MIN: usize = 1024;

/// A region and the contents of its last heartbeat.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RegionInfo {
    /// The id, range, epoch and peers. Only this part is persisted.
    pub region: Region,
    /// The reported leader; `None` after a restart, until the first heartbeat.
    pub leader: Option<Peer>,
    /// The leader's term; 0 if it was not reported.
    pub term: u64,
    /// Peers that the leader cannot reach.
    pub down_peers: Vec<PeerStats>,
    /// Peers that are catching up.
    pub pending_peers: Vec<Peer>,
    /// The approximate size in bytes; 0 until it is reported.
    pub approximate_size: u64,
    /// The approximate number of keys.
    pub approximate_keys: u64,
    /// The traffic of the last heartbeat interval.
    pub flow: Flow,
}

/// The traffic of one reporting interval.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Flow {
    /// Bytes written.
    pub bytes_written: u64,
    /// Bytes read.
    pub bytes_read: u64,
    /// Keys written.
    pub keys_written: u64,
    /// Keys read.
    pub keys_read: u64,
}

impl RegionInfo {
    /// Creates a region of which only the metadata is known.
    pub fn new(region: Region) -> RegionInfo {
        RegionInfo {
            region,
            ..RegionInfo::default()
        }
    }

    /// Creates a region from its heartbeat.
    pub(crate) fn from_heartbeat(mut heartbeat: RegionHeartbeatRequest) -> RegionInfo {
        RegionInfo {
            leader: heartbeat.has_leader().then(|| heartbeat.take_leader()),
            term: heartbeat.get_term(),
            down_peers: heartbeat.take_down_peers().into_vec(),
            pending_peers: heartbeat.take_pending_peers().into_vec(),
            approximate_size: heartbeat.get_approximate_size(),
            approximate_keys: heartbeat.get_approximate_keys(),
            flow: Flow {
                bytes_written: heartbeat.get_bytes_written(),
                bytes_read: heartbeat.get_bytes_read(),
                keys_written: heartbeat.get_keys_written(),
                keys_read: heartbeat.get_keys_read(),
            },
            region: heartbeat.take_region(),
        }
    }

    /// Returns the leader to report to clients. Before the first heartbeat it is known only for a
    /// region with a single voter.
    pub fn known_leader(&self) -> Option<&Peer> {
        self.leader
            .as_ref()
            .or_else(|| match self.region.get_peers() {
                [only] if only.get_role() == PeerRole::Voter => Some(only),
                _ => None,
            })
    }

    /// Whether it has the same members, in the same state, and the same leader.
    fn is_placed_like(&self, other: &RegionInfo) -> bool {
        let down = |of: &RegionInfo| -> Vec<u64> {
            let down = of.down_peers.iter();
            down.map(|stats| stats.get_peer().get_id()).collect()
        };
        self.region.get_region_epoch() == other.region.get_region_epoch()
            && self.leader == other.leader
            && self.pending_peers == other.pending_peers
            && down(self) == down(other)
    }

    fn version(&self) -> u64 {
        self.region.get_region_epoch().get_version()
    }

    fn conf_ver(&self) -> u64 {
        self.region.get_region_epoch().get_conf_ver()
    }
}

/// The effect of accepting a region heartbeat.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Acceptance {
    /// Whether the region's metadata changed and must be persisted.
    pub persist: bool,
    /// The ids of the other regions that it replaces.
    pub replaced: Vec<u64>,
}

/// Whether a range scan tolerates holes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Coverage {
    /// Keys without a known region are skipped.
    Any,
    /// Every key of the ranges must be in a returned region, unless the limit truncates the result.
    Whole,
}

/// The reason that a heartbeat is rejected as stale, as a message for the store.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Stale(pub String);

/// A region that is ordered by its start key, so that the index needs no copy of that key.
#[derive(Debug)]
struct ByStart(Arc<RegionInfo>);

impl Borrow<[u8]> for ByStart {
    fn borrow(&self) -> &[u8] {
        self.0.region.get_start_key()
    }
}

impl Ord for ByStart {
    fn cmp(&self, other: &Self) -> Ordering {
        <[u8]>::cmp(self.borrow(), other.borrow())
    }
}

impl PartialOrd for ByStart {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for ByStart {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for ByStart {}

/// All known regions, indexed by id and by start key.
#[derive(Debug, Default)]
pub struct RegionTree {
    by_id: HashMap<u64, Arc<RegionInfo>>,
    by_start: BTreeSet<ByStart>,
    /// Counts the changes that affect the placement of replicas and leaders.
    moves: u64,
    /// The ids of the regions whose placement or size in MiB changed last, oldest first.
    journal: VecDeque<u64>,
    /// The number of changes that were dropped from the journal.
    journal_start: u64,
}

impl RegionTree {
    /// Returns the number of regions.
    pub fn len(&self) -> usize {
        self.by_id.len()
    }

    /// Returns whether there are no regions.
    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// Returns the region with this id.
    pub fn get(&self, region_id: u64) -> Option<&RegionInfo> {
        self.by_id.get(&region_id).map(Arc::as_ref)
    }

    /// Returns the region that contains `key`.
    pub fn find(&self, key: &[u8]) -> Option<&RegionInfo> {
        let info = self.last_up_to(Bound::Included(key))?;
        before_end(key, info.region.get_end_key()).then_some(info)
    }

    /// Returns the left neighbor of the region that contains `key`.
    pub fn find_previous(&self, key: &[u8]) -> Option<&RegionInfo> {
        let start = self.find(key)?.region.get_start_key();
        let info = self.last_up_to(Bound::Excluded(start))?;
        (info.region.get_end_key() == start).then_some(info)
    }

    /// Returns the regions that overlap `[start, end)`, in key order. An empty `end` is unbounded.
    pub fn scan<'a>(
        &'a self,
        start: &'a [u8],
        end: &'a [u8],
    ) -> impl Iterator<Item = &'a RegionInfo> + 'a {
        let is_empty = !before_end(start, end);
        let first = self.find(start);
        // A region that begins at `start` exactly is `first` already.
        let rest = self
            .by_start
            .range::<[u8], _>((Bound::Excluded(start), Bound::Unbounded))
            .map(|entry| entry.0.as_ref());
        first
            .into_iter()
            .chain(rest)
            .take_while(move |info| !is_empty && before_end(info.region.get_start_key(), end))
    }

    /// Returns up to `limit` regions that overlap any of the ranges, each once. The ranges must be
    /// in key order and disjoint. An empty end is unbounded.
    pub fn scan_ranges<'a>(
        &'a self,
        ranges: impl Iterator<Item = (&'a [u8], &'a [u8])>,
        limit: usize,
        coverage: Coverage,
    ) -> Result<Vec<&'a RegionInfo>> {
        let ranges: Vec<(&[u8], &[u8])> = ranges.collect();
        check_ranges(&ranges)?;
        let mut found: Vec<&RegionInfo> = Vec::new();
        for (start, end) in ranges {
            // Up to here the range is covered; none is to the end of all keys.
            let mut covered = Some(start);
            for info in self.scan(start, end) {
                let region = &info.region;
                if coverage == Coverage::Whole && Some(region.get_start_key()) > covered {
                    return Err(hole(covered.unwrap_or_default(), region.get_start_key()));
                }
                covered = Some(region.get_end_key()).filter(|end| !end.is_empty());
                if found.last().map(|last| last.region.get_id()) != Some(region.get_id()) {
                    found.push(info);
                }
                if found.len() == limit {
                    return Ok(found);
                }
            }
            if let (Coverage::Whole, Some(covered)) = (coverage, covered)
                && before_end(covered, end)
            {
                return Err(hole(covered, end));
            }
        }
        Ok(found)
    }

    /// Checks a heartbeat against the known regions. The region's range must not be empty.
    pub(crate) fn check_update(&self, new: &RegionInfo) -> std::result::Result<Acceptance, Stale> {
        let region = &new.region;
        let mut replaced = Vec::new();
        for other in self.scan(region.get_start_key(), region.get_end_key()) {
            if other.version() > new.version() {
                return Err(Stale(format!(
                    "region is stale: region {} with epoch {:?} is behind region {} with epoch {:?}",
                    region.get_id(),
                    region.get_region_epoch(),
                    other.region.get_id(),
                    other.region.get_region_epoch()
                )));
            }
            if other.region.get_id() != region.get_id() {
                replaced.push(other.region.get_id());
            }
        }
        let Some(known) = self.get(region.get_id()) else {
            return Ok(Acceptance {
                persist: true,
                replaced,
            });
        };
        let behind_in_term = new.term > 0 && new.term < known.term;
        if behind_in_term || new.version() < known.version() || new.conf_ver() < known.conf_ver() {
            return Err(Stale(format!(
                "region is stale: region {} with term {} and epoch {:?} is behind term {} and epoch {:?}",
                region.get_id(),
                new.term,
                region.get_region_epoch(),
                known.term,
                known.region.get_region_epoch()
            )));
        }
        Ok(Acceptance {
            persist: new.version() > known.version()
                || new.conf_ver() > known.conf_ver()
                || region.get_peers().len() != known.region.get_peers().len()
                || !replaced.is_empty(),
            replaced,
        })
    }

    /// Returns the position after the last change of a region's placement or size.
    pub fn journal_end(&self) -> u64 {
        self.journal_start + self.journal.len() as u64
    }

    /// Returns the ids of the regions that changed or were removed since an earlier
    /// [`journal_end`](Self::journal_end), or `None` if too many did.
    pub fn changed_since(&self, position: u64) -> Option<impl Iterator<Item = u64>> {
        let skipped = usize::try_from(position.checked_sub(self.journal_start)?).ok()?;
        (skipped <= self.journal.len()).then(|| self.journal.range(skipped..).copied())
    }

    fn record_change(&mut self, region_id: u64) {
        if self.journal.len() >= JOURNAL_MIN.max(self.len() / 2) {
            self.journal.pop_front();
            self.journal_start += 1;
        }
        self.journal.push_back(region_id);
    }

    /// Inserts an accepted region. The regions that it replaces must have been removed.
    pub(crate) fn put(&mut self, mut info: RegionInfo) {
        let region_id = info.region.get_id();
        let known = self.by_id.get(&region_id);
        let has_moved = known.is_none_or(|known| !known.is_placed_like(&info));
        let mib = |info: &RegionInfo| info.approximate_size.div_ceil(1 << 20);
        let is_resized = known.is_some_and(|known| ![0, mib(known)].contains(&mib(&info)));
        self.moves += u64::from(has_moved);
        if let Some(known) = known {
            // 0 means that the leader has not counted yet.
            if info.approximate_size == 0 {
                info.approximate_size = known.approximate_size;
                info.approximate_keys = known.approximate_keys;
            }
            self.by_start.remove(known.region.get_start_key());
        }
        // The decoder leaves spare capacity in this list.
        let peers = info.region.get_peers().to_vec();
        info.region.set_peers(peers.into());
        let info = Arc::new(info);
        self.by_start.replace(ByStart(Arc::clone(&info)));
        self.by_id.insert(region_id, info);
        if has_moved || is_resized {
            self.record_change(region_id);
        }
    }

    /// Removes a region.
    pub(crate) fn remove(&mut self, region_id: u64) {
        self.moves += 1;
        self.record_change(region_id);
        if let Some(info) = self.by_id.remove(&region_id) {
            self.by_start.remove(info.region.get_start_key());
        }
    }

    /// Checks that both indexes agree and that no two regions overlap.
    pub fn check_invariants(&self) -> std::result::Result<(), String> {
        if self.by_id.len() != self.by_start.len() {
            return Err(format!(
                "{} ids, but {} start keys",
                self.by_id.len(),
                self.by_start.len()
            ));
        }
        let mut previous: Option<&Region> = None;
        for ByStart(info) in &self.by_start {
            let (id, start) = (info.region.get_id(), info.region.get_start_key());
            if !self.by_id.get(&id).is_some_and(|it| Arc::ptr_eq(it, info)) {
                return Err(format!("the indexes disagree about region {id}"));
            }
            if let Some(previous) = previous {
                let end = previous.get_end_key();
                if end.is_empty() || end > start {
                    return Err(format!("region {} overlaps region {id}", previous.get_id()));
                }
            }
            previous = Some(&info.region);
        }
        Ok(())
    }

    /// Returns the region with the largest start key within `end`.
    fn last_up_to(&self, end: Bound<&[u8]>) -> Option<&RegionInfo> {
        let mut entries = self.by_start.range::<[u8], _>((Bound::Unbounded, end));
        entries.next_back().map(|entry| entry.0.as_ref())
    }

    /// Returns a counter that changes with everything that affects placement, except region sizes.
    pub fn placement_changes(&self) -> u64 {
        self.moves
    }
}

fn check_ranges(ranges: &[(&[u8], &[u8])]) -> Result<()> {
    for (start, end) in ranges {
        if !before_end(start, end) {
            return Err(Error::Refused(format!(
                "invalid key range: it ends at \"{}\", not after its start",
                shown(end)
            )));
        }
    }
    for pair in ranges.windows(2) {
        let ((_, end), (start, _)) = (pair[0], pair[1]);
        if end.is_empty() || start < end {
            return Err(Error::Refused(
                "invalid key ranges: they overlap or are not in order".to_owned(),
            ));
        }
    }
    Ok(())
}

fn hole(from: &[u8], to: &[u8]) -> Error {
    Error::RangeNotCovered(format!(
        "no region is known between \"{}\" and \"{}\"",
        shown(from),
        shown(to)
    ))
}

/// Returns the start of a key, escaped for an error message.
fn shown(key: &[u8]) -> impl std::fmt::Display {
    key[..key.len().min(SHOWN_BYTES)].escape_ascii()
}

/// Returns whether `key` is before a region's end key, where empty is unbounded.
pub fn before_end(key: &[u8], end: &[u8]) -> bool {
    end.is_empty() || key < end
}

#[cfg(test)]
mod tests;
