//! Deprecated aliases that keep the former public names working.

use engine_traits::KvEngine;
use kv::DiskStatus;
use kvproto::pdpb::{RegionHeartbeatRequest, RegionHeartbeatResponse};

use crate::RaftEngine;

impl<E: KvEngine> RaftEngine<E> {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `execute_operator_step`")]
    pub fn carry_out(
        &self,
        step: RegionHeartbeatResponse,
    ) -> impl Future<Output = kv::Result<()>> + Send + 'static + use<E> {
        self.execute_operator_step(step)
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `transfer_all_leaders`")]
    pub fn hand_all_over(&self) -> impl Future<Output = usize> + Send + 'static + use<E> {
        self.transfer_all_leaders()
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `region_heartbeats`")]
    pub fn reports(
        &self,
        of: Option<Vec<u64>>,
    ) -> impl Future<Output = Vec<RegionHeartbeatRequest>> + Send + 'static + use<E> {
        self.region_heartbeats(of)
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `set_disk_budget`")]
    pub fn set_disk_room(&self, status: DiskStatus, budget: u64) {
        self.set_disk_budget(status, budget);
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `disk_budget_used`")]
    pub async fn disk_room_used(&self) {
        self.disk_budget_used().await;
    }
}
