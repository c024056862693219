//! This member's view of the group: the members, their addresses, and the leader.
//!
//! The metadata has a record of each member. A server without metadata uses the member list that it
//! received from the others.
//!
//! Updating a record needs a leader, and an election may be impossible until the members reach each
//! other at their new addresses. So what a member says about itself overrides its record, and each
//! member keeps greeting all addresses that it, or any other member, knows (`hello`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use cluster_control::encryption::Protection;
use cluster_control::extension::{Extension as _, MemberHost};
use engine_traits::KvEngine;
use futures::future::{BoxFuture, FutureExt as _, join_all, ready};
use kvproto::pdpb::{GetMembersResponse, Member};
use kvproto::raft_serverpb::RaftMessage;
use parking_lot::Mutex;
use pd::Result;
use pd::metrics::ROUND_TRIP_SECONDS;
use raft_transport::{Addresses, InboxFull, NoAddress, RaftInbox, RaftReports, SnapshotEnd};
use raftkv::{Inbox, RaftEngine};
use raftstore::PeerStatus;
use runtime::{Clock, Instant};
use security::Recipient;

use crate::address_claims::AddressClaims;
use crate::channels::address;
use crate::contacts::Contacts;
use crate::directory::Identity;
use crate::displacement::{founded_at, must_stop};
use crate::founding::STORE_RETRY_MAX;
use crate::hello::Hello;
use crate::member::Quarantine;
use crate::metadata::REGION;
use crate::running::{Interruption, Local};
use crate::watchdog::LeaderTerm;
use crate::{fence, local_api, member, records};

/// The Raft peer responds within this time unless its disk hangs.
const STATUS_TIMEOUT: Duration = Duration::from_millis(300);

/// Decides whether the server of a store may add a member.
pub(crate) type Admission = Arc<dyn Fn(u64) -> bool + Send + Sync>;
/// The responses to one round of `Hello`, by URL.
pub(crate) type Responses = BTreeMap<String, cluster_control::Result<Hello>>;

/// If a quorum is connected, a message from another member arrives within this time, even after the
/// leader has failed.
const PARTITION_TIMEOUT: Duration = Duration::from_millis(1_500);

/// The members, their addresses and their reachability, as known to this member.
pub(crate) struct Roster<E: KvEngine> {
    pub(crate) identity: Identity,
    engine: E,
    /// The source of the leader's id. Set when this member's Raft peer starts.
    region: OnceLock<RaftEngine<E>>,
    seeds: Mutex<Vec<Member>>,
    announced: Mutex<BTreeMap<u64, Announced>>,
    contacts: Arc<Mutex<Contacts>>,
    /// Keeps empty servers from founding a cluster at the addresses of the other members.
    address_claims: Mutex<AddressClaims>,
    /// The leader according to the other servers, while this one is not a member.
    told_leader: Mutex<Option<u64>>,
    /// The unreachable members, and since when they have been unreachable.
    unreachable_since: Mutex<BTreeMap<u64, Instant>>,
    /// The time of the last message from any other member.
    last_contact: Mutex<Option<Instant>>,
    /// When the server took the role that this roster is for.
    created_at: Instant,
    clock: Clock,
    /// While this member serves as the PD leader: its term, and its rule for new members.
    serving: Mutex<Option<(u64, Admission)>>,
    /// This server as it advertises itself.
    me: Mutex<Member>,
    pub(crate) damage: Arc<OnceLock<Damage>>,
    /// Whether an operator has forced a new cluster, which ends the role that this roster is for.
    pub(crate) is_forced: AtomicBool,
    pub(crate) local: Arc<Local>,
}

/// Why a member takes no further part in Raft.
pub(crate) enum Damage {
    /// Another member knows a newer state of this server's data directory.
    OldCopy,
    /// The Raft peer is quarantined.
    Corrupt(Quarantine),
}

/// What a member has said about itself. It holds until the member's record changes.
struct Announced {
    record: Member,
    current: Member,
}

impl<E: KvEngine> Roster<E> {
    /// An id of `identity` is 0 if the server has none yet.
    pub(crate) fn new(identity: Identity, engine: E, local: &Arc<Local>) -> Arc<Self> {
        Arc::new(Roster {
            identity,
            engine,
            region: OnceLock::new(),
            is_forced: AtomicBool::new(false),
            seeds: Mutex::default(),
            announced: Mutex::default(),
            contacts: Arc::default(),
            address_claims: Mutex::default(),
            told_leader: Mutex::default(),
            unreachable_since: Mutex::default(),
            last_contact: Mutex::default(),
            created_at: local.runtime.clock.now(),
            clock: local.runtime.clock.clone(),
            serving: Mutex::default(),
            me: Mutex::default(),
            damage: Arc::default(),
            local: Arc::clone(local),
        })
    }

