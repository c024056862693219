//! A typed client for PD's HTTP API: regions, stores, schedulers and operators.
//!
//! It uses only endpoints that upstream PD also has, and does not depend on fields that a response
//! may omit.

use std::collections::{BTreeMap, BTreeSet};

use online_config::ReadableSize;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer};
use serde_json::{Value, json};

use crate::commands::cluster::members::{self, Members};
use crate::commands::storage::collector::CollectorReport;
use crate::connect::pd_http::PdEndpoints;
use crate::connect::rejection::Rejection;
use crate::connect::status::Request;
use crate::flags::Target;

/// One peer of a region.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub(crate) struct PeerInfo {
    pub(crate) id: u64,
    /// 0 if there is no peer.
    pub(crate) store_id: u64,
    role_name: Role,
}

/// The Raft role of a peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
pub(crate) enum Role {
    #[default]
    Voter,
    Learner,
    IncomingVoter,
    DemotingVoter,
}

impl PeerInfo {
    pub(crate) fn role(&self) -> Role {
        self.role_name
    }
}

#[derive(Clone, Debug, Deserialize)]
pub(crate) struct DownPeer {
    pub(crate) peer: PeerInfo,
}

/// A region as of its last region heartbeat.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct RegionInfo {
    pub(crate) id: u64,
    #[serde(deserialize_with = "bytes")]
    pub(crate) start_key: Vec<u8>,
    /// Empty if unbounded.
    #[serde(deserialize_with = "bytes")]
    pub(crate) end_key: Vec<u8>,
    pub(crate) peers: Vec<PeerInfo>,
    pub(crate) leader: Option<PeerInfo>,
    pub(crate) down_peers: Vec<DownPeer>,
    pub(crate) pending_peers: Vec<PeerInfo>,
    /// In MiB.
    pub(crate) approximate_size: u64,
    pub(crate) approximate_keys: u64,
}

fn bytes<'de, D: Deserializer<'de>>(digits: D) -> Result<Vec<u8>, D::Error> {
    hex::decode(String::deserialize(digits)?).map_err(serde::de::Error::custom)
}

impl RegionInfo {
    /// Returns whether the region contains a key that is encoded like a region boundary.
    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        self.start_key.as_slice() <= key && (self.end_key.is_empty() || key < &self.end_key[..])
    }

    pub(crate) fn leader_store(&self) -> Option<u64> {
        let leader = self.leader.as_ref()?;
        Some(leader.store_id).filter(|store_id| *store_id > 0)
    }

    pub(crate) fn on_store(&self, store_id: u64) -> Option<&PeerInfo> {
        self.peers.iter().find(|peer| peer.store_id == store_id)
    }

    /// Returns whether the leader reports the peer as down.
    pub(crate) fn is_down(&self, peer: &PeerInfo) -> bool {
        self.down_peers.iter().any(|down| down.peer.id == peer.id)
    }

    /// Returns whether the leader reports the peer as pending, that is, lagging behind the log.
    pub(crate) fn is_pending(&self, peer: &PeerInfo) -> bool {
        self.pending_peers.iter().any(|other| other.id == peer.id)
    }
}

/// The scheduler that evicts leaders from stores.
const EVICTION: &str = "evict-leader-scheduler";
/// The HTTP status code.
pub(crate) const NOT_FOUND: u16 = 404;

/// A store, with the fields that matter for region placement.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct StoreInfo {
    pub(crate) id: u64,
    #[serde(default)]
    pub(crate) address: String,
    /// Up, Disconnected, Down, Offline, Tombstone.
    pub(crate) state_name: String,
    #[serde(default)]
    labels: Vec<Label>,
    /// Available space and capacity in bytes, from the store's status.
    #[serde(skip)]
    pub(crate) space: Option<(u64, u64)>,
    /// Number of regions with a replica on this store.
    #[serde(skip)]
    pub(crate) regions: u64,
    /// Number of regions whose leader is on this store.
    #[serde(skip)]
    pub(crate) leaders: u64,
}

/// The statistics from a store's heartbeats.
#[derive(Default, Deserialize)]
#[serde(default)]
struct StoreStatus {
    available: Option<ReadableSize>,
    capacity: Option<ReadableSize>,
    region_count: u64,
    leader_count: u64,
}

