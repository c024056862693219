//! The PD leader's view of the other members. Membership itself is managed by the implementation of
//! [`Group`].

use std::collections::{BTreeMap, BTreeSet};

use cluster_control::encryption::Protection;
use cluster_control::extension::{Extension as _, MemberHost};
use futures::future::{BoxFuture, FutureExt as _, ready};
use kvproto::pdpb::Member;
use pd_core::change::Change;
use pd_etcd::EtcdState;
use pd_health::MemberHealth;
use pd_scheduler::documents;
use serde_json::json;

use crate::service::Shared;
use crate::{Error, Result};

/// A group of PD members that share one copy of the metadata, of which this member is the leader.
pub trait Group: Send + Sync {
    /// Returns all members, in a stable order.
    fn members(&self) -> Result<Vec<Member>>;

    /// Removes a member permanently, whether or not it is running. If it is this member, leadership
    /// is transferred first.
    fn remove(&self, member_id: u64) -> BoxFuture<'static, Result<()>>;

    /// Transfers leadership to `member_id`, or to any other member if it is `None`.
    fn hand_over(&self, member_id: Option<u64>) -> BoxFuture<'static, Result<()>>;

    /// Returns whether a member has not been heard from lately.
    fn is_silent(&self, _member_id: u64) -> bool {
        false
    }

    /// Asks every member for its state. By default all are healthy voters.
    fn probe(&self) -> BoxFuture<'static, Vec<MemberHealth>> {
        let members = self.members().unwrap_or_default().into_iter();
        ready(members.map(MemberHealth::new).collect()).boxed()
    }

    /// Returns how each member has said that it writes its files, by member id. A member that has
    /// not greeted this one yet is missing. An embedded member and an earlier release say `None`.
    fn protections(&self) -> BTreeMap<u64, Option<Protection>> {
        BTreeMap::new()
    }

    /// Returns the id of an older cluster whose members have just looked for one of theirs at the
    /// address of this member.
    fn displaced_cluster(&self) -> Option<u64> {
        None
    }
}

/// Returns the stores whose servers embed a member of `group`.
pub(crate) fn host_stores(group: &dyn Group) -> Result<BTreeSet<u64>> {
    let members = group.members()?;
    let hosts = members.iter().filter_map(MemberHost::of);
    Ok(hosts.map(|host| host.store_id).collect())
}

fn priorities_key(cluster_id: u64) -> Vec<u8> {
    format!("/pd/{cluster_id}/leader_priorities").into_bytes()
}

/// Returns the leader priorities that operators have set, by member id.
pub(crate) fn leader_priorities(
    etcd: &EtcdState,
    cluster_id: u64,
) -> pd_scheduler::Result<BTreeMap<u64, i32>> {
    Ok(documents::read(etcd, &priorities_key(cluster_id))?.unwrap_or_default())
}

/// Plans setting the leader priority of a member.
pub(crate) fn plan_leader_priority(
    etcd: &EtcdState,
    cluster_id: u64,
    member_id: u64,
    priority: i32,
) -> pd_scheduler::Result<Vec<Change>> {
    let mut priorities = leader_priorities(etcd, cluster_id)?;
    priorities.insert(member_id, priority);
    documents::plan_put(etcd, priorities_key(cluster_id), &json!(priorities))
}

impl Shared {
    /// Returns this member, which is the leader.
    pub(crate) fn member(&self) -> Result<&Member> {
        let (member, _) = self.member.get().ok_or(Error::Stopped)?;
        Ok(member)
    }

    /// Returns all members, the silent ones last. A client may wait without a timeout for the first
    /// one that it tries.
    pub(crate) fn members_for_clients(&self) -> Result<Vec<Member>> {
        let mut members = self.members()?;
        if let Some(group) = self.group() {
            members.sort_by_cached_key(|it| group.is_silent(it.get_member_id()));
        }
        Ok(members)
    }

