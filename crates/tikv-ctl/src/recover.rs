//! `tikv-ctl recover`: brings a cluster back after a quorum is lost for good, first PD and then the
//! regions. Before each of the two steps it shows what may be lost, and asks.

use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use runtime::Runtime;
use serde::Deserialize;
use serde_json::json;

use crate::flags::cluster::RecoverArgs;
use crate::flags::{Style, Target};
use crate::maintenance::is_confirmed;
use crate::output::Output;
use crate::pd_api::PdApi;
use crate::pd_http::{PdEndpoints, addr_of};
use crate::status::{Request, Status};
use crate::survey::{self, Floors, PdSelf};
use crate::{print, print_notice, verdict};

const PAUSE: Duration = Duration::from_millis(300);

/// How long each server may take to respond, after the first has.
const GRACE: Duration = Duration::from_secs(2);

/// How long a running store may take to connect to the recovered PD.
const CONNECT_MAX: Duration = Duration::from_secs(60);

/// A PD without data does not know which stores to expect, so it is given this long to hear of all.
const REGISTRATION_MIN: Duration = Duration::from_secs(15);

/// How long a store may take to find its highest timestamp. At worst it reads all write records.
const SCAN_MAX: Duration = Duration::from_secs(60 * 60);

/// Timestamps that are further ahead of the clock are worth a line in the plan.
const NOTABLE_LEAD: Duration = Duration::from_secs(60);

const REMOVE: &str = "/pd/api/v1/admin/unsafe/remove-failed-stores";

/// What a store knows without PD.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
struct StoreSelf {
    cluster_id: u64,
    store_id: u64,
    floors: Floors,
    /// Whether the timestamp floor covers the stored data.
    scanned: bool,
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

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Assessment {
    failed_stores: BTreeMap<u64, String>,
    surviving_stores: BTreeSet<u64>,
    lost_regions: usize,
    corrupt_regions: usize,
    empty_ranges: Vec<(String, String)>,
    /// The PD of an earlier version does not send this.
    #[serde(default)]
    stores_with_lost_writes: BTreeSet<u64>,
}

#[derive(Deserialize)]
struct Stage {
    info: String,
}

/// The running servers of the cluster.
struct Survivors {
    cluster_id: u64,
    /// The PD servers by address, including an empty one that is to take the cluster over.
    pds: BTreeMap<String, PdSelf>,
    /// By status address.
    stores: BTreeMap<String, StoreSelf>,
}

impl Survivors {
    fn find(target: &Target, status_addresses: &[String]) -> anyhow::Result<Survivors> {
        let mut pds = survey::pd_servers(target, &target.pd, GRACE)?;
        if pds.is_empty() {
            bail!(
                "no PD responds at {}: start the surviving servers and list them in --pd; if no pd-server has survived, start an empty one",
                target.pd.join(",")
            );
        }
        let named = pds
            .values()
            .flat_map(|it| it.member_urls.iter().map(|url| addr_of(url).to_owned()));
        let others: Vec<_> = BTreeSet::from_iter(named)
            .into_iter()
            .filter(|it| !pds.contains_key(it))
            .collect();
        let known = pds.values().flat_map(|it| it.status_addresses.iter());
        let addresses = Vec::from_iter(BTreeSet::from_iter(known.chain(status_addresses).cloned()));
        let mut stores: BTreeMap<_, StoreSelf> =
            survey::get_all(target, &addresses, "/recovery", GRACE)?;
        stores.retain(|_, it| it.cluster_id != 0);
        if let Some(silent) = status_addresses
            .iter()
            .find(|it| !stores.contains_key(addr_of(it)))
        {
            bail!(
                "no store with data responds at the status address {silent}: start it, or check --stores"
            );
        }
        // An empty pd-server is its own leader, and has drawn an id that means nothing.
        let is_empty = |it: &PdSelf| {
            it.cluster_id == 0 || (it.has_leader && !it.has_metadata && it.member_urls.len() <= 1)
        };
        let listed = stores
            .iter()
            .filter(|(addr, _)| status_addresses.iter().any(|it| addr_of(it) == *addr));
        let ids = pds
            .values()
            .filter(|it| !is_empty(it))
            .map(|it| it.cluster_id);
        let ids: Vec<_> = BTreeSet::from_iter(ids.chain(listed.map(|(_, it)| it.cluster_id)))
            .into_iter()
            .collect();
        let cluster_id = match ids[..] {
            [id] => id,
            [] => bail!(
                "this PD has no data; to restore it from the stores, list the status addresses of all of them in --stores"
            ),
            _ => bail!("the servers belong to different clusters, {ids:?}: list only those of one"),
        };
        let more = survey::pd_servers(target, &others, GRACE)?.into_iter();
        pds.extend(more.filter(|(_, it)| it.cluster_id == cluster_id));
        stores.retain(|_, store| store.cluster_id == cluster_id);
        Ok(Survivors {
            cluster_id,
            pds,
            stores,
        })
    }

