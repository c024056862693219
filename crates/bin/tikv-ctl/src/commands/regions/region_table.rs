//! The table of `tikv-ctl regions`: key range, leader, replicas and health of each region.

use std::fmt;

use online_config::ReadableSize;
use serde::Serialize;

use crate::connect::pd_api::{PdApi, PeerInfo, RegionInfo, Role, Stores};
use crate::text::boundaries::Boundaries;

/// The health of a region: `Ok`, or its most severe problem.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Health {
    Ok,
    /// The region has no leader, or the leader's store is disconnected or down.
    NoLeader,
    /// A peer does not respond.
    PeerDown,
    /// The region has fewer voters than both `max-replicas` and the number of stores allow.
    FewVoters,
    /// A conf change is in joint consensus.
    JointState,
    /// A peer lags behind the Raft log.
    PeerPending,
}

impl Health {
    pub(crate) fn word(self) -> &'static str {
        match self {
            Health::Ok => "ok",
            Health::NoLeader => "no-leader",
            Health::PeerDown => "peer-down",
            Health::FewVoters => "few-voters",
            Health::JointState => "joint-state",
            Health::PeerPending => "peer-pending",
        }
    }
}

/// The cluster state that region health is evaluated against.
#[derive(Debug)]
pub(crate) struct ClusterState {
    pub(crate) stores: Stores,
    /// The target number of voters per region.
    pub(crate) replicas_wanted: usize,
    /// See [`PdApi::short_of_rules`].
    pub(crate) short_of_rules: Option<std::collections::BTreeSet<u64>>,
}

impl ClusterState {
    pub(crate) fn of(pd_api: &PdApi) -> anyhow::Result<ClusterState> {
        Ok(ClusterState {
            stores: pd_api.stores()?,
            replicas_wanted: pd_api.replicas_wanted()?,
            short_of_rules: pd_api.short_of_rules()?,
        })
    }

    /// Returns whether the region has a leader whose store is up.
    pub(crate) fn has_leader(&self, region: &RegionInfo) -> bool {
        let leader = region.leader_store();
        leader.is_some_and(|store_id| !self.is_unreachable(store_id))
    }

    /// Returns the achievable replica count. With too few stores it is odd, because an even count
    /// tolerates no more failures.
    fn replicas_possible(&self) -> usize {
        let stores = self.stores.values();
        let stores = stores.filter(|store| store.is_for_voters()).count();
        if stores >= self.replicas_wanted {
            return self.replicas_wanted;
        }
        stores.saturating_sub(usize::from(stores.is_multiple_of(2)))
    }

    fn is_unreachable(&self, store_id: u64) -> bool {
        let store = self.stores.get(&store_id);
        store.is_none_or(|store| store.is_unreachable())
    }

    fn is_down(&self, region: &RegionInfo, peer: &PeerInfo) -> bool {
        region.is_down(peer) || self.is_unreachable(peer.store_id)
    }

    pub(crate) fn health(&self, region: &RegionInfo) -> Health {
        let any = |is: &dyn Fn(&PeerInfo) -> bool| region.peers.iter().any(is);
        let will_vote = |peer: &&PeerInfo| matches!(peer.role(), Role::Voter | Role::IncomingVoter);
        let voters = region.peers.iter().filter(will_vote).count();
        let has_few = match &self.short_of_rules {
            Some(regions) => regions.contains(&region.id),
            None => voters < self.replicas_possible(),
        };
        if !self.has_leader(region) {
            Health::NoLeader
        } else if any(&|peer| self.is_down(region, peer)) {
            Health::PeerDown
        } else if has_few {
            Health::FewVoters
        } else if any(&|peer| matches!(peer.role(), Role::IncomingVoter | Role::DemotingVoter)) {
            Health::JointState
        } else if any(&|peer| region.is_pending(peer)) {
            Health::PeerPending
        } else {
            Health::Ok
        }
    }
}

/// One row of the table.
#[derive(Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct RegionRow {
    id: u64,
    health: Health,
    /// `None` if the leader is unknown.
    leader_store: Option<u64>,
    leader_address: Option<String>,
    peers: Vec<PeerCell>,
    /// 0 if unknown, like `approximate_keys`.
    approximate_size_mib: u64,
    approximate_keys: u64,
    /// The boundaries as user keys.
    start: String,
    end: String,
    /// The boundaries as stored, in hexadecimal.
    start_hex: String,
    end_hex: String,
}

#[derive(Debug, Serialize)]
struct PeerCell {
    store: u64,
    role: &'static str,
    down: bool,
    pending: bool,
}

