//! Builds the commands that a leader proposes.

use kvproto_messages::import_sstpb::SSTMeta;
use kvproto_messages::raft_cmdpb::{
    AdminCmdType, AdminRequest, CmdType, CommitMergeRequest, RaftCmdRequest, RaftRequestHeader,
    Request,
};

use crate::apply::{HASH_CONTEXT_PREFIX, flags};
use crate::command::WriteCommand;
use crate::log::Position;
use crate::peer::Facts;

/// Returns a header that is valid in any epoch.
fn header(facts: &Facts<'_>) -> RaftRequestHeader {
    let mut header = RaftRequestHeader::default();
    header.set_region_id(facts.region_id());
    header.set_peer(facts.me.clone());
    header
}

/// Returns the header of a command that changes data.
fn data_header(facts: &Facts<'_>) -> RaftRequestHeader {
    let mut header = header(facts);
    header.set_region_epoch(facts.region.get_region_epoch().clone());
    header.set_term(facts.term);
    header
}

pub(in crate::peer) fn write_header(facts: &Facts<'_>, write: &WriteCommand) -> RaftRequestHeader {
    let mut header = data_header(facts);

    if write.one_pc {
        header.flags |= flags::ONE_PC;
    }
    if write.request_ctx.flashback {
        header.flags |= flags::FLASHBACK;
    }
    header
}

pub(in crate::peer) fn ingest(facts: &Facts<'_>, ssts: Vec<SSTMeta>) -> RaftCmdRequest {
    let mut command = RaftCmdRequest::default();
    command.set_header(data_header(facts));

    for sst in ssts {
        let mut request = Request::default();
        request.set_cmd_type(CmdType::IngestSST);
        request.mut_ingest_sst().set_sst(sst);
        command.mut_requests().push(request);
    }
    command
}

/// Returns an admin command that names the region's current epoch.
pub(in crate::peer) fn admin(facts: &Facts<'_>, request: AdminRequest) -> RaftCmdRequest {
    let epoch = facts.region.get_region_epoch().clone();

    let mut command = admin_in_any_epoch(facts, request);
    command.mut_header().set_region_epoch(epoch);
    command
}

fn admin_in_any_epoch(facts: &Facts<'_>, request: AdminRequest) -> RaftCmdRequest {
    let mut command = RaftCmdRequest::default();
    command.set_header(header(facts));
    command.set_admin_request(request);
    command
}

fn admin_request(kind: AdminCmdType) -> AdminRequest {
    let mut request = AdminRequest::default();
    request.set_cmd_type(kind);
    request
}

pub(in crate::peer) fn compact_log(facts: &Facts<'_>, to: Position) -> RaftCmdRequest {
    let mut request = admin_request(AdminCmdType::CompactLog);
    request.mut_compact_log().set_compact_index(to.index);
    request.mut_compact_log().set_compact_term(to.term);

    admin_in_any_epoch(facts, request)
}

/// Every replica passes `context` to its hasher.
pub(in crate::peer) fn compute_hash(facts: &Facts<'_>, context: &[u8]) -> RaftCmdRequest {
    let mut request = admin_request(AdminCmdType::ComputeHash);
    let context = [HASH_CONTEXT_PREFIX, context].concat();
    request.mut_compute_hash().set_context(context);

    admin_in_any_epoch(facts, request)
}

pub(in crate::peer) fn verify_hash(facts: &Facts<'_>, index: u64, hash: u32) -> RaftCmdRequest {
    let mut request = admin_request(AdminCmdType::VerifyHash);
    let verify = request.mut_verify_hash();
    verify.set_index(index);
    verify.set_hash(hash.to_be_bytes().to_vec());
    verify.set_context(HASH_CONTEXT_PREFIX.to_vec());

    admin_in_any_epoch(facts, request)
}

pub(in crate::peer) fn commit_merge(commit_merge: CommitMergeRequest) -> AdminRequest {
    let mut request = admin_request(AdminCmdType::CommitMerge);
    request.set_commit_merge(commit_merge);
    request
}

/// `commit` is the index of the `PrepareMerge` that is rolled back.
pub(in crate::peer) fn rollback_merge(commit: u64) -> AdminRequest {
    let mut request = admin_request(AdminCmdType::RollbackMerge);
    request.mut_rollback_merge().set_commit(commit);
    request
}