    fn leader(&self) -> Option<&String> {
        let mut ours = self
            .pds
            .iter()
            .filter(|(_, it)| it.cluster_id == self.cluster_id);
        ours.find(|(_, it)| it.has_leader).map(|(addr, _)| addr)
    }

    fn floors(&self) -> Floors {
        let ours = self
            .pds
            .values()
            .filter(|it| it.cluster_id == self.cluster_id);
        let all = ours
            .map(|server| server.floors)
            .chain(self.stores.values().map(|server| server.floors));
        all.fold(Floors::default(), |max, it| Floors {
            id: max.id.max(it.id),
            tso_ms: max.tso_ms.max(it.tso_ms),
        })
    }

    /// Returns a physical time above all timestamps in the data of the stores.
    fn scan_timestamps(&self, target: &Target) -> anyhow::Result<u64> {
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
                report.scanned_floor_ms()?
            };
            floor_ms = floor_ms.max(store_floor_ms);
        }
        Ok(floor_ms)
    }
}

struct Guide<'a> {
    args: &'a RecoverArgs,
    runtime: Runtime,
}

pub(crate) async fn run(
    args: &RecoverArgs,
    style: Style,
    target: &Target,
) -> anyhow::Result<ExitCode> {
    let guide = Guide {
        args,
        runtime: Runtime::system("ctl", 1).context("failed to start a thread")?,
    };
    let survivors = Survivors::find(target, &args.stores)?;
    let leader = survivors.leader().cloned();
    let recovers_pd = leader.is_none();
    let pd = match leader {
        Some(addr) => Some(addr),
        None => guide.recover_pd(target, &survivors).await?,
    };
    let regions = match pd {
        Some(addr) => {
            let target = Target {
                pd: vec![addr],
                ..target.clone()
            };
            guide.recover_regions(&target, &survivors).await?
        }
        None => None,
    };
    let status = format!("{} status", target.call());
    let result = match (recovers_pd, regions) {
        (_, None) => "dry run: nothing was changed".to_owned(),
        (false, Some(0)) => {
            bail!("nothing to recover: PD and all regions have a quorum; see {status}")
        }
        (true, Some(0)) => {
            format!("PD is recovered, and no region has lost its quorum; see {status}")
        }
        (_, Some(count)) => format!(
            "recovered {count} regions; start the lost servers only with empty data directories, and see {status}"
        ),
    };
    print(&Output::done(&result).show(style.json));
    Ok(ExitCode::SUCCESS)
}

