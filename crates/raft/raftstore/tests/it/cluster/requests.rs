//! Client requests to a store, with a context that matches its local region state.

use std::sync::Arc;

use engine_traits::{Cf, KvEngine, Peekable};
use kvproto_messages::eraftpb::ConfChangeType;
use kvproto_messages::kvrpcpb::KeyRange;
use kvproto_messages::raft_cmdpb::{
    AdminCmdType, AdminRequest, ChangePeerRequest, CmdType, Request, SplitRequest,
};
use parking_lot::Mutex;
use raftstore::{
    AdminCommand, FollowerRead, ReadCommand, Rejection, Reply, RequestContext, WriteCommand,
};

use super::replies::Waiting;
use super::{Cluster, Outcome, show};

/// The result of a read, once it is served.
pub(crate) type Found = Arc<Mutex<Option<Result<Option<Vec<u8>>, Rejection>>>>;

impl Cluster {
    pub(crate) fn request_context(&self, store_id: u64, region_id: u64) -> RequestContext {
        let store = self.nodes[&store_id].store.as_ref().unwrap();
        let peer = store.peer(region_id);
        RequestContext {
            ctx: peer.map(|peer| peer.request_context()).unwrap_or_default(),
            ..RequestContext::default()
        }
    }

    pub(crate) fn waiting(&self, name: String) -> (Box<dyn Reply>, Arc<Mutex<Outcome>>) {
        let outcome = Arc::new(Mutex::new(Outcome::Waiting));
        let waiting = Waiting {
            name,
            transcript: self.transcript.clone(),
            outcome: outcome.clone(),
        };
        (Box::new(waiting), outcome)
    }

    /// Submits a write without running the store, so that further writes can join its batch.
    pub(crate) fn write(
        &mut self,
        store_id: u64,
        region_id: u64,
        context: RequestContext,
        requests: Vec<Request>,
    ) -> Arc<Mutex<Outcome>> {
        let name = requests.iter().map(show::request).collect::<Vec<_>>();
        let (reply, outcome) = self.waiting(name.join(", "));
        let command = WriteCommand {
            request_ctx: context,
            requests,
            one_pc: false,
            reply,
        };
        let now = self.now();
        self.store(store_id).write(region_id, command, now);
        outcome
    }

    /// Like [`Cluster::write`], for one request with the store's current context.
    pub(crate) fn submit(
        &mut self,
        store_id: u64,
        region_id: u64,
        request: Request,
    ) -> Arc<Mutex<Outcome>> {
        let context = self.request_context(store_id, region_id);
        self.write(store_id, region_id, context, vec![request])
    }

    pub(crate) fn put(
        &mut self,
        store_id: u64,
        region_id: u64,
        key: &str,
        value: &str,
    ) -> Arc<Mutex<Outcome>> {
        let outcome = self.submit(store_id, region_id, put(key, value));
        self.run(store_id);
        outcome
    }

    fn read_command(&self, store_id: u64, region_id: u64, key: &str) -> (ReadCommand, Found) {
        let found = Found::default();
        let (slot, transcript, name) = (found.clone(), self.transcript.clone(), key.to_owned());
        let engine = self.nodes[&store_id].engine.clone();
        let read = ReadCommand {
            request_ctx: self.request_context(store_id, region_id),
            start_ts: 0,
            reply: Box::new(move |view| {
                let key = keys::data_key(name.as_bytes());
                let value = view.map(|_| engine.snapshot().get(Cf::Default, &key).unwrap());
                transcript
                    .lock()
                    .push(format!("get {name}: {}", show::read(&value)));
                *slot.lock() = Some(value);
            }),
        };
        (read, found)
    }

    pub(crate) fn get(&mut self, store_id: u64, region_id: u64, key: &str) -> Found {
        let (read, found) = self.read_command(store_id, region_id, key);
        let now = self.now();
        self.store(store_id).read(region_id, read, now);
        self.run(store_id);
        found
    }

    /// Submits a follower read without running the store, so that further reads can join its
    /// request. The result goes to the transcript.
    pub(crate) fn follower_get(&mut self, store_id: u64, region_id: u64, key: &str, start_ts: u64) {
        let (mut read, _) = self.read_command(store_id, region_id, key);
        read.start_ts = start_ts;
        let mut range = KeyRange::default();
        range.set_start_key(key.into());
        range.set_end_key(format!("{key}\0").into());
        let (transcript, line) = (self.transcript.clone(), format!("get {key}: locked"));
        let read = FollowerRead {
            read,
            ranges: vec![range],
            locked: Box::new(move |_| transcript.lock().push(line)),
        };
        let now = self.now();
        self.store(store_id).follower_read(region_id, read, now);
    }

