//! `tikv-ctl recover`: brings a cluster back after a quorum is lost for good, first PD and then the
//! regions. Before each of the two steps it shows what may be lost, and asks.

mod survivors;

use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use pd_health::Condition;
use runtime::Runtime;
use serde::Deserialize;
use serde_json::json;

use self::survivors::Survivors;
use crate::commands::cluster::verdict;
use crate::commands::storage::maintenance::is_confirmed;
use crate::connect::pd_api::PdApi;
use crate::connect::pd_http::PdEndpoints;
use crate::connect::status::{Request, Status};
use crate::connect::survey::Floors;
use crate::flags::cluster::RecoverArgs;
use crate::flags::{Style, Target};
use crate::text::output::Output;
use crate::{print, print_notice};

const PAUSE: Duration = Duration::from_millis(300);

/// How long a running store may take to connect to the recovered PD.
const CONNECT_MAX: Duration = Duration::from_secs(60);

/// A PD without data does not know which stores to expect, so it is given this long to hear of all.
const REGISTRATION_MIN: Duration = Duration::from_secs(15);

/// Timestamps that are further ahead of the clock are worth a line in the plan.
const NOTABLE_LEAD: Duration = Duration::from_secs(60);

const REMOVE: &str = "/pd/api/v1/admin/unsafe/remove-failed-stores";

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

/// The state of the PD leader's last recovery.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Progress<'a> {
    NotStarted,
    Running,
    Failed(&'a str),
    Finished,
}

