//! The running operators: at most one per region, each driven by the region's heartbeats.
//!
//! 1. An operator starts only in the region epoch that it was planned for, and only if the region
//!    has no other operator.
//! 2. Every region heartbeat advances it: steps whose effect is visible are done, and the next one
//!    is sent to the leader. A step never counts as done because it was sent.
//! 3. It is cancelled if `conf_ver` has advanced more than its steps explain, or if a step no
//!    longer applies. Two controllers of one region would undo each other's work.
//! 4. If the leader sends no heartbeat after a step, the step is resent after an interval.
//! 5. It is cancelled if its new store or its next leader is unreachable or leaving, and a balance
//!    operator also if the region needs a repair. Otherwise the repair would wait for the timeout.
//! 6. The two operators of a merge end together, unless the stores have already prepared it.
//! 7. Every operator has a timeout. The next plan picks up any change that it left unfinished.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use fail::fail_point;

use crate::cluster::{ClusterView, Peer, Region};
use crate::limits::StoreLimits;
use crate::operator::{Kind, Operator, Reason};
use crate::plan::charge;
use crate::step::{PeerRef, Progress, Step};

/// How long the outcome of an operator is kept.
const OUTCOME_RETENTION: Duration = Duration::from_secs(600);

/// The outcome of an operator.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum End {
    /// Every step is done.
    Success,
    /// The operator timed out.
    Timeout,
    /// The operator no longer applied or was cancelled by a caller, for the given reason.
    Cancelled(&'static str),
}

/// An operator that has ended.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Ended {
    /// The operator.
    pub operator: Operator,
    /// Its outcome.
    pub end: End,
    /// The time at which it ended.
    pub at: Duration,
}

/// The reason why an operator cannot start.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Rejection {
    /// The region already has a running operator.
    Busy,
    /// The region's epoch has changed since planning, or the region no longer exists.
    Changed,
}

/// An operator step to send to a region's leader.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StepCommand {
    /// The region as of its last heartbeat. The store rejects the step if the epoch has changed.
    pub region: Region,
    /// The leader that receives the step.
    pub leader: Peer,
    /// The step to execute.
    pub step: Step,
}

#[derive(Clone, PartialEq, Debug)]
struct Running {
    operator: Operator,
    /// The index of the first unfinished step.
    next: usize,
    /// The maximum increase of `conf_ver` caused by the finished steps.
    explained: u64,
    started: Duration,
    sent: Option<Duration>,
}

/// The running and recently ended operators. A region has at most one running operator, which its
/// region heartbeats advance.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Operators {
    running: BTreeMap<u64, Running>,
    /// The most recent ended operator of each region.
    ended: BTreeMap<u64, Ended>,
    /// When operators ended and their regions, oldest first.
    ends: VecDeque<(Duration, u64)>,
    limits: StoreLimits,
}

impl Operators {
    /// Returns the running operator of a region.
    pub fn running(&self, region_id: u64) -> Option<&Operator> {
        fail_point!("placement_operators_overlap", |_| None);
        self.running
            .get(&region_id)
            .map(|running| &running.operator)
    }

    /// Returns the running operators, each with its number of finished steps.
    pub fn iter(&self) -> impl Iterator<Item = (&Operator, usize)> {
        let running = self.running.values();
        running.map(|running| (&running.operator, running.next))
    }

    /// Returns the region's last ended operator. It is kept for 10 minutes.
    pub fn ended(&self, region_id: u64) -> Option<&Ended> {
        self.ended.get(&region_id)
    }

    /// Returns the last ended operator of each region that has one.
    pub fn all_ended(&self) -> impl Iterator<Item = &Ended> {
        self.ended.values()
    }

    /// Returns a copy without the ended operators, which is all that planning needs.
    #[must_use]
    pub fn without_ended(&self) -> Operators {
        Operators {
            running: self.running.clone(),
            limits: self.limits.clone(),
            ..Operators::default()
        }
    }

    /// Returns the current store limits.
    pub fn limits(&self) -> &StoreLimits {
        &self.limits
    }

    /// Returns the number of running operators of a kind.
    pub fn count(&self, kind: Kind) -> usize {
        let running = self.running.values();
        running
            .filter(|running| running.operator.reason.kind() == kind)
            .count()
    }