impl Guide<'_> {
    /// Shows a plan. Returns whether to execute it, and fails if the operator declines.
    fn confirm(&self, plan: &str) -> anyhow::Result<bool> {
        print_notice(plan);
        if !self.args.dry_run
            && !self.args.yes
            && !is_confirmed(&mut std::io::stdin().lock(), &mut std::io::stderr())?
        {
            bail!("this step has changed nothing; pass --yes to skip the confirmation");
        }
        Ok(!self.args.dry_run)
    }

    /// Makes the server with the newest metadata the only PD member, and returns its address.
    async fn recover_pd(
        &self,
        target: &Target,
        survivors: &Survivors,
    ) -> anyhow::Result<Option<String>> {
        let cluster_id = survivors.cluster_id;
        let best = survivors
            .pds
            .iter()
            .max_by_key(|(_, it)| (it.has_metadata, it.log, it.cluster_id == cluster_id));
        let (addr, state) = best.context("no PD responds")?;
        if !state.has_metadata && survivors.stores.is_empty() {
            bail!(
                "no server has PD's data, so only the stores know the newest timestamps: list the \
                 status addresses of all that run in --stores"
            );
        }

        let Floors { id, tso_ms } = survivors.floors();
        let tso_ms = tso_ms.max(survivors.scan_timestamps(target)?);

        let lead = Duration::from_millis(tso_ms.saturating_sub(self.runtime.clock.unix_millis()));
        if lead > NOTABLE_LEAD {
            print_notice(&format!(
                "Timestamps will continue {} s ahead of this machine's clock, because the cluster has used such ones.",
                lead.as_secs()
            ));
        }

        let loss = match state.has_metadata {
            true => "PD's last changes may be lost, if only the missing members had them.",
            false => {
                "No server has PD's data. Stores and regions register again; PD's settings, keyspaces, GC safe points and etcd keys are lost."
            }
        };
        let running: Vec<_> = survivors.pds.keys().map(String::as_str).collect();
        let plan = format!(
            "PD of cluster {cluster_id} has no quorum. Running: {}.\n{addr} will continue as the only PD member.\n{loss}\nThe missing members must be stopped for good, not merely partitioned from this machine.",
            running.join(", ")
        );
        if !self.confirm(&plan)? {
            return Ok(None);
        }
        let body = json!({"cluster-id": cluster_id, "floors": {"id": id, "tso-ms": tso_ms}});
        let mut patient = target.clone();
        patient.timeout.0 = patient.timeout.0.max(CONNECT_MAX);
        let response = Status::new(&patient, addr)?.send(
            &Request::Post(Some(&body)),
            "/pd/api/v1/admin/unsafe/force-new-cluster",
        )?;
        response.map_err(|rejection| anyhow!("{addr} rejected the recovery: {rejection}"))?;
        print_notice("PD has a leader; waiting for the stores to connect");
        let target = Target {
            pd: vec![addr.clone()],
            ..target.clone()
        };
        let began = self.runtime.clock.now();
        loop {
            let (report, waited) = (verdict::fetch(&target), self.runtime.clock.now() - began);
            let known = PdApi::connect(&target)
                .and_then(|it| it.all_stores())
                .unwrap_or_default();
            let mut ids = survivors.stores.values().map(|store| store.store_id);
            let missing =
                ids.find(|id| !known.contains_key(id) || report.unreachable_stores.contains(id));
            match missing {
                None if report.is_available() => break,
                None if !known.is_empty() && (state.has_metadata || waited > REGISTRATION_MIN) => {
                    break;
                }
                _ if waited > CONNECT_MAX => bail!(
                    "PD is recovered, but not all running stores have connected; see their logs, and run this command again"
                ),
                _ => self.runtime.timer.sleep(PAUSE).await,
            }
        }
        Ok(Some(addr.clone()))
    }

    /// Rejects a plan that gives up data which may still exist.
    fn check_plan(&self, plan: &Assessment, survivors: &Survivors) -> anyhow::Result<()> {
        // A starting server responds at its status address long before PD hears from it.
        let mut running = survivors.stores.values().map(|store| store.store_id);
        if let Some(store_id) = running.find(|id| plan.failed_stores.contains_key(id)) {
            bail!(
                "store {store_id} is running, but does not respond to PD: see its log, wait until it has started or stop it, and try again"
            );
        }

        let may_empty = self.args.allow_empty_ranges || self.args.dry_run;
        if !plan.empty_ranges.is_empty() && !may_empty {
            print_notice(&describe(plan));
            bail!(
                "no region was changed: start a store that has the keys without a replica, or pass --allow-empty-ranges to give them up"
            );
        }

        let may_discard = self.args.discard_lost_writes || self.args.dry_run;
        if !plan.stores_with_lost_writes.is_empty() && !may_discard {
            print_notice(&describe(plan));
            bail!(
                "no region was changed: stop those stores, copy their data directories, start them again, and pass --discard-lost-writes"
            );
        }
        Ok(())
    }

    /// Returns the number of recovered regions and key ranges, or `None` after a dry run.
    async fn recover_regions(
        &self,
        target: &Target,
        survivors: &Survivors,
    ) -> anyhow::Result<Option<usize>> {
        let mut patient = target.clone();
        patient.timeout.0 = patient.timeout.0.max(CONNECT_MAX);
        let pd = PdEndpoints::new(&patient)?;
        let post = |body| {
            pd.send(&Request::Post(Some(&body)), REMOVE)?
                .map_err(|it| anyhow!("PD rejected the recovery: {it}"))
        };
        let health = verdict::fetch(target);
        if health.has("two_clusters") {
            bail!(
                "two clusters use these PD addresses: stop the servers of the newer one, and run this command on the older one; see {} status",
                target.call()
            );
        }
        if self.args.failed.is_empty() && health.is_available() {
            return Ok(Some(0));
        }
        let wanted = match self.args.failed.is_empty() {
            true => json!({"auto-detect": true, "dry-run": true}),
            false => json!({"stores": self.args.failed, "dry-run": true}),
        };
        let found: Assessment =
            serde_json::from_str(&post(wanted)?).context("failed to parse the response from PD")?;
        let count = found.lost_regions + found.empty_ranges.len();
        if count == 0 {
            return Ok(Some(0));
        }
        self.check_plan(&found, survivors)?;
        if !self.confirm(&describe(&found))? {
            return Ok(None);
        }
        post(json!({"stores": Vec::from_iter(found.failed_stores.keys())}))?;
        let mut shown = 0;
        loop {
            let stages: Vec<Stage> = pd.read(&format!("{REMOVE}/show"))?;
            for Stage { info } in stages.iter().skip(shown) {
                if info.starts_with("Unsafe recovery failed") {
                    bail!("{info}; run this command again");
                }
                print_notice(info);
            }
            shown = stages.len();
            match stages.last().map_or("", |it| &it.info) {
                info if info.starts_with("Unsafe recovery Finished") => return Ok(Some(count)),
                info if info.starts_with("No on-going") => {
                    bail!("the PD leader has changed during the recovery; run this command again")
                }
                _ => self.runtime.timer.sleep(PAUSE).await,
            }
        }
    }
}

