//! The key space as placement rules and region labels divide it: the policy of each range, and the
//! keys at which regions must end.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use cluster_control::extension::LeaderPreferences;
use pd_core::regions::before_end;
use pd_etcd::EtcdState;
use placement::{Policy, Store};

use super::bundle::is_encoded;
use super::set::{self, RuleRange, RuleSet};
use crate::error::Result;
use crate::state::documents::PrefixVersion;
use crate::state::region_labels::{self, LabeledRange};
use crate::state::settings;

/// Changes whenever a document that a layout is made from does.
#[derive(Default, PartialEq)]
struct SourceVersion {
    rules: PrefixVersion,
    labels: PrefixVersion,
    settings_revision: i64,
}

impl SourceVersion {
    fn of(etcd: &EtcdState, cluster_id: u64) -> Result<SourceVersion> {
        let settings = etcd.get(&settings::document_key(cluster_id));
        Ok(SourceVersion {
            rules: PrefixVersion::of(etcd, &set::prefix(cluster_id))?,
            labels: PrefixVersion::of(etcd, &region_labels::prefix(cluster_id))?,
            settings_revision: settings.map_or(0, |entry| entry.get_mod_revision()),
        })
    }
}

/// The policy from `start` up to the start of the next range.
struct PolicyRange {
    start: Vec<u8>,
    /// `None` if only the replication settings apply.
    policy: Option<Arc<Policy>>,
}

impl PolicyRange {
    /// Returns the range that begins at `start`. `denied` has the ranges with `schedule=deny`.
    fn new(start: &[u8], rule_ranges: &[RuleRange<'_>], denied: &[&LabeledRange]) -> PolicyRange {
        // The first rule range starts at the empty key, so one of them contains `start`.
        let next = rule_ranges.partition_point(|range| range.start.as_slice() <= start);
        let rules = &rule_ranges[next - 1].rules;

        let mut policy = Policy::default();
        if !matches!(rules[..], [only] if only.is_plain_default()) {
            policy.rules = rules
                .iter()
                .filter_map(|rule| rule.to_rule().ok())
                .collect();
        }
        policy.denies_scheduling = denied
            .iter()
            .any(|range| range.start.as_slice() <= start && before_end(start, &range.end));

        PolicyRange {
            start: start.to_vec(),
            policy: (policy != Policy::default()).then(|| Arc::new(policy)),
        }
    }
}

#[derive(Default)]
pub(crate) struct Layout {
    /// In key order. Before the first range, there is no policy.
    ranges: Vec<PolicyRange>,
    boundaries: BTreeSet<Vec<u8>>,
    pub(crate) labels: Vec<LabeledRange>,
    has_rules: bool,
    /// The etcd revision at which `source` was last compared.
    revision: i64,
    source: SourceVersion,
    /// When the first label expires, in nanoseconds since the Unix epoch.
    expires_at: Option<i128>,
}

impl Layout {
    /// Returns the current layout, unless this one still is.
    pub(crate) fn newer(
        &mut self,
        etcd: &EtcdState,
        cluster_id: u64,
        unix_nanos: i64,
    ) -> Result<Option<Layout>> {
        let has_expired = self.expires_at.is_some_and(|end| end < unix_nanos.into());
        let is_same =
            self.revision == etcd.revision() || self.source == SourceVersion::of(etcd, cluster_id)?;
        if is_same && !has_expired {
            self.revision = etcd.revision();
            return Ok(None);
        }

        let rules = if set::are_enabled(etcd, cluster_id)? {
            RuleSet::load(etcd, cluster_id)?
        } else {
            RuleSet::default()
        };
        let labels = region_labels::ranges(etcd, cluster_id, unix_nanos)?;

        Ok(Some(Layout {
            revision: etcd.revision(),
            source: SourceVersion::of(etcd, cluster_id)?,
            ..Layout::new(&rules, labels, set::allows_raw_keys(etcd, cluster_id)?)
        }))
    }