    /// Starts an operator whose new peers have ids. Returns the first step to send, if any.
    ///
    /// # Errors
    ///
    /// Returns a [`Rejection`] if the region has another operator, has another epoch or is gone.
    pub fn start(
        &mut self,
        view: &ClusterView,
        operator: Operator,
    ) -> Result<Option<StepCommand>, Rejection> {
        let region_id = operator.region_id;
        if self.running(region_id).is_some() {
            return Err(Rejection::Busy);
        }
        let region = view.regions.get(&region_id).ok_or(Rejection::Changed)?;
        if (region.version, region.conf_ver) != (operator.version, operator.conf_ver) {
            return Err(Rejection::Changed);
        }
        charge(&mut self.limits, view, &operator);
        let running = Running {
            operator,
            next: 0,
            explained: 0,
            started: view.now,
            sent: None,
        };
        self.running.insert(region_id, running);
        Ok(self.on_region_heartbeat(region, view.now))
    }

    /// Advances the region's operator with a region heartbeat. Returns the next step to send, if
    /// any.
    pub fn on_region_heartbeat(&mut self, region: &Region, now: Duration) -> Option<StepCommand> {
        let running = self.running.get_mut(&region.id)?;
        match running.advance(region) {
            Ok(Some(step)) => {
                let leader = *region.leading()?;
                running.sent = Some(now);
                Some(StepCommand {
                    region: region.clone(),
                    leader,
                    step,
                })
            }
            Ok(None) => None,
            Err(end) => {
                self.end(region.id, end, now);
                None
            }
        }
    }

    /// Cancels the region's operator. Returns whether there was one.
    pub fn cancel(&mut self, region_id: u64, why: &'static str, now: Duration) -> bool {
        let is_running = self.running.contains_key(&region_id);
        self.end(region_id, End::Cancelled(why), now);
        is_running
    }

    /// Ends operators that timed out, lost their region or a target store, or hold up a repair, and
    /// forgets old outcomes. Returns the steps to resend because no heartbeat has followed them.
    pub fn tick(&mut self, view: &ClusterView) -> Vec<StepCommand> {
        let now = view.now;
        let is_old = |at: Duration| now.saturating_sub(at) >= OUTCOME_RETENTION;
        while let Some((_, region_id)) = self.ends.pop_front_if(|(at, _)| is_old(*at)) {
            if self.ended(region_id).is_some_and(|ended| is_old(ended.at)) {
                self.ended.remove(&region_id);
            }
        }
        let (mut over, mut due) = (Vec::new(), Vec::new());
        for (region_id, running) in &self.running {
            let Some(region) = view.regions.get(region_id) else {
                let end = match running.operator.steps.get(running.next) {
                    Some(Step::MergeInto(_)) => End::Success,
                    _ => End::Cancelled("the region is gone"),
                };
                over.push((*region_id, end));
                continue;
            };
            if now.saturating_sub(running.started) >= running.operator.time_limit() {
                over.push((*region_id, End::Timeout));
            } else if let Some(why) = running
                .obstacle(view, region)
                .or_else(|| self.merge_obstacle(view, &running.operator))
            {
                over.push((*region_id, End::Cancelled(why)));
            } else if running.is_resend_due(now) && !running.transfers_to_disconnected_store(view) {
                due.push(region);
            }
        }
        for (region_id, end) in over {
            self.end(region_id, end, now);
        }
        due.into_iter()
            .filter_map(|region| self.on_region_heartbeat(region, now))
            .collect()
    }

    /// Returns why one half of a merge must not go on.
    fn merge_obstacle(&self, view: &ClusterView, operator: &Operator) -> Option<&'static str> {
        let (own, region) = (operator.region_id, view.regions.get(&operator.region_id)?);
        let has_half = |id: &u64, step: Step| {
            self.running(*id)
                .is_some_and(|it| it.steps.last() == Some(&step))
        };
        match operator.steps.last()? {
            Step::AwaitMerge(source) if !has_half(source, Step::MergeInto(own)) => {
                Some("the operator of the source has ended")
            }
            Step::MergeInto(_) if region.version > operator.version => None,
            Step::MergeInto(target) if !has_half(target, Step::AwaitMerge(own)) => {
                Some("the target has changed")
            }
            Step::MergeInto(_) if view.settings.off.contains(&operator.reason) => {
                Some("merges are turned off")
            }
            Step::MergeInto(_) => {
                let is_down = |peer: &Peer| {
                    let store = view.stores.get(&peer.store_id);
                    region.down.contains(&peer.id) || store.is_none_or(|it| !it.is_connected())
                };
                let needs_repair = !region.is_joint() && region.peers.iter().any(is_down);
                needs_repair.then_some("a replica is down")
            }
            _ => None,
        }
    }

    fn end(&mut self, region_id: u64, end: End, at: Duration) {
        if let Some(running) = self.running.remove(&region_id) {
            let operator = running.operator;
            self.ended.insert(region_id, Ended { operator, end, at });
            self.ends.push_back((at, region_id));
        }
    }
}

