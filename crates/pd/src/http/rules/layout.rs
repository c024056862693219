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
use super::set::{self, RuleSet};
use crate::Result;
use crate::http::region_labels::{self, LabeledRange};
use crate::http::{documents, settings};

/// Changes whenever a document that a layout is made from does.
type Stamp = [(usize, i64); 3];

#[derive(Default)]
pub(crate) struct Layout {
    /// Each policy with its first key, in key order. Before the first, there is no policy.
    pieces: Vec<(Vec<u8>, Option<Arc<Policy>>)>,
    boundaries: BTreeSet<Vec<u8>>,
    pub(crate) labels: Vec<LabeledRange>,
    has_rules: bool,
    /// The etcd revision at which `stamp` was last compared.
    revision: i64,
    stamp: Stamp,
    /// When the first label expires, in nanoseconds since the Unix epoch.
    expires_at: Option<i128>,
}

fn stamp(etcd: &EtcdState, cluster_id: u64) -> Result<Stamp> {
    let config = etcd.get(&settings::document_key(cluster_id));
    Ok([
        documents::stamp(etcd, &set::topic(cluster_id))?,
        documents::stamp(etcd, &region_labels::topic(cluster_id))?,
        (0, config.map_or(0, |it| it.get_mod_revision())),
    ])
}

impl Layout {
    /// Returns the current layout, unless this one still is.
    pub(crate) fn newer(
        &mut self,
        etcd: &EtcdState,
        cluster_id: u64,
        unix_nanos: i64,
    ) -> Result<Option<Layout>> {
        let has_expired = self.expires_at.is_some_and(|at| at < unix_nanos.into());
        let is_same = self.revision == etcd.revision() || self.stamp == stamp(etcd, cluster_id)?;
        if is_same && !has_expired {
            self.revision = etcd.revision();
            return Ok(None);
        }
        let rules = match set::are_enabled(etcd, cluster_id) {
            true => RuleSet::load(etcd, cluster_id)?,
            false => RuleSet::default(),
        };
        let labels = region_labels::ranges(etcd, cluster_id, unix_nanos)?;
        Ok(Some(Layout {
            revision: etcd.revision(),
            stamp: stamp(etcd, cluster_id)?,
            ..Layout::new(&rules, labels, set::allows_raw_keys(etcd, cluster_id))
        }))
    }

    fn new(rules: &RuleSet, labels: Vec<LabeledRange>, allows_raw_keys: bool) -> Layout {
        let ruled = rules.pieces();
        let label_keys = labels.iter().flat_map(|it| [&it.start, &it.end]);
        let keys = ruled.iter().map(|(key, _)| key).chain(label_keys.clone());
        let denied: Vec<_> = labels.iter().filter(|it| it.denies_scheduling).collect();
        let pieces = keys.collect::<BTreeSet<_>>().into_iter().map(|key| {
            let (_, rules) = &ruled[ruled.partition_point(|(start, _)| start <= key) - 1];
            let mut policy = Policy::default();
            if !matches!(rules[..], [only] if only.is_plain_default()) {
                policy.rules = rules.iter().filter_map(|it| it.to_rule().ok()).collect();
            }
            let covers = |it: &&LabeledRange| it.start <= *key && before_end(key, &it.end);
            policy.denies_scheduling = denied.iter().any(covers);
            (
                key.clone(),
                (policy != Policy::default()).then(|| Arc::new(policy)),
            )
        });
        let pieces: Vec<_> = pieces.collect();
        // Labels accept any key, but transactional clients cannot decode such a boundary.
        let label_keys = label_keys.filter(|key| allows_raw_keys || is_encoded(key));
        let boundaries = ruled.iter().map(|(key, _)| key).chain(label_keys);
        let mut policies = pieces.iter().filter_map(|(_, policy)| policy.as_ref());
        Layout {
            has_rules: policies.any(|it| !it.rules.is_empty()),
            boundaries: boundaries.filter(|it| !it.is_empty()).cloned().collect(),
            expires_at: labels.iter().filter_map(|it| it.expires_at).min(),
            pieces,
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
        for (start, policy) in &self.pieces {
            let order = policy.as_ref().map(|it| it.leader_order(stores.values()));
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

    fn policy_at(&self, key: &[u8]) -> Option<&Arc<Policy>> {
        let after = self.pieces.partition_point(|(start, _)| **start <= *key);
        self.pieces[..after].last()?.1.as_ref()
    }

    /// Returns the policy of a region with this range.
    pub(crate) fn policy(&self, start: &[u8], end: &[u8]) -> Option<Arc<Policy>> {
        let first = self.policy_at(start);
        let after = self.pieces.partition_point(|(key, _)| **key <= *start);
        let later = self.pieces[after..].iter();
        let later = later.take_while(|(key, _)| before_end(key, end));
        let mut others = later
            .map(|(_, it)| it.as_ref())
            .filter(|it| *it != first)
            .peekable();
        if others.peek().is_none() {
            return first.cloned();
        }
        let mut policy = first.map(|it| Policy::clone(it)).unwrap_or_default();
        for other in others {
            policy.denies_scheduling |= other.is_some_and(|it| it.denies_scheduling);
            policy.spans_rules |= policy.rules != other.map_or(&[][..], |it| &it.rules);
        }
        Some(Arc::new(policy))
    }

    /// Returns key ranges that overlap every region whose policy or split keys differ in `other`.
    pub(crate) fn differences(&self, other: &Layout) -> Vec<[Vec<u8>; 2]> {
        let starts = self.pieces.iter().chain(&other.pieces).map(|(key, _)| key);
        let starts: Vec<&Vec<u8>> = starts.collect::<BTreeSet<_>>().into_iter().collect();
        let ranges = starts.iter().enumerate().filter_map(|(at, start)| {
            let end = if self.policy_at(start) != other.policy_at(start) {
                starts.get(at + 1).map(|it| it.to_vec()).unwrap_or_default()
            } else if self.is_boundary(start) != other.is_boundary(start) {
                [start, &[0][..]].concat()
            } else {
                return None;
            };
            Some([start.to_vec(), end])
        });
        ranges.collect()
    }
}
