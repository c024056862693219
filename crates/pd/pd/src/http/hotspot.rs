//! `/hotspot`: the traffic of stores and of hot regions, in upstream PD's format.

use std::collections::BTreeMap;

use axum::extract::{RawQuery, State};
use kvproto::metapb::{Peer, PeerRole};
use pd_core::regions::RegionInfo;
use pd_core::state::PdState;
use pd_scheduler::format::or_empty;
use pd_scheduler::{Rate, Rates, Traffic};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{Body, Http, HttpResult, Json, format, number};

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Read,
    Write,
}

impl Kind {
    fn of(self, rates: &Rates) -> Rate {
        match self {
            Kind::Read => rates.read,
            Kind::Write => rates.write,
        }
    }
}

struct HotPeer<'a> {
    info: &'a RegionInfo,
    peer: &'a Peer,
    rate: Rate,
    degree: u64,
    unix_ms: u64,
}

impl HotPeer<'_> {
    fn is_leader(&self) -> bool {
        self.info
            .known_leader()
            .is_some_and(|it| it.id == self.peer.id)
    }

    fn json(&self) -> Value {
        let stores = self.info.region.get_peers().iter().map(Peer::get_store_id);
        json!({
            "store_id": self.peer.store_id,
            "stores": stores.collect::<Vec<_>>(),
            "is_leader": self.is_leader(),
            "is_learner": self.peer.get_role() == PeerRole::Learner,
            "region_id": self.info.region.get_id(),
            "hot_degree": self.degree,
            "flow_bytes": self.rate.bytes.round(),
            "flow_keys": self.rate.keys.round(),
            "flow_query": self.rate.requests.round(),
            "anti_count": 0,
            "last_update_time": format::time((self.unix_ms / 1000).cast_signed()),
        })
    }
}

/// Every replica has the writes of its region, but only the reads that it serves.
fn hot_peers<'a>(traffic: &Traffic, state: &'a PdState, kind: Kind) -> Vec<HotPeer<'a>> {
    let mut all = Vec::new();
    let mut add = |region_id, rate, (degree, unix_ms), has_it: &dyn Fn(&HotPeer<'_>) -> bool| {
        let found = state.regions().get(region_id).into_iter();
        let peers = found.flat_map(|info| info.region.get_peers().iter().map(move |it| (info, it)));
        let peers = peers.map(|(info, peer)| HotPeer {
            info,
            peer,
            rate,
            degree,
            unix_ms,
        });
        all.extend(peers.filter(|it| it.rate.is_hot() && has_it(it)));
    };
    for (region_id, hot) in &traffic.regions {
        let has_it = |it: &HotPeer<'_>| kind == Kind::Write || it.is_leader();
        add(
            *region_id,
            kind.of(&hot.rates),
            (hot.degree, hot.unix_ms),
            &has_it,
        );
    }
    for (store_id, store) in traffic.stores.iter().filter(|_| kind == Kind::Read) {
        let has_it = |it: &HotPeer<'_>| it.peer.store_id == *store_id && !it.is_leader();
        for (region_id, rate) in &store.replica_reads {
            add(*region_id, *rate, (1, store.unix_ms), &has_it);
        }
    }
    all.sort_by(|one, other| other.rate.load().total_cmp(&one.rate.load()));
    all
}

async fn regions(http: &Http, kind: Kind, query: Option<String>) -> HttpResult<Json<Value>> {
    let pairs = query.iter().flat_map(|it| it.split('&'));
    let wanted = pairs.filter_map(|it| it.strip_prefix("store_id="));
    let wanted = wanted.map(|it| number("store_id", it));
    let wanted: Vec<u64> = wanted.collect::<HttpResult<_>>()?;
    let look = |state: &PdState| {
        let traffic = http.shared().scheduler.traffic();
        let all = hot_peers(&traffic, state, kind);
        let by_store = |has_it: fn(&HotPeer<'_>) -> bool| {
            let stores = traffic.stores.iter();
            let stores = stores.filter(|(id, _)| wanted.is_empty() || wanted.contains(id));
            let stores = stores.map(|(store_id, store)| {
                let own = all
                    .iter()
                    .filter(|it| it.peer.store_id == *store_id && has_it(it));
                let add =
                    |sum: Rate, it: &HotPeer<'_>| sum.combine(it.rate, |one, other| one + other);
                let (sum, total) = (
                    own.clone().fold(Rate::default(), add),
                    kind.of(&store.total),
                );
                let json = json!({
                    "store_bytes": total.bytes.round(),
                    "store_keys": total.keys.round(),
                    "store_query": total.requests.round(),
                    "total_flow_bytes": sum.bytes.round(),
                    "total_flow_keys": sum.keys.round(),
                    "total_flow_query": sum.requests.round(),
                    "regions_count": own.clone().count(),
                    "statistics": own.map(HotPeer::json).collect::<Vec<_>>(),
                });
                (*store_id, json)
            });
            stores.collect::<BTreeMap<_, _>>()
        };
        Ok(json!({ "as_peer": by_store(|_| true), "as_leader": by_store(|it| it.is_leader()) }))
    };
    Ok(Json(http.read(look).await?))
}