    /// Returns all members, always including this one.
    pub(crate) fn members(&self) -> Result<Vec<Member>> {
        let (member, group) = self.member.get().ok_or(Error::Stopped)?;
        let mut members = group.members()?;
        if !members
            .iter()
            .any(|it| it.get_member_id() == member.get_member_id())
        {
            members.push(member.clone());
        }
        Ok(members)
    }

    /// Returns the group. There is none until PD has a port.
    pub(crate) fn group(&self) -> Option<&dyn Group> {
        let (_, group) = self.member.get()?;
        Some(&**group)
    }

    /// Asks every member for its state. There is none until PD has a port.
    pub(crate) async fn probe_members(&self) -> Vec<MemberHealth> {
        let Some((own, group)) = self.member.get() else {
            return Vec::new();
        };
        let mut members = group.probe().await;

        // A standalone PD does not probe itself.
        for health in &mut members {
            if health.member.get_member_id() == own.get_member_id() {
                health.certificate_expires_at = self.security.certificate_expires_at();
            }
        }
        members
    }

    /// Returns the id of the only member that matches.
    pub(crate) fn member_by(&self, is_it: impl Fn(&Member) -> bool) -> Result<u64> {
        let members = self.members()?;
        let mut found = members.iter().filter(|member| is_it(member));
        match (found.next(), found.next()) {
            (Some(member), None) => Ok(member.get_member_id()),
            (None, _) => Err(Error::EntryNotFound("there is no such member".to_owned())),
            (Some(_), Some(_)) => {
                let text = "several members have this name: use the id of the one that is meant";
                Err(Error::Refused(text.to_owned()))
            }
        }
    }

    /// See [`Group::remove`].
    pub(crate) async fn remove_member(&self, member_id: u64) -> Result<()> {
        let group = self.group().ok_or(Error::Stopped)?;
        group.remove(member_id).await
    }

    /// See [`Group::hand_over`].
    pub(crate) async fn transfer_leader(&self, member_id: Option<u64>) -> Result<()> {
        let (member, group) = self.member.get().ok_or(Error::Stopped)?;
        if member_id == Some(member.get_member_id()) {
            return Ok(());
        }

        group.hand_over(member_id).await
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::sync::Arc;

    use engine_mem::MemEngine;
    use runtime::Stepper;

    use super::*;
    use crate::PdConfig;
    use crate::instance::PdInstance;

    const SILENT_ID: u64 = 1;
    const LEADER_ID: u64 = 2;
    const FOLLOWER_ID: u64 = 3;

    fn member(member_id: u64) -> Member {
        let mut member = Member::default();
        member.set_member_id(member_id);
        member
    }

    pub(crate) struct GroupWithSilentMember;

    impl Group for GroupWithSilentMember {
        fn members(&self) -> Result<Vec<Member>> {
            Ok([SILENT_ID, LEADER_ID, FOLLOWER_ID].map(member).to_vec())
        }

        fn remove(&self, _member_id: u64) -> BoxFuture<'static, Result<()>> {
            unreachable!("the test removes no member")
        }

        fn hand_over(&self, _member_id: Option<u64>) -> BoxFuture<'static, Result<()>> {
            unreachable!("the test transfers no leadership")
        }

        fn is_silent(&self, member_id: u64) -> bool {
            member_id == SILENT_ID
        }
    }

    #[test]
    fn leader_lists_a_silent_member_last_for_clients() {
        let stepper = Stepper::new(1);
        let config = PdConfig::default();
        let pd = PdInstance::start(&config, MemEngine::new(), &stepper.runtime()).unwrap();

        let group: Arc<dyn Group> = Arc::new(GroupWithSilentMember);
        pd.service.set_member(member(LEADER_ID), group);

        let members = pd.service.shared.members_for_clients().unwrap();
        assert_eq!(members, [LEADER_ID, FOLLOWER_ID, SILENT_ID].map(member));
    }
}
