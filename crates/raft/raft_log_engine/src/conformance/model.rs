//! A naive model of a log's contents, and how to read it from a log through every read method.

use std::collections::BTreeMap;

use kvproto_core::eraftpb::Entry;
use kvproto_core::raft_serverpb::RaftLocalState;

use crate::{LogBatch, LogChange, RaftLog};

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Region {
    pub(super) entries: BTreeMap<u64, Entry>,
    pub(super) state: Option<RaftLocalState>,
}

/// The contents by region id. No region is empty.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Model(pub(super) BTreeMap<u64, Region>);

impl Model {
    pub(super) fn apply(&mut self, batch: &LogBatch) {
        for (region_id, change) in batch.changes() {
            let region = self.0.entry(*region_id).or_default();
            match change {
                LogChange::Append(entries) => {
                    region.entries.split_off(&entries[0].index);
                    let entries = entries.iter().map(|entry| (entry.index, entry.clone()));
                    region.entries.extend(entries);
                }
                LogChange::State(state) => region.state = Some(state.clone()),
                LogChange::Compact(first) => region.entries = region.entries.split_off(first),
                LogChange::Remove => *region = Region::default(),
            }
            if *region == Region::default() {
                self.0.remove(region_id);
            }
        }
    }

    /// Reads the entire log, and checks that all read methods agree.
    pub(super) fn of(log: &impl RaftLog) -> Model {
        let region = |id| {
            let mut region = Region {
                entries: BTreeMap::new(),
                state: log.raft_state(id).unwrap(),
            };
            if let Some(indexes) = log.indexes(id) {
                let (first, last) = (*indexes.start(), *indexes.end());
                let all = log.entries(id, first..last + 1, u64::MAX).unwrap();
                for (index, entry) in indexes.zip(&all) {
                    assert_eq!(entry.index, index, "region {id}");
                    assert_eq!(log.entry(id, index).unwrap().as_ref(), Some(entry));
                }
                assert_eq!(all.len() as u64, last + 1 - first, "region {id}");
                assert_eq!(log.entry(id, last + 1).unwrap(), None);
                if first > 0 {
                    assert_eq!(log.entry(id, first - 1).unwrap(), None);
                }
                region.entries = all.into_iter().map(|entry| (entry.index, entry)).collect();
            }
            (id, region)
        };
        let regions = log.regions();
        assert!(regions.is_sorted(), "{regions:?}");
        Model(regions.into_iter().map(region).collect())
    }
}
