//! The state of a PD member, as an input of a health check.

use cluster_control::extension::{Extension as _, MemberHost};
use kvproto::pdpb::Member;

/// The state of a PD member, as the leader has just found it.
#[derive(Clone, Debug, PartialEq)]
pub struct MemberHealth {
    /// The member's record.
    pub member: Member,
    /// Whether the member is a voter.
    pub is_voter: bool,
    /// Whether the member responds.
    pub is_reachable: bool,
    /// Whether the member has all committed metadata.
    pub is_caught_up: bool,
    /// By how much the member's clock is ahead of the cluster's.
    pub clock_ahead_ms: i64,
    /// The id of another cluster, if a member of that one responds at this member's address.
    pub other_cluster: Option<u64>,
    /// When the member's TLS certificate expires, in seconds since the Unix epoch.
    pub certificate_expires_at: Option<u64>,
    /// Whether the member serves plain text beyond loopback.
    pub is_insecure: bool,
    /// Whether the member is a `pd-server` that does not encrypt its files.
    pub is_plain: bool,
}

impl MemberHealth {
    /// Returns the state of a healthy voter.
    pub fn new(member: Member) -> MemberHealth {
        MemberHealth {
            member,
            is_voter: true,
            is_reachable: true,
            is_caught_up: true,
            clock_ahead_ms: 0,
            other_cluster: None,
            certificate_expires_at: None,
            is_insecure: false,
            is_plain: false,
        }
    }

    /// Returns the id of the store whose server embeds the member.
    pub fn store_id(&self) -> Option<u64> {
        MemberHost::of(&self.member).map(|host| host.store_id)
    }
}
