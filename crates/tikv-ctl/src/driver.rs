//! What the placement driver knows of regions and stores, and what it can be told to do with them.
//!
//! Only what the original has as well is asked for, and what an answer may leave out is not needed.

use std::collections::BTreeMap;

use anyhow::anyhow;
use online_config::ReadableSize;
use serde::{Deserialize, Deserializer};
use serde_json::{Value, json};

use crate::collector::CollectorReport;
use crate::flags::Target;
use crate::members::{self, Members};
use crate::pd_http::PlacementDrivers;
use crate::status::{Refusal, Request};

/// One peer of a region.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub(crate) struct PeerInfo {
    pub(crate) id: u64,
    /// 0 when there is no peer.
    pub(crate) store_id: u64,
    role_name: Role,
}

/// What a peer has to say.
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

/// A region as its leader last reported it.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct RegionInfo {
    pub(crate) id: u64,
    #[serde(deserialize_with = "bytes")]
    pub(crate) start_key: Vec<u8>,
    /// Empty when there is no bound.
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
    /// Whether a key, in the form of boundaries, is in it.
    pub(crate) fn holds(&self, key: &[u8]) -> bool {
        self.start_key.as_slice() <= key && (self.end_key.is_empty() || key < &self.end_key[..])
    }

    pub(crate) fn leader_store(&self) -> Option<u64> {
        let leader = self.leader.as_ref()?;
        Some(leader.store_id).filter(|store_id| *store_id > 0)
    }

    pub(crate) fn on_store(&self, store_id: u64) -> Option<&PeerInfo> {
        self.peers.iter().find(|peer| peer.store_id == store_id)
    }

    /// Whether its leader has not heard of a peer for long.
    pub(crate) fn is_down(&self, peer: &PeerInfo) -> bool {
        self.down_peers.iter().any(|down| down.peer.id == peer.id)
    }

    /// Whether a peer lacks much of the log.
    pub(crate) fn is_pending(&self, peer: &PeerInfo) -> bool {
        self.pending_peers.iter().any(|other| other.id == peer.id)
    }
}

/// What takes the lead away from stores.
const EVICTION: &str = "evict-leader-scheduler";
/// That of HTTP.
const NOT_FOUND: u16 = 404;

/// A store, as far as regions depend on it.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct StoreInfo {
    pub(crate) id: u64,
    #[serde(default)]
    pub(crate) address: String,
    /// Up, Disconnected, Down, Offline, Tombstone.
    pub(crate) state_name: String,
    #[serde(default)]
    labels: Vec<Label>,
    /// Of its disk, as it was told beside the store.
    #[serde(skip)]
    space: Option<(u64, u64)>,
    /// Regions that it has replicas of.
    #[serde(skip)]
    pub(crate) regions: u64,
    /// Those of them that it leads.
    #[serde(skip)]
    pub(crate) leaders: u64,
}

/// What a store has told of itself.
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
    /// For people.
    pub(crate) fn name(&self) -> String {
        format!("store {} at {}", self.id, self.address)
    }

    /// How much of its disk is free, in percent, if it has told.
    pub(crate) fn space_left(&self) -> Option<u64> {
        let (available, capacity) = self.space?;
        (u128::from(available) * 100)
            .checked_div(u128::from(capacity))
            .and_then(|percent| u64::try_from(percent).ok())
    }

    /// Whether the placement driver has not heard of it for a while.
    pub(crate) fn is_silent(&self) -> bool {
        matches!(self.state_name.as_str(), "Disconnected" | "Down")
    }

    /// Whether it is to have voters.
    pub(crate) fn is_for_voters(&self) -> bool {
        let is_columnar =
            |label: &Label| label.key == "engine" && label.value.starts_with("tiflash");
        let stays = !matches!(self.state_name.as_str(), "Offline" | "Tombstone");
        stays && !self.labels.iter().any(is_columnar)
    }
}

