//! `/region/{id}`: a region's metadata with TiKV's field names and hexadecimal keys, and the Raft
//! status of this store's peer.

use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::Response;
use kvproto::metapb;
use raftstore::{MemberStatus, PeerStatus};
use serde_json::{Map, Value, json};

use super::{Node, error_response, json};

/// `GET /region/{id}`
pub(super) async fn region(State(shared): Node, Path(id): Path<String>) -> Response {
    let Ok(id) = id.parse::<u64>() else {
        return error_response(
            StatusCode::BAD_REQUEST,
            format!("invalid region id {id:?}: must be an integer"),
        );
    };
    let Some((region, status)) = shared.node.region(id) else {
        return error_response(
            StatusCode::NOT_FOUND,
            format!("no region {id} on this store"),
        );
    };
    let mut body = json!({ "region_state": state(&region) });
    // Operators use this page when a store is stuck, so on timeout return only the metadata.
    let status = shared.runtime.timer.timeout(super::REGION_TIME_MAX, status);
    if let (Ok(Some(status)), Value::Object(body)) = (status.await, &mut body) {
        body.extend(raft_status(&status));
    }
    json(StatusCode::OK, &body)
}

fn state(region: &metapb::Region) -> Value {
    let hex = |key: &[u8]| -> String { key.iter().map(|byte| format!("{byte:02X}")).collect() };
    let peers = region.get_peers().iter().map(|peer| {
        json!({
            "id": peer.get_id(),
            "store_id": peer.get_store_id(),
            "role": format!("{:?}", peer.get_role()),
        })
    });
    json!({
        "id": region.get_id(),
        "start_key": hex(region.get_start_key()),
        "end_key": hex(region.get_end_key()),
        "epoch": {
            "conf_ver": region.get_region_epoch().get_conf_ver(),
            "version": region.get_region_epoch().get_version(),
        },
        "peers": peers.collect::<Vec<Value>>(),
    })
}

fn raft_status(status: &PeerStatus) -> Map<String, Value> {
    let members = |votes: bool| -> Map<String, Value> {
        let members = status.members.iter().filter(|it| it.votes == votes);
        members
            .map(|it| (it.peer_id.to_string(), progress(it)))
            .collect()
    };
    let down = status.down.iter().map(|stats| {
        json!({
            "id": stats.get_peer().get_id(),
            "store_id": stats.get_peer().get_store_id(),
            "down_seconds": stats.get_down_seconds(),
        })
    });
    let pending = status.pending.iter().map(|peer| {
        json!({
            "id": peer.get_id(),
            "store_id": peer.get_store_id(),
        })
    });
    let (applied, hard_state) = (&status.apply_state, &status.hard_state);
    let truncated = applied.get_truncated_state();
    let parts = [
        (
            "raft_status",
            json!({
                "id": status.peer_id,
                "hard_state": {
                    "term": hard_state.term,
                    "vote": hard_state.vote,
                    "commit": hard_state.commit,
                },
                "soft_state": { "leader_id": status.leader_id, "raft_state": status.role },
                "applied": applied.get_applied_index(),
                "voters": members(true),
                "learners": members(false),
            }),
        ),
        (
            "raft_apply",
            json!({
                "applied_index": applied.get_applied_index(),
                "commit_index": applied.get_commit_index(),
                "commit_term": applied.get_commit_term(),
                "truncated_state": { "index": truncated.get_index(), "term": truncated.get_term() },
            }),
        ),
        (
            "raft_log",
            json!({ "first_index": status.log.0, "last_index": status.log.1 }),
        ),
        ("pending_peers", pending.collect()),
        ("down_peers", down.collect()),
    ];
    let parts = parts.into_iter();
    parts.map(|(name, part)| (name.to_owned(), part)).collect()
}

fn progress(member: &MemberStatus) -> Value {
    json!({
        "matched": member.matched,
        "next_idx": member.next,
        "state": member.state,
        "paused": member.paused,
        "pending_snapshot": member.snapshot,
        "recent_active": member.active,
    })
}
