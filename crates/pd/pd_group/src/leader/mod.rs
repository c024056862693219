//! Membership management on the PD leader: adding and removing members, and leader transfer.

mod maintenance;
mod probe_history;
mod removal;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cluster_control::encryption::{Protection, rejection_of_new_member};
use cluster_control::extension::{Extension as _, MemberHost};
use engine_traits::KvEngine;
use futures::future::{BoxFuture, Either, FutureExt as _, select};
use futures::lock::Mutex;
use grpcio::{RpcStatus, RpcStatusCode};
use kvproto::pdpb::{GetMembersResponse, Member as Record};
use pd::{Error, Group, PdInstance, Result};
use pd_etcd::meta_store::MetaBatch;
use pd_health::MemberHealth;
use runtime::Timer;

pub(crate) use self::maintenance::has_room;
use crate::channels::Channels;
use crate::directory::Identity;
use crate::member::Member;
use crate::registration::{check_cluster, permanent};
use crate::removed::REMOVED;
use crate::roster::Roster;
use crate::{metadata, records};

/// How long a new member may take to catch up before other membership changes can proceed.
const ADD_TIMEOUT: Duration = Duration::from_secs(20);
/// Timeout of a leader transfer.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval between the attempts of a leader transfer. A failed one and the election after it take
/// less.
const TRANSFER_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between checks for a new leader.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Manages the membership while this member is the PD leader. Clones share their state.
pub(crate) struct Leader<E: KvEngine> {
    pub(crate) member: Arc<Member<E>>,
    pub(crate) roster: Arc<Roster<E>>,
    pub(crate) channels: Arc<Channels>,
    /// Serializes membership changes.
    pub(crate) changing: Arc<Mutex<()>>,
    pub(crate) members_max: usize,
    /// How this member writes its files.
    pub(crate) protection: Option<Protection>,
    /// The store whose server may add a member although the group is full.
    pub(crate) invited: Arc<parking_lot::Mutex<Option<u64>>>,
}

impl<E: KvEngine> Clone for Leader<E> {
    fn clone(&self) -> Self {
        Leader {
            member: self.member.clone(),
            roster: self.roster.clone(),
            channels: self.channels.clone(),
            changing: self.changing.clone(),
            members_max: self.members_max,
            protection: self.protection,
            invited: self.invited.clone(),
        }
    }
}

impl<E: KvEngine> Leader<E> {
    /// Handles a registration: stores the member's record and adds it to the Raft group, as a voter
    /// if the number of voters is then odd.
    pub(crate) async fn register(
        self,
        mut request: GetMembersResponse,
    ) -> std::result::Result<GetMembersResponse, RpcStatus> {
        check_cluster(&request, self.roster.identity.cluster_id)?;
        self.roster.record_address(&request);
        let candidate = request.mut_members().pop().unwrap_or_default();
        let _changing = self.changing.lock().await;
        let instance = self
            .member
            .active_pd()
            .ok_or(Error::Stopped)
            .map_err(retryable)?;
        if let Some(reason) = self
            .rejection_reason(&instance, &candidate)
            .map_err(retryable)?
        {
            return Err(permanent(reason));
        }

        let member_id = candidate.get_member_id();
        let is_new = !self.member.members().contains(&member_id);
        if is_new
            && let Some(reason) =
                rejection_of_new_member(&request, self.protection, &instance.stores())
        {
            return Err(permanent(reason));
        }

        // The server has lost the metadata of its former member.
        for former in self.roster.members().map_err(retryable)? {
            if former.get_member_id() != member_id && has_same_host(&former, &candidate) {
                self.remove_locked(former.get_member_id())
                    .await
                    .map_err(retryable)?;
            }
        }
        let known = records::of(self.member.metadata(), member_id).map_err(retryable)?;
        if known.as_ref() != Some(&candidate) {
            let mut batch = MetaBatch::default();
            records::put(&mut batch, &candidate).map_err(retryable)?;
            self.write(&batch).await.map_err(retryable)?;
        }
        let adding = Box::pin(self.member.add_learner(member_id));
        let added = self.timer().timeout(ADD_TIMEOUT, adding).await;
        // The new member may have crashed, and other changes are waiting for the lock.
        let too_late =
            |_| Error::Refused("the new member has not received all metadata yet".to_owned());
        added.map_err(too_late).flatten().map_err(retryable)?;
        if is_new {
            self.promote_learners(&instance).await.map_err(retryable)?;
        }

        fail::fail_point!("pd_group_registration_response_lost", |_| {
            Err(retryable(Error::Stopped))
        });
        self.roster.members_response().await.map_err(retryable)
    }

