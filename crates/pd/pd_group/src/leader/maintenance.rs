//! The PD leader's periodic work on its group: it probes the members, updates their records, and
//! makes the changes that `reconcile` decides.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use cluster_control::encryption::Protection;
use cluster_control::extension::{Extension as _, MemberHost, StoreProfile};
use cluster_control::settings::{MAX_MEMBERS, settings_of};
use engine_traits::KvEngine;
use kvproto::metapb::{Store, StoreState};
use kvproto::pdpb::Member as Record;
use pd::{PdInstance, Result};
use pd_core::stores::Condition;
use pd_etcd::meta_store::MetaBatch;
use pd_health::MemberHealth;

use super::Leader;
use super::probe_history::ProbeHistory;
use crate::channels::address;
use crate::hello::Hello;
use crate::reconcile::{Action, Location, MemberState, next_action};
use crate::records;

const INTERVAL: Duration = Duration::from_secs(1);
/// The interval while the group is changing.
const BUSY_INTERVAL: Duration = Duration::from_millis(100);
/// How often and how long a probe waits for a member to catch up.
const CATCH_UP_CHECKS: usize = 6;
const CATCH_UP_PAUSE: Duration = Duration::from_millis(50);
/// A leaving member waits this long for a successor, whose server may be unable to open its ports.
const SUCCESSOR_TIMEOUT: Duration = Duration::from_secs(30);

fn is_up(stores: &[Store], store_id: u64) -> bool {
    let mut stores = stores.iter();
    stores.any(|it| it.get_id() == store_id && it.get_state() == StoreState::Up)
}

/// Returns the stores whose servers are to have no member: those that are being removed or are
/// gone, and those that keep lost writes of PD.
fn retired_hosts(instance: &PdInstance, stores: &[Store]) -> BTreeSet<u64> {
    let removed = stores
        .iter()
        .filter(|store| store.get_state() != StoreState::Up);

    let mut store_ids = instance.stores_with_lost_pd_writes();
    store_ids.extend(removed.map(Store::get_id));
    store_ids
}

fn is_leaving(retired_hosts: &BTreeSet<u64>, member: &Record) -> bool {
    MemberHost::of(member).is_some_and(|host| retired_hosts.contains(&host.store_id))
}

fn is_healthy(health: &MemberHealth) -> bool {
    health.is_reachable && health.is_caught_up
}

/// Returns the wanted number of members. During a rolling change it is the higher one.
fn members_wanted(stores: &[Store], default: usize) -> usize {
    let up = stores.iter().filter(|it| it.get_state() == StoreState::Up);
    let set = up.filter_map(|it| settings_of(it).get(MAX_MEMBERS)?.parse().ok());
    set.max().unwrap_or(default)
}

/// Returns whether the server of a store may add a member: the group is not full, or the server has
/// lost the metadata of its own member.
pub(crate) fn has_room(
    instance: &PdInstance,
    members: &[Record],
    store_id: u64,
    max: usize,
) -> bool {
    let stores = instance.stores();
    let retired = retired_hosts(instance, &stores);

    let staying = members
        .iter()
        .filter(|member| !is_leaving(&retired, member));
    let others = staying.filter(|it| MemberHost::of(it) != Some(MemberHost { store_id }));
    is_up(&stores, store_id) && others.count() < members_wanted(&stores, max)
}

impl<E: KvEngine> Leader<E> {
    pub(crate) fn admits(&self, instance: &PdInstance, store_id: u64) -> bool {
        let members = self.roster.members().unwrap_or_default();
        *self.invited.lock() == Some(store_id)
            || has_room(instance, &members, store_id, self.members_max)
    }

