//! `tikv-ctl take-over`: moves a cluster from TiKV's PD to empty `pd-server`s.

use std::process::ExitCode;

use anyhow::Context as _;
use pd_takeover::{Dump, Import, Pause, import, imported_revision};
use serde_json::json;

use super::own_pd::OwnPd;
use super::tikv_pd::{Baseline, Phase, TikvPd};
use super::verify::{Arrival, observe};
use super::{Context, plan};
use crate::connect::etcd::{Etcd, is_compacted};
use crate::flags::cluster::TakeOverArgs;
use crate::flags::{Style, Target};
use crate::text::output::Output;
use crate::{print, print_notice};

const INTERRUPTION_ADVICE: &str =
    "no PD may be serving now: run take-over again, or undo it with hand-back";

const ADVICE: &str = "start the clients with the new addresses, and stop TiKV's PD; GC waits for \
    TiDB, and if there is none, give it to PD with DELETE /pd/api/v1/gc/collector";

pub(crate) async fn run(
    args: &TakeOverArgs,
    style: Style,
    target: &Target,
) -> anyhow::Result<ExitCode> {
    let context = Context::new(target, &args.from, &args.options, style)?;
    let mut tikv_pd = TikvPd::connect(&context.tikv)?;

    if tikv_pd.record.phase == Phase::Serving {
        let findings = rehearse(&tikv_pd, &context)?.findings;
        let report = observe(&context.tikv, &context).await?;

        if args.options.dry_run {
            return Ok(plan::show_dry_run(&findings, &context));
        }
        plan::require_clear(&findings).context("nothing was changed")?;

        tikv_pd.save_baseline(&Baseline {
            goal: Phase::TakenOver,
            report,
            not_carried: findings.not_carried,
        })?;

        print_notice("fencing TiKV's PD");
        tikv_pd.fence(context.unix_seconds())?;
    } else if args.options.dry_run {
        let phase = tikv_pd.record.phase;
        let text = "TiKV's PD is fenced already: take-over would complete that move, or check it";
        print(&Output::both(text.to_owned(), json!({ "phase": phase })).show(style.json));
        return Ok(ExitCode::SUCCESS);
    }

    if tikv_pd.record.phase == Phase::Fenced {
        let copied = copy(&mut tikv_pd, &context).await;
        copied.context(INTERRUPTION_ADVICE)?;
    }
    let served = serve_copy(&mut tikv_pd, &context).await;
    served.context(INTERRUPTION_ADVICE)?;

    let arrival = Arrival {
        target,
        result: format!("the new PD has cluster {}", tikv_pd.cluster_id),
        advice: ADVICE,
        more_differences: &|| differences(&tikv_pd, &context),
    };
    arrival.verify(&tikv_pd, &context).await
}

/// Converts the data of the serving PD, and makes the checks that need other servers.
fn rehearse(tikv_pd: &TikvPd, context: &Context<'_>) -> anyhow::Result<Import> {
    OwnPd::survey(context.own)?.empty_server()?;

    let now = context.unix_seconds();
    let no_pause = Pause { began_at: now, now };
    let mut converted = import(&tikv_pd.dump()?, no_pause)?;

    let Import {
        findings, stores, ..
    } = &mut converted;
    plan::check_endpoints(findings, stores, &context.own.pd, context.own);
    Ok(converted)
}

/// Gives one new server a fenced copy of the final data, unless an earlier command has.
async fn copy(tikv_pd: &mut TikvPd, context: &Context<'_>) -> anyhow::Result<()> {
    let own_pd = OwnPd::survey(context.own)?;
    if tikv_pd.record.copy_id.is_some_and(|id| own_pd.has_copy(id)) {
        return Ok(());
    }
    let address = own_pd.empty_server()?;

    // Until then, the last leader may give timestamps and move the end of its window.
    tikv_pd.depose_leader(context).await?;

    let dump = tikv_pd.dump()?;
    let converted = import(&dump, tikv_pd.pause(context))?;
    plan::require_clear(&converted.findings)?;

    let copy_id = context.new_token();
    tikv_pd.record.copy_id = Some(copy_id);
    tikv_pd.record.copied_revision = dump.revision();
    tikv_pd.save_record()?;

    print_notice(&format!("copying its data to {address}"));
    own_pd.import(address, tikv_pd.cluster_id, copy_id, &converted.entries)
}

/// Commits the takeover in the record, and lifts the fence of the copy.
async fn serve_copy(tikv_pd: &mut TikvPd, context: &Context<'_>) -> anyhow::Result<()> {
    let own_pd = OwnPd::survey(context.own)?;
    let (_, newest) = own_pd.newest(tikv_pd.cluster_id, tikv_pd.record.copy_id)?;

    print_notice("recording that the new PD has the cluster");
    tikv_pd.record.phase = Phase::TakenOver;
    tikv_pd.save_record()?;

    if let Some(token) = newest.fence {
        print_notice("lifting the fence of the new PD");
        own_pd.lift_fence(token, context).await?;
    }
    Ok(())
}

/// Returns the servers that have yet to join, and the etcd keys that the new PD got wrong.
fn differences(tikv_pd: &TikvPd, context: &Context<'_>) -> anyhow::Result<Vec<String>> {
    let own_pd = OwnPd::survey(context.own)?;
    let outsiders = own_pd.without_metadata();
    let mut differences =
        Vec::from_iter(outsiders.map(|address| format!("{address} has not joined the new PD")));

    // Stores change some keys as soon as PD serves, so this reads them as they were imported.
    let revision = imported_revision(tikv_pd.record.copied_revision);
    let keys = match Etcd::connect(context.own)?.scan("", Some(revision)) {
        Ok((keys, _)) => keys,
        Err(error) if is_compacted(&error) => {
            print_notice("the etcd keys are not compared: the import is too long ago");
            return Ok(differences);
        }
        Err(error) => return Err(error),
    };

    let imported = Dump::new(tikv_pd.cluster_id, revision, keys);
    for key in tikv_pd.dump()?.differing_keys(&imported) {
        let key = key.escape_ascii();
        differences.push(format!(
            "etcd key {key} has changed in TiKV's PD after the copy"
        ));
    }
    Ok(differences)
}
