//! Reads: ranges at a revision, their filters and sort orders, and comparisons.
//!
//! A page in key order visits only its own keys. Its count, and most comparisons of a range, come
//! from the blocks of [`LiveKeys`](super::live_keys::LiveKeys).

use std::cell::Cell;
use std::cmp::Ordering;

use kvproto_messages::etcdserverpb::{
    Compare, Compare_CompareResult, Compare_CompareTarget, Compare_oneof_target_union,
    RangeRequest, RangeRequest_SortOrder, RangeRequest_SortTarget, RangeResponse,
};

use super::key_range::KeyRange;
use super::live_keys::{Block, Summary};
use super::store::{EtcdState, Found, Version, write_bytes};
use super::{EtcdError, EtcdResult};

/// The number of keys that a transaction may scan, in addition to two passes over the whole store.
/// Writes wait while a transaction runs.
pub const SCANNED_KEYS_MAX: usize = 100_000;

/// Counts the keys that a request has visited.
#[derive(Debug, Default)]
pub(super) struct ScannedKeys(Cell<usize>);

impl ScannedKeys {
    fn add(&self, keys: usize) {
        self.0.set(self.0.get() + keys);
    }

    pub(super) fn total(&self) -> usize {
        self.0.get()
    }
}

impl EtcdState {
    /// Reads a range. Only the revision is set in the response header.
    pub fn range(&self, request: &RangeRequest) -> EtcdResult<RangeResponse> {
        self.range_within(request, usize::MAX)
    }

    /// Like [`EtcdState::range`], but a response above `bytes_max` is too large as well.
    pub fn range_within(
        &self,
        request: &RangeRequest,
        bytes_max: usize,
    ) -> EtcdResult<RangeResponse> {
        let bytes_max = bytes_max.min(self.limits.response_bytes_max);

        self.read_range(request, bytes_max, &ScannedKeys::default())
    }

    pub(super) fn read_range(
        &self,
        request: &RangeRequest,
        bytes_max: usize,
        scanned: &ScannedKeys,
    ) -> EtcdResult<RangeResponse> {
        let revision = self.check_range(request)?;
        let range = KeyRange::new(request.get_key(), request.get_range_end());

        let count = self.count(&range, revision, scanned);
        let found = self.find(&range, revision, scanned);

        let mut response = range_response(request, found, count, bytes_max)?;
        response.mut_header().set_revision(self.revision);
        Ok(response)
    }

    /// Rejects a transaction that has scanned more keys than it may.
    pub(super) fn check_scanned(&self, scanned: &ScannedKeys) -> EtcdResult<()> {
        let keys_max = 2 * self.keys.len() + SCANNED_KEYS_MAX;

        if scanned.total() > keys_max {
            return Err(EtcdError::TooManyKeysScanned { keys_max });
        }
        Ok(())
    }

    /// The revision to read at.
    fn check_range(&self, request: &RangeRequest) -> EtcdResult<i64> {
        if request.get_key().is_empty() {
            return Err(EtcdError::EmptyKey);
        }
        match request.get_revision() {
            revision if revision <= 0 => Ok(self.revision),
            revision if revision > self.revision => Err(EtcdError::FutureRevision),
            revision if revision < self.compacted => Err(EtcdError::Compacted {
                compact_revision: self.compacted,
            }),
            revision => Ok(revision),
        }
    }

    /// Returns the keys that exist in the range at a revision, in key order.
    pub(super) fn find<'a, 'b>(
        &'a self,
        range: &KeyRange,
        revision: i64,
        scanned: &'b ScannedKeys,
    ) -> impl DoubleEndedIterator<Item = Found<'a>> + use<'a, 'b> {
        let stored = range
            .bounds()
            .map(|bounds| self.keys.range::<[u8], _>(bounds))
            .unwrap_or_default();