/// The stores that are not buried, by id.
pub(crate) type Stores = BTreeMap<u64, StoreInfo>;

/// How an order is getting on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum OrderState {
    Running,
    /// Carried out, or no longer known.
    Over,
    /// Given up, with the words of the placement driver.
    Failed(String),
}

impl OrderState {
    /// From the sentence in which the placement driver tells it.
    fn of(sentence: &str) -> OrderState {
        let rest = sentence.strip_prefix("status: ").unwrap_or(sentence);
        let end = rest.find(|letter: char| !letter.is_ascii_uppercase());
        match &rest[..end.unwrap_or(rest.len())] {
            "RUNNING" => OrderState::Running,
            "TIMEOUT" | "CANCEL" | "REPLACE" => OrderState::Failed(rest.to_owned()),
            _ => OrderState::Over,
        }
    }
}

/// The placement driver that leads.
pub(crate) struct Driver {
    pd: PlacementDrivers,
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

impl Driver {
    pub(crate) fn connect(target: &Target) -> anyhow::Result<Driver> {
        let pd = PlacementDrivers::new(target)?;
        Ok(Driver { pd })
    }

    /// All placement drivers, and which of them answer.
    pub(crate) fn members(&self, target: &Target) -> anyhow::Result<Members> {
        members::look(&self.pd, target)
    }

    /// The stores that are not buried.
    pub(crate) fn stores(&self) -> anyhow::Result<Stores> {
        self.stores_where("")
    }

    /// Also those that are.
    pub(crate) fn all_stores(&self) -> anyhow::Result<Stores> {
        self.stores_where("?state=0&state=1&state=2")
    }

    fn stores_where(&self, query: &str) -> anyhow::Result<Stores> {
        let path = format!("/pd/api/v1/stores{query}");
        let list: Option<StoreList> = self.pd.read_if_begun(&path)?;
        let stores = list.and_then(|list| list.stores).into_iter().flatten();
        let stores = stores.map(StoreEntry::store);
        Ok(stores.map(|store| (store.id, store)).collect())
    }

    pub(crate) fn store(&self, id: u64) -> anyhow::Result<StoreInfo> {
        let entry: StoreEntry = self.pd.read(&format!("/pd/api/v1/store/{id}"))?;
        Ok(entry.store())
    }

    /// Has a store emptied and then buried.
    pub(crate) fn empty(&self, id: u64) -> anyhow::Result<()> {
        self.demand(&Request::Delete, &format!("/pd/api/v1/store/{id}"))
    }

    /// Takes that back.
    pub(crate) fn keep(&self, id: u64) -> anyhow::Result<()> {
        let path = format!("/pd/api/v1/store/{id}/state?state=Up");
        self.demand(&Request::Post(None), &path)
    }

    /// Has a store lead nothing, for so many seconds; 0 is until somebody ends it.
    pub(crate) fn evict_leaders(&self, id: u64, seconds: u64) -> anyhow::Result<()> {
        let scheduler = json!({ "name": EVICTION, "store_id": id });
        let path = format!("/pd/api/v1/schedulers?ttlSecond={seconds}");
        self.demand(&Request::Post(Some(&scheduler)), &path)
    }

    /// Lets it lead again. False when it could before.
    pub(crate) fn end_eviction(&self, id: u64) -> anyhow::Result<bool> {
        let path = format!("/pd/api/v1/schedulers/{EVICTION}-{id}");
        match self.pd.ask(&Request::Delete, &path)? {
            Err(refusal) if refusal.code == NOT_FOUND => Ok(false),
            answer => answer.map(|_| true).map_err(refused),
        }
    }

    /// Who moves the safe point, and what holds it.
    pub(crate) fn collector(&self) -> anyhow::Result<CollectorReport> {
        self.pd.read("/pd/api/v1/gc/safepoint")
    }

    fn demand(&self, request: &Request<'_>, path: &str) -> anyhow::Result<()> {
        let answer = self.pd.ask(request, path)?;
        answer.map(|_| ()).map_err(refused)
    }

