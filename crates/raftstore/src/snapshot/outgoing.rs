//! The state of the snapshot that a leader prepares for a follower.

use std::sync::Arc;

use kvproto::eraftpb::Snapshot;

use super::SnapshotFiles;

/// The stages of a snapshot, in their order.
#[derive(Debug, Default)]
pub(crate) enum Stage {
    /// No follower needs a snapshot.
    #[default]
    None,
    /// raft-rs has requested a snapshot, which waits for one of the store's slots.
    Wanted,
    /// The follower has been asked whether it can take a snapshot.
    Prechecking,
    /// The snapshot may be generated.
    Admitted,
    /// The snapshot is being generated. Dropping the `Arc` cancels the generation.
    Making(Arc<()>),
    /// The snapshot waits for raft-rs to send it. The number counts the ticks since.
    Made(Box<(Snapshot, SnapshotFiles)>, usize),
}

#[derive(Debug, Default)]
pub(crate) struct Outgoing {
    pub(crate) stage: Stage,
    /// The peer id of the follower. Valid unless the stage is `None`.
    pub(crate) to: u64,
    /// The size that the precheck announces.
    pub(crate) bytes: u64,
    /// The files of snapshots whose `MsgSnapshot` has not left the peer yet, with their indexes.
    pub(crate) files: Vec<(u64, SnapshotFiles)>,
}

impl Outgoing {
    /// Returns a snapshot at `least` or above for the follower `to`, or records that it is wanted.
    pub(crate) fn request(&mut self, least: u64, to: u64) -> Option<Snapshot> {
        match std::mem::take(&mut self.stage) {
            Stage::None => (self.stage, self.to) = (Stage::Wanted, to),
            Stage::Made(made, _) if self.to == to => {
                let (snapshot, files) = *made;
                let index = snapshot.get_metadata().index;
                if index >= least {
                    self.files.push((index, files));
                    return Some(snapshot);
                }
                self.stage = Stage::Wanted;
            }
            stage => self.stage = stage,
        }
        None
    }

    pub(crate) fn take_files(&mut self, index: u64) -> Option<SnapshotFiles> {
        let place = self.files.iter().position(|(at, _)| *at == index)?;
        Some(self.files.swap_remove(place).1)
    }
}