#[derive(Clone, Debug, Deserialize)]
struct Label {
    key: String,
    #[serde(default)]
    value: String,
}

impl StoreInfo {
    /// Returns the store's name for messages.
    pub(crate) fn name(&self) -> String {
        format!("store {} at {}", self.id, self.address)
    }

    /// Returns the labels as `--labels` takes them.
    pub(crate) fn labels(&self) -> String {
        let labels = self
            .labels
            .iter()
            .map(|it| format!("{}={}", it.key, it.value));
        labels.collect::<Vec<_>>().join(",")
    }

    /// Returns whether PD has missed the store's heartbeats for a while.
    pub(crate) fn is_unreachable(&self) -> bool {
        matches!(self.state_name.as_str(), "Disconnected" | "Down")
    }

    /// Returns whether the store may hold voters.
    pub(crate) fn is_for_voters(&self) -> bool {
        let is_columnar =
            |label: &Label| label.key == "engine" && label.value.starts_with("tiflash");
        let stays = !matches!(self.state_name.as_str(), "Offline" | "Tombstone");
        stays && !self.labels.iter().any(is_columnar)
    }
}

/// Stores by id.
pub(crate) type Stores = BTreeMap<u64, StoreInfo>;

/// The state of a PD operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum OperatorState {
    Running,
    /// Finished, or no longer known to PD.
    Over,
    /// Timed out, cancelled or replaced, with PD's description.
    Failed(String),
}

impl OperatorState {
    /// Parses the status text that PD returns for an operator.
    fn of(status: &str) -> OperatorState {
        let rest = status.strip_prefix("status: ").unwrap_or(status);
        let end = rest.find(|letter: char| !letter.is_ascii_uppercase());
        match &rest[..end.unwrap_or(rest.len())] {
            "RUNNING" => OperatorState::Running,
            "TIMEOUT" | "CANCEL" | "REPLACE" => OperatorState::Failed(rest.to_owned()),
            _ => OperatorState::Over,
        }
    }
}

/// A client for the HTTP API of the PD leader.
pub(crate) struct PdApi {
    pd: PdEndpoints,
}

#[derive(Deserialize)]
struct RegionList {
    regions: Option<Vec<RegionInfo>>,
}

#[derive(Deserialize)]
struct StoreList {
    stores: Option<Vec<StoreEntry>>,
}

#[derive(Deserialize)]
struct StoreEntry {
    store: StoreInfo,
    #[serde(default)]
    status: StoreStatus,
}

