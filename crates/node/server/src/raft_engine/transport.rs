//! Connects this store's regions to other stores, PD and the node.

use std::sync::Arc;

use futures::FutureExt as _;
use futures::channel::mpsc::UnboundedSender;
use futures::future::BoxFuture;
use kv::region_error;
use kvproto::metapb::Region;
use kvproto::pdpb::SplitReason;
use kvproto::raft_serverpb::RaftMessage;
use pd_client::PdClient;
use raft_transport::RaftClient;
use raftkv::{SplitId, SplitIds, Transport};
use raftstore::{Event, SnapshotFiles};

use crate::node_engine::RegionEvent;

/// Sends Raft messages to other stores and region events to the node.
pub(super) struct NodeTransport {
    pub(super) client: RaftClient,
    pub(super) events: UnboundedSender<RegionEvent>,
    /// `None` disables store liveness, so leaders rely only on the Raft heartbeats of their
    /// regions.
    pub(super) liveness: Option<liveness::Settings>,
}

impl Transport for NodeTransport {
    fn send(&self, messages: Vec<RaftMessage>) {
        for message in messages {
            self.client.send(message);
        }
    }

    fn send_snapshot(&self, message: RaftMessage, files: SnapshotFiles) {
        raftkv::send_snapshot(&self.client, message, files);
    }

    fn liveness(&self) -> Option<(liveness::Settings, Arc<dyn liveness::Transport>)> {
        Some((self.liveness.clone()?, self.client.liveness_transport()))
    }

    fn observe(&self, event: &Event) {
        if let Some(event) = RegionEvent::of(event) {
            // The receiver is gone if the node is shutting down.
            let _ = self.events.unbounded_send(event);
        }
    }
}

impl RegionEvent {
    /// Converts an event of a replicated region, unless it concerns no other component.
    #[must_use]
    pub fn of(event: &Event) -> Option<RegionEvent> {
        Some(match event {
            Event::Role {
                region_id,
                term,
                leads: true,
            } => RegionEvent::Elected {
                region_id: *region_id,
                term: *term,
            },
            Event::Role { region_id, .. } | Event::Corrupt { region_id, .. } => RegionEvent::Left {
                region_id: *region_id,
            },
            Event::RegionChanged(region) => RegionEvent::Changed {
                region_id: region.get_id(),
            },
            Event::CaughtUp { region_id } => RegionEvent::Changed {
                region_id: *region_id,
            },
            Event::Split { parts, lead, .. } if *lead => RegionEvent::Split(parts.clone()),
            Event::Removed { region_id } => RegionEvent::Removed {
                region_id: *region_id,
            },
            Event::Split { .. } | Event::LogCompacted { .. } => return None,
        })
    }
}

/// Allocates the ids for a split from PD.
pub struct PdSplitIds(pub Arc<dyn PdClient>);

impl SplitIds for PdSplitIds {
    fn allocate(
        &self,
        region: &Region,
        new_regions: usize,
    ) -> BoxFuture<'static, kv::Result<Vec<SplitId>>> {
        let count = u32::try_from(new_regions).unwrap_or(u32::MAX);
        let request = self
            .0
            .ask_batch_split(region.clone(), count, SplitReason::ADMIN);
        let region_id = region.get_id();
        async move {
            let ids = request.await.map_err(|error| {
                let reason =
                    format!("failed to allocate split ids for region {region_id}: {error}");
                region_error::server_is_busy(&reason)
            })?;
            let ids = ids.into_iter().map(|mut id| SplitId {
                region_id: id.get_new_region_id(),
                peer_ids: id.take_new_peer_ids(),
            });
            Ok(ids.collect())
        }
        .boxed()
    }
}
