//! `tikv-ctl drain`: evicts all leaders from a store for a restart or maintenance, or ends the
//! eviction.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::bail;
use serde_json::{Value, json};

use crate::commands::cluster::decommission::{TOMBSTONE, find, probed_stores};
use crate::commands::cluster::verdict;
use crate::connect::pd_api::{PdApi, StoreInfo};
use crate::flags::cluster::DrainArgs;
use crate::flags::{Style, Target};
use crate::print;
use crate::text::output::Output;
use crate::text::progress::{INTERRUPTED, Progress};

/// The drain fails if the leader count does not change for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) async fn run(
    args: &DrainArgs,
    style: Style,
    target: &Target,
) -> anyhow::Result<ExitCode> {
    let pd_api = PdApi::connect_patiently(target)?;
    let stores = probed_stores(&pd_api, target)?;
    let store = find(&stores, &args.store)?;
    let (id, name) = (store.id, store.name());
    let print_result = |what: &str| print(&Output::done(what).show(style.json));
    if args.end {
        let ended = pd_api.end_eviction(id)?;
        print_result(&match ended {
            true => format!("{name} is no longer drained and receives leaders again"),
            false => format!("{name} was not drained, or its drain has expired"),
        });
        return Ok(ExitCode::SUCCESS);
    }
    if store.state_name == TOMBSTONE {
        bail!("{name} is a tombstone and has no leaders");
    }
    let mut others = stores.values().filter(|other| other.id != id);
    if !others.any(|other| other.state_name == "Up") {
        bail!("{name} is the only store that can hold leaders: add or start another server first");
    }
    let limit = args.limit.0;
    // Round up, because 0 means no limit.
    let seconds = limit.as_secs() + u64::from(limit.subsec_nanos() > 0);
    pd_api.evict_leaders(id, seconds)?;
    let end = format!("{} drain --end {id}", target.call());
    let until = match seconds {
        0 => format!("until you run: {end}"),
        _ => format!("for {}, or until you run: {end}", args.limit),
    };
    if args.no_wait {
        print_result(&format!(
            "{name} is transferring its leaders and stays drained {until}"
        ));
        return Ok(ExitCode::SUCCESS);
    }

    // A poll must not block, so that the loop can report an election and notice Ctrl-C.
    let pd_api = PdApi::connect(target)?;
    let mut progress = Progress::begin(style)?;
    let total = store.leaders;
    let mut last = store.clone();
    loop {
        match pd_api.store(id) {
            Ok(now) if now.leaders == 0 && is_count_current(&now, target) => {
                progress.end();
                let end = format!("{name} has no leaders and stays drained {until}");
                let mut document = document(&now, total);
                document["result"] = end.clone().into();
                print(&Output::both(end, document).show(style.json));
                return Ok(ExitCode::SUCCESS);
            }
            Ok(now) => {
                let leads = now.leaders;
                if progress.stalled_for(leads) >= STALL_TIMEOUT {
                    progress.end();
                    bail!(
                        "{name} still leads {leads} regions: no other replica can take over; list them: {} \
                         regions --store {id}",
                        target.call()
                    );
                }
                let total = total.max(leads);
                let line = format!("store {id}: {leads} of {total} leaders left");
                progress.report(&line, &document(&now, total));
                last = now;
            }
            // PD may have a leader again at the next poll.
            Err(error) => {
                let mut document = document(&last, total);
                document["error"] = format!("{error:#}").into();
                progress.report(&format!("{error:#}"), &document);
            }
        }
        if !progress.pause().await {
            progress.end();
            print_result(&format!(
                "{name} keeps transferring its leaders and stays drained {until}"
            ));
            return Ok(INTERRUPTED.into());
        }
    }
}

/// A new PD leader counts no leaders on a store until that store has reported to it.
fn is_count_current(store: &StoreInfo, target: &Target) -> bool {
    let has_reported = store.space.is_some_and(|(_, capacity)| capacity > 0);

    has_reported
        || verdict::fetch(target)
            .unreachable_stores
            .contains(&store.id)
}

fn document(store: &StoreInfo, total: u64) -> Value {
    json!({
        "store": store.id,
        "address": store.address,
        "leaders": total.max(store.leaders),
        "leaders-left": store.leaders,
    })
}
