//! The `Hello` RPC, with which PD servers exchange their ids, addresses and roles.
//!
//! Every server responds itself, on both its ports, with or without metadata or a leader. An
//! address proves nothing, so the caller goes by the ids in the response.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster_control::extension::{Extension as _, MemberHost};
use cluster_control::{Error, Result, rpc};
use kvproto::pdpb::Member;
use serde::{Deserialize, Serialize};

use crate::channels::Channels;

pub(crate) const PATH: &str = "/pd_group.Members/Hello";
/// A server that takes longer to respond counts as unreachable.
const TIMEOUT: Duration = Duration::from_millis(1_200);

/// The request and the response: a server's description of itself.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(crate) struct Hello {
    /// Random for each process, so that a server recognizes itself under any address.
    pub(crate) nonce: u64,
    /// 0 if the server belongs to no cluster yet.
    pub(crate) cluster_id: u64,
    /// 0 if the server is not a member.
    pub(crate) member_id: u64,
    pub(crate) name: String,
    pub(crate) client_urls: Vec<String>,
    pub(crate) peer_urls: Vec<String>,
    /// The store of the server that embeds this one.
    pub(crate) store_id: Option<u64>,
    pub(crate) unix_ms: u64,
    /// The term in which the server serves as the leader.
    pub(crate) leads_in: Option<u64>,
    pub(crate) is_low_on_space: bool,
    /// When the server's TLS certificate expires, in seconds since the Unix epoch.
    pub(crate) certificate_expires_at: Option<u64>,
    /// See [`Host::generations`](crate::Host::generations).
    pub(crate) generations: BTreeMap<u64, u64>,
    /// The client URLs of all members that the server knows.
    pub(crate) member_urls: Vec<String>,
    /// The client URL of the server that is to found the cluster: see `founding`.
    pub(crate) vote: Option<String>,
    /// In a request: whether the caller expects a member of its cluster at this address.
    pub(crate) expects_member: bool,
    /// In a response: whether the caller has been removed from the group.
    pub(crate) is_removed: bool,
    /// In a response: whether the leader wants the caller to join.
    pub(crate) invites: bool,
}

impl Hello {
    /// Returns `record` with the name, the URLs and the host that the member has now.
    pub(crate) fn update(&self, mut record: Member) -> Member {
        record.set_name(self.name.clone());
        record.set_client_urls(self.client_urls.clone().into());
        record.set_peer_urls(self.peer_urls.clone().into());
        if let Some(store_id) = self.store_id {
            MemberHost { store_id }.attach(&mut record);
        }
        record
    }

    /// Sends this description to the server at `url`, and returns that server's.
    pub(crate) async fn send(&self, channels: &Channels, url: &str) -> Result<Hello> {
        let response = rpc::call(channels.to(url)?, PATH, self, TIMEOUT).await;
        if let Err(Error::Unreachable(_)) = response {
            channels.forget(url);
        }
        response
    }
}
