//! Which parts of the region epoch each command checks.
//!
//! Every replica uses this table when it applies an entry, so it must never change for an existing
//! command: replicas of different versions would diverge.

use kvproto_messages::metapb::{Region, RegionEpoch};
use kvproto_messages::raft_cmdpb::AdminCmdType;

/// The parts of a command's epoch that must equal those of the region.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct EpochCheck {
    /// Counts splits and merges.
    pub(crate) version: bool,
    /// Counts conf changes.
    pub(crate) conf_ver: bool,
}

/// The check for data reads and writes.
pub(crate) const DATA: EpochCheck = EpochCheck {
    version: true,
    conf_ver: false,
};

impl EpochCheck {
    /// Returns the check for an admin command.
    pub(crate) fn by(admin: AdminCmdType) -> EpochCheck {
        let (version, conf_ver) = match admin {
            AdminCmdType::ChangePeer
            | AdminCmdType::ChangePeerV2
            | AdminCmdType::BatchSwitchWitness => (false, true),
            AdminCmdType::Split
            | AdminCmdType::BatchSplit
            | AdminCmdType::PrepareMerge
            | AdminCmdType::CommitMerge
            | AdminCmdType::RollbackMerge
            | AdminCmdType::PrepareFlashback
            | AdminCmdType::FinishFlashback => (true, true),
            AdminCmdType::InvalidAdmin
            | AdminCmdType::CompactLog
            | AdminCmdType::TransferLeader
            | AdminCmdType::ComputeHash
            | AdminCmdType::VerifyHash
            | AdminCmdType::UpdateGcPeer => (false, false),
        };
        EpochCheck { version, conf_ver }
    }

    /// Returns whether a command that was built for epoch `sent` may still be applied.
    pub(crate) fn holds(self, sent: &RegionEpoch, region: &Region) -> bool {
        let now = region.get_region_epoch();
        (!self.version || sent.get_version() == now.get_version())
            && (!self.conf_ver || sent.get_conf_ver() == now.get_conf_ver())
    }
}

/// Returns whether `epoch` is older than `than` in either part.
pub(crate) fn is_older(epoch: &RegionEpoch, than: &RegionEpoch) -> bool {
    epoch.get_version() < than.get_version() || epoch.get_conf_ver() < than.get_conf_ver()
}