pub(super) async fn read(
    State(http): State<Http>,
    RawQuery(query): RawQuery,
) -> HttpResult<Json<Value>> {
    regions(&http, Kind::Read, query).await
}

pub(super) async fn write(
    State(http): State<Http>,
    RawQuery(query): RawQuery,
) -> HttpResult<Json<Value>> {
    regions(&http, Kind::Write, query).await
}

pub(super) async fn stores(State(http): State<Http>) -> Json<Value> {
    let traffic = http.shared().scheduler.traffic();
    let each = |rate: fn(&Rates) -> f64| -> BTreeMap<u64, f64> {
        let stores = traffic.stores.iter();
        stores
            .map(|(id, it)| (*id, rate(&it.total).round()))
            .collect()
    };
    Json(json!({
        "bytes-write-rate": each(|it| it.write.bytes),
        "bytes-read-rate": each(|it| it.read.bytes),
        "keys-write-rate": each(|it| it.write.keys),
        "keys-read-rate": each(|it| it.read.keys),
        "query-write-rate": each(|it| it.write.requests),
        "query-read-rate": each(|it| it.read.requests),
    }))
}

/// Times are in milliseconds since the Unix epoch. An empty list and an end of 0 select all.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Selection {
    start_time: i64,
    end_time: i64,
    #[serde(deserialize_with = "or_empty")]
    region_ids: Vec<u64>,
    #[serde(deserialize_with = "or_empty")]
    store_ids: Vec<u64>,
    #[serde(deserialize_with = "or_empty")]
    peer_ids: Vec<u64>,
    #[serde(deserialize_with = "or_empty")]
    is_learners: Vec<bool>,
    #[serde(deserialize_with = "or_empty")]
    is_leaders: Vec<bool>,
    #[serde(deserialize_with = "or_empty")]
    hot_region_type: Vec<String>,
}

fn selects<T: PartialEq>(list: &[T], value: &T) -> bool {
    list.is_empty() || list.contains(value)
}

/// The history has leaders only.
pub(super) async fn history(
    State(http): State<Http>,
    Body(wanted): Body<Selection>,
) -> Json<Value> {
    let (traffic, mut rows) = (http.shared().scheduler.traffic(), Vec::new());
    let end_time = Some(wanted.end_time)
        .filter(|it| *it != 0)
        .unwrap_or(i64::MAX);
    let samples = traffic.history.iter();
    let samples =
        samples.filter(|(at, _)| (wanted.start_time..=end_time).contains(&at.cast_signed()));
    for (unix_ms, it) in samples.flat_map(|(at, ranges)| ranges.iter().map(move |it| (at, it))) {
        let is_selected = selects(&wanted.region_ids, &it.region_id)
            && selects(&wanted.store_ids, &it.hot.store_id)
            && selects(&wanted.peer_ids, &it.peer_id)
            && selects(&wanted.is_leaders, &true)
            && selects(&wanted.is_learners, &false);
        for (kind, rate) in [("read", it.hot.rates.read), ("write", it.hot.rates.write)] {
            if is_selected && rate.is_hot() && selects(&wanted.hot_region_type, &kind.to_owned()) {
                rows.push(json!({
                    "update_time": unix_ms,
                    "region_id": it.region_id,
                    "peer_id": it.peer_id,
                    "store_id": it.hot.store_id,
                    "is_leader": true,
                    "is_learner": false,
                    "hot_region_type": kind,
                    "hot_degree": it.hot.degree,
                    "flow_bytes": rate.bytes.round(),
                    "key_rate": rate.keys.round(),
                    "query_rate": rate.requests.round(),
                    "start_key": format::hex_key(&it.range[0]),
                    "end_key": format::hex_key(&it.range[1]),
                }));
            }
        }
    }
    Json(json!({ "history_hot_region": rows }))
}