    pub(crate) fn engine(&self) -> &E {
        &self.engine
    }

    pub(crate) fn recipient(&self, member_id: u64) -> Recipient {
        Recipient::server(self.identity.cluster_id, member_id)
    }

    pub(crate) fn set_me(&self, me: Member) {
        *self.me.lock() = me;
    }

    /// Returns this server as it advertises itself.
    pub(crate) fn me(&self) -> Member {
        let mut me = self.me.lock().clone();
        if let Some(store_id) = self.local.store_id() {
            MemberHost { store_id }.attach(&mut me);
        }
        me
    }

    /// Returns the cluster's clock: see `contacts`.
    pub(crate) fn cluster_clock(&self) -> Clock {
        let (contacts, own) = (Arc::clone(&self.contacts), self.clock.clone());
        self.clock.with_wall_time(move || {
            let unix_ms = contacts.lock().cluster_ms(own.unix_millis(), own.now());
            unix_ms.saturating_mul(1_000_000)
        })
    }

    pub(crate) fn displaced_cluster(&self) -> Option<u64> {
        self.contacts.lock().displaced(self.clock.now())
    }

    /// Returns whether the server is empty, and founds a cluster only on `init`. One that needs no
    /// `init` founds it at once, which a store's call would stop only by chance.
    pub(crate) fn listens_for_stores(&self) -> bool {
        self.identity.cluster_id == 0 && self.local.waits_for_init
    }

    /// Records the call of a store. An empty server must not found a cluster at an address at which
    /// a store of another cluster looks for its PD.
    pub(crate) fn record_store_call(&self, cluster_id: u64) {
        if self.listens_for_stores() && cluster_id != 0 {
            let now = self.clock.now();
            self.contacts.lock().record_displaced(cluster_id, now);
        }
    }

    /// Returns whether a running store may not have called this empty server yet.
    pub(crate) fn may_have_missed_stores(&self) -> bool {
        self.local.waits_for_init && self.clock.now() < self.created_at + STORE_RETRY_MAX
    }

    fn is_joining(&self) -> bool {
        self.identity.member_id != 0 && matches!(member::is_bootstrapped(&self.engine), Ok(false))
    }

    pub(crate) fn hello(&self) -> Hello {
        let mut me = self.me();
        Hello {
            nonce: self.local.nonce,
            cluster_id: self.identity.cluster_id,
            member_id: self.identity.member_id,
            is_joining: self.is_joining(),
            name: me.take_name(),
            client_urls: me.take_client_urls().into(),
            peer_urls: me.take_peer_urls().into(),
            store_id: self.local.store_id(),
            unix_ms: self.clock.unix_millis(),
            leads_in: self.serving.lock().as_ref().map(|(term, _)| *term),
            awaits_store_reports: self.local.awaits_store_reports(),
            is_low_on_space: self.local.is_low_on_space(),
            certificate_expires_at: self.local.channels.security.certificate_expires_at(),
            is_insecure: self.local.is_insecure,
            protection: self.local.protection,
            generations: self
                .local
                .host
                .as_ref()
                .map(|host| host.generations())
                .unwrap_or_default(),
            member_urls: self.member_urls(),
            vote: self.local.vote.lock().clone(),
            awaits_init: self.local.awaits_init(),
            ..Hello::default()
        }
    }

    pub(crate) fn member_urls(&self) -> Vec<String> {
        let members = self.members().unwrap_or_default().into_iter();
        members
            .flat_map(|mut it| it.take_client_urls().into_iter())
            .collect()
    }

