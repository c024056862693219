//! Keeps PD ahead of the timestamps that the clients count up by themselves.
//!
//! A store delays a commit at a timestamp that PD has not reached, or declines its 1PC. PD's clock
//! soon passes a counter, but it stands still for some seconds after a restart.

use anyhow::Context as _;
use futures::{SinkExt as _, StreamExt as _};
use grpcio::WriteFlags;
use kvproto::pdpb;
use txn_types::TimeStamp;

/// More than the transactions of a load take until PD's clock moves on.
const RESERVED_TIMESTAMPS: u32 = 100_000;

#[derive(Clone)]
pub(crate) struct Tso {
    pub(super) client: pdpb::PdClient,
    pub(super) cluster_id: u64,
}

impl Tso {
    /// Allocates a block of timestamps, and returns the first.
    pub(super) async fn reserve(&self) -> anyhow::Result<u64> {
        let mut request = pdpb::TsoRequest::default();
        request.mut_header().set_cluster_id(self.cluster_id);
        request.set_count(RESERVED_TIMESTAMPS);

        let (mut sink, mut responses) = self.client.tso()?;
        let sent = sink.send((request, WriteFlags::default())).await;
        sent.context("failed to request a timestamp")?;

        let response = responses.next().await.context("no timestamp")?;
        let response = response.context("failed to receive a timestamp")?;

        // The server may end the stream first.
        let _ = sink.close().await;

        let physical = u64::try_from(response.get_timestamp().get_physical())?;
        let logical = u64::try_from(response.get_timestamp().get_logical())?;
        let last = TimeStamp::compose(physical, logical).into_inner();
        Ok(last + 1 - u64::from(RESERVED_TIMESTAMPS))
    }
}