impl Running {
    /// Skips the steps that the heartbeat shows as done. Returns the next step if it must be sent,
    /// or the operator's outcome as the error.
    fn advance(&mut self, region: &Region) -> Result<Option<Step>, End> {
        let operator = &self.operator;
        loop {
            let Some(step) = operator.steps.get(self.next) else {
                return Err(End::Success);
            };
            let progress = step.progress(region, operator.version);
            let explained = self.explained + step.conf_changes();
            if progress == Progress::Done {
                self.explained = explained;
                self.next += 1;
                continue;
            }
            if let Progress::Changed(why) = progress {
                return Err(End::Cancelled(why));
            }
            if region.conf_ver > operator.conf_ver + explained {
                return Err(End::Cancelled("an unexpected conf change occurred"));
            }
            return Ok((progress == Progress::Todo).then(|| step.clone()));
        }
    }

    /// Returns why the operator must not go on, if the stores have changed since it was planned.
    fn obstacle(&self, view: &ClusterView, region: &Region) -> Option<&'static str> {
        let operator = &self.operator;
        let is_away = |id| view.stores.get(&id).is_none_or(|it| !it.is_connected());
        if operator.targets().any(|id| view.is_lost(id)) {
            return Some("the new store is gone");
        }
        let is_optional = matches!(
            operator.reason,
            Reason::BalanceLeader | Reason::BalanceRegion | Reason::HotLeader | Reason::HotPeer
        );
        let stays = |peer: &&Peer| operator.sources().all(|id| id != peer.store_id);
        let mut staying = region.peers.iter().filter(stays);
        if is_optional && !region.is_joint() && staying.any(|it| view.is_lost(it.store_id)) {
            return Some("the region needs a repair");
        }
        // A leaving store remains the next leader if planning again would find no better one.
        let is_better = |peer: &Peer| {
            peer.will_vote()
                && region.leader != Some(peer.id)
                && view.is_alive(region, peer)
                && view.may_lead(peer.store_id)
                && !view.is_leaving(peer.store_id)
        };
        let is_corrupt = |peer: &PeerRef| view.is_corrupt(region, *peer);
        match operator.steps.get(self.next)? {
            Step::AddLearner(new) if is_away(new.store_id) => Some("the new store is unreachable"),
            Step::AddLearner(new) | Step::Promote(new) if is_corrupt(new) => {
                Some("the learner is corrupt")
            }
            Step::EnterJoint { promote, .. } if promote.iter().any(is_corrupt) => {
                Some("the learner is corrupt")
            }
            Step::TransferLeader(next) if is_corrupt(next) => Some("the next leader is corrupt"),
            // The region cannot leave its joint state in any other way.
            Step::TransferLeader(_) if operator.reason == Reason::LeaveJointState => None,
            Step::TransferLeader(next) if is_away(next.store_id) => {
                Some("the next leader is unreachable")
            }
            Step::TransferLeader(next) if view.is_leaving(next.store_id) => {
                let has_better = region.peers.iter().filter(stays).any(is_better);
                has_better.then_some("the next leader is leaving")
            }
            _ => None,
        }
    }

    /// Returns whether the next step transfers the leader to a disconnected store. Such a step is
    /// resent only if the store reconnects.
    fn transfers_to_disconnected_store(&self, view: &ClusterView) -> bool {
        let Some(Step::TransferLeader(next)) = self.operator.steps.get(self.next) else {
            return false;
        };
        let store = view.stores.get(&next.store_id);
        store.is_none_or(|store| !store.is_connected())
    }

    fn is_resend_due(&self, now: Duration) -> bool {
        let step = self.operator.steps.get(self.next);
        let pause = step.map(Step::repeat_after).unwrap_or_default();
        self.sent
            .is_none_or(|sent| now.saturating_sub(sent) >= pause)
    }
}
