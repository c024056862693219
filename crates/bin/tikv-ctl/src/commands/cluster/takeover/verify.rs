//! The last step of a move: the PD that has the cluster now must report what the other one did.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, bail};
use pd_takeover::Report;
use serde::Deserialize;
use serde_json::{Value, json};

use super::Context;
use super::plan::{NOT_CARRIED, lines_of, list};
use super::tikv_pd::{Baseline, TikvPd};
use crate::connect::cluster::Cluster;
use crate::connect::pd_http::PdEndpoints;
use crate::flags::Target;
use crate::text::output::Output;
use crate::text::progress::{INTERRUPTED, Progress};
use crate::{print, print_notice};

/// Asks a serving PD of either kind about its cluster.
pub(super) async fn observe(target: &Target, context: &Context<'_>) -> anyhow::Result<Report> {
    let endpoints = PdEndpoints::new(target)?;
    let mut report = Report::read(|path| endpoints.read(path), context.unix_seconds())?;

    // The next PD must give neither of these again.
    let cluster = Cluster::connect(target).await?;
    report.add_floor("the next timestamp", cluster.now().await?.into_inner() + 1);
    report.add_floor("the next id", cluster.new_id().await? + 1);
    Ok(report)
}

#[derive(Deserialize)]
struct RegionStats {
    count: u64,
    /// By store id.
    store_leader_count: Option<serde_json::Map<String, Value>>,
}

/// Returns why a client would not find a leader for every key.
fn missing_regions(target: &Target) -> anyhow::Result<Option<String>> {
    let endpoints = PdEndpoints::new(target)?;
    let holes: Option<Vec<Value>> = endpoints.read("/pd/api/v1/regions/range-holes")?;
    let stats: RegionStats = endpoints.read("/pd/api/v1/stats/region")?;

    let by_store = stats.store_leader_count.unwrap_or_default();
    let leaders: u64 = by_store.values().filter_map(Value::as_u64).sum();

    let is_complete = leaders > 0 && leaders == stats.count && holes.unwrap_or_default().is_empty();
    Ok((!is_complete).then(|| format!("only {leaders} region leaders have reported so far")))
}

/// The end of a move.
pub(super) struct Arrival<'a> {
    /// The PD that has the cluster now.
    pub(super) target: &'a Target,
    /// A sentence that says so.
    pub(super) result: String,
    /// What the operator does next.
    pub(super) advice: &'a str,
    /// Further differences, which only one direction looks for.
    pub(super) more_differences: &'a dyn Fn() -> anyhow::Result<Vec<String>>,
}

impl Arrival<'_> {
    /// Waits until PD serves and continues the baseline, and prints the result.
    pub(super) async fn verify(
        self,
        tikv_pd: &TikvPd,
        context: &Context<'_>,
    ) -> anyhow::Result<ExitCode> {
        // Without a baseline, an earlier command has compared, or no data has moved.
        let baseline = tikv_pd.baseline()?;
        let baseline = baseline.filter(|baseline| baseline.goal == tikv_pd.record.phase);

        let mut progress = Progress::begin(context.style)?;
        let mut served_at = None;

        print_notice("comparing what both PDs report");
        loop {
            if served_at.is_none() && self.serves().await {
                served_at = Some(context.unix_seconds());
            }

            let differences = self.differences(baseline.as_ref(), context).await;
            let differences = differences.unwrap_or_else(|error| vec![format!("{error:#}")]);
            let Some(first) = differences.first() else {
                break;
            };

            if progress.waited() >= context.options.wait.0 {
                progress.end();
                let title = format!("{}, but the check has failed", self.result);
                bail!(
                    "{}\nrun the command again to repeat the check",
                    list(&title, &differences)
                );
            }

            progress.report(
                &format!("waiting: {first}"),
                &json!({ "waiting": differences }),
            );
            if !progress.pause().await {
                progress.end();
                return Ok(ExitCode::from(INTERRUPTED));
            }
        }
        progress.end();

        tikv_pd.delete_baseline()?;

        let served_at = served_at.unwrap_or_else(|| context.unix_seconds());
        let pause = Duration::from_secs((served_at - tikv_pd.record.fenced_at).unsigned_abs());
        print(&self.output(baseline, pause).show(context.style.json));
        Ok(ExitCode::SUCCESS)
    }

    async fn serves(&self) -> bool {
        let timestamp = async { Cluster::connect(self.target).await?.now().await };

        timestamp.await.is_ok()
    }

    async fn differences(
        &self,
        baseline: Option<&Baseline>,
        context: &Context<'_>,
    ) -> anyhow::Result<Vec<String>> {
        let report = observe(self.target, context).await;
        let report = report.context("PD does not serve yet")?;

        let mut differences = Vec::from_iter(missing_regions(self.target)?);
        if let Some(baseline) = baseline {
            differences.extend(baseline.report.differences(&report));
            differences.extend((self.more_differences)()?);
        }
        Ok(differences)
    }

    fn output(&self, baseline: Option<Baseline>, pause: Duration) -> Output {
        let Some(baseline) = baseline else {
            let text = format!("{}; no data had to move", self.result);
            return Output::both(text, json!({ "result": self.result, "moved": false }));
        };

        let facts = baseline.report.fact_count();
        let seconds = pause.as_millis().div_ceil(1000);
        let sections = [
            list(NOT_CARRIED, &baseline.not_carried),
            self.result.clone(),
            format!("both PDs agree on {facts} facts; no PD served for at most {seconds} s"),
            self.advice.to_owned(),
        ];
        let json = json!({
            "result": self.result,
            "moved": true,
            "compared-facts": facts,
            "unavailable-seconds": seconds,
            "not-carried": baseline.not_carried,
        });

        Output::lines(lines_of(&sections), json)
    }
}
