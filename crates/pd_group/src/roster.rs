//! Who the members are as this one knows them, where they can be reached, and who leads.
//!
//! The metadata has records of all members. Who is about to join has no metadata yet, and believes what it was told.
//!
//! When a member starts at another address its record changes, and for that somebody has to lead. Nobody may be able to,
//! before it is found there. So it tells all others, and they try both addresses in turn.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use engine_traits::KvEngine;
use futures::future::{BoxFuture, FutureExt as _, ready};
use kvproto::pdpb::{GetMembersResponse, Member};
use kvproto::raft_serverpb::RaftMessage;
use parking_lot::Mutex;
use pd::Result;
use raft_transport::{Addresses, InboxFull, NoAddress, RaftInbox, RaftReports, SnapshotEnd};
use raftkv::{Inbox, RaftEngine};
use runtime::{Clock, Instant};

use crate::channels::address;
use crate::directory::Identity;
use crate::metadata::REGION;
use crate::records;

/// Even when the leader has died some other member is heard within this, if there is a majority.
const UNHEARD_MAX: Duration = Duration::from_millis(1_500);

/// See the module.
pub(crate) struct Roster<E: KvEngine> {
    pub(crate) identity: Identity,
    engine: E,
    /// Knows who leads. There as soon as this member takes part.
    region: OnceLock<RaftEngine<E>>,
    told: Mutex<Vec<Member>>,
    /// What members said of themselves, and whether that is to be tried next.
    heard: Mutex<BTreeMap<u64, (Member, bool)>>,
    /// Those whom nothing reaches, and since when.
    silent: Mutex<BTreeMap<u64, Instant>>,
    /// When any other member was heard last.
    last_word: Mutex<Option<Instant>>,
    clock: Clock,
    /// Whether this member answers as the leader.
    serves: AtomicBool,
}

impl<E: KvEngine> Roster<E> {
    pub(crate) fn new(identity: Identity, engine: E, clock: Clock) -> Arc<Self> {
        Arc::new(Roster {
            identity,
            engine,
            region: OnceLock::new(),
            told: Mutex::default(),
            heard: Mutex::default(),
            silent: Mutex::default(),
            last_word: Mutex::default(),
            clock,
            serves: AtomicBool::new(false),
        })
    }

    /// This member takes part.
    pub(crate) fn takes_part(&self, region: RaftEngine<E>) {
        self.region.get_or_init(|| region);
    }

    /// What another member said, for as long as there is no metadata.
    pub(crate) fn believe(&self, members: Vec<Member>) {
        *self.told.lock() = members;
    }

    /// A member tells where it is.
    pub(crate) fn hear_of(&self, registration: &GetMembersResponse) {
        let is_ours = registration.get_header().get_cluster_id() == self.identity.cluster_id;
        if let Some(member) = registration.get_members().first().filter(|_| is_ours) {
            let heard = (member.clone(), true);
            self.heard.lock().insert(member.get_member_id(), heard);
            self.hear_word();
        }
    }

    fn hear_word(&self) {
        *self.last_word.lock() = Some(self.clock.now());
    }

    /// Whether all other members have fallen silent, so that no election will be heard of here.
    pub(crate) fn is_cut_off(&self) -> bool {
        let last = *self.last_word.lock();
        last.is_some_and(|last| self.clock.now() > last + UNHEARD_MAX)
            && self.members().is_ok_and(|members| members.len() > 1)
    }

    /// What it told, every other time.
    fn heard_of(&self, member_id: u64) -> Option<Member> {
        let mut heard = self.heard.lock();
        let (member, is_next) = heard.get_mut(&member_id)?;
        *is_next = !*is_next;
        (!*is_next).then(|| member.clone())
    }

    /// All members, by their ids.
    pub(crate) fn members(&self) -> Result<Vec<Member>> {
        let known = records::all(&self.engine)?;
        Ok(match known.is_empty() {
            true => self.told.lock().clone(),
            false => known,
        })
    }

    /// The one that leads, as far as this one knows.
    pub(crate) async fn leader(&self) -> Option<Member> {
        let status = self.region.get()?.region_status(REGION).await?;
        let members = self.members().ok()?.into_iter();
        let mut leader = members.filter(|it| it.get_member_id() == status.leader_id);
        leader.next()
    }

    /// This member answers as the leader, or no longer.
    pub(crate) fn set_serves(&self, serves: bool) {
        self.serves.store(serves, Ordering::SeqCst);
    }

    /// The one that leads, when it answers. A call that came to a member which is about to lead would come back to it.
    pub(crate) async fn serving_leader(&self) -> Option<Member> {
        let leader = self.leader().await?;
        let is_me = leader.get_member_id() == self.identity.member_id;
        (!is_me || self.serves.load(Ordering::SeqCst)).then_some(leader)
    }

