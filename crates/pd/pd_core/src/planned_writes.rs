//! Encodes the changes of one plan as batches that the metadata store is sure to accept. No IO.
//!
//! The writer applies a plan in memory before it writes it, so it cannot survive a rejected write.
//! The size of a plan is therefore checked here, before anything has changed.

use pd_etcd::meta_store::{CHANGE_BYTES_MAX, GROUP_BYTES_MAX, MetaBatch};
use pd_etcd::{Error, Result};

use crate::change::{Change, Durability};
use crate::state::PdState;

/// The writes of one plan.
pub(crate) struct PlannedWrites {
    /// The writes that are committed atomically, before the caller gets its result.
    pub(crate) batch: MetaBatch,
    /// The remaining writes of a large plan of [divisible](Change::is_divisible) changes, in order.
    pub(crate) overflow: Vec<MetaBatch>,
    pub(crate) durability: Durability,
}

impl PlannedWrites {
    /// Encodes changes that were planned on `state`. Fails if one of the batches would exceed
    /// [`CHANGE_BYTES_MAX`], or if the later expiry of a lease would.
    pub(crate) fn of(changes: &[Change], state: &PdState) -> Result<PlannedWrites> {
        let etcd_changes = changes.iter().filter_map(|change| match change {
            Change::Etcd(change) => Some(change),
            _ => None,
        });
        state.etcd().leases().check_attachments(etcd_changes)?;

        let mut batch = MetaBatch::default();
        let mut durability = Durability::Memory;
        for change in changes {
            change.encode(&mut batch)?;
            durability = durability.max(change.durability());
        }

        let mut overflow = Vec::new();
        if batch.bytes() > GROUP_BYTES_MAX && changes.iter().all(Change::is_divisible) {
            overflow = batch.split(GROUP_BYTES_MAX);
            batch = overflow.remove(0);
        }

        let sizes = overflow.iter().map(MetaBatch::bytes);
        let largest_bytes = sizes.fold(batch.bytes(), usize::max);
        if largest_bytes > CHANGE_BYTES_MAX {
            return Err(too_large(largest_bytes, durability));
        }

        Ok(PlannedWrites {
            batch,
            overflow,
            durability,
        })
    }
}

fn too_large(bytes: usize, durability: Durability) -> Error {
    let reason = format!(
        "request is too large: it changes {bytes} bytes of PD's metadata, and the limit is \
         {CHANGE_BYTES_MAX}: write or delete less at once"
    );

    match durability {
        Durability::Promised => Error::InvalidArgument(reason),
        // That error would end the stream on which a store reports all its other regions too.
        Durability::Repeated | Durability::Memory => Error::Refused(reason),
    }
}