    /// Responds to the `Hello` of another server.
    pub(crate) fn respond(&self, theirs: &Hello) -> Hello {
        let (mut ours, ours_id) = (self.hello(), self.identity.cluster_id);
        if let Some(urls) = &theirs.calls_servers_of {
            if ours_id == 0 && *urls == self.local.configured_urls() {
                let mut contacts = self.contacts.lock();
                contacts.record_urls(theirs, self.clock.now());
                contacts.record_displaced(theirs.cluster_id, self.clock.now());
            }
        } else if theirs.cluster_id == ours_id {
            self.record(theirs);
            ours.is_removed = records::has_left(&self.engine, theirs.member_id) == Ok(true);
            let admits = self.serving.lock().as_ref().map(|(_, it)| Arc::clone(it));
            ours.invites = admits
                .zip(theirs.store_id)
                .is_some_and(|(admits, id)| admits(id));
        } else if ours_id == 0 {
            // This empty server must not found a cluster at an address that another one uses.
            self.contacts
                .lock()
                .record_displaced(theirs.cluster_id, self.clock.now());
        } else if theirs.expects_member
            && (1..=founded_at(ours_id)).contains(&founded_at(theirs.cluster_id))
        {
            self.record_older_cluster(&ours, theirs);
        }
        ours
    }

    /// Handles the `Hello` of an older cluster that expects one of its members at this address.
    fn record_older_cluster(&self, ours: &Hello, theirs: &Hello) {
        let now = self.clock.now();
        let is_first_visit = self
            .contacts
            .lock()
            .record_displaced(theirs.cluster_id, now);

        if is_first_visit {
            tracing::error!(
                cluster_id = ours.cluster_id,
                older_cluster_id = theirs.cluster_id,
                members = ?theirs.member_urls,
                "an older cluster has a PD member at this address; if this server has lost its data, stop it, and start it on a new data directory with --join and the address of another member"
            );
        }

        if must_stop(ours, theirs, self.local.waits_for_init) {
            self.local.interrupt(Interruption::Displaced);
        }
    }

    /// Records the `Hello` of a server of this cluster.
    fn record(&self, hello: &Hello) {
        let (id, me) = (hello.member_id, self.identity.member_id);
        if me == 0 && hello.leads_in.is_some() {
            self.contacts.lock().record(hello, self.clock.now());
        } else if me == 0 {
            // After the loss of all PD data, the sender may be made the only member. It greets no
            // server then, and this one may not have saved its address.
            self.contacts.lock().record_urls(hello, self.clock.now());
        }
        self.record_generations(hello);
        let Some(record) = self.record_of(id).filter(|_| id != me && me != 0) else {
            return;
        };
        self.contacts.lock().record(hello, self.clock.now());
        let current = hello.update(record.clone());
        self.announced
            .lock()
            .insert(id, Announced { record, current });
        self.record_contact();
    }

    /// Records the sender's generation, and the one that it knows of this server.
    ///
    /// A member greets the others before its Raft peer starts. So whichever of two members starts
    /// later, an old copy is exposed before they exchange a vote.
    fn record_generations(&self, hello: &Hello) {
        let Some(host) = &self.local.host else {
            return;
        };

        for store_id in [hello.store_id, self.local.store_id()]
            .into_iter()
            .flatten()
        {
            if let Some(generation) = hello.generations.get(&store_id) {
                host.record_generation(store_id, *generation);
            }
        }

        // This member discards its metadata, so the sender must have some to take its place.
        let sender_has_metadata = hello.member_id != 0 && !hello.is_joining;

        if sender_has_metadata && self.local.has_old_metadata() {
            self.damage.get_or_init(|| Damage::OldCopy);
        }
    }

    fn record_of(&self, member_id: u64) -> Option<Member> {
        let mut records = self.records().ok()?.into_iter();
        records.find(|it| it.get_member_id() == member_id)
    }

    /// Greets the other members. Unless all of them are known to respond, it also tries `seeds` and
    /// the addresses that other members know.
    pub(crate) async fn greet(&self, seeds: &[String]) -> Responses {
        let (now, mine) = (self.clock.now(), self.me().take_client_urls());
        let members = self.members().unwrap_or_default().into_iter();
        let others: Vec<_> = members
            .filter(|it| it.get_member_id() != self.identity.member_id)
            .collect();
        let recorded: BTreeSet<_> = others
            .iter()
            .filter_map(|it| it.get_client_urls().first().cloned())
            .collect();

        // Only a member greets regularly, and so releases the address of one that has left.
        if self.identity.member_id != 0 {
            self.address_claims.lock().hold(&recorded);
        }

        let mut urls = recorded.clone();
        {
            let mut contacts = self.contacts.lock();
            contacts.retain(|id| others.iter().any(|it| it.get_member_id() == id));
            if others
                .iter()
                .any(|it| contacts.fresh(it.get_member_id(), now).is_none())
            {
                urls.extend(contacts.hints(now).into_iter().chain(seeds.iter().cloned()));
            }
        }
        let hello = self.hello();
        let calls = urls
            .into_iter()
            .filter(|url| !mine.contains(url))
            .map(|url| {
                let expects_member = recorded.contains(&url);
                let hello = Hello {
                    expects_member,
                    ..hello.clone()
                };
                async move {
                    let response = hello.send(&self.local.channels, &url).await;
                    if let Ok(theirs) = &response
                        && theirs.cluster_id == self.identity.cluster_id
                        && expects_member
                    {
                        let to = ROUND_TRIP_SECONDS
                            .with_label_values(&[&format!("{:x}", theirs.member_id)]);
                        to.observe((self.clock.now() - now).as_secs_f64());
                    }
                    response
                        .iter()
                        .filter(|it| it.cluster_id == self.identity.cluster_id)
                        .for_each(|it| self.record(it));
                    (url, response)
                }
            });
        join_all(calls.collect::<Vec<_>>())
            .await
            .into_iter()
            .collect()
    }

