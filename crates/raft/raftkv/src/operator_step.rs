//! Translates PD's operator steps into requests to a region.

use engine_traits::KvEngine;
use kv::{Engine as _, region_error};
use kvproto::kvrpcpb;
use kvproto::pdpb::{self, CheckPolicy, RegionHeartbeatResponse};
use kvproto::raft_cmdpb::{AdminCmdType, AdminRequest, ChangePeerRequest};
use txn_types::Key;

use crate::RaftEngine;

impl<E: KvEngine> RaftEngine<E> {
    /// Executes the operator step in a region heartbeat response: a leader transfer, a split, a
    /// merge or a conf change. A response without a step is ignored.
    ///
    /// # Errors
    ///
    /// Fails with [`kv::Error::Region`] for a witness switch, which is not supported.
    /// Otherwise passes on the errors of [`transfer_leader`](Self::transfer_leader),
    /// [`halve_region`](Self::halve_region), [`kv::Engine::split_region`] and
    /// [`administer`](Self::administer). A stale conf change or split by keys is rejected with
    /// `EpochNotMatch`.
    pub fn execute_operator_step(
        &self,
        step: RegionHeartbeatResponse,
    ) -> impl Future<Output = kv::Result<()>> + Send + 'static + use<E> {
        execute_operator_step(self.clone(), step)
    }
}

async fn execute_operator_step<E: KvEngine>(
    engine: RaftEngine<E>,
    mut step: RegionHeartbeatResponse,
) -> kv::Result<()> {
    let region_id = step.get_region_id();
    let mut ctx = kvrpcpb::Context::default();
    ctx.set_region_id(region_id);
    ctx.set_region_epoch(step.take_region_epoch());
    ctx.set_peer(step.take_target_peer());
    if step.has_transfer_leader() {
        let to = step.get_transfer_leader().get_peer().get_id();
        return engine.transfer_leader(region_id, to).await;
    }
    if step.has_split_region() {
        let split = step.take_split_region();
        if split.get_policy() != CheckPolicy::USEKEY {
            return engine.halve_region(region_id).await;
        }
        let keys = split.get_keys().iter();
        let keys = keys.map(|key| Key::from_encoded_slice(key)).collect();
        return engine.split_region(ctx, keys).await.map(drop);
    }
    if step.has_merge() {
        return engine
            .merge_region(ctx, step.take_merge().take_target())
            .await;
    }
    let mut request = AdminRequest::default();
    if step.has_change_peer() {
        request.set_cmd_type(AdminCmdType::ChangePeer);
        request.set_change_peer(change(step.take_change_peer()));
    } else if step.has_change_peer_v2() {
        request.set_cmd_type(AdminCmdType::ChangePeerV2);
        let changes = step.take_change_peer_v2().take_changes().into_iter();
        request
            .mut_change_peer_v2()
            .set_changes(changes.map(change).collect());
    } else if step.has_switch_witnesses() {
        return Err(unsupported(region_id, "a witness switch"));
    } else {
        return Ok(());
    }
    engine.administer(ctx, request).await.map(drop)
}

fn change(mut wanted: pdpb::ChangePeer) -> ChangePeerRequest {
    let mut change = ChangePeerRequest::default();
    change.set_change_type(wanted.get_change_type());
    change.set_peer(wanted.take_peer());
    change
}

fn unsupported(region_id: u64, what: &str) -> kv::Error {
    let mut error = region_error::region_not_found(region_id);
    error.clear_region_not_found();
    error.set_message(format!("region {region_id}: {what} is not supported"));
    error.into()
}