    fn new(rules: &RuleSet, labels: Vec<LabeledRange>, allows_raw_keys: bool) -> Layout {
        let rule_ranges = rules.ranges();
        let rule_keys = rule_ranges.iter().map(|range| &range.start);
        let label_keys = labels.iter().flat_map(|range| [&range.start, &range.end]);

        let denied: Vec<_> = labels
            .iter()
            .filter(|range| range.denies_scheduling)
            .collect();
        let starts: BTreeSet<_> = rule_keys.clone().chain(label_keys.clone()).collect();
        let ranges: Vec<_> = starts
            .into_iter()
            .map(|start| PolicyRange::new(start, &rule_ranges, &denied))
            .collect();

        // Labels accept any key, but transactional clients cannot decode such a boundary.
        let label_keys = label_keys.filter(|key| allows_raw_keys || is_encoded(key));
        let boundaries = rule_keys.chain(label_keys).filter(|key| !key.is_empty());

        let mut policies = ranges.iter().filter_map(|range| range.policy.as_ref());
        Layout {
            has_rules: policies.any(|policy| !policy.rules.is_empty()),
            boundaries: boundaries.cloned().collect(),
            expires_at: labels.iter().filter_map(|range| range.expires_at).min(),
            ranges,
            labels,
            ..Layout::default()
        }
    }

    /// Returns whether some range has other rules than the replication settings.
    pub(crate) fn has_rules(&self) -> bool {
        self.has_rules
    }

    /// Returns which of `stores` should win the elections in each range.
    pub(crate) fn leader_preferences(&self, stores: &BTreeMap<u64, Store>) -> LeaderPreferences {
        let mut preferences = LeaderPreferences::default();
        for PolicyRange { start, policy } in &self.ranges {
            let order = policy
                .as_ref()
                .map(|policy| policy.leader_order(stores.values()));
            preferences.push(start, order.unwrap_or_default());
        }
        preferences
    }

    pub(crate) fn is_boundary(&self, key: &[u8]) -> bool {
        self.boundaries.contains(key)
    }

    /// Returns the keys at which a region with this range must be split.
    pub(crate) fn boundaries_within<'a>(
        &'a self,
        start: &[u8],
        end: &'a [u8],
    ) -> impl Iterator<Item = &'a Vec<u8>> + use<'a> {
        let after = self
            .boundaries
            .range::<[u8], _>((Bound::Excluded(start), Bound::Unbounded));
        after.take_while(move |key| before_end(key, end))
    }

    /// Returns the position of the first range that starts after `key`.
    fn next_range(&self, key: &[u8]) -> usize {
        self.ranges
            .partition_point(|range| range.start.as_slice() <= key)
    }

    fn policy_at(&self, key: &[u8]) -> Option<&Arc<Policy>> {
        let containing = self.ranges[..self.next_range(key)].last()?;
        containing.policy.as_ref()
    }

    /// Returns the policy of a region with this range.
    pub(crate) fn policy(&self, start: &[u8], end: &[u8]) -> Option<Arc<Policy>> {
        let first = self.policy_at(start);
        let mut others = self.ranges[self.next_range(start)..]
            .iter()
            .take_while(|range| before_end(&range.start, end))
            .map(|range| range.policy.as_ref())
            .filter(|policy| *policy != first)
            .peekable();
        if others.peek().is_none() {
            return first.cloned();
        }

        // Until it is split, the region follows the rules of its first key, and every denial.
        let mut policy = first.map(|first| Policy::clone(first)).unwrap_or_default();
        for other in others {
            policy.denies_scheduling |= other.is_some_and(|other| other.denies_scheduling);
            policy.spans_rules |= policy.rules != other.map_or(&[][..], |other| &other.rules);
        }
        Some(Arc::new(policy))
    }

    /// Returns key ranges that overlap every region whose policy or split keys differ in `other`.
    pub(crate) fn differences(&self, other: &Layout) -> Vec<[Vec<u8>; 2]> {
        let ranges = self.ranges.iter().chain(&other.ranges);
        let starts: BTreeSet<&[u8]> = ranges.map(|range| range.start.as_slice()).collect();

        let mut differences = Vec::new();
        let mut starts = starts.into_iter().peekable();
        while let Some(start) = starts.next() {
            if self.policy_at(start) != other.policy_at(start) {
                let end = starts.peek().copied().unwrap_or_default();
                differences.push([start.to_vec(), end.to_vec()]);
            } else if self.is_boundary(start) != other.is_boundary(start) {
                // Only the region that contains this key is affected.
                let next_key = [start, &[0]].concat();
                differences.push([start.to_vec(), next_key]);
            }
        }
        differences
    }
}