    /// Returns the client URLs at which other members know a member.
    pub(crate) fn hints(&self) -> Vec<String> {
        self.contacts.lock().hints(self.clock.now())
    }

    pub(crate) fn is_low_on_space(&self, member_id: u64) -> bool {
        match member_id == self.identity.member_id {
            true => self.local.is_low_on_space(),
            false => self
                .contacts
                .lock()
                .fresh(member_id, self.clock.now())
                .is_some_and(|it| it.is_low_on_space),
        }
    }

    /// Records the members and the leader that another server has named.
    pub(crate) fn set_told(&self, response: Option<&GetMembersResponse>) {
        *self.told_leader.lock() = response.map(|it| it.get_leader().get_member_id());
        if let Some(response) = response {
            self.set_seeds(response.get_members().to_vec());
        }
    }

    /// Attaches this member's running Raft engine.
    pub(crate) fn attach(&self, region: RaftEngine<E>) {
        self.region.get_or_init(|| region);
    }

    /// Sets the member list to use until there is metadata.
    pub(crate) fn set_seeds(&self, members: Vec<Member>) {
        *self.seeds.lock() = members;
    }

    /// Records the address that a member announces.
    pub(crate) fn record_address(&self, registration: &GetMembersResponse) {
        let is_ours = registration.get_header().get_cluster_id() == self.identity.cluster_id;
        if let Some(current) = registration
            .get_members()
            .first()
            .filter(|_| is_ours)
            .cloned()
            && let Some(record) = self.record_of(current.get_member_id())
        {
            let id = record.get_member_id();
            self.announced
                .lock()
                .insert(id, Announced { record, current });
            self.record_contact();
        }
    }

    fn record_contact(&self) {
        *self.last_contact.lock() = Some(self.clock.now());
    }

    /// Returns whether all other members have gone silent, so that this member would not learn the
    /// result of an election.
    pub(crate) fn is_partitioned(&self) -> bool {
        let last = *self.last_contact.lock();
        last.is_some_and(|last| self.clock.now() > last + PARTITION_TIMEOUT)
            && self.members().is_ok_and(|members| members.len() > 1)
    }

    /// Returns the records of all members, ordered by id.
    pub(crate) fn records(&self) -> Result<Vec<Member>> {
        let known = records::all(&self.engine)?;
        Ok(match known.is_empty() {
            true => self.seeds.lock().clone(),
            false => known,
        })
    }

    /// Returns all members with their current addresses, ordered by id.
    pub(crate) fn members(&self) -> Result<Vec<Member>> {
        let (records, announced) = (self.records()?.into_iter(), self.announced.lock());
        let current = |record: Member| match announced.get(&record.get_member_id()) {
            _ if record.get_member_id() == self.identity.member_id => self.me(),
            Some(announced) if announced.record == record => announced.current.clone(),
            _ => record,
        };
        Ok(records.map(current).collect())
    }

    /// Returns the status of the Raft peer, unless there is none or it hangs.
    pub(crate) async fn status(&self) -> Option<PeerStatus> {
        let status = self.region.get()?.region_status(REGION);
        self.local
            .runtime
            .timer
            .timeout(STATUS_TIMEOUT, status)
            .await
            .ok()?
    }