    /// Returns the reason why `candidate` cannot be a member, with the remedy, or `None` if it can.
    fn rejection_reason(
        &self,
        instance: &PdInstance,
        candidate: &Record,
    ) -> Result<Option<String>> {
        let engine = self.member.metadata();
        let member_id = candidate.get_member_id();
        if member_id == 0
            || candidate.get_peer_urls().is_empty()
            || candidate.get_client_urls().is_empty()
        {
            return Ok(Some("a member needs an id and URLs".to_owned()));
        }
        if records::has_left(engine, member_id)? {
            return Ok(Some(REMOVED.to_owned()));
        }
        let all = self.roster.members()?;
        // A member is known by its id. It may take any address, even that of a silent member.
        if all.iter().any(|it| it.get_member_id() == member_id) {
            return Ok(None);
        }
        if let Some(reason) = conflict(&all, candidate) {
            return Ok(Some(reason));
        }
        let is_wanted = match MemberHost::of(candidate) {
            Some(host) => self.admits(instance, host.store_id),
            // The limit of an embedded leader is for embedded members.
            None => self.roster.local.is_embedded() || all.len() < self.members_max,
        };
        let text = format!(
            "there are {} members, and no more are wanted: raise max-members on the PD leader",
            all.len()
        );
        Ok((!is_wanted).then_some(text))
    }

    /// Completes the removals that an earlier leader started.
    pub(crate) async fn finish_removals(&self) -> Result<()> {
        for member_id in self.member.members() {
            if records::has_left(self.member.metadata(), member_id)? {
                self.member.remove(member_id).await?;
            }
        }
        Ok(())
    }

    async fn write(&self, batch: &MetaBatch) -> Result<()> {
        metadata::write(self.member.engine.clone(), None, batch).await
    }

    fn me(&self) -> u64 {
        self.roster.identity.member_id
    }

    pub(crate) fn timer(&self) -> &Timer {
        &self.member.runtime.timer
    }

    /// Waits until another member is the leader.
    async fn other_leader(&self) -> Result<Record> {
        let waiting = async {
            loop {
                match self.roster.leader().await {
                    Some(leader) if leader.get_member_id() != self.me() => return leader,
                    _ => self.timer().sleep(POLL_INTERVAL).await,
                }
            }
        };
        let found = self
            .timer()
            .timeout(TRANSFER_TIMEOUT, Box::pin(waiting))
            .await;
        found.map_err(|_| Error::Refused("leader transfer timed out: try again".to_owned()))
    }

    /// Transfers the leadership to `member_id` or to any running member, which is promoted if it is
    /// a learner. The new leader then makes the number of voters odd again.
    async fn transfer_leader_to(self, member_id: Option<u64>) -> Result<()> {
        let _changing = self.changing.lock().await;
        let (voters, mut members) = (self.member.voters(), self.probe_members().await);
        members.retain(|it| it.member.get_member_id() != self.me() && it.is_reachable);
        members.sort_by_key(|it| (!it.is_caught_up, !it.is_voter));
        let mut ids = members.iter().map(|it| it.member.get_member_id());
        let next = ids.find(|id| member_id.is_none_or(|wanted| wanted == *id));
        let next = next.ok_or_else(|| match member_id {
            Some(_) => Error::Refused("that PD member is not running".to_owned()),
            None => Error::Refused("no other PD member is running".to_owned()),
        })?;
        if !voters.contains(&next) {
            let promoted = async {
                self.member.add_learner(next).await?;
                self.member.promote(next).await
            };
            let too_late = |_| Error::Refused("that PD member has not caught up".to_owned());
            self.timer()
                .timeout(TRANSFER_TIMEOUT, promoted)
                .await
                .map_err(too_late)??;
        }
        self.transfer_with_retries(next).await
    }

    /// One attempt is not enough: a transferee ignores `MsgTimeoutNow` until it has applied its own
    /// promotion, and a slow one misses the few ticks that a transfer lasts.
    async fn transfer_with_retries(&self, next: u64) -> Result<()> {
        let mut started = Ok(());
        let attempts = async {
            loop {
                started = self.member.transfer_leader(next).await;
                self.timer().sleep(TRANSFER_RETRY_INTERVAL).await;
            }
        };
        let leader = match select(Box::pin(attempts), Box::pin(self.other_leader())).await {
            Either::Left((never, _)) => never,
            Either::Right((leader, _)) => leader,
        };
        leader
            .map(drop)
            .or_else(|timeout| started.and(Err(timeout)))
    }