impl RegionRow {
    pub(crate) fn new(
        region: &RegionInfo,
        cluster: &ClusterState,
        boundaries: &Boundaries,
    ) -> RegionRow {
        let leader_store = region.leader_store();
        let leader = leader_store.and_then(|store_id| cluster.stores.get(&store_id));
        let cell = |peer: &PeerInfo| PeerCell {
            store: peer.store_id,
            role: match peer.role() {
                Role::Voter => "voter",
                Role::Learner => "learner",
                Role::IncomingVoter => "incoming-voter",
                Role::DemotingVoter => "demoting-voter",
            },
            down: cluster.is_down(region, peer),
            pending: region.is_pending(peer),
        };
        let mut peers: Vec<_> = region.peers.iter().map(cell).collect();
        peers.sort_by_key(|peer| peer.store);
        RegionRow {
            id: region.id,
            health: cluster.health(region),
            leader_store,
            leader_address: leader.map(|store| store.address.clone()),
            peers,
            approximate_size_mib: region.approximate_size,
            approximate_keys: region.approximate_keys,
            start: boundaries.show(&region.start_key),
            end: boundaries.show(&region.end_key),
            start_hex: hex::encode(&region.start_key),
            end_hex: hex::encode(&region.end_key),
        }
    }

    /// Returns the cells. The boundaries come last because they may be long.
    fn cells(&self) -> [String; COLUMNS.len()] {
        let leader = match (self.leader_store, &self.leader_address) {
            (Some(store), Some(address)) => format!("{store} {}", logger::printable(address)),
            (Some(store), None) => store.to_string(),
            (None, _) => "-".to_owned(),
        };
        let peers: Vec<_> = self.peers.iter().map(ToString::to_string).collect();
        [
            self.id.to_string(),
            self.health.word().to_owned(),
            leader,
            peers.join(","),
            ReadableSize(self.approximate_size_mib.saturating_mul(1 << 20)).to_string(),
            self.approximate_keys.to_string(),
            format!("\"{}\"", self.start),
            format!("\"{}\"", self.end),
        ]
    }
}

impl fmt::Display for PeerCell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.store)?;
        let notes = [
            (self.role != "voter", self.role),
            (self.down, "down"),
            (self.pending, "pending"),
        ];
        for (_, note) in notes.iter().filter(|(is_so, _)| *is_so) {
            write!(f, ":{note}")?;
        }
        Ok(())
    }
}

const COLUMNS: [&str; 8] = [
    "region", "health", "leader", "stores", "size", "keys", "start", "end",
];

/// Formats any number of regions page by page. All pages and the end form one table or JSON
/// document.
#[derive(Debug, Default)]
pub(crate) struct RegionTable {
    is_json: bool,
    /// Column widths so far. Later pages may widen them.
    widths: [usize; COLUMNS.len()],
    count: usize,
}

impl RegionTable {
    pub(crate) fn new(is_json: bool) -> RegionTable {
        RegionTable {
            is_json,
            ..RegionTable::default()
        }
    }

    /// Formats the next page. Returns `None` if it is empty.
    pub(crate) fn page(&mut self, rows: &[RegionRow]) -> serde_json::Result<Option<String>> {
        if rows.is_empty() {
            return Ok(None);
        }
        let is_first = self.count == 0;
        self.count += rows.len();
        if self.is_json {
            let rows: serde_json::Result<Vec<_>> = rows.iter().map(serde_json::to_string).collect();
            let before = if is_first { "[" } else { "," };
            return Ok(Some(format!("{before}{}", rows?.join(","))));
        }
        let names = is_first.then(|| COLUMNS.map(str::to_owned));
        let lines = names.into_iter().chain(rows.iter().map(RegionRow::cells));
        Ok(Some(self.aligned(&lines.collect::<Vec<_>>())))
    }

    /// Returns the last line.
    pub(crate) fn end(&mut self, may_be_more: bool) -> String {
        match (self.is_json, self.count) {
            (true, 0) => "[]".to_owned(),
            (true, _) => "]".to_owned(),
            (false, count) if may_be_more => format!("({count} found, --limit shows more)"),
            (false, count) => format!("({count} found)"),
        }
    }