    /// What clients ask first.
    pub(crate) async fn answer(&self) -> Result<GetMembersResponse> {
        let mut answer = GetMembersResponse::default();
        answer.mut_header().set_cluster_id(self.identity.cluster_id);
        answer.set_members(self.members()?.into());
        if let Some(leader) = self.serving_leader().await {
            answer.set_leader(leader.clone());
            answer.set_etcd_leader(leader);
        }
        Ok(answer)
    }

    /// Whether nothing has reached this member lately.
    pub(crate) fn is_silent(&self, member_id: u64) -> bool {
        self.silent.lock().contains_key(&member_id)
    }

    /// For how long nothing has reached this member.
    pub(crate) fn silence(&self, member_id: u64) -> Duration {
        let since = self.silent.lock().get(&member_id).copied();
        since.map_or(Duration::ZERO, |since| self.clock.now() - since)
    }

    /// Whoever is silent is so from now on.
    pub(crate) fn forget_silence(&self) {
        self.silent.lock().clear();
    }

    /// Why nobody leads, for a person.
    pub(crate) fn why_no_leader(&self) -> String {
        let region = self.region.get().and_then(|region| region.region(REGION));
        if region.is_none() {
            return "no leader is known here: this placement driver was removed, or has not joined yet".to_owned();
        }
        let silent = self.silent.lock().clone();
        let members = self.members().unwrap_or_default();
        let is_cut_off = self.is_cut_off();
        let is_missing =
            |id| silent.contains_key(&id) || (is_cut_off && id != self.identity.member_id);
        let named = members.iter().filter(|it| is_missing(it.get_member_id()));
        let named =
            named.map(|it| format!("{} at {}", it.get_name(), it.get_peer_urls().join(", ")));
        let named: Vec<String> = named.collect();
        match named.is_empty() {
            true => "no leader: the placement drivers are choosing one".to_owned(),
            false => format!(
                "no leader: start these placement drivers again: {}",
                named.join("; ")
            ),
        }
    }
}

impl<E: KvEngine> Addresses for Roster<E> {
    fn address(
        &self,
        member_id: u64,
    ) -> BoxFuture<'static, std::result::Result<String, NoAddress>> {
        let known = || -> Result<std::result::Result<String, NoAddress>> {
            if records::has_left(&self.engine, member_id)? {
                return Ok(Err(NoAddress::Removed));
            }
            let mut recorded = self.members()?.into_iter();
            let recorded = recorded.find(|it| it.get_member_id() == member_id);
            // A stranger is not believed.
            let heard = recorded.as_ref().and_then(|_| self.heard_of(member_id));
            let member = heard.or(recorded);
            let url = member
                .as_ref()
                .and_then(|member| member.get_peer_urls().first());
            let unknown = || NoAddress::Unknown(format!("nobody knows member {member_id}"));
            Ok(url.map(|url| address(url).to_owned()).ok_or_else(unknown))
        };
        let known = known().unwrap_or_else(|error| Err(NoAddress::Unknown(error.to_string())));
        ready(known).boxed()
    }
}

/// What comes from other members, and what became of messages to them.
pub(crate) struct Ears<E: KvEngine> {
    pub(crate) inbox: Inbox,
    pub(crate) roster: Arc<Roster<E>>,
}

impl<E: KvEngine> RaftInbox for Ears<E> {
    fn receive(&self, message: RaftMessage) -> std::result::Result<(), InboxFull> {
        let from = message.get_from_peer().get_store_id();
        self.roster.silent.lock().remove(&from);
        self.roster.hear_word();
        RaftInbox::receive(&self.inbox, message)
    }
}

impl<E: KvEngine> RaftReports for Ears<E> {
    fn message_lost(&self, message: &RaftMessage) {
        self.inbox.message_lost(message);
    }

    fn store_unreachable(&self, member_id: u64) {
        let now = self.roster.clock.now();
        self.roster.silent.lock().entry(member_id).or_insert(now);
    }

    fn snapshot_ended(&self, message: &RaftMessage, end: SnapshotEnd) {
        self.inbox.snapshot_ended(message, end);
    }
}

#[cfg(test)]
mod tests {
    use engine_mem::MemEngine;
    use runtime::Stepper;

    use super::*;

    #[test]
    fn a_member_is_cut_off_when_others_were_heard_and_are_no_longer() {
        let stepper = Stepper::new(1);
        let identity = Identity {
            cluster_id: 1,
            member_id: 1,
        };
        let roster = Roster::new(identity, MemEngine::new(), stepper.clock());
        roster.believe(vec![Member::default(); 3]);
        stepper.advance(UNHEARD_MAX * 2);
        assert!(!roster.is_cut_off(), "the others may be starting too");
        for _ in 0..2 {
            roster.hear_word();
            stepper.advance(UNHEARD_MAX);
            assert!(!roster.is_cut_off());
            stepper.advance(Duration::from_millis(1));
            assert!(roster.is_cut_off());
        }
        roster.believe(vec![Member::default()]);
        assert!(!roster.is_cut_off(), "it needs nobody");
    }
}