    /// Transfers the leadership to another voter before this member stops, if one is running.
    pub(crate) async fn step_down(&self) -> Result<()> {
        let mut others = self.member.voters().into_iter();
        if let Some(next) = others.find(|id| *id != self.me() && !self.roster.is_unreachable(*id)) {
            self.member.transfer_leader(next).await?;
            self.other_leader().await?;
        }
        Ok(())
    }

    pub(crate) async fn remove_member(self, member_id: u64) -> Result<()> {
        if member_id == self.me() {
            self.check_quorum_without(member_id).await?;
            self.clone().transfer_leader_to(None).await?;
            let leader = self.other_leader().await?;
            return self.forward_removal(&leader, member_id).await;
        }
        let _changing = self.changing.lock().await;
        self.remove_locked(member_id).await
    }

    async fn remove_locked(&self, member_id: u64) -> Result<()> {
        self.check_quorum_without(member_id).await?;
        let mut batch = MetaBatch::default();
        // The commit of the removal may need the member's vote, and so its address.
        if self.member.voters().contains(&member_id) {
            self.member.demote(member_id).await?;
        }
        records::leave(&mut batch, member_id);
        self.write(&batch).await?;
        self.member.remove(member_id).await
    }

    async fn check_quorum_without(&self, member_id: u64) -> Result<()> {
        let mut left = self.probe_members().await;
        left.retain(|it| it.member.get_member_id() != member_id);
        if left.iter().any(|it| it.is_voter) {
            left.retain(|it| it.is_voter);
        }
        let running = left.iter().filter(|it| it.is_reachable).count();
        match running * 2 > left.len() {
            true => Ok(()),
            false => Err(Error::Refused(format!(
                "only {running} of the {} remaining members are running, which is not a quorum: start or remove the others first",
                left.len()
            ))),
        }
    }

    async fn forward_removal(&self, leader: &Record, member_id: u64) -> Result<()> {
        let failed = |error: grpcio::Error| {
            Error::Refused(format!("request to the new PD leader failed: {error}"))
        };
        let url = leader.get_client_urls().first().cloned();
        let recipient = self.roster.recipient(leader.get_member_id());
        let channel = self
            .channels
            .to(recipient, &url.unwrap_or_default())
            .map_err(failed)?;

        let member = Identity {
            member_id,
            ..self.roster.identity
        };
        removal::request(channel, member, TRANSFER_TIMEOUT, &self.member.runtime)
            .await
            .map_err(failed)
    }
}

fn has_same_host(one: &Record, other: &Record) -> bool {
    MemberHost::of(one).is_some_and(|host| MemberHost::of(other) == Some(host))
}

/// Returns why a new member cannot have its name or its URLs, with the remedy.
pub(crate) fn conflict(members: &[Record], candidate: &Record) -> Option<String> {
    let urls = |of: &Record| [of.get_peer_urls(), of.get_client_urls()].concat();
    let mut others = members.iter().filter(|it| !has_same_host(it, candidate));
    others.find_map(|other| {
        let name = other.get_name();
        let remedy = match MemberHost::of(other) {
            Some(host) => format!("tikv-ctl decommission --destroyed {}", host.store_id),
            None => format!("tikv-ctl members remove {}", logger::shell_operand(name)),
        };
        let (problem, choice) = match urls(candidate).iter().find(|url| urls(other).contains(url)) {
            Some(url) => (
                format!("member {name:?} is at {url} already"),
                "use another address",
            ),
            None if name == candidate.get_name() => (
                format!("another member is called {name:?}"),
                "choose another name",
            ),
            None => return None,
        };
        Some(format!(
            "{problem}; {choice}, or if the data of that member is lost, run: {remedy}"
        ))
    })
}

fn retryable(error: Error) -> RpcStatus {
    RpcStatus::with_message(RpcStatusCode::UNAVAILABLE, error.to_string())
}

impl<E: KvEngine> Group for Leader<E> {
    fn members(&self) -> Result<Vec<Record>> {
        self.roster.members()
    }

    fn is_silent(&self, member_id: u64) -> bool {
        self.roster.is_silent(member_id)
    }

    fn remove(&self, member_id: u64) -> BoxFuture<'static, Result<()>> {
        self.clone().remove_member(member_id).boxed()
    }

    fn hand_over(&self, member_id: Option<u64>) -> BoxFuture<'static, Result<()>> {
        self.clone().transfer_leader_to(member_id).boxed()
    }

    fn probe(&self) -> BoxFuture<'static, Vec<MemberHealth>> {
        let leader = self.clone();
        async move { leader.probe_members().await }.boxed()
    }

    fn protections(&self) -> BTreeMap<u64, Option<Protection>> {
        self.roster.protections()
    }

    fn displaced_cluster(&self) -> Option<u64> {
        self.roster.displaced_cluster()
    }
}