    /// Starts a merge, with the target's state on the same store.
    pub(crate) fn merge(&mut self, store_id: u64, source: u64, target: u64) -> Arc<Mutex<Outcome>> {
        let mut request = AdminRequest::default();
        request.set_cmd_type(AdminCmdType::PrepareMerge);
        let target = self.store(store_id).peer(target).unwrap().region().clone();
        request.mut_prepare_merge().set_target(target);
        let (reply, outcome) = self.waiting("PrepareMerge".to_owned());
        let command = AdminCommand {
            request_ctx: self.request_context(store_id, source),
            request,
            reply,
        };
        let now = self.now();
        let store = self.store(store_id);
        store
            .prepare_merge(source, (command, Box::new(Vec::new)), now)
            .unwrap();
        self.run(store_id);
        outcome
    }

    pub(crate) fn administer(
        &mut self,
        store_id: u64,
        region_id: u64,
        request: AdminRequest,
    ) -> Arc<Mutex<Outcome>> {
        let (reply, outcome) = self.waiting(format!("{:?}", request.get_cmd_type()));
        let command = AdminCommand {
            request_ctx: self.request_context(store_id, region_id),
            request,
            reply,
        };
        let now = self.now();
        self.store(store_id).administer(region_id, command, now);
        self.run(store_id);
        outcome
    }
}

pub(crate) fn put(key: &str, value: &str) -> Request {
    let mut request = Request::default();
    request.set_cmd_type(CmdType::Put);
    request.mut_put().set_key(key.as_bytes().to_vec());
    request.mut_put().set_value(value.as_bytes().to_vec());
    request
}

pub(crate) fn delete_range(start: &str, end: &str) -> Request {
    let mut request = Request::default();
    request.set_cmd_type(CmdType::DeleteRange);
    let range = request.mut_delete_range();
    range.set_start_key(start.as_bytes().to_vec());
    range.set_end_key(end.as_bytes().to_vec());
    request
}

/// Builds a split at `key`. The keys before it form the new region.
pub(crate) fn split(key: &str, new_region: u64, new_peers: Vec<u64>) -> AdminRequest {
    let mut request = AdminRequest::default();
    request.set_cmd_type(AdminCmdType::BatchSplit);
    request.mut_splits().set_right_derive(true);
    let mut split = SplitRequest::default();
    split.set_split_key(key.as_bytes().to_vec());
    split.set_new_region_id(new_region);
    split.set_new_peer_ids(new_peers);
    request.mut_splits().mut_requests().push(split);
    request
}

/// Builds a conf change. One change takes effect at once, several enter a joint state, and none
/// leaves it.
pub(crate) fn conf_change(mut changes: Vec<ChangePeerRequest>) -> AdminRequest {
    let mut request = AdminRequest::default();
    if changes.len() == 1 {
        request.set_cmd_type(AdminCmdType::ChangePeer);
        request.set_change_peer(changes.remove(0));
    } else {
        request.set_cmd_type(AdminCmdType::ChangePeerV2);
        request.mut_change_peer_v2().set_changes(changes.into());
    }
    request
}

pub(crate) fn change_request(
    kind: ConfChangeType,
    peer_id: u64,
    store_id: u64,
) -> ChangePeerRequest {
    let mut change = ChangePeerRequest::default();
    change.set_change_type(kind);
    change.set_peer(super::peer(peer_id, store_id));
    change
}

pub(crate) fn change_peer(kind: ConfChangeType, peer_id: u64, store_id: u64) -> AdminRequest {
    conf_change(vec![change_request(kind, peer_id, store_id)])
}

pub(crate) fn add_learner(peer_id: u64, store_id: u64) -> AdminRequest {
    change_peer(ConfChangeType::AddLearnerNode, peer_id, store_id)
}

pub(crate) fn remove_peer(peer_id: u64, store_id: u64) -> AdminRequest {
    change_peer(ConfChangeType::RemoveNode, peer_id, store_id)
}
