//! An operator: the steps that move one region to its target placement, and the reason for them.

use std::collections::BTreeSet;
use std::fmt::{Display, Formatter, Result as FmtResult};
use std::time::Duration;

use crate::cluster::Region;
use crate::step::{PeerRef, Step};

/// The reason for an operator. The names are PD's, because tools match on them.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Reason {
    /// A conf change was left in its joint state.
    LeaveJointState,
    /// A store has been down for too long.
    ReplaceDown,
    /// A store is being decommissioned.
    ReplaceOffline,
    /// The region has too few replicas.
    MakeUp,
    /// The region has too many replicas.
    RemoveExtra,
    /// A learner that was never promoted is not needed.
    RemoveOrphan,
    /// The replicas can be isolated better.
    Relocate,
    /// A store has more data than another.
    BalanceRegion,
    /// A store has more leaders than another.
    BalanceLeader,
    /// A store must have no leaders for a while.
    EvictLeader,
    /// A client requested scattering a group of regions.
    Scatter,
    /// A user requested a leader transfer.
    AskedLeader,
    /// A user requested moving peers.
    AskedPeers,
    /// A user requested a split.
    AskedSplit,
    /// A region crosses a keyspace boundary.
    SeparateKeyspaces,
    /// A region is small enough to be merged into a neighbour.
    Merge,
    /// A user requested a merge.
    AskedMerge,
    /// A peer is on a store that no placement rule allows.
    ReplaceRulePeer,
    /// A placement rule needs a peer promoted or demoted.
    FixRole,
    /// The placement rules prefer another leader.
    FixLeader,
    /// A region crosses a boundary of a placement rule or of a region label.
    SplitAtRules,
    /// The leaders on a store have more traffic than those on another.
    HotLeader,
    /// The replicas on a store have more traffic than those on another.
    HotPeer,
}

/// The class of an operator, which selects its concurrency limit.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Kind {
    /// Administrative operators, which have no limit.
    Admin,
    /// Replica repairs.
    Replica,
    /// Region balancing.
    Region,
    /// Leader balancing.
    Leader,
    /// Merges. Each has an operator for its source and one for its target.
    Merge,
    /// Moves of hot regions.
    Hot,
}

impl Reason {
    /// All reasons but those of merges, placement rules and hot regions.
    pub const ALL: [Reason; 15] = [
        Reason::LeaveJointState,
        Reason::ReplaceDown,
        Reason::ReplaceOffline,
        Reason::MakeUp,
        Reason::RemoveExtra,
        Reason::RemoveOrphan,
        Reason::Relocate,
        Reason::BalanceRegion,
        Reason::BalanceLeader,
        Reason::EvictLeader,
        Reason::Scatter,
        Reason::AskedLeader,
        Reason::AskedPeers,
        Reason::AskedSplit,
        Reason::SeparateKeyspaces,
    ];

    /// Returns the name that PD's API uses for this reason.
    pub fn name(self) -> &'static str {
        match self {
            Reason::LeaveJointState => "leave-joint-state",
            Reason::ReplaceDown => "replace-down-replica",
            Reason::ReplaceOffline => "replace-offline-replica",
            Reason::MakeUp => "make-up-replica",
            Reason::RemoveExtra => "remove-extra-replica",
            Reason::RemoveOrphan => "remove-orphan-peer",
            Reason::Relocate => "move-to-better-location",
            Reason::BalanceRegion => "balance-region",
            Reason::BalanceLeader => "balance-leader",
            Reason::EvictLeader => "evict-leader",
            Reason::Scatter => "scatter-region",
            Reason::AskedLeader => "admin-transfer-leader",
            Reason::AskedPeers => "admin-move-peer",
            Reason::AskedSplit => "admin-split-region",
            Reason::SeparateKeyspaces => "labeler-split-region",
            Reason::Merge => "merge-region",
            Reason::AskedMerge => "admin-merge-region",
            Reason::ReplaceRulePeer => "replace-rule-peer",
            Reason::FixRole => "fix-peer-role",
            Reason::FixLeader => "fix-leader-role",
            Reason::SplitAtRules => "rule-split-region",
            Reason::HotLeader => "transfer-hot-leader",
            Reason::HotPeer => "move-hot-peer",
        }
    }

    /// Returns the class of operators with this reason.
    pub fn kind(self) -> Kind {
        match self {
            Reason::LeaveJointState
            | Reason::EvictLeader
            | Reason::Scatter
            | Reason::AskedLeader
            | Reason::AskedPeers
            | Reason::AskedSplit
            | Reason::AskedMerge
            | Reason::SplitAtRules
            | Reason::SeparateKeyspaces => Kind::Admin,
            Reason::ReplaceDown
            | Reason::ReplaceOffline
            | Reason::MakeUp
            | Reason::RemoveExtra
            | Reason::RemoveOrphan
            | Reason::ReplaceRulePeer
            | Reason::FixRole
            | Reason::FixLeader
            | Reason::Relocate => Kind::Replica,
            Reason::HotLeader | Reason::HotPeer => Kind::Hot,
            Reason::BalanceRegion => Kind::Region,
            Reason::BalanceLeader => Kind::Leader,
            Reason::Merge => Kind::Merge,
        }
    }
}

