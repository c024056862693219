//! Formats messages, events and results for transcripts.

use kvproto_messages::eraftpb::{Message, MessageType};
use kvproto_messages::errorpb;
use kvproto_messages::metapb::{PeerRole, Region};
use kvproto_messages::raft_cmdpb::{CmdType, Request};
use raftstore::{Done, Event, Rejection};

use super::{Outcome, Packet};

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

pub(crate) fn region(region: &Region) -> String {
    let epoch = region.get_region_epoch();
    let peers = region.get_peers().iter().map(|peer| {
        let role = match peer.get_role() {
            PeerRole::Voter => "",
            PeerRole::Learner => " learner",
            PeerRole::IncomingVoter => " incoming",
            PeerRole::DemotingVoter => " demoting",
        };
        format!("{}{role}", peer.get_id())
    });
    format!(
        "region {} [{}, {}) epoch {}/{} peers {}",
        region.get_id(),
        text(region.get_start_key()),
        text(region.get_end_key()),
        epoch.get_version(),
        epoch.get_conf_ver(),
        peers.collect::<Vec<_>>().join(", ")
    )
}

pub(super) fn event(event: &Event) -> String {
    match event {
        Event::Role {
            region_id,
            term,
            leads,
        } => match leads {
            true => format!("leads region {region_id} in term {term}"),
            false => format!("does not lead region {region_id} in term {term}"),
        },
        Event::RegionChanged(changed) => format!("has {}", region(changed)),
        Event::Split {
            region_id, created, ..
        } => {
            let created = created.iter().map(region);
            let created = created.collect::<Vec<_>>().join("; ");
            format!("splits off from region {region_id}: {created}")
        }
        Event::CaughtUp { region_id } => {
            format!("region {region_id}: a member has caught up")
        }
        Event::LogCompacted { region_id, first } => {
            format!("needs the log of region {region_id} from {first} on")
        }
        Event::Corrupt {
            region_id, what, ..
        } => format!("region {region_id} is corrupt: {what}"),
        Event::Removed { region_id } => format!("removed region {region_id}"),
    }
}

pub(super) fn packet(packet: &Packet) -> String {
    let (from, to) = packet.link();
    let wrapped = packet.message();
    let region_id = wrapped.get_region_id();
    let what = if wrapped.get_is_tombstone() {
        "tombstone".to_owned()
    } else if wrapped.has_extra_msg() {
        format!("{:?}", wrapped.get_extra_msg().get_field_type())
    } else {
        message(wrapped.get_message())
    };
    format!("  {from} -> {to} region {region_id}: {what}")
}

fn message(message: &Message) -> String {
    let term = message.term;
    let rejected = if message.reject { ", rejected" } else { "" };
    match message.get_msg_type() {
        MessageType::MsgAppend => {
            let after = format!("after {}/{}", message.log_term, message.index);
            let entries = match (message.entries.first(), message.entries.last()) {
                (Some(first), Some(last)) if first.index == last.index => {
                    format!("entry {} ", first.index)
                }
                (Some(first), Some(last)) => format!("entries {} to {} ", first.index, last.index),
                _ => String::new(),
            };
            let commit = message.commit;
            format!("append {entries}{after}, committed {commit}, term {term}")
        }
        MessageType::MsgAppendResponse => {
            format!("append response {}{rejected}, term {term}", message.index)
        }
        MessageType::MsgRequestPreVote => format!("pre-vote request, term {term}"),
        MessageType::MsgRequestPreVoteResponse if message.reject => {
            format!("pre-vote rejected, term {term}")
        }
        MessageType::MsgRequestPreVoteResponse => format!("pre-vote granted, term {term}"),
        MessageType::MsgRequestVote => format!("vote request, term {term}"),
        MessageType::MsgRequestVoteResponse if message.reject => {
            format!("vote rejected, term {term}")
        }
        MessageType::MsgRequestVoteResponse => format!("vote granted, term {term}"),
        MessageType::MsgHeartbeat => {
            format!("heartbeat, committed {}, term {term}", message.commit)
        }
        MessageType::MsgHeartbeatResponse => format!("heartbeat response, term {term}"),
        MessageType::MsgSnapshot => {
            let metadata = message.get_snapshot().get_metadata();
            format!(
                "snapshot up to {}/{}, term {term}",
                metadata.term, metadata.index
            )
        }
        MessageType::MsgTransferLeader => {
            let for_command = match message.context.is_empty() {
                true => "",
                false => ", for the command",
            };
            let (index, term) = (message.index, message.log_term);
            format!("transfer leader: applied {index} in term {term}{for_command}")
        }
        MessageType::MsgTimeoutNow => format!("timeout now, term {term}"),
        other => format!("{other:?}{rejected}, term {term}"),
    }
}

pub(super) fn request(request: &Request) -> String {
    match request.get_cmd_type() {
        CmdType::Put => format!("put {}", text(request.get_put().get_key())),
        CmdType::Delete => format!("delete {}", text(request.get_delete().get_key())),
        other => format!("{other:?}"),
    }
}

pub(crate) fn outcome(outcome: &Outcome) -> String {
    match outcome {
        Outcome::Waiting => "waits".to_owned(),
        Outcome::Done(Done::Written) => "done".to_owned(),
        Outcome::Done(Done::Regions(regions)) => {
            let regions = regions.iter().map(region).collect::<Vec<_>>();
            format!("done, now {}", regions.join("; "))
        }
        Outcome::Rejected(error) => format!("rejected, {}", error_name(error)),
        Outcome::Unknown => "outcome unknown".to_owned(),
    }
}

pub(super) fn read(found: &Result<Option<Vec<u8>>, Rejection>) -> String {
    match found {
        Ok(Some(value)) => text(value),
        Ok(None) => "nothing".to_owned(),
        Err(error) => format!("rejected, {}", error_name(error)),
    }
}

fn error_name(error: &errorpb::Error) -> String {
    let kind = if error.has_not_leader() {
        "not leader: "
    } else if error.has_epoch_not_match() {
        "epoch does not match: "
    } else if error.has_key_not_in_region() {
        "key not in region: "
    } else if error.has_stale_command() {
        "stale command: "
    } else {
        ""
    };
    format!("{kind}{}", error.get_message())
}