        stored.filter_map(move |(key, versions)| {
            scanned.add(1);
            Found::of_version(key, version_at(versions, revision)?)
        })
    }

    /// Returns the number of keys that exist in the range at a revision.
    fn count(&self, range: &KeyRange, revision: i64, scanned: &ScannedKeys) -> usize {
        let current_count = self.live_keys.count(range);
        let later_entries = self.log_from(revision + 1);

        // A small range is scanned faster than a long history.
        if current_count < later_entries.len() {
            return self.find(range, revision, scanned).count();
        }

        // Undo the later writes. A client that pages at a fixed revision pays only for these.
        scanned.add(later_entries.len());
        let mut created = 0;
        let mut deleted = 0;

        for entry in later_entries {
            for key in entry.keys_in(range) {
                scanned.add(1);

                let existed = self.exists_at(key, entry.revision - 1);
                let exists = self.exists_at(key, entry.revision);
                created += usize::from(exists && !existed);
                deleted += usize::from(existed && !exists);
            }
        }
        current_count + deleted - created
    }

    fn exists_at(&self, key: &[u8], revision: i64) -> bool {
        let versions = self.keys.get(key);
        let version = versions.and_then(|versions| version_at(versions, revision));

        version.is_some_and(|version| version.value.is_some())
    }

    /// Whether a comparison holds now. A range holds when all its keys do.
    pub(super) fn holds(&self, compare: &Compare, scanned: &ScannedKeys) -> bool {
        let range = KeyRange::new(compare.get_key(), compare.get_range_end());

        if self.live_keys.count(&range) == 0 {
            // A missing key has no value to compare, and all its numbers are 0.
            let absent = Found {
                key: compare.get_key(),
                create_revision: 0,
                mod_revision: 0,
                count: 0,
                lease: 0,
                value: &[],
            };
            return compare.get_target() != Compare_CompareTarget::VALUE
                && compare_one(compare, &absent);
        }

        self.live_keys.blocks_in(&range).iter().all(|block| {
            let keys = range.select(&block.keys);

            // A summary is worth computing only for a comparison of the whole block.
            if keys.len() == block.keys.len() && proves(self.summary(block), compare) {
                return true;
            }

            scanned.add(keys.len());
            keys.iter()
                .filter_map(|key| self.found(key))
                .all(|found| compare_one(compare, &found))
        })
    }

    fn summary<'a>(&self, block: &'a Block) -> &'a Summary {
        let pairs = block.keys.iter().filter_map(|key| self.found(key));

        block.summary.get_or_init(|| Summary::of(pairs))
    }
}

/// Returns the last version that is not newer than `revision`.
fn version_at(versions: &[Version], revision: i64) -> Option<&Version> {
    let until = versions.partition_point(|version| version.position.revision <= revision);

    versions.get(until.checked_sub(1)?)
}

/// Returns whether the summary of a block shows that the comparison holds for all its keys.
fn proves(summary: &Summary, compare: &Compare) -> bool {
    let extremes = match compare.get_target() {
        Compare_CompareTarget::VALUE => return false,
        Compare_CompareTarget::VERSION => summary.version,
        Compare_CompareTarget::CREATE => summary.create_revision,
        Compare_CompareTarget::MOD => summary.mod_revision,
        Compare_CompareTarget::LEASE => summary.lease,
    };
    let wanted = wanted_number(compare);

    match compare.get_result() {
        Compare_CompareResult::EQUAL => extremes.min == wanted && extremes.max == wanted,
        Compare_CompareResult::NOT_EQUAL => wanted < extremes.min || wanted > extremes.max,
        Compare_CompareResult::GREATER => extremes.min > wanted,
        Compare_CompareResult::LESS => extremes.max < wanted,
    }
}

/// Returns the number to compare with. One that is not given, or given for another target, is 0.
fn wanted_number(compare: &Compare) -> i64 {
    use Compare_oneof_target_union as Wanted;

    match (compare.get_target(), &compare.target_union) {
        (Compare_CompareTarget::VERSION, Some(Wanted::version(number)))
        | (Compare_CompareTarget::CREATE, Some(Wanted::create_revision(number)))
        | (Compare_CompareTarget::MOD, Some(Wanted::mod_revision(number)))
        | (Compare_CompareTarget::LEASE, Some(Wanted::lease(number))) => *number,
        _ => 0,
    }
}

