//! Facts and callbacks for the unit tests of the parts.

use std::sync::Arc;
use std::time::Duration;

use kvproto_messages::metapb;
use liveness::{HeartbeatResponse, Liveness};
use parking_lot::Mutex;
use raft::storage::MemStorage;
use raft::{Progress, ProgressTracker, Raft, StateRole};
use runtime::Instant;

use super::Facts;
use crate::command::{Done, ReadCommand, Rejection, Reply, RequestContext};
use crate::log::Position;
use crate::{Config, StoreMeta, store_version};

pub(in crate::peer) const TERM: u64 = 7;
/// The last index of the log, which every peer has applied.
pub(in crate::peer) const LAST_INDEX: u64 = 100;
pub(in crate::peer) const TRUNCATED_INDEX: u64 = 10;

/// Peer 1 of an idle region `["b", "m")` with the voters 1, 2 and 3. Peer N is on store N.
pub(in crate::peer) struct Fixture {
    config: Config,
    meta: StoreMeta,
    me: metapb::Peer,
    region: metapb::Region,
    progress: ProgressTracker,
}

impl Fixture {
    pub(in crate::peer) fn new() -> Self {
        let mut region = metapb::Region::default();
        region.set_id(9);
        region.set_start_key(b"b".to_vec());
        region.set_end_key(b"m".to_vec());
        region.set_peers([1, 2, 3].map(peer).to_vec().into());

        let meta = StoreMeta::new(1, 1, crate::StoreHooks::default());
        meta.set_cluster_version(&store_version("8.5.5"));

        let mut progress = raft_node().prs().clone();
        for peer_id in 1..=3 {
            let progress = progress.get_mut(peer_id).unwrap();
            progress.maybe_update(LAST_INDEX);
            progress.become_replicate();
        }

        Fixture {
            config: Config::default(),
            meta,
            me: peer(1),
            region,
            progress,
        }
    }

    pub(in crate::peer) fn region_mut(&mut self) -> &mut metapb::Region {
        &mut self.region
    }

    pub(in crate::peer) fn progress_mut(&mut self, peer_id: u64) -> &mut Progress {
        self.progress.get_mut(peer_id).unwrap()
    }

    /// Makes a follower lack the entries after `matched`.
    pub(in crate::peer) fn set_match_index(&mut self, peer_id: u64, matched: u64) {
        let progress = self.progress_mut(peer_id);
        progress.matched = matched;
        progress.next_idx = matched + 1;
    }

    pub(in crate::peer) fn leader(&self) -> Facts<'_> {
        Facts {
            store_id: 1,
            seed: 0,
            config: &self.config,
            meta: Some(&self.meta),
            liveness: None,
            me: &self.me,
            region: &self.region,
            prepare_merge_index: None,
            role: StateRole::Leader,
            term: TERM,
            leader_id: 1,
            transferee: None,
            has_pending_conf_change: false,
            has_pending_snapshot: false,
            progress: &self.progress,
            truncated_index: TRUNCATED_INDEX,
            applied: position(LAST_INDEX),
            commit_index: LAST_INDEX,
            appended_index: LAST_INDEX,
            last_index: LAST_INDEX,
        }
    }

    /// Returns the facts of a follower of peer 2.
    pub(in crate::peer) fn follower(&self) -> Facts<'_> {
        Facts {
            role: StateRole::Follower,
            leader_id: 2,
            ..self.leader()
        }
    }
}

/// Returns peer 1 of three voters, with an empty log.
pub(in crate::peer) fn raft_node() -> Raft<MemStorage> {
    let storage = MemStorage::new_with_conf_state((vec![1, 2, 3], vec![]));
    let logger = crate::raft_logger::logger(9);

    Raft::new(&raft::Config::new(1), storage, &logger).unwrap()
}

pub(in crate::peer) fn peer(id: u64) -> metapb::Peer {
    let mut peer = metapb::Peer::default();
    peer.set_id(id);
    peer.set_store_id(id);
    peer
}

pub(in crate::peer) fn position(index: u64) -> Position {
    Position { index, term: TERM }
}

/// Returns the instant `seconds` after the start of a test.
pub(in crate::peer) fn second(seconds: u64) -> Instant {
    runtime::VirtualClock::new().now() + Duration::from_secs(seconds)
}

/// Returns the liveness state of a store whose incarnation equals its id.
pub(in crate::peer) fn liveness(store_id: u64) -> Liveness {
    Liveness::new(store_id, store_id, liveness::Settings::default())
}

/// Lets `supporter` respond to a liveness heartbeat of `supported`, and returns its support.
pub(in crate::peer) fn grant_support(
    supporter: &Liveness,
    supported: &Liveness,
    now: Instant,
) -> HeartbeatResponse {
    let store_id = supporter.store_id();
    let heartbeat = supported.next_heartbeat(store_id);
    let support = supporter.handle_heartbeat(&heartbeat, now);
    supported.handle_response(store_id, heartbeat.number, now, now, support);
    support
}

/// Records the calls of callbacks, each as its name and what happened.
#[derive(Clone, Default)]
pub(in crate::peer) struct Calls(Arc<Mutex<Vec<String>>>);

impl Calls {
    pub(in crate::peer) fn take(&self) -> Vec<String> {
        std::mem::take(&mut self.0.lock())
    }

    pub(in crate::peer) fn record(&self, name: &str, what: &str) {
        self.0.lock().push(format!("{name} {what}"));
    }

    pub(in crate::peer) fn reply(&self, name: &'static str) -> Box<dyn Reply> {
        let calls = self.clone();
        Box::new(RecordedReply { name, calls })
    }

    pub(in crate::peer) fn read(&self, name: &'static str, facts: &Facts<'_>) -> ReadCommand {
        let calls = self.clone();
        ReadCommand {
            request_ctx: context(facts),
            start_ts: 0,
            reply: Box::new(move |view| match view {
                Ok(view) => calls.record(name, &format!("served at {}", view.applied)),
                Err(_) => calls.record(name, "rejected"),
            }),
        }
    }
}

/// Returns a request context that matches `facts`.
pub(in crate::peer) fn context(facts: &Facts<'_>) -> RequestContext {
    RequestContext {
        ctx: facts.request_context(),
        ..RequestContext::default()
    }
}

struct RecordedReply {
    name: &'static str,
    calls: Calls,
}

impl Reply for RecordedReply {
    fn proposed(&mut self) {
        self.calls.record(self.name, "proposed");
    }

    fn committed(&mut self) {
        self.calls.record(self.name, "committed");
    }

    fn finish(self: Box<Self>, outcome: Result<Done, Rejection>) {
        let what = if outcome.is_ok() { "done" } else { "rejected" };
        self.calls.record(self.name, what);
    }

    fn overtaken(self: Box<Self>) {
        self.calls.record(self.name, "overtaken");
    }
}
