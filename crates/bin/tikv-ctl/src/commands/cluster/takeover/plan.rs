//! Decides whether a move may begin, and shows the result of a dry run.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::process::ExitCode;

use anyhow::ensure;
use kvproto::metapb::Store;
use pd_takeover::Findings;
use serde_json::{Value, json};

use super::Context;
use crate::connect::pd_http::addr_of;
use crate::connect::status::{Request, Status};
use crate::flags::Target;
use crate::print;
use crate::text::output::Output;

/// Adds a blocker for each store that would not find the PD at `next_urls`.
///
/// A fenced PD redirects no store, which tries only its `--pd-endpoints` and known members.
pub(super) fn check_endpoints(
    findings: &mut Findings,
    stores: &[Store],
    next_urls: &[String],
    target: &Target,
) {
    let next_addresses = BTreeSet::from_iter(next_urls.iter().map(|url| addr_of(url)));

    for store in stores {
        let store_id = store.get_id();

        let blocker = match endpoints_of(store, target) {
            Ok(urls) if urls.iter().any(|url| next_addresses.contains(addr_of(url))) => continue,
            Ok(_) => format!(
                "store {store_id} would not find the other PD: add {} to its --pd-endpoints, and \
                 restart it",
                Vec::from_iter(next_addresses.clone()).join(",")
            ),
            Err(error) => format!(
                "store {store_id} does not show its settings ({error:#}): start it, or remove it"
            ),
        };
        findings.blockers.push(blocker);
    }
}

fn endpoints_of(store: &Store, target: &Target) -> anyhow::Result<Vec<String>> {
    let address = store.get_status_address();
    ensure!(!address.is_empty(), "it has no status server");

    let response = Status::new(target, address)?.send(&Request::Get, "/config")?;
    let body = response.map_err(anyhow::Error::msg)?;

    let mut config: Value = serde_json::from_str(&body)?;
    Ok(serde_json::from_value(config["pd"]["endpoints"].take())?)
}

/// Fails unless the move may go on.
pub(super) fn require_clear(findings: &Findings) -> anyhow::Result<()> {
    let reasons = [&findings.blockers[..], &running_clients(findings)].concat();

    ensure!(reasons.is_empty(), "{}", list("cannot move", &reasons));
    Ok(())
}

fn running_clients(findings: &Findings) -> Vec<String> {
    let clients = findings.running_clients.iter();

    clients
        .map(|client| format!("{client} is running: stop it, and wait until its lease has ended"))
        .collect()
}

/// Prints the result of a dry run. Running clients do not fail it, because they stop last.
pub(super) fn show_dry_run(findings: &Findings, context: &Context<'_>) -> ExitCode {
    let (verdict, exit_code) = if findings.blockers.is_empty() {
        ("the cluster can move", ExitCode::SUCCESS)
    } else {
        ("the cluster cannot move", ExitCode::FAILURE)
    };

    let sections = [
        list("what forbids the move", &findings.blockers),
        list("before the move", &running_clients(findings)),
        list(NOT_CARRIED, &findings.not_carried),
        format!("{verdict}; nothing was changed"),
    ];
    let json = json!({
        "can-move": findings.blockers.is_empty(),
        "blockers": findings.blockers,
        "running-clients": findings.running_clients,
        "not-carried": findings.not_carried,
    });

    print(&Output::lines(lines_of(&sections), json).show(context.style.json));
    exit_code
}

/// The title of [`Findings::not_carried`].
pub(super) const NOT_CARRIED: &str = "not carried over";

/// Returns a title with one line for each item, or nothing if there are no items.
pub(super) fn list(title: &str, items: &[String]) -> String {
    if items.is_empty() {
        return String::new();
    }

    let mut text = format!("{title}:");
    for item in items {
        let _ = write!(text, "\n  - {}", logger::printable(item));
    }
    text
}

/// Returns the lines of the sections, of which an empty one has none.
pub(super) fn lines_of(sections: &[String]) -> Vec<String> {
    let lines = sections.iter().flat_map(|section| section.lines());

    lines.map(str::to_owned).collect()
}