    /// Returns the state of every member, as of now.
    pub(crate) async fn probe_members(&self) -> Vec<MemberHealth> {
        let committed = self
            .roster
            .status()
            .await
            .map_or(0, |it| it.hard_state.commit);
        let responses = self.roster.greet(&[]).await;
        let cluster_id = self.roster.identity.cluster_id;
        let cluster_ms = self.member.runtime.clock.unix_millis();
        let (voters, own) = (self.member.voters(), self.roster.hello());
        let health = |member: Record| {
            let id = member.get_member_id();
            let mut hellos = responses.values().flatten().chain([&own]);
            let hello = hellos.find(|it| (it.cluster_id, it.member_id) == (cluster_id, id));
            let at_url = member
                .get_client_urls()
                .first()
                .and_then(|url| responses.get(url));
            let mut health = MemberHealth::new(member);
            health.is_voter = voters.contains(&id);
            health.certificate_expires_at = hello.and_then(|hello| hello.certificate_expires_at);
            health.is_insecure = hello.is_some_and(|hello| hello.is_insecure);
            health.is_plain = hello
                .and_then(|hello| hello.protection)
                .is_some_and(Protection::is_plain);
            health.is_reachable = hello.is_some();
            health.clock_ahead_ms =
                hello.map_or(0, |it| it.unix_ms.wrapping_sub(cluster_ms).cast_signed());
            let other = at_url
                .and_then(|it| it.as_ref().ok())
                .filter(|_| hello.is_none());
            health.other_cluster = other
                .map(|it| it.cluster_id)
                .filter(|it| ![0, cluster_id].contains(it));
            health
        };
        let mut members: Vec<_> = self
            .roster
            .members()
            .unwrap_or_default()
            .into_iter()
            .map(health)
            .collect();
        for _ in 0..CATCH_UP_CHECKS {
            let progress = self
                .roster
                .status()
                .await
                .map(|it| it.members)
                .unwrap_or_default();
            for health in members
                .iter_mut()
                .filter(|it| it.member.get_member_id() != self.me())
            {
                let mut own = progress
                    .iter()
                    .filter(|it| it.peer_id == health.member.get_member_id());
                health.is_caught_up = own.any(|it| it.matched >= committed);
            }
            if members.iter().all(|it| it.is_caught_up || !it.is_reachable) {
                break;
            }
            self.timer().sleep(CATCH_UP_PAUSE).await;
        }
        members
    }

    /// Returns the next action. With `waits`, a leaving member waits for a successor.
    async fn plan(
        &self,
        instance: &PdInstance,
        history: &mut ProbeHistory,
        replaces_lost: bool,
        waits: bool,
    ) -> (Option<Action>, bool) {
        let probed = self.probe_members().await;
        let probed_at = self.member.runtime.clock.now();
        for health in &probed {
            history.record(health.member.get_member_id(), is_healthy(health), probed_at);
        }

        let (stores, keys) = (instance.stores(), instance.location_labels());
        let retired = retired_hosts(instance, &stores);
        let priorities = instance.leader_priorities();
        let located = |store: &Store| -> (u64, Location) {
            let value = |key: &String| {
                let label = store.get_labels().iter().find(|it| it.get_key() == key)?;
                Some(label.get_value().to_ascii_lowercase())
            };
            (store.get_id(), keys.iter().map(value).collect())
        };
        let state = |health: &MemberHealth| {
            let id = health.member.get_member_id();
            let is_lost = replaces_lost
                && !health.is_reachable
                && self.roster.down_time(id) > instance.max_store_down_time();
            MemberState {
                id,
                is_leader: id == self.me(),
                is_voter: health.is_voter,
                is_healthy: is_healthy(health),
                is_unsteady: history.is_unsteady(id, probed_at),
                is_leaving: is_lost || is_leaving(&retired, &health.member),
                is_low_on_space: self.roster.is_low_on_space(id),
                priority: priorities.get(&id).copied().unwrap_or(0),
                host: stores
                    .iter()
                    .find(|it| Some(it.get_id()) == health.store_id())
                    .map(located),
            }
        };
        let members: Vec<_> = probed.iter().map(state).collect();
        let now = self.member.runtime.clock.unix_nanos().cast_signed();
        self.greet_silent_servers(&stores, now);
        self.call_empty_founders();
        let spare = stores.iter().filter(|store| {
            waits
                && Condition::of(store, now) == Condition::Up
                && !retired.contains(&store.get_id())
                && StoreProfile::of(store).is_some_and(|it| it.can_host_pd)
                && probed
                    .iter()
                    .all(|it| it.store_id() != Some(store.get_id()))
        });
        let spare: Vec<_> = spare.map(located).collect();
        // A `pd-server` that an operator has started is wanted, and displaces no embedded member.
        let separate = members.iter().filter(|it| it.host.is_none()).count();
        let max = members_wanted(&stores, self.members_max);
        let max = if separate > 0 {
            max.max(members.iter().filter(|it| !it.is_leaving).count())
        } else {
            max
        };
        (
            next_action(&members, &spare, max),
            members.iter().any(|it| it.is_leaving),
        )
    }

    /// Tells the servers of silent stores where PD is: all addresses that they know may be stale.
    fn greet_silent_servers(&self, stores: &[Store], unix_nanos: i64) {
        let silent = stores.iter().filter(|it| {
            !pd_core::stores::is_gone(it) && Condition::of(it, unix_nanos) != Condition::Up
        });
        for url in silent
            .filter_map(StoreProfile::of)
            .flat_map(|it| it.pd_urls)
        {
            self.greet_in_background(self.roster.hello(), url);
        }
    }

