//! Finds the running servers of a cluster that may have no PD, and asks them what they know.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use serde::Deserialize;

use crate::commands::cluster::takeover;
use crate::connect::pd_http::addr_of;
use crate::connect::status::{Request, Status};
use crate::connect::survey::{self, Floors, PdSelf};
use crate::flags::Target;
use crate::print_notice;

/// How long each server may take to respond, after the first has.
const GRACE: Duration = Duration::from_secs(2);

/// A PD server has 30 s to change its role.
const ROLE_POLLS: usize = 150;
const ROLE_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// How long a store may take to find its highest timestamp. At worst it reads all write records.
const SCAN_MAX: Duration = Duration::from_secs(60 * 60);

/// What a store knows without PD.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(super) struct StoreSelf {
    cluster_id: u64,
    pub(super) store_id: u64,
    floors: Floors,
    /// Whether the timestamp floor covers the stored data.
    scanned: bool,
    /// Where the store has last seen PD.
    pd_urls: Vec<String>,
    /// The stores that share regions with it. Only a scan lists them.
    peer_stores: BTreeSet<u64>,
}

impl StoreSelf {
    /// Returns the timestamp floor from the response to a scan.
    fn scanned_floor_ms(&self) -> anyhow::Result<u64> {
        let store_id = self.store_id;

        ensure!(
            self.scanned,
            "store {store_id} runs a version that cannot read its timestamps: start it with this \
             version of tikv-server, and try again"
        );
        Ok(self.floors.tso_ms)
    }
}

/// The part of a store's `/config` that names its PD.
#[derive(Default, Deserialize)]
#[serde(default)]
struct StoreConfig {
    pd: PdSection,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct PdSection {
    endpoints: Vec<String>,
}

/// The running servers of the cluster.
pub(super) struct Survivors {
    pub(super) cluster_id: u64,
    /// The PD servers by address, including an empty one that is to take the cluster over.
    pub(super) pds: BTreeMap<String, PdSelf>,
    /// By status address.
    pub(super) stores: BTreeMap<String, StoreSelf>,
}

impl Survivors {
    pub(super) fn find(target: &Target, status_addresses: &[String]) -> anyhow::Result<Survivors> {
        let mut pds = settled_pds(target, &target.pd)?;
        if pds.is_empty() {
            bail!(
                "no PD responds at {}: start the surviving servers and list them in --pd; if no pd-server has survived, start an empty one",
                target.pd.join(",")
            );
        }

        let registered = pds.values().flat_map(|pd| &pd.status_addresses);
        let addresses = BTreeSet::from_iter(registered.chain(status_addresses).cloned());
        let mut stores: BTreeMap<_, StoreSelf> =
            survey::get_all(target, &Vec::from_iter(addresses), "/recovery", GRACE)?;
        stores.retain(|_, store| store.cluster_id != 0);

        let mut listed_stores = Vec::new();
        for address in status_addresses {
            let Some(store) = stores.get(addr_of(address)) else {
                bail!(
                    "no store with data responds at the status address {address}: start it, or check --stores"
                );
            };
            listed_stores.push(store);
        }

        let cluster_id = choose_cluster(&pds, &listed_stores)?;
        stores.retain(|_, store| store.cluster_id == cluster_id);

        // A PD that `--pd` leaves out may have newer data, or may still lead.
        let member_urls = pds.values().flat_map(|pd| &pd.member_urls);
        let remembered_urls = stores.values().flat_map(|store| &store.pd_urls);
        let unlisted: BTreeSet<_> = member_urls
            .chain(remembered_urls)
            .map(|url| addr_of(url).to_owned())
            .filter(|address| !pds.contains_key(address))
            .collect();

        let responses = settled_pds(target, &Vec::from_iter(unlisted))?.into_iter();
        pds.extend(responses.filter(|(_, pd)| pd.cluster_id == cluster_id));

        Ok(Survivors {
            cluster_id,
            pds,
            stores,
        })
    }