    /// The voters that a region is to have.
    pub(crate) fn replicas_wanted(&self) -> anyhow::Result<usize> {
        let settings: Replication = self.pd.read("/pd/api/v1/config/replicate")?;
        Ok(settings.max_replicas)
    }

    pub(crate) fn region(&self, id: u64) -> anyhow::Result<Option<RegionInfo>> {
        self.pd.read(&format!("/pd/api/v1/region/id/{id}"))
    }

    /// The first regions of a range, which begins with the one that holds `start`. An empty end is none.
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

    /// Gives an order. The answer comes before it is carried out.
    pub(crate) fn order(&self, order: &Value) -> anyhow::Result<()> {
        self.demand(&Request::Post(Some(order)), "/pd/api/v1/operators")
    }

    /// What became of the last order for a region.
    pub(crate) fn order_state(&self, region_id: u64) -> anyhow::Result<OrderState> {
        let path = format!("/pd/api/v1/operators/{region_id}");
        // There is none, or none any more.
        let Ok(text) = self.pd.ask(&Request::Get, &path)? else {
            return Ok(OrderState::Over);
        };
        let sentence: String = serde_json::from_str(&text).unwrap_or(text);
        Ok(OrderState::of(&sentence))
    }
}

fn refused(refusal: Refusal) -> anyhow::Error {
    anyhow!("the placement driver refuses: {refusal}")
}

/// Bytes as a query carries them.
fn percent(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("%{byte:02X}")).collect()
}

#[cfg(test)]
pub(crate) mod tests {
    use serde_json::json;
    use test_case::test_case;

    use super::*;

    /// A region from `a` to `c` with voters on stores 1, 2, 3, of which the first leads.
    pub(crate) fn region() -> RegionInfo {
        let peer =
            |store: u64| json!({ "id": store + 10, "store_id": store, "role_name": "Voter" });
        let region = json!({
            "id": 7, "start_key": "61", "end_key": "63", "epoch": { "version": 2 },
            "peers": [peer(1), peer(2), peer(3)], "leader": peer(1), "approximate_size": 96,
        });
        serde_json::from_value(region).unwrap()
    }

    /// The same with some fields replaced.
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

    /// Stores with these ids and states.
    pub(crate) fn stores(states: &[(u64, &str)]) -> Stores {
        let store = |(id, state): &(u64, &str)| {
            let store = json!({ "id": id, "address": format!("s{id}:1"), "state_name": state });
            (*id, serde_json::from_value(store).unwrap())
        };
        states.iter().map(store).collect()
    }

    #[test]
    fn what_is_left_out_is_nothing() {
        let bare: RegionInfo = serde_json::from_value(json!({ "id": 1, "leader": {} })).unwrap();
        assert_eq!((bare.leader_store(), bare.approximate_keys), (None, 0));
        assert!(bare.holds(b"") && bare.holds(b"z"));
        let region = region();
        assert_eq!(region.leader_store(), Some(1));
        let held = [&b"a"[..], b"b", b"c", b"A"].map(|key| region.holds(key));
        assert_eq!(held, [true, true, false, false]);
        assert!(serde_json::from_str::<RegionInfo>(r#"{ "start_key": "x" }"#).is_err());
    }

    #[test_case("status: RUNNING, operator: x", &OrderState::Running; "running")]
    #[test_case("status: SUCCESS, operator: x", &OrderState::Over; "done")]
    #[test_case("status: CANCEL (why), operator: x", &OrderState::Failed("CANCEL (why), operator: x".to_owned()); "cancelled")]
    #[test_case("", &OrderState::Over; "nothing")]
    fn orders_are_told_in_a_sentence(sentence: &str, state: &OrderState) {
        assert_eq!(&OrderState::of(sentence), state);
    }

    #[test]
    fn keys_of_a_query_are_bytes() {
        assert_eq!(percent(b"a\x00\xff&"), "%61%00%FF%26");
    }
}