    fn aligned(&mut self, lines: &[[String; COLUMNS.len()]]) -> String {
        for line in lines {
            for (width, cell) in self.widths.iter_mut().zip(line) {
                *width = cell.len().max(*width);
            }
        }
        let line = |line: &[String; COLUMNS.len()]| {
            let cells = line.iter().zip(self.widths);
            let cells = cells.map(|(cell, width)| format!("{cell:width$}"));
            let cells: Vec<_> = cells.collect();
            cells.join("  ").trim_end().to_owned()
        };
        let lines: Vec<_> = lines.iter().map(line).collect();
        lines.join("\n")
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use test_case::test_case;

    use super::*;
    use crate::connect::pd_api::tests::{region, region_with, stores};

    const UP: [(u64, &str); 3] = [(1, "Up"), (2, "Up"), (3, "Up")];

    fn cluster(states: &[(u64, &str)]) -> ClusterState {
        ClusterState {
            stores: stores(states),
            replicas_wanted: 3,
            short_of_rules: None,
        }
    }

    fn peer(store: u64, role: &str) -> Value {
        json!({ "id": store + 10, "store_id": store, "role_name": role })
    }

    #[test_case(json!({}), Health::Ok; "healthy")]
    #[test_case(json!({ "leader": {} }), Health::NoLeader; "no leader")]
    #[test_case(json!({ "down_peers": [{ "peer": peer(2, "Voter"), "down_seconds": 9 }] }), Health::PeerDown; "a peer is down")]
    #[test_case(json!({ "pending_peers": [peer(2, "Voter")] }), Health::PeerPending; "a peer lags")]
    #[test_case(json!({ "peers": [peer(1, "Voter"), peer(2, "Voter")] }), Health::FewVoters; "one is missing")]
    #[test_case(json!({ "peers": [peer(1, "Voter"), peer(2, "Voter"), peer(3, "Learner")] }), Health::FewVoters; "a learner has no vote")]
    #[test_case(json!({ "peers": [peer(1, "Voter"), peer(2, "Voter"), peer(3, "IncomingVoter")] }), Health::JointState; "joint consensus")]
    fn most_severe_problem_is_reported(fields: Value, health: Health) {
        assert_eq!(cluster(&UP).health(&region_with(fields)), health);
    }

    #[test_case(&[(1, "Down"), (2, "Up"), (3, "Up")], Health::NoLeader; "store of the leader is down")]
    #[test_case(&[(1, "Up"), (2, "Disconnected"), (3, "Up")], Health::PeerDown; "another")]
    #[test_case(&[(1, "Up"), (2, "Offline"), (3, "Up")], Health::Ok; "offline store still serves")]
    #[test_case(&[(1, "Up"), (2, "Up")], Health::PeerDown; "tombstone store")]
    fn store_state_affects_health_before_the_leader_reports_it(
        states: &[(u64, &str)],
        health: Health,
    ) {
        assert_eq!(cluster(states).health(&region()), health);
    }

    #[test]
    fn expected_voters_are_limited_by_the_store_count() {
        let possible = |count| cluster(&UP[..count]).replicas_possible();
        assert_eq!([0, 1, 2, 3].map(possible), [0, 1, 1, 3]);
    }

    #[test]
    fn columns_are_aligned() {
        let cluster = cluster(&UP);
        let plain = Boundaries::default();
        let fields = json!({
            "leader": {}, "peers": [peer(2, "Learner"), peer(1, "Voter")],
            "pending_peers": [peer(2, "Learner")],
        });
        let rows =
            [region(), region_with(fields)].map(|region| RegionRow::new(&region, &cluster, &plain));
        let mut table = RegionTable::new(false);
        assert_eq!(
            table.page(&rows).unwrap().unwrap(),
            "region  health     leader  stores               size   keys  start  end\n\
             7       ok         1 s1:1  1,2,3                96MiB  0     \"a\"    \"c\"\n\
             7       no-leader  -       1,2:learner:pending  96MiB  0     \"a\"    \"c\""
        );
        // The next page uses the same columns, without the header.
        let next = table.page(&rows[..1]).unwrap().unwrap();
        assert!(
            next.starts_with("7       ok         1 s1:1  1,2,3   "),
            "{next}"
        );
        assert_eq!(table.page(&[]).unwrap(), None);
        assert_eq!(table.end(true), "(3 found, --limit shows more)");
        assert_eq!(RegionTable::new(false).end(false), "(0 found)");

        let mut table = RegionTable::new(true);
        let pages = [&rows[..1], &[], &rows[1..]].map(|page| table.page(page).unwrap());
        let text = pages.into_iter().flatten().chain([table.end(false)]);
        let json: Value = serde_json::from_str(&text.collect::<Vec<_>>().join("\n")).unwrap();
        assert_eq!(json[0]["leader-address"], "s1:1");
        assert_eq!(json[1]["health"], Health::NoLeader.word());
        assert_eq!(json[1]["peers"][1]["role"], "learner");
        assert_eq!(RegionTable::new(true).end(false), "[]");
    }
}
