//! Simulated stores that execute and reject operator steps as real stores do.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use placement::{
    ClusterView, HotRegions, IndexedView, Operator, Operators, Peer, PeerRef, Policy, Region, Role,
    Step, StepCommand, plan,
};

/// A cluster view that is always accurate, and its running operators.
#[derive(Default)]
pub(crate) struct Cluster {
    pub(crate) view: ClusterView,
    pub(crate) operators: Operators,
    pub(crate) last_id: u64,
    pub(crate) policies: BTreeMap<u64, Policy>,
    pub(crate) hot: HotRegions,
}

impl Cluster {
    /// Plans and starts operators. Returns each operator's description and first step.
    pub(crate) fn plan(&mut self) -> Vec<(String, Option<StepCommand>)> {
        self.start(
            match self.policies.is_empty() && self.hot.loads.is_empty() {
                true => plan(&self.view, &self.operators),
                false => self.indexed().plan(&self.operators),
            },
        )
    }

    pub(crate) fn indexed(&self) -> IndexedView {
        let mut indexed = IndexedView::new(self.view.clone());
        for (region_id, policy) in &self.policies {
            indexed.set_policy(*region_id, Some(Arc::new(policy.clone())));
        }
        indexed.set_hot_regions(self.hot.clone());
        indexed
    }

    /// Assigns peer ids and starts the operators.
    pub(crate) fn start(&mut self, operators: Vec<Operator>) -> Vec<(String, Option<StepCommand>)> {
        let mut started = Vec::new();
        for mut operator in operators {
            for (other, _) in self.operators.iter() {
                let is_same = other.region_id == operator.region_id;
                assert!(!is_same, "{operator} begins during {other}");
            }
            operator.assign_ids(|| {
                self.last_id += 1;
                self.last_id
            });
            let text = operator.to_string();
            let command = self.operators.start(&self.view, operator);
            started.push((text, command.unwrap()));
        }
        started
    }

    /// Executes a step on the leader, unless the region's epoch or leader has changed.
    pub(crate) fn execute(&mut self, command: &StepCommand) -> Result<(), &'static str> {
        let region = self.view.regions.get_mut(&command.region.id).unwrap();
        if (region.version, region.conf_ver) != (command.region.version, command.region.conf_ver) {
            return Err("epoch does not match");
        }
        if region.leader != Some(command.leader.id) {
            return Err("not leader");
        }
        execute_step(region, &command.step)
    }

    /// Sends a region heartbeat for this region.
    pub(crate) fn heartbeat(&mut self, region_id: u64) -> Option<StepCommand> {
        let region = &self.view.regions[&region_id];
        self.operators.on_region_heartbeat(region, self.view.now)
    }
}

fn set_role(region: &mut Region, peer: PeerRef, from: Role, to: Role) -> Result<(), &'static str> {
    let found = region
        .peers
        .iter_mut()
        .find(|found| found.id == peer.peer_id);
    let found = found.ok_or("no such peer")?;
    if found.role != from {
        return Err("the peer has another role");
    }
    found.role = to;
    Ok(())
}

fn execute_step(region: &mut Region, step: &Step) -> Result<(), &'static str> {
    let is_membership = !matches!(
        step,
        Step::LeaveJoint | Step::TransferLeader(_) | Step::Split(_)
    );
    if is_membership && region.is_joint() {
        return Err("in a joint state");
    }
    let before = region.clone();
    let changed = change(region, step);
    if changed.is_err() {
        *region = before;
    }
    changed
}

fn change(region: &mut Region, step: &Step) -> Result<(), &'static str> {
    match step {
        Step::AddLearner(new) => {
            if region.on_store(new.store_id).is_some() {
                return Err("there is a peer on that store");
            }
            assert_ne!(new.peer_id, 0);
            region.peers.push(Peer {
                id: new.peer_id,
                store_id: new.store_id,
                role: Role::Learner,
            });
            region.pending.push(new.peer_id);
            region.conf_ver += 1;
        }
        Step::Promote(peer) => {
            set_role(region, *peer, Role::Learner, Role::Voter)?;
            region.conf_ver += 1;
        }
        Step::Demote(peer) => {
            if region.leader == Some(peer.peer_id) {
                return Err("the leader cannot be demoted");
            }
            set_role(region, *peer, Role::Voter, Role::Learner)?;
            region.conf_ver += 1;
        }
        Step::EnterJoint { promote, demote } => {
            assert!(
                promote.len() + demote.len() > 1,
                "a single change is a simple one"
            );
            for peer in promote {
                set_role(region, *peer, Role::Learner, Role::IncomingVoter)?;
            }
            for peer in demote {
                set_role(region, *peer, Role::Voter, Role::DemotingVoter)?;
            }
            region.conf_ver += (promote.len() + demote.len()) as u64;
        }
        Step::LeaveJoint => {
            if region.leading().unwrap().role == Role::DemotingVoter {
                return Err("the leader cannot be demoted");
            }
            if !region.is_joint() {
                return Err("not in a joint state");
            }
            for peer in &mut region.peers {
                let settled = match peer.role {
                    Role::IncomingVoter => Role::Voter,
                    Role::DemotingVoter => Role::Learner,
                    role => role,
                };
                region.conf_ver += u64::from(settled != peer.role);
                peer.role = settled;
            }
        }
        Step::RemovePeer(peer) => {
            let found = region.peer(peer.peer_id).ok_or("no such peer")?;
            assert_eq!(found.role, Role::Learner, "only learners are removed");
            region.peers.retain(|found| found.id != peer.peer_id);
            region.pending.retain(|id| *id != peer.peer_id);
            region.down.retain(|id| *id != peer.peer_id);
            region.conf_ver += 1;
        }
        Step::TransferLeader(next) => {
            let found = region.peer(next.peer_id).ok_or("no such peer")?;
            if !found.will_vote() || !region.is_healthy(next.peer_id) {
                return Err("this peer cannot lead");
            }
            region.leader = Some(next.peer_id);
        }
        Step::Split(keys) => region.version += keys.len() as u64,
        Step::MergeInto(_) | Step::AwaitMerge(_) => unreachable!("this model has no keys"),
    }
    Ok(())
}

/// Returns whether the peers on the `live` stores form a quorum, in both configurations of a joint
/// state.
pub(crate) fn has_quorum(region: &Region, live: &BTreeSet<u64>) -> bool {
    let half = |roles: [Role; 2]| {
        let members = region
            .peers
            .iter()
            .filter(|peer| roles.contains(&peer.role));
        let members: Vec<&Peer> = members.collect();
        let alive = members.iter().filter(|peer| live.contains(&peer.store_id));
        alive.count() * 2 > members.len()
    };
    half([Role::Voter, Role::IncomingVoter]) && half([Role::Voter, Role::DemotingVoter])
}