impl Kind {
    /// Returns the name that PD's API uses for this kind.
    pub fn name(self) -> &'static str {
        match self {
            Kind::Admin => "admin",
            Kind::Replica => "replica",
            Kind::Region => "region",
            Kind::Leader => "leader",
            Kind::Merge => "merge",
            Kind::Hot => "hot-region",
        }
    }
}

/// The steps that move one region to its target placement, and the reason for them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Operator {
    /// The id of the region.
    pub region_id: u64,
    /// The reason for the operator.
    pub reason: Reason,
    /// The steps, in order of execution.
    pub steps: Vec<Step>,
    /// The region's epoch version at planning time. The operator can start only in that epoch.
    pub version: u64,
    /// The region's conf version at planning time.
    pub conf_ver: u64,
    /// The region's size in MiB.
    pub size_mib: u64,
}

impl Operator {
    /// Creates an operator for the region's current epoch.
    pub fn new(region: &Region, reason: Reason, steps: Vec<Step>) -> Operator {
        Operator {
            region_id: region.id,
            reason,
            steps,
            version: region.version,
            conf_ver: region.conf_ver,
            size_mib: region.weight_mib(),
        }
    }

    /// Returns the number of peers that the operator creates, each of which needs an id.
    pub fn new_peers(&self) -> usize {
        let steps = self.steps.iter();
        steps
            .filter(|step| matches!(step, Step::AddLearner(_)))
            .count()
    }

    /// Assigns ids from `next` to the new peers, in all steps. Each id must be unused in the
    /// cluster.
    pub fn assign_ids(&mut self, mut next: impl FnMut() -> u64) {
        let mut assigned: Vec<PeerRef> = Vec::new();
        for step in &mut self.steps {
            if let Step::AddLearner(new) = step {
                new.peer_id = next();
                assigned.push(*new);
                continue;
            }
            for peer in step
                .peers_mut()
                .into_iter()
                .filter(|peer| peer.peer_id == 0)
            {
                if let Some(new) = assigned.iter().find(|new| new.store_id == peer.store_id) {
                    peer.peer_id = new.peer_id;
                }
            }
        }
    }

    /// The stores that get a replica.
    pub fn targets(&self) -> impl Iterator<Item = u64> {
        self.steps.iter().filter_map(|step| match step {
            Step::AddLearner(new) => Some(new.store_id),
            _ => None,
        })
    }

    /// The stores that lose a replica.
    pub fn sources(&self) -> impl Iterator<Item = u64> {
        self.steps.iter().filter_map(|step| match step {
            Step::RemovePeer(old) => Some(old.store_id),
            _ => None,
        })
    }

    /// Returns the stores of the region's peers and of its leader after the operator has finished.
    pub(crate) fn outcome(&self, region: &Region) -> (BTreeSet<u64>, Option<u64>) {
        let peers = region.peers.iter().map(|peer| peer.store_id);
        let mut stores: BTreeSet<u64> = peers.chain(self.targets()).collect();
        for source in self.sources() {
            stores.remove(&source);
        }
        let mut transfers = self.steps.iter().filter_map(|step| match step {
            Step::TransferLeader(next) => Some(next.store_id),
            _ => None,
        });
        let leader = region.leading().map(|leader| leader.store_id);
        (stores, transfers.next_back().or(leader))
    }

    /// Returns the timeout of the operator, which is the sum of those of its steps.
    pub fn time_limit(&self) -> Duration {
        let steps = self.steps.iter();
        steps.map(|step| step.time_limit(self.size_mib)).sum()
    }
}

impl Display for Operator {
    fn fmt(&self, f: &mut Formatter<'_>) -> FmtResult {
        let steps: Vec<String> = self.steps.iter().map(Step::to_string).collect();
        let name = self.reason.name();
        write!(f, "{name} region {}: {}", self.region_id, steps.join("; "))
    }
}
