//! A shard with idle followers, for the unit tests of the store's parts.

use std::path::PathBuf;
use std::sync::Arc;

use data_files::DataFiles;
use engine_mem::MemEngine;
use engine_traits::{KvEngine, WriteOptions};
use kvproto_messages::eraftpb::MessageType;
use kvproto_messages::metapb;
use kvproto_messages::raft_serverpb::RaftMessage;
use raft_log_engine::MemoryLog;
use runtime::{Instant, VirtualClock};

use super::loading::{self, Loaded};
use super::{PeerTable, Shard};
use crate::{StoreContext, StoreMeta, states};

const STORE_ID: u64 = 1;

pub(super) struct Fixture {
    pub(super) context: StoreContext<MemoryLog>,
    pub(super) engine: MemEngine,
    pub(super) shard: Shard,
    pub(super) peers: PeerTable<MemoryLog>,
}

impl Fixture {
    pub(super) fn new() -> Self {
        Fixture::with_regions(&[])
    }

    /// Returns store 1, which has a follower of each [`region`].
    pub(super) fn with_regions(region_ids: &[u64]) -> Self {
        let context = StoreContext {
            store_id: STORE_ID,
            config: Arc::default(),
            log: MemoryLog::new(),
            seed: 0,
            snapshots: PathBuf::new(),
            data_files: DataFiles::plain(),
        };

        let engine = MemEngine::new();
        let mut batch = engine.write_batch();
        for region_id in region_ids {
            states::put_new_region(&mut batch, &region(*region_id)).unwrap();
        }
        engine.write(batch, &WriteOptions::SYNCED).unwrap();

        let meta = Arc::new(StoreMeta::new(STORE_ID, 1, crate::StoreHooks::default()));
        let mut peers = PeerTable::new();
        let add = |_, loaded| match loaded {
            Loaded::Peer(peer) => peers.insert(peer),
            Loaded::Corrupt(event) => panic!("{event:?}"),
        };
        loading::load_all(&context, &engine, &meta, add).unwrap();

        Fixture {
            shard: Shard::new(&context, meta, 0),
            context,
            engine,
            peers,
        }
    }
}

/// Returns a region with voters on stores 1 to 3. Its range overlaps that of no other id.
pub(super) fn region(region_id: u64) -> metapb::Region {
    let mut region = metapb::Region::default();
    region.set_id(region_id);
    region.set_start_key(region_id.to_be_bytes().to_vec());
    region.set_end_key((region_id + 1).to_be_bytes().to_vec());
    region.mut_region_epoch().set_version(1);
    region.mut_region_epoch().set_conf_ver(1);

    for store_id in 1..=3 {
        region.mut_peers().push(member(region_id, store_id));
    }
    region
}

/// Returns a message from the region's peer on store 2 to that on store 1.
pub(super) fn message(region_id: u64, kind: MessageType) -> RaftMessage {
    let mut message = RaftMessage::default();
    message.set_region_id(region_id);
    message.set_region_epoch(region(region_id).take_region_epoch());
    message.set_from_peer(member(region_id, 2));
    message.set_to_peer(member(region_id, STORE_ID));
    message.mut_message().set_msg_type(kind);
    message
}

fn member(region_id: u64, store_id: u64) -> metapb::Peer {
    let mut peer = metapb::Peer::default();
    peer.set_id(region_id * 10 + store_id);
    peer.set_store_id(store_id);
    peer
}

/// Returns the time at which the store was opened.
pub(super) fn start() -> Instant {
    VirtualClock::new().now()
}