    /// Returns the Raft leader, if this server knows it. A peer with a full or hanging disk misses
    /// elections, so a member that leads in a later term takes precedence.
    pub(crate) async fn leader(&self) -> Option<Member> {
        let own = self
            .status()
            .await
            .map(|it| (it.hard_state.term, it.leader_id));
        let claimed = self.contacts.lock().leader(self.clock.now());
        let newest = claimed
            .filter(|(term, _)| own.is_none_or(|(own, _)| own < *term))
            .or(own);
        let id = newest.map(|(_, id)| id).or(*self.told_leader.lock())?;
        self.members()
            .ok()?
            .into_iter()
            .find(|it| it.get_member_id() == id)
    }

    /// Sets the term and the admission rule, while this member serves as the PD leader.
    pub(crate) fn set_serving(&self, serving: Option<(u64, Admission)>) {
        *self.serving.lock() = serving;
    }

    pub(crate) fn is_serving(&self) -> bool {
        self.serving.lock().is_some()
    }

    /// Returns the leader, unless it is this member and not serving yet: a call forwarded to it
    /// would loop.
    pub(crate) async fn serving_leader(&self) -> Option<Member> {
        let leader = self.leader().await?;
        let is_me = leader.get_member_id() == self.identity.member_id;
        (!is_me || self.is_serving()).then_some(leader)
    }

    /// Returns whether another member, which Raft has elected, responds at `url` that it does not
    /// serve yet. One that has lately claimed to serve is not asked again.
    pub(crate) async fn is_leader_starting(&self, leader_id: u64, url: &str) -> bool {
        let claim = self.contacts.lock().leader(self.clock.now());
        let has_claimed = claim.is_some_and(|(_, member_id)| member_id == leader_id);
        if has_claimed || leader_id == self.identity.member_id {
            return false;
        }

        // The request names no store, or the leader would invite it to become a member.
        let request = Hello {
            cluster_id: self.identity.cluster_id,
            ..Hello::default()
        };
        let Ok(response) = request.send(&self.local.channels, url).await else {
            return false;
        };
        if response.cluster_id != request.cluster_id || response.member_id != leader_id {
            return false;
        }

        self.record(&response);
        response.leads_in.is_none()
    }

    /// Returns whether a leader serves. A member that cannot campaign keeps naming a lost one.
    pub(crate) async fn has_live_leader(&self) -> bool {
        if self.is_serving() {
            return true;
        }
        let Some(leader) = self.serving_leader().await else {
            return false;
        };

        // A server that is no member asks for the leader again and again.
        self.identity.member_id == 0 || !self.is_silent(leader.get_member_id())
    }

    /// Returns whether another member has not been heard from lately.
    pub(crate) fn is_silent(&self, member_id: u64) -> bool {
        let (contacts, now) = (self.contacts.lock(), self.clock.now());
        member_id != self.identity.member_id && contacts.fresh(member_id, now).is_none()
    }

    /// See [`Group::protections`](pd::Group::protections).
    pub(crate) fn protections(&self) -> BTreeMap<u64, Option<Protection>> {
        let mut protections = self.contacts.lock().protections();

        protections.insert(self.identity.member_id, self.local.protection);
        protections
    }

    /// Builds the `GetMembers` response. Silent members are listed last, because a client may wait
    /// without a timeout for the first one that it tries.
    pub(crate) async fn members_response(&self) -> Result<GetMembersResponse> {
        let mut response = GetMembersResponse::default();
        response
            .mut_header()
            .set_cluster_id(self.identity.cluster_id);
        let mut members = self.members()?;
        members.sort_by_cached_key(|it| self.is_silent(it.get_member_id()));
        response.set_members(members.into());
        if let Some(leader) = self.serving_leader().await {
            response.set_leader(leader.clone());
            response.set_etcd_leader(leader);
        }
        Ok(response)
    }

    /// Returns whether a member is currently unreachable.
    pub(crate) fn is_unreachable(&self, member_id: u64) -> bool {
        self.unreachable_since.lock().contains_key(&member_id)
    }

    /// Returns how long a member has been unreachable.
    pub(crate) fn down_time(&self, member_id: u64) -> Duration {
        let since = self.unreachable_since.lock().get(&member_id).copied();
        since.map_or(Duration::ZERO, |since| self.clock.now() - since)
    }

    /// Clears the unreachable members, so that their down time counts from the next failure.
    pub(crate) fn reset_down_times(&self) {
        self.unreachable_since.lock().clear();
    }

    fn is_fenced(&self) -> bool {
        let token = local_api::metadata(&self.engine).and_then(|store| fence::token(&store));

        matches!(token, Ok(Some(_)))
    }