impl Progress<'_> {
    /// PD's API has only these texts for it.
    fn of(stages: &[Stage]) -> Progress<'_> {
        match stages.last().map(|stage| stage.info.as_str()) {
            Some(info) if info.starts_with("Unsafe recovery failed") => Progress::Failed(info),
            Some(info) if info.starts_with("Unsafe recovery Finished") => Progress::Finished,
            Some(info) if !info.starts_with("No on-going") => Progress::Running,
            _ => Progress::NotStarted,
        }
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
    if args.resume_scheduling {
        resume_scheduling(target)?;
        print(&Output::done("PD schedules by its current settings and rules").show(style.json));
        return Ok(ExitCode::SUCCESS);
    }

    let guide = Guide {
        args,
        runtime: Runtime::system("ctl", 1).context("failed to start a thread")?,
    };
    let survivors = Survivors::find(target, &args.stores)?;
    let leader = survivors.leader().cloned();
    let recovers_pd = leader.is_none();
    let pd = match leader {
        // An interrupted run may have restored this PD just now.
        Some(addr) if !args.stores.is_empty() => {
            guide
                .wait_for_stores(target, &addr, &survivors, Duration::ZERO)
                .await?;
            Some(addr)
        }
        Some(addr) => Some(addr),
        None => guide.recover_pd(target, &survivors).await?,
    };

    let mut status = format!("{} status", target.call());
    let mut has_resumed = false;
    let regions = match pd {
        Some(addr) => {
            let target = Target {
                pd: vec![addr],
                ..target.clone()
            };

            // `--pd` may name only an empty PD, beside the one that leads.
            if !args.stores.is_empty() {
                status = format!("{} status", target.call());
            }

            has_resumed = guide.finish_running_recovery(&target).await?;
            guide.recover_regions(&target, &survivors).await?
        }
        None => None,
    };

    let result = match (recovers_pd, regions) {
        (_, None) => "dry run: nothing was changed".to_owned(),
        (_, Some(0)) if has_resumed => format!("the earlier recovery has finished; see {status}"),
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

/// Ends the halt with which a PD starts that has lost its settings.
fn resume_scheduling(target: &Target) -> anyhow::Result<()> {
    let body = json!({"halt-scheduling": false});

    PdEndpoints::new(target)?
        .send(&Request::Post(Some(&body)), "/pd/api/v1/config")
        .map_err(ask_to_repeat)?
        .map_err(|rejection| anyhow!("PD rejected the request: {rejection}"))?;
    Ok(())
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
        survivors.ensure_no_tikv_pd(target)?;

        if let Some(token) = survivors.fence_with_quorum() {
            let steps = verdict::steps_for_fence(token, target).join("; ");
            bail!(
                "nothing was changed: PD has a quorum, and does not serve because it is fenced; {steps}"
            );
        }

        let cluster_id = survivors.cluster_id;
        let best = survivors.pds.iter().max_by_key(|(_, pd)| {
            let is_of_cluster = pd.cluster_id == cluster_id;

            // A server that has metadata without being a member keeps lost writes, which are older.
            let is_member_with_metadata = pd.has_metadata && pd.member_id != Some(0);

            (
                pd.has_metadata,
                pd.log,
                is_of_cluster,
                is_member_with_metadata,
            )
        });
        let (addr, state) = best.context("no PD responds")?;
        if !state.has_metadata && survivors.stores.is_empty() {
            bail!(
                "no server has PD's data, so only the stores know the newest timestamps: list the \
                 status addresses of all that run in --stores"
            );
        }

        let Floors { id, tso_ms } = survivors.floors();
        let tso_ms = tso_ms.max(survivors.scan_timestamps(target, &self.args.failed)?);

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
                "No server has PD's data. Stores and regions register again; PD's settings, keyspaces, GC safe points and etcd keys are lost. A log backup ends: start a new one. Scheduling stays halted until you have restored the settings and placement rules, and have run: tikv-ctl recover --resume-scheduling"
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

        let mut body = json!({"cluster-id": cluster_id, "floors": {"id": id, "tso-ms": tso_ms}});
        if !state.has_metadata {
            let store_ids = survivors.stores.values().map(|store| store.store_id);
            body["store-ids"] = json!(Vec::from_iter(store_ids));
        }

        let mut patient = target.clone();
        patient.timeout.0 = patient.timeout.0.max(CONNECT_MAX);
        let response = Status::new(&patient, addr)?.send(
            &Request::Post(Some(&body)),
            "/pd/api/v1/admin/unsafe/force-new-cluster",
        )?;

        // The request of an interrupted run may have come first.
        if let Err(rejection) = response {
            let survivors_now = Survivors::find(target, &self.args.stores)?;
            ensure!(
                survivors_now.leader().is_some(),
                "{addr} rejected the recovery: {rejection}"
            );
        }

        // No store can connect to a fenced PD.
        if let Some(token) = state.fence {
            let steps = verdict::steps_for_fence(token, target).join("; ");
            bail!("{addr} is the only PD member now, and is still fenced; {steps}");
        }

        let wait_min = match state.has_metadata {
            true => Duration::ZERO,
            false => REGISTRATION_MIN,
        };
        self.wait_for_stores(target, addr, survivors, wait_min)
            .await?;
        Ok(Some(addr.clone()))
    }

    /// Waits until the running stores have connected to the PD at `addr`. While regions are
    /// unavailable, it waits `wait_min` for further ones.
    async fn wait_for_stores(
        &self,
        target: &Target,
        addr: &str,
        survivors: &Survivors,
        wait_min: Duration,
    ) -> anyhow::Result<()> {
        print_notice("PD has a leader; waiting for the stores to connect");
        let target = Target {
            pd: vec![addr.to_owned()],
            ..target.clone()
        };
        let began = self.runtime.clock.now();
        loop {
            let (report, waited) = (verdict::fetch(&target), self.runtime.clock.now() - began);
            let known = PdApi::connect(&target)
                .and_then(|it| it.all_stores())
                .unwrap_or_default();
            let mut ids = survivors.stores.values().map(|store| store.store_id);

            // A report that PD has failed to make lists no store as unreachable.
            let missing = ids.find(|id| !known.contains_key(id) || !report.has_reached(*id));
            match missing {
                None if report.is_available() => return Ok(()),
                None if !known.is_empty() && waited >= wait_min => return Ok(()),
                _ if waited > CONNECT_MAX => bail!(
                    "PD has a leader, but not all running stores have connected; see their logs, and run this command again"
                ),
                _ => self.runtime.timer.sleep(PAUSE).await,
            }
        }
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
            pd.send(&Request::Post(Some(&body)), REMOVE)
                .map_err(ask_to_repeat)?
                .map_err(|it| anyhow!("PD rejected the recovery: {it}"))
        };
        let health = verdict::fetch(target);
        if health.has(Condition::TWO_CLUSTERS) {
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

        // After an interrupted run, the stores may still be connecting to the recovered PD.
        let mut running = survivors.stores.values().map(|store| store.store_id);
        let assessment = match running.find(|store_id| health.unreachable_stores.contains(store_id))
        {
            None => post(wanted)?,
            Some(store_id) => post(wanted)
                .with_context(|| format!("if store {store_id} is still starting, try again"))?,
        };

        let found: Assessment =
            serde_json::from_str(&assessment).context("failed to parse the response from PD")?;
        let count = found.lost_regions + found.empty_ranges.len();
        if count == 0 {
            return Ok(Some(0));
        }
        self.check_plan(&found, survivors)?;
        if !self.confirm(&describe(&found))? {
            return Ok(None);
        }
        post(json!({
            "stores": Vec::from_iter(found.failed_stores.keys()),
            "allow-empty-ranges": self.args.allow_empty_ranges,
            "discard-lost-writes": self.args.discard_lost_writes,
        }))?;

        self.follow_recovery(&pd).await?;
        Ok(Some(count))
    }

    /// PD goes on with the recovery of an interrupted run, and starts no second one meanwhile.
    /// Returns whether there was one.
    async fn finish_running_recovery(&self, target: &Target) -> anyhow::Result<bool> {
        let pd = PdEndpoints::new(target)?;

        // A change of the PD leader ends a recovery. The next step reports any other failure.
        let stages: Vec<Stage> = pd.read(&format!("{REMOVE}/show")).unwrap_or_default();
        if Progress::of(&stages) != Progress::Running {
            return Ok(false);
        }

        print_notice("waiting for the recovery that is running");
        self.follow_recovery(&pd).await.map(|()| true)
    }

    /// Prints the stages of the running recovery until it has finished.
    async fn follow_recovery(&self, pd: &PdEndpoints) -> anyhow::Result<()> {
        let mut shown = 0;

        loop {
            let stages: Vec<Stage> = pd.read(&format!("{REMOVE}/show")).map_err(ask_to_repeat)?;
            let progress = Progress::of(&stages);
            match progress {
                Progress::Failed(reason) => bail!("{reason}; run this command again"),
                Progress::NotStarted => {
                    bail!("the PD leader has changed during the recovery; run this command again")
                }
                Progress::Running | Progress::Finished => {}
            }

            for stage in stages.iter().skip(shown) {
                print_notice(&stage.info);
            }
            shown = stages.len();

            if progress == Progress::Finished {
                return Ok(());
            }
            self.runtime.timer.sleep(PAUSE).await;
        }
    }
}

/// A recovered PD has no leader for a moment when its first member joins.
fn ask_to_repeat(error: anyhow::Error) -> anyhow::Error {
    error.context("PD is unavailable, run this command again")
}

fn describe(found: &Assessment) -> String {
    let failed: Vec<_> = found
        .failed_stores
        .iter()
        .map(|(id, addr)| {
            format!("{id} {}", logger::printable(addr))
                .trim()
                .to_owned()
        })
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
            "{} regions have lost their quorum and will continue from their newest replica. Acknowledged writes that only the lost replicas had are lost, and a transaction may be left in part.",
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
    fn each_kind_of_data_loss_needs_its_own_flag() {
        let all_flags = RecoverArgs {
            stores: Vec::new(),
            failed: Vec::new(),
            allow_empty_ranges: true,
            discard_lost_writes: true,
            resume_scheduling: false,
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
