//! `tikv-ctl decommission`: asks PD to take a store offline and reports progress until it is a
//! tombstone.
//!
//! Must never: report that a server can be stopped before its store is a tombstone.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::bail;
use serde_json::{Value, json};

use crate::commands::cluster::verdict;
use crate::connect::pd_api::{PdApi, StoreInfo, Stores};
use crate::flags::cluster::DecommissionArgs;
use crate::flags::{Style, Target};
use crate::print;
use crate::text::output::Output;
use crate::text::progress::{INTERRUPTED, Progress, time_left, time_left_words};

/// After this many seconds without progress, the output suggests `tikv-ctl status`.
const STALL_TIMEOUT: u64 = 60;

const MEMBER_REMOVAL_MAX: Duration = Duration::from_secs(30);

pub(crate) async fn run(
    args: &DecommissionArgs,
    style: Style,
    target: &Target,
) -> anyhow::Result<ExitCode> {
    let pd_api = PdApi::connect_patiently(target)?;
    let stores = probed_stores(&pd_api, target)?;
    let store = find(&stores, &args.store)?;
    let (id, state) = (store.id, store.state_name.as_str());
    let name = store.name();
    let call = target.call();
    let print_result = |what: &str| print(&Output::done(what).show(style.json));
    let print_with_hints = |what: &str, hints: &[String]| {
        print(&Output::done_with_hints(what, hints).show(style.json));
    };
    if state == TOMBSTONE {
        bail!("{name} is already a tombstone: to rejoin, its server needs an empty data directory");
    }
    if args.cancel {
        if state != OFFLINE {
            print_result(&format!("{name} is not being decommissioned"));
            return Ok(ExitCode::SUCCESS);
        }
        pd_api.set_up(id)?;
        print_result(&format!(
            "decommission cancelled: {name} receives regions again"
        ));
        return Ok(ExitCode::SUCCESS);
    }
    if args.destroyed {
        let health = verdict::fetch(target);
        if !health.unreachable_stores.contains(&id) {
            bail!(
                "{name} is not known to be down: stop it first, or decommission it without --destroyed"
            );
        }
        pd_api.set_destroyed(id)?;
        // The member's address is free only once PD has removed it.
        let progress = Progress::begin(style)?;
        while pd_api.hosts_member(id).unwrap_or(true) {
            if progress.waited() > MEMBER_REMOVAL_MAX || !progress.pause().await {
                bail!(
                    "{name} is declared destroyed, but its PD member is not removed yet: see {call} members"
                );
            }
        }
        print_with_hints(
            &format!(
                "{name} is declared destroyed: a server with an empty data directory may use its address"
            ),
            &[format!("show progress: {call} status")],
        );
        return Ok(ExitCode::SUCCESS);
    }
    if state != OFFLINE {
        check_enough_stores(&stores, store, pd_api.replicas_wanted()?)?;
        pd_api.set_offline(id)?;
    }
    let hints = [
        format!("show progress: {call} decommission {id}"),
        format!("cancel: {call} decommission --cancel {id}"),
    ];
    if args.no_wait {
        print_with_hints(&format!("{name} is being decommissioned"), &hints);
        return Ok(ExitCode::SUCCESS);
    }

    // A poll must not block, so that the loop can report an election and notice Ctrl-C.
    let pd_api = PdApi::connect(target)?;
    let mut progress = Progress::begin(style)?;
    let total = store.regions;
    let mut last = store.clone();
    loop {
        match pd_api.store(id) {
            Ok(now) if now.state_name == TOMBSTONE => {
                progress.end();
                let end = format!("{name} is decommissioned: its server can be stopped");
                let mut document = document(&now, total, &Value::Null);
                document["result"] = end.clone().into();
                print(&Output::both(end, document).show(style.json));
                return Ok(ExitCode::SUCCESS);
            }
            Ok(now) if now.state_name != OFFLINE => {
                progress.end();
                bail!("the decommission of {name} was cancelled by another client");
            }
            Ok(now) => {
                let left = time_left(total, now.regions, progress.waited());
                let seconds = left.map(|left| left.as_secs());
                let idle = progress.stalled_for(now.regions).as_secs();
                let rest = match idle {
                    STALL_TIMEOUT.. => format!(", no progress for {idle}s: see {call} status"),
                    _ => time_left_words(left),
                };
                let line = line(&now, total, &rest);
                progress.report(&line, &document(&now, total, &json!(seconds)));
                last = now;
            }
            // PD may have a leader again at the next poll.
            Err(error) => {
                let mut document = document(&last, total, &Value::Null);
                document["error"] = format!("{error:#}").into();
                progress.report(&format!("{error:#}"), &document);
            }
        }
        if !progress.pause().await {
            progress.end();
            let state = format!("{name} is still being decommissioned in the background");
            print_with_hints(&state, &hints);
            return Ok(INTERRUPTED.into());
        }
    }
}

