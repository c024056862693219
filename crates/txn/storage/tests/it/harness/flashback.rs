//! Flashbacks in the scripts: `prepare-flashback version= start= [from=] [to=]`,
//! `flashback … commit=`, and the state of the region alone: `region-flashback start=`,
//! `region-finish start=`, `region`.

use api_version::KvFormat;
use engine_mem::MemEngine;
use engine_traits::{Cf, Peekable};
use kv::{Engine, LocalRegion};
use kvproto_core::{kvrpcpb, metapb, raft_serverpb};
use protobuf::Message;
use storage::{Config, Result};

use super::parse::Call;
use super::requests::ok;
use super::world::{World, local_region};

type Lines = Vec<String>;

/// The timestamps that both requests of a flashback carry.
#[derive(Clone, Copy)]
pub(crate) struct FlashbackTxn {
    pub(crate) start_ts: u64,
    pub(crate) version: u64,
}

impl FlashbackTxn {
    pub(crate) fn prepare_request(self) -> kvrpcpb::PrepareFlashbackToVersionRequest {
        let mut req = kvrpcpb::PrepareFlashbackToVersionRequest::default();
        req.set_start_ts(self.start_ts);
        req.set_version(self.version);
        req
    }

    pub(crate) fn flashback_request(self, commit_ts: u64) -> kvrpcpb::FlashbackToVersionRequest {
        let mut req = kvrpcpb::FlashbackToVersionRequest::default();
        req.set_start_ts(self.start_ts);
        req.set_version(self.version);
        req.set_commit_ts(commit_ts);
        req
    }
}

impl<F: KvFormat> World<MemEngine, F> {
    /// Returns the store after a crash and a restart.
    pub(crate) fn killed(&self, seed: u64) -> Self {
        Self::in_format(self.engine.crash_torn(seed), seed, &Config::default())
    }

    pub(super) fn flashback_call(&self, call: &Call) -> Option<Result<Lines>> {
        let verbs = [
            "prepare-flashback",
            "flashback",
            "region-flashback",
            "region-finish",
            "region",
        ];
        if !verbs.contains(&call.name.as_str()) {
            return None;
        }
        let start_ts = call.ts("start");
        let txn = FlashbackTxn {
            start_ts: start_ts.into_inner(),
            version: call.number("version"),
        };
        let engine = self.storage.engine();
        let done = |result: kv::Result<()>| result.map_err(storage::Error::from);
        let result = match call.name.as_str() {
            "prepare-flashback" => {
                let mut req = txn.prepare_request();
                req.set_start_key(call.bytes("from"));
                req.set_end_key(call.bytes("to"));
                return Some(self.txn(self.context_of(call), req, |()| ok()));
            }
            "flashback" => {
                let mut req = txn.flashback_request(call.number("commit"));
                req.set_start_key(call.bytes("from"));
                req.set_end_key(call.bytes("to"));
                return Some(self.txn(self.context_of(call), req, |()| ok()));
            }
            "region-flashback" => {
                done(self.run(engine.prepare_flashback(self.context(), start_ts)))
            }
            "region-finish" => done(self.run(engine.finish_flashback(self.context(), start_ts))),
            _ => {
                let region = engine.current_region();
                let state = match region.get_flashback_start_ts() {
                    0 => "open".to_owned(),
                    start_ts => format!("in flashback start={start_ts}"),
                };
                return Some(Ok(vec![state]));
            }
        };
        Some(result.map(|()| vec!["ok".to_owned()]))
    }
}

/// The region as the engine holds it, or as it is in the beginning.
pub(super) fn stored_region(engine: &impl Peekable) -> LocalRegion {
    let fresh = local_region();
    let key = keys::region_state_key(fresh.region.get_id());
    let region: Option<metapb::Region> = engine.get(Cf::Raft, &key).unwrap().map(|bytes| {
        let mut state = raft_serverpb::RegionLocalState::default();
        state.merge_from_bytes(&bytes).unwrap();
        state.take_region()
    });
    LocalRegion {
        region: region.unwrap_or(fresh.region),
        ..fresh
    }
}
