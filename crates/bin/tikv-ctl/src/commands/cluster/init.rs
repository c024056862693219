//! `tikv-ctl init`: lets empty servers found their cluster.

use std::collections::BTreeMap;
use std::process::ExitCode;

use anyhow::{bail, ensure};
use runtime::Clock;
use serde_json::json;

use crate::connect::pd_http::addr_of;
use crate::connect::rejection::Cause;
use crate::connect::status::{Request, Status};
use crate::connect::survey::{self, PdSelf};
use crate::flags::cluster::InitArgs;
use crate::flags::{Style, Target};
use crate::print;
use crate::text::output::Output;
use crate::text::progress::{INTERRUPTED, Progress};

const INIT_PATH: &str = "/pd/api/v1/admin/init";

pub(crate) async fn run(
    args: &InitArgs,
    style: Style,
    target: &Target,
) -> anyhow::Result<ExitCode> {
    let mut progress = Progress::begin(style)?;
    let mut has_allowed_founding = false;

    loop {
        let servers = survey::pd_servers(target, &target.pd, survey::GRACE)?;
        let silent = silent_addresses(target, &servers);

        if let Some(member) = servers.values().find(|server| server.has_leader) {
            progress.end();
            print(&result(member.cluster_id, has_allowed_founding).show(style.json));
            return Ok(ExitCode::SUCCESS);
        }

        if let Err(error) = check_is_new(args, &servers) {
            progress.end();
            return Err(error);
        }

        // A silent server may have the data of a cluster.
        let are_all_empty = servers.values().all(|server| server.cluster_id == 0);
        let obstacle = if !silent.is_empty() {
            format!("no response from {}", silent.join(", "))
        } else if !are_all_empty {
            "a server belongs to a cluster, whose PD has no leader".to_owned()
        } else if let Err(error) = allow_founding(target, &servers) {
            // Waiting does not change the certificate.
            if Cause::of(&error) == Cause::PermissionDenied {
                progress.end();
                return Err(error);
            }

            format!("{error:#}")
        } else {
            has_allowed_founding = true;
            "the servers have not yet reached all others of their --initial-cluster".to_owned()
        };

        if progress.waited() >= args.wait.0 {
            progress.end();
            bail!("no cluster serves yet: {obstacle}; the servers' logs say what they wait for");
        }

        let line = format!("waiting: {obstacle}");
        progress.report(&line, &json!({ "waiting": obstacle }));

        if !progress.pause().await {
            progress.end();
            return Ok(ExitCode::from(INTERRUPTED));
        }
    }
}

/// Fails if empty servers may be those of a cluster that has lost its data.
fn check_is_new(args: &InitArgs, servers: &BTreeMap<String, PdSelf>) -> anyhow::Result<()> {
    let mut empty_servers = servers.values().filter(|server| server.cluster_id == 0);

    if let Some(cluster_id) = empty_servers.find_map(|server| server.displaced_cluster) {
        bail!(
            "no cluster was founded: servers of cluster {cluster_id} look for their PD at these \
             addresses; mount its disks, or, if its data is lost here, run on them: \
             tikv-ctl recover; to give up that cluster instead, stop its servers and clients first"
        );
    }

    let now_ms = Clock::system().unix_millis().cast_signed();
    let are_all_empty = servers.values().all(|server| server.cluster_id == 0);

    if let Some(not_after) = args.not_after
        && not_after.as_millisecond() < now_ms
        && are_all_empty
    {
        bail!(
            "no cluster was founded: it is after {not_after}, so these servers may have lost \
             their data; if the cluster is new, run init without --not-after"
        );
    }
    Ok(())
}

fn silent_addresses<'a>(target: &'a Target, servers: &BTreeMap<String, PdSelf>) -> Vec<&'a str> {
    let addresses = target.pd.iter().map(|url| addr_of(url));

    addresses
        .filter(|address| !servers.contains_key(*address))
        .collect()
}

/// Succeeds if any server accepts the permission, because the others follow its vote.
fn allow_founding(target: &Target, servers: &BTreeMap<String, PdSelf>) -> anyhow::Result<()> {
    let mut is_accepted = false;
    let mut failures = Vec::new();

    for address in servers.keys() {
        match Status::new(target, address)?.send(&Request::Post(None), INIT_PATH) {
            Ok(Ok(_)) => is_accepted = true,
            Ok(Err(rejection)) if rejection.cause == Cause::PermissionDenied && !is_accepted => {
                return Err(rejection.into_error(address));
            }
            Ok(Err(rejection)) => failures.push(format!("{address}: {rejection}")),
            Err(error) => failures.push(format!("{error:#}")),
        }
    }

    ensure!(is_accepted, "{}", failures.join("; "));
    Ok(())
}

fn result(cluster_id: u64, is_new: bool) -> Output {
    let text = if is_new {
        format!("founded cluster {cluster_id}")
    } else {
        format!("cluster {cluster_id} already exists; nothing was changed")
    };

    Output::both(text, json!({ "cluster-id": cluster_id, "founded": is_new }))
}