    /// Returns the address of a server that reaches a PD leader.
    pub(super) fn leader(&self) -> Option<&String> {
        let mut witnesses = Vec::from_iter(&self.pds);
        witnesses.retain(|(_, pd)| pd.cluster_id == self.cluster_id);

        // The other servers only repeat what they have heard, which may be seconds old.
        if witnesses.iter().any(|(_, pd)| pd.has_metadata) {
            witnesses.retain(|(_, pd)| pd.has_metadata);
        }

        let mut witnesses = witnesses.into_iter();
        witnesses.find_map(|(address, pd)| pd.has_leader.then_some(address))
    }

    /// Returns the token of PD's fence, if a majority of the members runs. A fenced PD never has a
    /// leader that serves, so that is no sign of a lost quorum.
    pub(super) fn fence_with_quorum(&self) -> Option<u64> {
        let fenced = self.pds.values().find(|pd| pd.fence.is_some())?;

        let is_running = |url: &&String| {
            let member = self.pds.get(addr_of(url));
            member.is_some_and(|member| member.has_metadata)
        };
        let members = fenced.member_urls.len();
        let running = fenced.member_urls.iter().filter(is_running).count();

        // A single member is its own quorum, at whichever address it has responded.
        let has_quorum = members <= 1 || running * 2 > members;
        fenced.fence.filter(|_| has_quorum)
    }

    /// Fails if the stores know TiKV's PD, and it runs. A recovered PD would be a second one.
    pub(super) fn ensure_no_tikv_pd(&self, target: &Target) -> anyhow::Result<()> {
        let status_addresses = Vec::from_iter(self.stores.keys().cloned());
        let configs: BTreeMap<_, StoreConfig> =
            survey::get_all(target, &status_addresses, "/config", GRACE)?;

        let configured = configs.values().flat_map(|config| &config.pd.endpoints);
        let remembered = self.stores.values().flat_map(|store| &store.pd_urls);
        let urls = BTreeSet::from_iter(configured.chain(remembered).chain(&target.pd).cloned());

        for (address, server) in survey::pd_servers(target, &Vec::from_iter(urls), GRACE)? {
            if !server.is_own_kind() {
                takeover::ensure_no_tikv_pd_has(self.cluster_id, &address, target)?;
            }
        }
        Ok(())
    }

    pub(super) fn floors(&self) -> Floors {
        let ours = self
            .pds
            .values()
            .filter(|pd| pd.cluster_id == self.cluster_id);
        let all = ours
            .map(|server| server.floors)
            .chain(self.stores.values().map(|server| server.floors));
        all.fold(Floors::default(), |highest, floors| Floors {
            id: highest.id.max(floors.id),
            tso_ms: highest.tso_ms.max(floors.tso_ms),
        })
    }

    /// Returns a physical time above all timestamps of the stores that are not `failed`.
    pub(super) fn scan_timestamps(&self, target: &Target, failed: &[u64]) -> anyhow::Result<u64> {
        let mut patient = target.clone();
        patient.timeout.0 = patient.timeout.0.max(SCAN_MAX);

        let mut floor_ms = 0;
        for (address, store) in &self.stores {
            let store_id = store.store_id;
            print_notice(&format!(
                "reading the newest timestamps of store {store_id}"
            ));

            let response = Status::new(&patient, address)?.send(&Request::Get, "/recovery?scan")?;
            let body = response.map_err(|rejection| {
                anyhow!(
                    "store {store_id} cannot read its timestamps: {rejection}; stop it, and \
                     recover from the other stores"
                )
            })?;

            let report: StoreSelf = serde_json::from_str(&body)
                .with_context(|| format!("failed to parse the response from {address}"))?;

            // With PD's data, the scan only adds to the bound that PD has saved.
            let has_pd_data = self.pds.values().any(|pd| pd.has_metadata);
            let store_floor_ms = if has_pd_data {
                report.floors.tso_ms
            } else {
                self.check_peers_are_listed(&report, failed)?;
                report.scanned_floor_ms()?
            };
            floor_ms = floor_ms.max(store_floor_ms);
        }
        Ok(floor_ms)
    }

