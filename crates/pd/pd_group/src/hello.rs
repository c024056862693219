//! The `Hello` RPC, with which PD servers exchange their ids, addresses and roles.
//!
//! Every server responds itself, on both its ports, with or without metadata or a leader. An
//! address proves nothing, so the caller goes by the ids in the response.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cluster_control::encryption::Protection;
use cluster_control::extension::{Extension as _, MemberHost};
use cluster_control::{Error, Result, rpc};
use kvproto::pdpb::Member;
use security::Recipient;
use serde::{Deserialize, Serialize};

use crate::channels::{Channels, address};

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
    /// Whether the server has a member id, but has not received the metadata yet.
    pub(crate) is_joining: bool,
    pub(crate) name: String,
    pub(crate) client_urls: Vec<String>,
    pub(crate) peer_urls: Vec<String>,
    /// The store of the server that embeds this one.
    pub(crate) store_id: Option<u64>,
    pub(crate) unix_ms: u64,
    /// The term in which the server serves as the leader.
    pub(crate) leads_in: Option<u64>,
    /// Whether the server's metadata may be an old copy: since its start, it has seen no leader
    /// complete the wait for the stores' reports.
    pub(crate) awaits_store_reports: bool,
    pub(crate) is_low_on_space: bool,
    /// When the server's TLS certificate expires, in seconds since the Unix epoch.
    pub(crate) certificate_expires_at: Option<u64>,
    /// Whether the server serves plain text beyond loopback.
    pub(crate) is_insecure: bool,
    /// How a `pd-server` writes its files. An embedded member and an earlier release report none.
    pub(crate) protection: Option<Protection>,
    /// See [`Host::generations`](crate::Host::generations).
    pub(crate) generations: BTreeMap<u64, u64>,
    /// The client URLs of all members that the server knows.
    pub(crate) member_urls: Vec<String>,
    /// The client URL of the server that is to found the cluster: see `founding`.
    pub(crate) vote: Option<String>,
    /// Whether the server may not found a cluster now, for lack of a running `tikv-ctl init`.
    pub(crate) awaits_init: bool,
    /// In a request: the URLs of `join` and `initial-cluster` of a leader that looks for the empty
    /// servers with the same ones. Any other server ignores the request.
    pub(crate) calls_servers_of: Option<BTreeSet<String>>,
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

    pub(crate) fn advertises(&self, url: &str) -> bool {
        let mut own_urls = self.client_urls.iter().chain(&self.peer_urls);

        own_urls.any(|own_url| address(own_url) == address(url))
    }

    /// Sends this description to the server at `url`, and returns that server's.
    pub(crate) async fn send(&self, channels: &Channels, url: &str) -> Result<Hello> {
        let channel = channels.to(Recipient::ANY, url)?;
        let response: Result<Hello> = rpc::call(channel, PATH, self, TIMEOUT).await;

        // The name may have a new IP, and another server the old one.
        let may_be_stale = match &response {
            Ok(theirs) => theirs.cluster_id != self.cluster_id || !theirs.advertises(url),
            Err(Error::Unreachable(_) | Error::Unimplemented) => true,
            Err(_) => false,
        };
        if may_be_stale {
            channels.forget(url);
        }
        response
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Servers of other releases send and expect these fields. A renamed one would be ignored.
    #[test]
    fn wire_form_is_the_recorded_one() {
        let recorded = json!({
            "nonce": 1,
            "cluster-id": 7,
            "member-id": 3,
            "is-joining": true,
            "name": "pd",
            "client-urls": ["http://127.0.0.1:2379"],
            "peer-urls": ["http://127.0.0.1:2380"],
            "store-id": 4,
            "unix-ms": 1000,
            "leads-in": 6,
            "awaits-store-reports": true,
            "is-low-on-space": true,
            "certificate-expires-at": 10,
            "is-insecure": true,
            "protection": "plain",
            "generations": {"4": 12},
            "member-urls": ["http://127.0.0.1:2379"],
            "vote": "http://127.0.0.1:2379",
            "awaits-init": true,
            "calls-servers-of": ["http://127.0.0.1:2379"],
            "expects-member": true,
            "is-removed": true,
            "invites": true,
        });

        let hello: Hello = serde_json::from_value(recorded.clone()).unwrap();
        assert_eq!(json!(hello), recorded);
    }
}