/// PD's state of a store whose replicas are being moved away.
const OFFLINE: &str = "Offline";
/// PD's state of a store that has been removed permanently.
pub(crate) const TOMBSTONE: &str = "Tombstone";

fn line(store: &StoreInfo, total: u64, rest: &str) -> String {
    let StoreInfo {
        id,
        regions,
        leaders,
        ..
    } = store;
    if *regions == 0 {
        return format!(
            "store {id}: empty, waiting for PD to move its member, if it has one, and to mark it as a tombstone"
        );
    }
    let total = total.max(*regions);
    format!("store {id}: {regions} of {total} regions left, {leaders} leaders{rest}")
}

fn document(store: &StoreInfo, total: u64, seconds_left: &Value) -> Value {
    json!({
        "store": store.id,
        "address": store.address,
        "state": store.state_name,
        "regions": total.max(store.regions),
        "regions-left": store.regions,
        "leaders-left": store.leaders,
        "seconds-left": seconds_left,
    })
}

/// Returns all stores, of which only those count as unreachable that a health check cannot reach.
///
/// A new PD leader knows only the heartbeats that the old one has saved, and so takes running
/// stores for disconnected until their next heartbeat.
pub(crate) fn probed_stores(pd_api: &PdApi, target: &Target) -> anyhow::Result<Stores> {
    let mut stores = pd_api.all_stores()?;
    if !stores.values().any(StoreInfo::is_unreachable) {
        return Ok(stores);
    }

    let health = verdict::fetch(target);
    for store in stores.values_mut() {
        if store.is_unreachable() && health.has_reached(store.id) {
            "Up".clone_into(&mut store.state_name);
        }
    }
    Ok(stores)
}

/// Finds a store by id or address. If several stores had the address, prefers the live one.
pub(crate) fn find<'s>(stores: &'s Stores, named: &str) -> anyhow::Result<&'s StoreInfo> {
    let by_id = named.parse().ok().and_then(|id: u64| stores.get(&id));
    let mut at = stores.values().filter(|store| store.address == named);
    let there = at.clone().find(|store| store.state_name != TOMBSTONE);
    if let Some(store) = by_id.or(there).or_else(|| at.next_back()) {
        return Ok(store);
    }
    let present = stores
        .values()
        .filter(|store| store.state_name != TOMBSTONE);
    let present: Vec<_> = present
        .map(|store| format!("{} at {}", store.id, store.address))
        .collect();
    bail!(
        "store {named} not found; the stores are {}",
        present.join(", ")
    )
}