    /// Returns a message for operators that explains why there is no leader.
    pub(crate) fn why_no_leader(&self) -> String {
        if self.is_fenced() {
            return fence::REASON.to_owned();
        }

        if self
            .region
            .get()
            .and_then(|region| region.region(REGION))
            .is_none()
        {
            let urls = [self.member_urls(), self.local.seeds()].concat();
            let urls = Vec::from_iter(BTreeSet::from_iter(urls)).join(", ");
            return format!(
                "no leader: this server is not a PD member, and waits for one at {urls}"
            );
        }
        let unreachable_since = self.unreachable_since.lock().clone();
        let members = self.members().unwrap_or_default();
        let is_partitioned = self.is_partitioned();
        let is_missing = |id| {
            unreachable_since.contains_key(&id) || (is_partitioned && id != self.identity.member_id)
        };
        let named = members.iter().filter(|it| is_missing(it.get_member_id()));
        let named =
            named.map(|it| format!("{} at {}", it.get_name(), it.get_peer_urls().join(", ")));
        let named: Vec<String> = named.collect();
        match named.is_empty() {
            true => "no leader: a PD election is in progress".to_owned(),
            false => format!("no leader: restart these PD members: {}", named.join("; ")),
        }
    }
}

impl<E: KvEngine> Addresses for Roster<E> {
    fn kind(&self) -> &'static str {
        "PD member"
    }

    fn address(
        &self,
        member_id: u64,
    ) -> BoxFuture<'static, std::result::Result<String, NoAddress>> {
        let known = || -> Result<std::result::Result<String, NoAddress>> {
            if records::has_left(&self.engine, member_id)? {
                return Ok(Err(NoAddress::Removed));
            }
            let member = self
                .members()?
                .into_iter()
                .find(|it| it.get_member_id() == member_id);
            let url = member
                .as_ref()
                .and_then(|member| member.get_peer_urls().first());
            let unknown = || NoAddress::Unknown(format!("unknown PD member {member_id}"));
            Ok(url.map(|url| address(url).to_owned()).ok_or_else(unknown))
        };
        let known = known().unwrap_or_else(|error| Err(NoAddress::Unknown(error.to_string())));
        ready(known).boxed()
    }
}

/// Passes messages and delivery reports to the inbox, and tracks reachability in the roster.
pub(crate) struct ReachabilityTracker<E: KvEngine> {
    pub(crate) inbox: Inbox,
    pub(crate) other_leader_term: LeaderTerm,
    pub(crate) roster: Arc<Roster<E>>,
}

impl<E: KvEngine> RaftInbox for ReachabilityTracker<E> {
    fn receive(&self, message: RaftMessage) -> std::result::Result<(), InboxFull> {
        let from = message.get_from_peer().get_store_id();
        self.roster.unreachable_since.lock().remove(&from);
        self.roster.record_contact();
        self.other_leader_term.observe(&message);

        if self.roster.damage.get().is_some() {
            // Without messages, the member neither grants nor wins a vote.
            return Ok(());
        }
        RaftInbox::receive(&self.inbox, message)
    }
}

impl<E: KvEngine> RaftReports for ReachabilityTracker<E> {
    fn message_lost(&self, message: &RaftMessage) {
        self.inbox.message_lost(message);
    }

    fn store_unreachable(&self, member_id: u64) {
        let now = self.roster.clock.now();
        self.roster
            .unreachable_since
            .lock()
            .entry(member_id)
            .or_insert(now);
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
    fn member_is_partitioned_once_known_members_go_silent() {
        let stepper = Stepper::new(1);
        let identity = Identity {
            cluster_id: 1,
            member_id: 1,
        };
        let roster = Roster::new(
            identity,
            MemEngine::new(),
            &Local::detached(&stepper.runtime()),
        );
        roster.set_seeds(vec![Member::default(); 3]);
        stepper.advance(PARTITION_TIMEOUT * 2);
        assert!(!roster.is_partitioned(), "the others may be starting too");
        for _ in 0..2 {
            roster.record_contact();
            stepper.advance(PARTITION_TIMEOUT);
            assert!(!roster.is_partitioned());
            stepper.advance(Duration::from_millis(1));
            assert!(roster.is_partitioned());
        }
        roster.set_seeds(vec![Member::default()]);
        assert!(!roster.is_partitioned(), "a single member needs no others");
    }
}
