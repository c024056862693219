//! `tikv-ctl access`: shows and changes the access policy, through PD's HTTP API.

use std::process::ExitCode;

use ::access::{KeyKind, Mode, Policy, Prefix};
use anyhow::{Context as _, anyhow, bail};
use clap::ValueEnum;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::connect::pd_http::PdEndpoints;
use crate::connect::rejection::Cause;
use crate::connect::status::Request;
use crate::flags::access::{AccessOp, PrefixArgs, RoleName};
use crate::flags::{Style, Target};
use crate::print;
use crate::text::key;
use crate::text::output::{Lines, Output};

const PATH: &str = "/pd/api/v1/access";

/// As for a degraded cluster in `status`.
const EXIT_UNCONFIRMED: u8 = 3;

/// The policy, and the servers that have not confirmed it.
#[derive(Deserialize, Serialize)]
pub(crate) struct PolicyStatus {
    policy: Policy,
    pending: Vec<Pending>,
}

impl PolicyStatus {
    /// Returns whether every server has the policy.
    pub(crate) fn is_confirmed(&self) -> bool {
        self.pending.is_empty()
    }
}

#[derive(Deserialize, Serialize)]
struct Pending {
    server: String,
    reason: String,
}

pub(crate) fn run(op: AccessOp, style: Style, target: &Target) -> anyhow::Result<ExitCode> {
    let pd = PdEndpoints::new(target)?;

    let status = match op {
        AccessOp::List => fetch(&pd)?,
        AccessOp::Grant { name, role, keys } => {
            let body = grant_body(name, Some(role), keys, style, target)?;
            change(&pd, "grant", &body)?
        }
        AccessOp::Revoke { name, role, keys } => {
            let body = grant_body(name, role, keys, style, target)?;
            change(&pd, "revoke", &body)?
        }
        AccessOp::Mode { mode } => change(&pd, "mode", &json!({ "mode": word_of(&mode) }))?,
    };

    print(&Output::of(&status)?.show(style.json));
    Ok(match status.is_confirmed() {
        true => ExitCode::SUCCESS,
        false => EXIT_UNCONFIRMED.into(),
    })
}

fn fetch(pd: &PdEndpoints) -> anyhow::Result<PolicyStatus> {
    send(pd, &Request::Get, PATH)
}

/// Sends `body` to the route `action`: `grant`, `revoke` or `mode`.
pub(crate) fn change(pd: &PdEndpoints, action: &str, body: &Value) -> anyhow::Result<PolicyStatus> {
    send(pd, &Request::Post(Some(body)), &format!("{PATH}/{action}"))
}

fn send(pd: &PdEndpoints, request: &Request<'_>, path: &str) -> anyhow::Result<PolicyStatus> {
    match pd.send(request, path)? {
        Ok(text) => serde_json::from_str(&text).context("failed to parse the response from PD"),
        Err(rejection) if rejection.cause == Cause::NoSuchRoute => {
            bail!("this PD has no roles: upgrade all servers first")
        }
        Err(rejection) => bail!("{rejection}"),
    }
}

fn grant_body(
    name: String,
    role: Option<RoleName>,
    keys: PrefixArgs,
    style: Style,
    target: &Target,
) -> anyhow::Result<Value> {
    let kind = if keys.raw { KeyKind::Raw } else { KeyKind::Txn };
    let parse = |text: String| match key::parse(&text, style.form()) {
        Ok(bytes) => Ok(Prefix { kind, bytes }),
        Err(error) => Err(anyhow!("{text}: {error}")),
    };

    Ok(json!({
        "name": name,
        "role": role.as_ref().map(word_of),
        "keyspace": target.keyspace,
        "prefix": keys.prefix.map(parse).transpose()?,
    }))
}

/// The command line and PD's API use the same words.
fn word_of(value: &impl ValueEnum) -> Option<String> {
    Some(value.to_possible_value()?.get_name().to_owned())
}

impl Lines for PolicyStatus {
    fn lines(&self) -> Vec<String> {
        let effect = match self.policy.mode {
            Mode::Off => "every certificate may do everything",
            Mode::Audit => "calls without a role are logged, but still served",
            Mode::Enforce => "calls without a role are rejected",
        };
        let mut lines = vec![format!("mode: {} ({effect})", self.policy.mode)];

        let grants = &self.policy.grants;
        let width = grants.iter().map(|grant| grant.name.chars().count()).max();
        for grant in grants {
            let width = width.unwrap_or_default();
            lines.push(format!("  {:width$}  {grant}", grant.name));
        }

        for Pending { server, reason } in &self.pending {
            lines.push(format!("not confirmed by {server}: {reason}"));
        }
        if !self.is_confirmed() {
            let note = "A stopped server gets the policy before it serves. One that runs, but \
                        cannot reach PD, keeps its last.";
            lines.push(note.to_owned());
        }
        lines
    }
}