    /// Tells the servers of the configured list where PD is. If all of them have lost their data,
    /// and PD has moved to servers that came later, they know only each other.
    fn call_empty_founders(&self) {
        let configured = self.roster.local.configured_urls();
        let members = self.roster.members().unwrap_or_default();

        let member_urls = members.iter().flat_map(|member| {
            member
                .get_client_urls()
                .iter()
                .chain(member.get_peer_urls())
        });
        let member_addresses = Vec::from_iter(member_urls.map(|url| address(url)));

        for url in configured.iter().cloned() {
            if member_addresses.contains(&address(&url)) {
                continue;
            }

            let hello = Hello {
                calls_servers_of: Some(configured.clone()),
                ..self.roster.hello()
            };
            self.greet_in_background(hello, url);
        }
    }

    fn greet_in_background(&self, hello: Hello, url: String) {
        let channels = Arc::clone(&self.channels);
        let greeting = async move { drop(hello.send(&channels, &url).await) };

        drop(self.member.runtime.spawner.spawn(greeting));
    }

    /// Promotes the learners that can vote. The caller holds the lock for membership changes.
    pub(super) async fn promote_learners(&self, instance: &PdInstance) -> Result<()> {
        let history = &mut ProbeHistory::default();

        while let (Some(Action::Promote(id)), _) = self.plan(instance, history, false, true).await {
            self.member.promote(id).await?;
        }
        Ok(())
    }

    /// Stores the addresses that the members have now.
    async fn update_records(&self) -> Result<()> {
        let (mut batch, stored) = (MetaBatch::default(), self.roster.records()?);
        for member in self
            .roster
            .members()?
            .iter()
            .filter(|it| !stored.contains(it))
        {
            records::put(&mut batch, member)?;
        }
        if batch.is_empty() {
            Ok(())
        } else {
            self.write(&batch).await
        }
    }

    /// Makes one change. Returns whether there was one to make, and whether a member is leaving.
    async fn step(
        &self,
        instance: &PdInstance,
        history: &mut ProbeHistory,
        replaces_lost: bool,
        waits: bool,
    ) -> (Result<bool>, bool) {
        let conf = || (self.member.members(), self.member.voters());
        let before = conf();
        let (action, is_leaving) = self.plan(instance, history, replaces_lost, waits).await;
        let changed = async {
            let changing = self.changing.lock().await;
            self.update_records().await?;
            *self.invited.lock() = None;
            let Some(action) = action.filter(|_| before == conf()) else {
                return Ok(false);
            };
            match action {
                Action::Invite(store_id) => {
                    *self.invited.lock() = Some(store_id);
                    return Ok(false);
                }
                Action::Promote(id) => self.member.promote(id).await?,
                Action::Demote(id) => self.member.demote(id).await?,
                Action::Remove(id) if id != self.me() => self.remove_locked(id).await?,
                // The next leader removes this member.
                Action::Remove(_) | Action::TransferLeader(_) => {
                    drop(changing);
                    let next = if let Action::TransferLeader(id) = action {
                        Some(id)
                    } else {
                        None
                    };
                    self.clone().transfer_leader_to(next).await?;
                }
            }
            tracing::info!(?action, "changed the PD group");
            Ok(true)
        };
        (changed.await, is_leaving)
    }

    /// Runs while this member is the leader.
    pub(crate) async fn maintain(&self, instance: &PdInstance, replaces_lost: bool) -> Infallible {
        // Under the previous leader, the members may have communicated only with that leader.
        self.roster.reset_down_times();

        let history = &mut ProbeHistory::new(&self.member.members());
        let clock = &self.member.runtime.clock;
        let (mut last, mut pause, mut calm_at) = (String::new(), BUSY_INTERVAL, clock.now());
        loop {
            self.timer().sleep(pause).await;
            let waits = clock.now() < calm_at + SUCCESSOR_TIMEOUT;
            let (changed, is_leaving) = self.step(instance, history, replaces_lost, waits).await;
            calm_at = if is_leaving { calm_at } else { clock.now() };
            pause = if changed == Ok(true) {
                BUSY_INTERVAL
            } else {
                INTERVAL
            };
            if let Some(error) = changed
                .err()
                .map(|it| it.to_string())
                .filter(|it| *it != last)
            {
                tracing::warn!(error, "failed to change the PD group");
                last = error;
            }
        }
    }
}