    /// A store that the operator has forgotten may have the newest timestamps.
    fn check_peers_are_listed(&self, report: &StoreSelf, failed: &[u64]) -> anyhow::Result<()> {
        let mut missing = report.peer_stores.clone();
        missing.retain(|store_id| !failed.contains(store_id));
        for store in self.stores.values() {
            missing.remove(&store.store_id);
        }

        ensure!(
            missing.is_empty(),
            "nothing was changed: store {} shares regions with the stores {:?}. Add their status \
             addresses to --stores, or their ids to --failed if they are lost",
            report.store_id,
            Vec::from_iter(missing)
        );
        Ok(())
    }
}

/// Asks the PD servers until none is changing its role, as one is after an interrupted recovery.
fn settled_pds(target: &Target, urls: &[String]) -> anyhow::Result<BTreeMap<String, PdSelf>> {
    for _ in 0..ROLE_POLLS {
        let pds = survey::pd_servers(target, urls, GRACE)?;
        if !pds.values().any(|pd| pd.is_changing_role) {
            return Ok(pds);
        }

        #[expect(clippy::disallowed_methods, reason = "the HTTP client blocks too")]
        std::thread::sleep(ROLE_POLL_INTERVAL);
    }

    bail!("an earlier recovery of PD has not finished: see the servers' logs, and try again")
}

/// Returns the one cluster to which the PDs with data and the listed stores belong.
fn choose_cluster(
    pds: &BTreeMap<String, PdSelf>,
    listed_stores: &[&StoreSelf],
) -> anyhow::Result<u64> {
    // An empty pd-server is its own leader, and has drawn an id that means nothing.
    let is_empty = |pd: &PdSelf| {
        pd.cluster_id == 0 || (pd.has_leader && !pd.has_metadata && pd.member_urls.len() <= 1)
    };

    let of_pds = pds
        .values()
        .filter(|pd| !is_empty(pd))
        .map(|pd| pd.cluster_id);
    let of_stores = listed_stores.iter().map(|store| store.cluster_id);
    let ids = Vec::from_iter(BTreeSet::from_iter(of_pds.chain(of_stores)));

    match ids[..] {
        [id] => Ok(id),
        [] => bail!(
            "this PD has no data; to restore it from the stores, list the status addresses of all of them in --stores"
        ),
        _ => bail!("the servers belong to different clusters, {ids:?}: list only those of one"),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use test_case::test_case;

    use super::*;

    #[test_case(1, 1 => Some(7); "single member")]
    #[test_case(2, 3 => Some(7); "majority")]
    #[test_case(1, 3 => None; "minority")]
    fn fenced_pd_needs_a_recovery_only_without_a_majority(
        running: usize,
        members: usize,
    ) -> Option<u64> {
        let member = PdSelf {
            has_metadata: true,
            fence: Some(7),
            member_urls: (0..members)
                .map(|number| format!("http://pd{number}:1"))
                .collect(),
            ..PdSelf::default()
        };
        let pds = (0..running).map(|number| (format!("pd{number}:1"), member.clone()));

        let survivors = Survivors {
            cluster_id: 1,
            pds: pds.collect(),
            stores: BTreeMap::new(),
        };
        survivors.fence_with_quorum()
    }

    #[test]
    fn hint_of_an_earlier_version_does_not_count_as_a_scan() {
        let floor_ms = |response| StoreSelf::deserialize(response).unwrap().scanned_floor_ms();
        let mut response = json!({"store-id": 4, "floors": {"id": 9, "tso-ms": 7}});

        let message = floor_ms(response.clone()).unwrap_err().to_string();
        assert!(message.starts_with("store 4 runs a version"), "{message}");

        response["scanned"] = true.into();
        assert_eq!(floor_ms(response).unwrap(), 7);
    }
}