impl StoreEntry {
    fn store(self) -> StoreInfo {
        let StoreEntry { mut store, status } = self;
        let (available, capacity) = (status.available, status.capacity);
        store.space = available.zip(capacity).map(|(free, all)| (free.0, all.0));
        (store.regions, store.leaders) = (status.region_count, status.leader_count);
        store
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Replication {
    max_replicas: usize,
}

impl PdApi {
    pub(crate) fn connect(target: &Target) -> anyhow::Result<PdApi> {
        let pd = PdEndpoints::new(target)?;
        Ok(PdApi { pd })
    }

    /// Like [`PdApi::connect`], but each request waits through a PD election.
    pub(crate) fn connect_patiently(target: &Target) -> anyhow::Result<PdApi> {
        let pd = PdEndpoints::new(target)?.patient();
        Ok(PdApi { pd })
    }

    pub(crate) fn read<T: DeserializeOwned>(&self, path: &str) -> anyhow::Result<T> {
        self.pd.read(path)
    }

    /// Returns the regions with too few voters, if placement rules and not `max-replicas` decide.
    pub(crate) fn short_of_rules(&self) -> anyhow::Result<Option<BTreeSet<u64>>> {
        // PD rejects the request while rules are disabled.
        let rules = self.pd.send(&Request::Get, "/pd/api/v1/config/rules")?;
        let rules: Vec<Value> =
            serde_json::from_str(&rules.unwrap_or_default()).unwrap_or_default();
        if rules
            .iter()
            .all(|it| it["group_id"] == "pd" && it["id"] == "default")
        {
            return Ok(None);
        }
        let list: RegionList = self.pd.read("/pd/api/v1/regions/check/miss-peer")?;
        Ok(Some(
            list.regions.iter().flatten().map(|it| it.id).collect(),
        ))
    }

    /// Returns all PD members and whether each is reachable.
    pub(crate) fn members(&self, target: &Target) -> anyhow::Result<Members> {
        members::fetch(&self.pd, target)
    }

    /// Returns the stores that are not tombstones.
    pub(crate) fn stores(&self) -> anyhow::Result<Stores> {
        self.stores_where("")
    }

    /// Returns all stores, including tombstones.
    pub(crate) fn all_stores(&self) -> anyhow::Result<Stores> {
        self.stores_where("?state=0&state=1&state=2")
    }

    fn stores_where(&self, query: &str) -> anyhow::Result<Stores> {
        let path = format!("/pd/api/v1/stores{query}");
        let list: Option<StoreList> = self.pd.read_if_bootstrapped(&path)?;
        let stores = list.and_then(|list| list.stores).into_iter().flatten();
        let stores = stores.map(StoreEntry::store);
        Ok(stores.map(|store| (store.id, store)).collect())
    }

    pub(crate) fn store(&self, id: u64) -> anyhow::Result<StoreInfo> {
        let entry: StoreEntry = self.pd.read(&format!("/pd/api/v1/store/{id}"))?;
        Ok(entry.store())
    }

    /// Takes a store offline. PD moves its replicas away and then marks it as a tombstone.
    pub(crate) fn set_offline(&self, id: u64) -> anyhow::Result<()> {
        self.execute(&Request::Delete, &format!("/pd/api/v1/store/{id}"))
    }

    /// Returns whether the server of a store runs a PD member.
    pub(crate) fn hosts_member(&self, id: u64) -> anyhow::Result<bool> {
        let members: Vec<Value> = self.pd.read("/pd/api/v1/health")?;
        Ok(members.iter().any(|it| it["store_id"] == id))
    }

    /// Declares that a store has lost its data for good.
    pub(crate) fn set_destroyed(&self, id: u64) -> anyhow::Result<()> {
        self.execute(
            &Request::Delete,
            &format!("/pd/api/v1/store/{id}?force=true"),
        )
    }

    /// Brings an offline store back up.
    pub(crate) fn set_up(&self, id: u64) -> anyhow::Result<()> {
        let path = format!("/pd/api/v1/store/{id}/state?state=Up");
        self.execute(&Request::Post(None), &path)
    }

    /// Evicts all leaders from a store for `seconds`, or until the eviction is ended if that is 0.
    pub(crate) fn evict_leaders(&self, id: u64, seconds: u64) -> anyhow::Result<()> {
        let scheduler = json!({ "name": EVICTION, "store_id": id });
        let path = format!("/pd/api/v1/schedulers?ttlSecond={seconds}");
        self.execute(&Request::Post(Some(&scheduler)), &path)
    }

    /// Ends the leader eviction of a store. Returns false if there was none.
    pub(crate) fn end_eviction(&self, id: u64) -> anyhow::Result<bool> {
        let path = format!("/pd/api/v1/schedulers/{EVICTION}-{id}");
        match self.pd.send(&Request::Delete, &path)? {
            Err(rejection) if rejection.code == NOT_FOUND => Ok(false),
            response => response.map(|_| true).map_err(rejected),
        }
    }

    /// Returns the GC coordinator and the service safe points.
    pub(crate) fn collector(&self) -> anyhow::Result<CollectorReport> {
        self.pd.read("/pd/api/v1/gc/safepoint")
    }

    fn execute(&self, request: &Request<'_>, path: &str) -> anyhow::Result<()> {
        let response = self.pd.send(request, path)?;
        response.map(|_| ()).map_err(rejected)
    }

    /// Returns `max-replicas`, the target number of voters per region.
    pub(crate) fn replicas_wanted(&self) -> anyhow::Result<usize> {
        let settings: Replication = self.pd.read("/pd/api/v1/config/replicate")?;
        Ok(settings.max_replicas)
    }

    pub(crate) fn region(&self, id: u64) -> anyhow::Result<Option<RegionInfo>> {
        self.pd.read(&format!("/pd/api/v1/region/id/{id}"))
    }

    /// Returns the first regions of a range, starting with the one that contains `start`. An empty
    /// end is unbounded.
    pub(crate) fn regions(
        &self,
        (start, end): (&[u8], &[u8]),
        limit: usize,
    ) -> anyhow::Result<Vec<RegionInfo>> {
        let (start, end) = (percent(start), percent(end));
        let path = format!("/pd/api/v1/regions/key?key={start}&end_key={end}&limit={limit}");
        let list: RegionList = self.pd.read(&path)?;
        Ok(list.regions.unwrap_or_default())
    }

    /// Creates an operator. PD responds before the operator runs.
    pub(crate) fn create_operator(&self, operator: &Value) -> anyhow::Result<()> {
        self.execute(&Request::Post(Some(operator)), "/pd/api/v1/operators")
    }

    /// Returns the state of a region's latest operator.
    pub(crate) fn operator_state(&self, region_id: u64) -> anyhow::Result<OperatorState> {
        let path = format!("/pd/api/v1/operators/{region_id}");
        // PD has no operator for the region, or has dropped it.
        let Ok(text) = self.pd.send(&Request::Get, &path)? else {
            return Ok(OperatorState::Over);
        };
        let status: String = serde_json::from_str(&text).unwrap_or(text);
        Ok(OperatorState::of(&status))
    }
}

fn rejected(rejection: Rejection) -> anyhow::Error {
    rejection.into_error("PD rejected the request")
}

/// Percent-encodes bytes for a URL query.
fn percent(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("%{byte:02X}")).collect()
}

#[cfg(test)]
pub(crate) mod tests {
    use serde_json::json;
    use test_case::test_case;

