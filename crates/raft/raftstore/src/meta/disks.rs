//! The disk usage of this store and of the others, which every Raft message carries.
//!
//! A leader sends no entries to a follower whose disk has only its reserve left, because
//! compactions need that. If the region has no quorum without such followers, they do get entries,
//! and the leader admits only the writes that their disks allow.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};

use kv::DiskStatus;
use kvproto_messages::disk_usage::DiskUsage;
use kvproto_messages::metapb::Region;
use parking_lot::RwLock;

use super::StoreMeta;
use crate::members;

#[derive(Default)]
pub(super) struct Disks {
    own: AtomicU8,
    /// The other stores that are low on space.
    low: RwLock<BTreeMap<u64, DiskStatus>>,
    /// Whether `low` has an entry, which saves the lock for each message and write.
    is_any_low: AtomicBool,
}

impl StoreMeta {
    /// Sets the status of this store's disk.
    pub fn set_disk_status(&self, status: DiskStatus) {
        let usage = match status {
            DiskStatus::Normal => DiskUsage::Normal,
            DiskStatus::AlmostFull => DiskUsage::AlmostFull,
            DiskStatus::Full | DiskStatus::Exhausted => DiskUsage::AlreadyFull,
        };
        self.disks.own.store(usage as u8, Ordering::Relaxed);
    }

    pub(crate) fn disk_usage(&self) -> DiskUsage {
        match self.disks.own.load(Ordering::Relaxed) {
            0 => DiskUsage::Normal,
            1 => DiskUsage::AlmostFull,
            _ => DiskUsage::AlreadyFull,
        }
    }

    /// Records the disk usage in a message from another store.
    pub(crate) fn record_disk_usage(&self, store_id: u64, usage: DiskUsage) {
        let status = match usage {
            DiskUsage::Normal => DiskStatus::Normal,
            DiskUsage::AlmostFull => DiskStatus::AlmostFull,
            DiskUsage::AlreadyFull => DiskStatus::Full,
        };
        if status == self.disk_status_of(store_id) {
            return;
        }
        let mut low = self.disks.low.write();
        match status {
            DiskStatus::Normal => low.remove(&store_id),
            _ => low.insert(store_id, status),
        };
        let is_any_low = &self.disks.is_any_low;
        is_any_low.store(!low.is_empty(), Ordering::Relaxed);
    }

    /// Returns the status that another store has reported last.
    pub(crate) fn disk_status_of(&self, store_id: u64) -> DiskStatus {
        if !self.disks.is_any_low.load(Ordering::Relaxed) {
            return DiskStatus::Normal;
        }
        let low = self.disks.low.read();
        low.get(&store_id).copied().unwrap_or_default()
    }

    /// Returns the id and the disk status of the fullest other store that a quorum of `region`
    /// needs, or `None` if a quorum has enough space. Stores that have gone silent do not count.
    pub fn fullest_needed_store(&self, region: &Region) -> Option<(u64, DiskStatus)> {
        if !self.disks.is_any_low.load(Ordering::Relaxed) {
            return None;
        }
        let liveness = self.liveness.get();
        let needed = members::voters(region).into_iter().filter_map(|voters| {
            let peers = voters.iter().filter_map(|id| members::by_id(region, *id));
            let stores = peers.map(|peer| peer.get_store_id());
            let live = stores.filter(|id| liveness.is_none_or(|it| !it.is_silent(*id)));
            let mut live: Vec<_> = live.map(|id| (self.disk_status_of(id), id)).collect();
            live.sort_unstable();
            live.get(voters.len() / 2).copied()
        });
        let (status, store_id) = needed.max()?;
        (status != DiskStatus::Normal).then_some((store_id, status))
    }
}