/// Fails if the other live stores are too few to hold the store's replicas.
fn check_enough_stores(
    stores: &Stores,
    leaving: &StoreInfo,
    replicas_wanted: usize,
) -> anyhow::Result<()> {
    let others = stores.values().filter(|store| store.id != leaving.id);
    let others = others.filter(|store| store.is_for_voters());
    let (down, alive): (Vec<_>, Vec<_>) = others.partition(|store| store.is_unreachable());
    let voters = down.len() + alive.len() + usize::from(leaving.is_for_voters());
    // With fewer stores than `max-replicas`, PD keeps an odd number of replicas.
    let replicas = match voters < replicas_wanted {
        true => voters - usize::from(voters.is_multiple_of(2) && voters > 0),
        false => replicas_wanted,
    };
    if leaving.regions == 0 || alive.len() >= replicas {
        return Ok(());
    }
    let missing = replicas - alive.len();
    let left = match &alive[..] {
        [] if down.is_empty() => {
            bail!("{} is the only store: add a server first", leaving.name())
        }
        [] => "no other store".to_owned(),
        [one] => format!("only store {}", one.id),
        some => {
            let ids: Vec<_> = some.iter().map(|store| store.id.to_string()).collect();
            format!("only stores {}", ids.join(", "))
        }
    };
    let down: Vec<_> = down.iter().map(|store| store.name()).collect();
    let servers = if missing == 1 { "a server" } else { "servers" };
    let remedy = match &down[..] {
        [] => format!("add {servers} first ({missing} missing)"),
        some => format!(
            "restart {} or add {servers} first ({missing} missing)",
            some.join(" and ")
        ),
    };
    let lost = match leaving.is_unreachable() {
        true => ", or pass --destroyed if its data is lost",
        false => "",
    };
    bail!(
        "cannot decommission {}: each region needs {replicas} replicas, and {left} would remain; {remedy}{lost}",
        leaving.name()
    )
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use clap::Parser as _;
    use futures::executor::block_on;
    use test_case::test_case;

    use super::*;
    use crate::connect::pd_api::tests::stores;
    use crate::connect::pd_http::tests::{response, serve};
    use crate::flags::{Command, Flags};

    const FOUR: [(u64, &str); 4] = [(1, "Up"), (2, "Up"), (3, "Up"), (4, "Up")];

    fn rejection(states: &[(u64, &str)]) -> String {
        let mut stores = stores(states);
        stores.values_mut().for_each(|store| store.regions = 5);
        let checked = check_enough_stores(&stores, &stores[&1], 3);
        checked.map_or_else(|error| error.to_string(), |()| String::new())
    }

    #[test_case(&FOUR, ""; "one to spare")]
    #[test_case(&FOUR[..2], ""; "two stores need one replica")]
    #[test_case(&FOUR[..3], "cannot decommission store 1 at s1:1: each region needs 3 replicas, and only stores 2, 3 would remain; add a server first (1 missing)"; "none to spare")]
    #[test_case(&[(1, "Up"), (2, "Up"), (3, "Down"), (4, "Up"), (5, "Tombstone")], "cannot decommission store 1 at s1:1: each region needs 3 replicas, and only stores 2, 4 would remain; restart store 3 at s3:1 or add a server first (1 missing)"; "one is down")]
    #[test_case(&FOUR[..1], "store 1 at s1:1 is the only store: add a server first"; "the only one")]
    fn decommission_needs_enough_remaining_stores(states: &[(u64, &str)], why: &str) {
        assert_eq!(rejection(states), why);
    }

    #[test]
    fn each_request_of_a_decommission_waits_through_an_election() {
        let requests = AtomicUsize::new(0);
        let pd = serve(usize::MAX, move |request| {
            if requests.fetch_add(1, Ordering::Relaxed).is_multiple_of(2) {
                return response(503, "", "no leader: a PD election is in progress");
            }

            let body = if request.contains("/stores") {
                json!({ "stores": [{ "store": { "id": 4, "state_name": "Up" } }] })
            } else {
                json!({ "max-replicas": 3 })
            };
            response(200, "", &body.to_string())
        });

        let flags = Flags::parse_from(["tikv-ctl", "--pd", &pd, "decommission", "--no-wait", "4"]);
        let Command::Decommission(args) = &flags.command else {
            panic!("another command: {flags:?}");
        };

        let code = block_on(run(args, flags.style, &flags.target)).unwrap();
        assert_eq!(code, ExitCode::SUCCESS);
    }

    #[test]
    fn a_store_is_named_by_id_or_address() {
        let mut stores = stores(&[(1, "Tombstone"), (2, "Up"), (3, "Tombstone")]);
        for id in [1, 3] {
            stores.get_mut(&id).unwrap().address = "s2:1".to_owned();
        }
        assert_eq!(find(&stores, "3").unwrap().id, 3);
        assert_eq!(find(&stores, "s2:1").unwrap().id, 2);
        stores.remove(&2);
        assert_eq!(find(&stores, "s2:1").unwrap().id, 3);
        let error = find(&stores, "9").unwrap_err().to_string();
        assert!(error.starts_with("store 9 not found"), "{error}");
    }
}