    use super::*;

    /// Returns a region from `a` to `c` with voters on stores 1, 2 and 3, and the leader on store
    /// 1.
    pub(crate) fn region() -> RegionInfo {
        let peer =
            |store: u64| json!({ "id": store + 10, "store_id": store, "role_name": "Voter" });
        let region = json!({
            "id": 7, "start_key": "61", "end_key": "63", "epoch": { "version": 2 },
            "peers": [peer(1), peer(2), peer(3)], "leader": peer(1), "approximate_size": 96,
        });
        serde_json::from_value(region).unwrap()
    }

    /// Returns the same region with some fields replaced.
    pub(crate) fn region_with(fields: Value) -> RegionInfo {
        let changed: RegionInfo = serde_json::from_value(fields.clone()).unwrap();
        let mut region = region();
        let has = |name| fields.get(name).is_some();
        if has("peers") {
            region.peers = changed.peers;
        }
        if has("leader") {
            region.leader = changed.leader;
        }
        region.down_peers = changed.down_peers;
        region.pending_peers = changed.pending_peers;
        region
    }

    /// Returns stores with these ids and states.
    pub(crate) fn stores(states: &[(u64, &str)]) -> Stores {
        let store = |(id, state): &(u64, &str)| {
            let store = json!({ "id": id, "address": format!("s{id}:1"), "state_name": state });
            (*id, serde_json::from_value(store).unwrap())
        };
        states.iter().map(store).collect()
    }

    #[test]
    fn omitted_fields_get_defaults() {
        let bare: RegionInfo = serde_json::from_value(json!({ "id": 1, "leader": {} })).unwrap();
        assert_eq!((bare.leader_store(), bare.approximate_keys), (None, 0));
        assert!(bare.contains(b"") && bare.contains(b"z"));
        let region = region();
        assert_eq!(region.leader_store(), Some(1));
        let held = [&b"a"[..], b"b", b"c", b"A"].map(|key| region.contains(key));
        assert_eq!(held, [true, true, false, false]);
        assert!(serde_json::from_str::<RegionInfo>(r#"{ "start_key": "x" }"#).is_err());
    }

    #[test_case("status: RUNNING, operator: x", &OperatorState::Running; "running")]
    #[test_case("status: SUCCESS, operator: x", &OperatorState::Over; "done")]
    #[test_case("status: CANCEL (why), operator: x", &OperatorState::Failed("CANCEL (why), operator: x".to_owned()); "cancelled")]
    #[test_case("", &OperatorState::Over; "nothing")]
    fn operator_state_is_parsed_from_the_status_text(status: &str, state: &OperatorState) {
        assert_eq!(&OperatorState::of(status), state);
    }

    #[test]
    fn keys_in_a_query_are_percent_encoded() {
        assert_eq!(percent(b"a\x00\xff&"), "%61%00%FF%26");
    }
}
