//! `etcdserverpb.Cluster` and `etcdserverpb.Maintenance`: member list, member removal, leader
//! transfer and status.

use grpcio::{RpcContext, UnarySink};
use kvproto::etcdserverpb::{
    Cluster, Maintenance, Member, MemberListRequest, MemberListResponse, MemberRemoveRequest,
    MemberRemoveResponse, MoveLeaderRequest, MoveLeaderResponse, StatusRequest, StatusResponse,
};
use kvproto::pdpb;

use super::super::{Service, Shared};
use crate::{Error, Result};

/// The etcd release that this API emulates. Clients select features by it.
const ETCD_VERSION: &str = "3.5.15";

impl Cluster for Service {
    fn member_list(
        &mut self,
        ctx: RpcContext<'_>,
        _: MemberListRequest,
        sink: UnarySink<MemberListResponse>,
    ) {
        let shared = self.shared.clone();
        self.respond_etcd(&ctx, sink, async move {
            let revision = shared.read_etcd(|etcd| Ok(etcd.revision())).await?;
            let mut response = MemberListResponse::default();
            response.set_header(shared.etcd_header(revision));
            response.set_members(members(&shared)?.into());
            Ok(response)
        });
    }

    fn member_remove(
        &mut self,
        ctx: RpcContext<'_>,
        req: MemberRemoveRequest,
        sink: UnarySink<MemberRemoveResponse>,
    ) {
        let shared = self.shared.clone();
        self.respond_etcd(&ctx, sink, async move {
            let revision = shared.read_etcd(|etcd| Ok(etcd.revision())).await?;
            let member = shared.member_by(|member| member.get_member_id() == req.get_ID());
            // In the words that clients compare.
            let missing = |_| Error::EntryNotFound("etcdserver: member not found".to_owned());
            shared.remove_member(member.map_err(missing)?).await?;
            let mut response = MemberRemoveResponse::default();
            response.set_header(shared.etcd_header(revision));
            response.set_members(members(&shared)?.into());
            Ok(response)
        });
    }
}

/// Returns all members as etcd messages.
fn members(shared: &Shared) -> Result<Vec<Member>> {
    let in_its_words = |mut known: pdpb::Member| {
        let mut member = Member::default();
        member.set_ID(known.get_member_id());
        member.set_name(known.take_name());
        member.set_peerURLs(known.take_peer_urls());
        member.set_clientURLs(known.take_client_urls());
        member
    };
    Ok(shared.members()?.into_iter().map(in_its_words).collect())
}

impl Maintenance for Service {
    fn move_leader(
        &mut self,
        ctx: RpcContext<'_>,
        req: MoveLeaderRequest,
        sink: UnarySink<MoveLeaderResponse>,
    ) {
        let shared = self.shared.clone();
        self.respond_etcd(&ctx, sink, async move {
            let revision = shared.read_etcd(|etcd| Ok(etcd.revision())).await?;
            shared.transfer_leader(Some(req.get_targetID())).await?;
            let mut response = MoveLeaderResponse::default();
            response.set_header(shared.etcd_header(revision));
            Ok(response)
        });
    }

    fn status(&mut self, ctx: RpcContext<'_>, _: StatusRequest, sink: UnarySink<StatusResponse>) {
        let shared = self.shared.clone();
        self.respond_etcd(&ctx, sink, async move {
            let look = |etcd: &pd_etcd::EtcdState| {
                Ok((
                    etcd.revision(),
                    etcd.total_bytes(),
                    etcd.live_bytes(),
                    etcd.limits().live_bytes_max,
                ))
            };
            let (revision, total, live, quota) = shared.read_etcd(look).await?;
            let size = |bytes: usize| i64::try_from(bytes).unwrap_or(i64::MAX);
            let mut response = StatusResponse::default();
            response.set_header(shared.etcd_header(revision));
            response.set_version(ETCD_VERSION.to_owned());
            response.set_dbSize(size(total));
            response.set_dbSizeInUse(size(live));
            response.set_dbSizeQuota(size(quota));
            response.set_leader(response.get_header().get_member_id());
            response.set_raftTerm(response.get_header().get_raft_term());
            // Every revision was one entry of the log that a replicated store would have.
            response.set_raftIndex(revision.unsigned_abs());
            response.set_raftAppliedIndex(revision.unsigned_abs());
            Ok(response)
        });
    }
}