fn compare_one(compare: &Compare, found: &Found<'_>) -> bool {
    let wanted = wanted_number(compare);
    let ordering = match compare.get_target() {
        Compare_CompareTarget::VALUE => found.value.cmp(compare.get_value()),
        Compare_CompareTarget::VERSION => found.count.cmp(&wanted),
        Compare_CompareTarget::CREATE => found.create_revision.cmp(&wanted),
        Compare_CompareTarget::MOD => found.mod_revision.cmp(&wanted),
        Compare_CompareTarget::LEASE => found.lease.cmp(&wanted),
    };

    match compare.get_result() {
        Compare_CompareResult::EQUAL => ordering.is_eq(),
        Compare_CompareResult::NOT_EQUAL => ordering.is_ne(),
        Compare_CompareResult::GREATER => ordering.is_gt(),
        Compare_CompareResult::LESS => ordering.is_lt(),
    }
}

/// Filters, sorts and truncates the keys of a range, which come in key order. As in etcd, `count`
/// covers the whole range, before filters and limit. The caller sets the header.
pub(super) fn range_response<'a>(
    request: &RangeRequest,
    found: impl DoubleEndedIterator<Item = Found<'a>>,
    count: usize,
    bytes_max: usize,
) -> EtcdResult<RangeResponse> {
    let mut response = RangeResponse::default();
    response.set_count(i64::try_from(count).unwrap_or(i64::MAX));
    if request.get_count_only() {
        return Ok(response);
    }

    let limit = match usize::try_from(request.get_limit()) {
        Ok(0) | Err(_) => usize::MAX,
        Ok(limit) => limit,
    };
    let matching = found.filter(|found| passes_filters(request, found));

    // One key beyond the limit shows whether there are more. The scan also ends where even empty
    // keys would make the response too large.
    let fitting_keys_max = bytes_max / write_bytes(0, 0);
    let mut page = first_in_order(request, matching, limit.min(fitting_keys_max) + 1);
    response.set_more(page.len() > limit);
    page.truncate(limit);

    if request.get_keys_only() {
        for found in &mut page {
            found.value = &[];
        }
    }

    check_size(page.iter(), bytes_max)?;
    response.set_kvs(page.into_iter().map(Found::to_message).collect());
    Ok(response)
}

/// Rejects an oversized response before it is built.
pub(super) fn check_size<'a>(
    found: impl Iterator<Item = &'a Found<'a>>,
    bytes_max: usize,
) -> EtcdResult<usize> {
    let bytes = found
        .map(|found| write_bytes(found.key.len(), found.value.len()))
        .sum();
    if bytes > bytes_max {
        return Err(EtcdError::ResponseTooLarge);
    }
    Ok(bytes)
}

fn passes_filters(request: &RangeRequest, found: &Found<'_>) -> bool {
    let within = |number: i64, min: i64, max: i64| {
        (min == 0 || number >= min) && (max == 0 || number <= max)
    };

    within(
        found.mod_revision,
        request.get_min_mod_revision(),
        request.get_max_mod_revision(),
    ) && within(
        found.create_revision,
        request.get_min_create_revision(),
        request.get_max_create_revision(),
    )
}

/// Returns the first `length` keys in the sort order of the request.
fn first_in_order<'a>(
    request: &RangeRequest,
    found: impl DoubleEndedIterator<Item = Found<'a>>,
    length: usize,
) -> Vec<Found<'a>> {
    let is_descending = request.get_sort_order() == RangeRequest_SortOrder::DESCEND;

    let compare: fn(&Found<'_>, &Found<'_>) -> Ordering = match request.get_sort_target() {
        // The keys come in this order, so the rest of the range is never visited.
        RangeRequest_SortTarget::KEY if is_descending => return found.rev().take(length).collect(),
        RangeRequest_SortTarget::KEY => return found.take(length).collect(),
        RangeRequest_SortTarget::VERSION => |left, right| left.count.cmp(&right.count),
        RangeRequest_SortTarget::CREATE => {
            |left, right| left.create_revision.cmp(&right.create_revision)
        }
        RangeRequest_SortTarget::MOD => |left, right| left.mod_revision.cmp(&right.mod_revision),
        RangeRequest_SortTarget::VALUE => |left, right| left.value.cmp(right.value),
    };

    let mut sorted: Vec<Found<'a>> = found.collect();
    sorted.sort_by(compare);
    if is_descending {
        sorted.reverse();
    }

    sorted.truncate(length);
    sorted
}