fn describe(found: &Assessment) -> String {
    let failed: Vec<_> = found
        .failed_stores
        .iter()
        .map(|(id, addr)| format!("{id} {addr}").trim().to_owned())
        .collect();
    let removal = if failed.is_empty() {
        "No store will be removed.".to_owned()
    } else {
        format!(
            "These stores will be removed for good: {}.",
            failed.join(", ")
        )
    };

    let mut lines = vec![
        removal,
        format!(
            "These stores remain: {:?}.",
            Vec::from_iter(&found.surviving_stores)
        ),
        format!(
            "{} regions have lost their quorum and will continue from their newest replica. Acknowledged writes that only the removed stores had are lost, and a transaction may be left in part.",
            found.lost_regions
        ),
    ];
    if found.corrupt_regions > 0 {
        lines.push(format!(
            "{} of them have only replicas that are corrupt or from an old copy. Writes after the newest copy, and those that only a corrupt log had, are lost too.",
            found.corrupt_regions
        ));
    }
    for store_id in &found.stores_with_lost_writes {
        lines.push(format!("Store {store_id} has the last copy of writes that its regions have lost earlier: that copy will be destroyed."));
    }
    for (start, end) in &found.empty_ranges {
        lines.push(format!("No replica is left of the keys from {start:?} to {end:?} (hexadecimal): the range will be empty."));
    }
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use runtime::Stepper;

    use super::*;

    const SURVIVING_STORE_ID: u64 = 1;
    const FAILED_STORE_ID: u64 = 2;

    /// Checks a plan that empties a key range and destroys the last copy of lost writes.
    fn check_destructive_plan(args: &RecoverArgs) -> anyhow::Result<()> {
        let plan = Assessment {
            failed_stores: BTreeMap::from([(FAILED_STORE_ID, "store-2:1".to_owned())]),
            surviving_stores: BTreeSet::from([SURVIVING_STORE_ID]),
            lost_regions: 1,
            corrupt_regions: 0,
            empty_ranges: vec![("61".to_owned(), "62".to_owned())],
            stores_with_lost_writes: BTreeSet::from([SURVIVING_STORE_ID]),
        };
        let survivors = Survivors {
            cluster_id: 1,
            pds: BTreeMap::new(),
            stores: BTreeMap::new(),
        };

        let runtime = Stepper::new(1).runtime();
        Guide { args, runtime }.check_plan(&plan, &survivors)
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

    #[test]
    fn each_kind_of_data_loss_needs_its_own_flag() {
        let all_flags = RecoverArgs {
            stores: Vec::new(),
            failed: Vec::new(),
            allow_empty_ranges: true,
            discard_lost_writes: true,
            dry_run: false,
            yes: true,
        };
        check_destructive_plan(&all_flags).unwrap();

        let args = RecoverArgs {
            allow_empty_ranges: false,
            ..all_flags.clone()
        };
        let message = check_destructive_plan(&args).unwrap_err().to_string();
        assert!(message.contains("--allow-empty-ranges"), "{message}");

        let args = RecoverArgs {
            discard_lost_writes: false,
            ..all_flags
        };
        let message = check_destructive_plan(&args).unwrap_err().to_string();
        assert!(message.contains("--discard-lost-writes"), "{message}");
    }
}
