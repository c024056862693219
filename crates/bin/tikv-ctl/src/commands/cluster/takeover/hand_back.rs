//! `tikv-ctl hand-back`: returns a cluster to TiKV's PD, or undoes an unfinished `take-over`.

use std::ops::ControlFlow;
use std::process::ExitCode;

use anyhow::{Context as _, bail, ensure};
use pd_takeover::{Pause, export, is_store_generation};
use serde_json::json;

use super::own_pd::{Extent, OwnPd};
use super::tikv_pd::{Baseline, Phase, TikvPd};
use super::verify::{Arrival, observe};
use super::{Context, plan};
use crate::flags::cluster::HandBackArgs;
use crate::flags::{Style, Target};
use crate::text::output::Output;
use crate::{print, print_notice};

const INTERRUPTION_ADVICE: &str =
    "no PD may be serving now: run hand-back again, or undo it with take-over";

const ADVICE: &str = "start the clients with the addresses of TiKV's PD, and stop the pd-servers; \
    another take-over needs them empty";

pub(crate) async fn run(
    args: &HandBackArgs,
    style: Style,
    target: &Target,
) -> anyhow::Result<ExitCode> {
    let context = Context::new(target, &args.to, &args.options, style)?;
    let mut tikv_pd = TikvPd::connect(&context.tikv)?;

    if matches!(tikv_pd.record.phase, Phase::Serving | Phase::Fenced) {
        refuse_second_pd(&tikv_pd, &context)?;
    }

    match tikv_pd.record.phase {
        phase @ (Phase::Serving | Phase::Fenced) if args.options.dry_run => {
            let text = "no other PD has the cluster: hand-back would move no data";
            print(&Output::both(text.to_owned(), json!({ "phase": phase })).show(style.json));
            return Ok(ExitCode::SUCCESS);
        }
        Phase::Serving => {}
        Phase::Fenced => {
            // The takeover may have left the leader running. It would never write its key again.
            tikv_pd.depose_leader(&context).await?;
            tikv_pd.apply(tikv_pd.pause(&context).extend_services(&tikv_pd.dump()?)?)?;

            print_notice("lifting the fence of TiKV's PD");
            tikv_pd.lift_fence()?;
        }
        Phase::TakenOver | Phase::Returning => {
            let own_pd = OwnPd::survey(target)?;

            let mut prepared = prepare(&mut tikv_pd, &own_pd, &context).await;
            if tikv_pd.record.phase == Phase::Returning {
                prepared = prepared.context(INTERRUPTION_ADVICE);
            }

            if let ControlFlow::Break(exit_code) = prepared? {
                return Ok(exit_code);
            }
            let copied = copy_back(&mut tikv_pd, &own_pd, &context).await;
            copied.context(INTERRUPTION_ADVICE)?;
        }
    }

    let arrival = Arrival {
        target: &context.tikv,
        result: format!("TiKV's PD has cluster {}", tikv_pd.cluster_id),
        advice: ADVICE,
        // `copy_back` has compared the etcd keys, while nothing could change them.
        more_differences: &|| Ok(Vec::new()),
    };
    arrival.verify(&tikv_pd, &context).await
}

/// Fails if `--pd` serves. It has another cluster, or has been recovered from this one's stores.
fn refuse_second_pd(tikv_pd: &TikvPd, context: &Context<'_>) -> anyhow::Result<()> {
    let is_serving = OwnPd::survey(context.own).is_ok_and(|own_pd| own_pd.is_serving());

    ensure!(
        !is_serving,
        "nothing was changed: the PD of --pd serves, but its cluster was not taken over from this \
         PD of cluster {}; check --to",
        tikv_pd.cluster_id
    );
    Ok(())
}

/// Makes all checks, and records that the move begins. A dry run ends here.
async fn prepare(
    tikv_pd: &mut TikvPd,
    own_pd: &OwnPd<'_>,
    context: &Context<'_>,
) -> anyhow::Result<ControlFlow<ExitCode>> {
    let (address, newest) = own_pd.newest(tikv_pd.cluster_id, tikv_pd.record.copy_id)?;

    let now = context.unix_seconds();
    let no_pause = Pause { began_at: now, now };
    let entries = own_pd.read_metadata(address, Extent::ForChecks)?;
    let converted = export(&entries, &tikv_pd.dump()?, no_pause)?;

    let mut findings = converted.findings;
    let tikv_urls = [tikv_pd.member_urls()?, context.tikv.pd.clone()].concat();
    plan::check_endpoints(&mut findings, &converted.stores, &tikv_urls, context.own);

    let report = if newest.fence.is_none() {
        tikv_pd.record.fenced_at = context.unix_seconds();
        Some(observe(context.own, context).await?)
    } else {
        // A fenced PD reports nothing, and has not changed since an earlier command has asked.
        tikv_pd.baseline()?.map(|baseline| baseline.report)
    };

    if context.options.dry_run {
        return Ok(ControlFlow::Break(plan::show_dry_run(&findings, context)));
    }
    plan::require_clear(&findings).context("nothing was changed")?;

    print_notice("recording that the cluster returns");
    tikv_pd.record.phase = Phase::Returning;
    tikv_pd.save_record()?;

    if let Some(report) = report {
        tikv_pd.save_baseline(&Baseline {
            goal: Phase::Serving,
            report,
            not_carried: findings.not_carried,
        })?;
    }
    Ok(ControlFlow::Continue(()))
}

async fn copy_back(
    tikv_pd: &mut TikvPd,
    own_pd: &OwnPd<'_>,
    context: &Context<'_>,
) -> anyhow::Result<()> {
    print_notice("fencing the pd-servers");
    let address = own_pd.set_fence(context.new_token(), context).await?;
    let entries = own_pd.read_metadata(address, Extent::Whole)?;

    let pause = tikv_pd.pause(context);
    let converted = export(&entries, &tikv_pd.dump()?, pause)?;
    plan::require_clear(&converted.findings)?;

    print_notice("copying their data to TiKV's PD");
    tikv_pd.apply(converted.writes)?;

    let remaining = export(&entries, &tikv_pd.dump()?, pause)?.writes;
    if let Some(key) = remaining.keys().find(|key| !is_store_generation(key)) {
        let key = key.escape_ascii();
        bail!("a client of TiKV's PD is writing the etcd key {key}: stop it");
    }

    print_notice("lifting the fence of TiKV's PD");
    tikv_pd.lift_fence()
}
