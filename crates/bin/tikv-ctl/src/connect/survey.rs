//! Sends one request to several servers at once, so that one that hangs does not delay the others.

use std::collections::BTreeMap;
use std::sync::mpsc;
use std::time::Duration;

use cluster_control::encryption::Protection;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::connect::pd_http::addr_of;
use crate::connect::status::{Request, Status};
use crate::flags::Target;

/// After the first response, each further one is awaited for this long.
pub(crate) const GRACE: Duration = Duration::from_millis(300);

/// What a PD server knows itself, in any role. Upstream PD has no such route.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(crate) struct PdSelf {
    /// 0 while the server belongs to no cluster.
    pub(crate) cluster_id: u64,
    pub(crate) member_id: Option<u64>,
    pub(crate) has_leader: bool,
    pub(crate) has_metadata: bool,
    /// If so, the other fields may describe neither its old role nor its new one.
    pub(crate) is_changing_role: bool,
    /// The commit index and the last index of its Raft log.
    pub(crate) log: (u64, u64),
    pub(crate) floors: Floors,
    pub(crate) member_urls: Vec<String>,
    pub(crate) status_addresses: Vec<String>,
    /// An older cluster that expects one of its members at the address of this server.
    pub(crate) displaced_cluster: Option<u64>,
    /// Whether it is an empty `pd-server` that founds no cluster by itself.
    pub(crate) awaits_import: bool,
    /// The import from which its metadata descends.
    pub(crate) copy_id: Option<u64>,
    /// The token of the fence in its metadata.
    pub(crate) fence: Option<u64>,
    /// The fingerprint of the master key of an encrypted `pd-server`.
    pub(crate) master_key: Option<String>,
    /// How a `pd-server` writes its files. An embedded member and an earlier release report none.
    pub(crate) protection: Option<Protection>,
}

impl PdSelf {
    /// Returns whether the server is this project's, and so has the route.
    pub(crate) fn is_own_kind(&self) -> bool {
        self.member_id.is_some()
    }
}

/// The highest id and timestamp that a server knows to be allocated.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(crate) struct Floors {
    pub(crate) id: u64,
    pub(crate) tso_ms: u64,
}

/// Returns the state of the PD servers at `urls` that respond, by address.
pub(crate) fn pd_servers(
    target: &Target,
    urls: &[String],
    grace: Duration,
) -> anyhow::Result<BTreeMap<String, PdSelf>> {
    get_all(target, urls, "/pd/api/v1/member/self", grace)
}

/// Returns the responses by address. A server without the route gets the default value.
#[expect(
    clippy::disallowed_methods,
    reason = "a thread whose server hangs must not be joined"
)]
pub(crate) fn get_all<T: DeserializeOwned + Default + Send + 'static>(
    target: &Target,
    urls: &[String],
    path: &'static str,
    grace: Duration,
) -> anyhow::Result<BTreeMap<String, T>> {
    let (sender, responses) = mpsc::channel();
    for addr in urls.iter().map(|url| addr_of(url).to_owned()) {
        let (server, sender) = (Status::new(target, &addr)?, sender.clone());
        std::thread::Builder::new().spawn(move || {
            if let Ok(response) = server.send(&Request::Get, path) {
                let parsed = response
                    .ok()
                    .and_then(|text| serde_json::from_str(&text).ok());
                // The response may be too late.
                let _ = sender.send((addr, parsed.unwrap_or_default()));
            }
        })?;
    }
    drop(sender);
    let others = std::iter::from_fn(|| responses.recv_timeout(grace).ok());
    Ok(responses.recv().into_iter().chain(others).collect())
}

/// Returns the endpoints of `--pd` that respond, or all of them if none does.
pub(crate) fn responsive(target: &Target) -> Vec<String> {
    let mut endpoints = target.pd.clone();
    if endpoints.len() > 1
        && let Ok(found) = get_all::<()>(target, &endpoints, "/ping", GRACE)
        && !found.is_empty()
    {
        endpoints.retain(|url| found.contains_key(addr_of(url)));
    }
    endpoints
}
