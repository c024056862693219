//! PD membership settings. Deployment tools always pass them, even for a single member.

use std::collections::BTreeSet;

use anyhow::{Context as _, bail};
use clap::Args;
use pd_group::MEMBERS_MAX;
use serde::Deserialize;

use crate::settings::first_given;

/// The membership flags, with the names that upstream PD uses.
#[derive(Debug, Default, Args)]
pub(crate) struct MemberFlags {
    /// URLs on which to listen for other PD members, once there are any [default:
    /// http://127.0.0.1:2380, or https with certificates]
    #[arg(long, value_name = "URL", value_delimiter = ',')]
    peer_urls: Vec<String>,

    /// Peer URLs advertised to other PD members [default: the value of --peer-urls]
    #[arg(long, value_name = "URL", value_delimiter = ',')]
    advertise_peer_urls: Vec<String>,

    /// The members of a new cluster as NAME=PEER_URL, comma-separated; the same on every member and
    /// at every start. If the cluster exists, an empty member joins it
    #[arg(long, value_name = "MEMBERS")]
    initial_cluster: Option<String>,

    /// Found no cluster until `tikv-ctl init` asks for a new one, or `tikv-ctl take-over` brings
    /// that of TiKV's PD [default: on, unless all URLs are on loopback]
    #[arg(long)]
    wait_for_init: bool,

    /// Client URLs of an existing PD cluster to join; ignored once this member has metadata
    #[arg(long, value_name = "URL", value_delimiter = ',')]
    join: Vec<String>,

    /// Maximum number of PD members while this member is the leader, 1 to 5 [default: no limit]
    #[arg(long, value_name = "N", value_parser = count)]
    max_members: Option<usize>,

    /// Continue as the only member, after the quorum is lost for good; it acts at one start, and is
    /// rejected while a quorum runs
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true",
        value_name = "BOOL")]
    force_new_cluster: Option<bool>,
}

/// The membership keys of the configuration file.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(crate) struct MemberKeys {
    peer_urls: Option<String>,
    advertise_peer_urls: Option<String>,
    initial_cluster: Option<String>,
    initial_cluster_state: Option<String>,
    initial_cluster_token: Option<String>,
    wait_for_init: Option<bool>,
    join: Option<String>,
    #[serde(deserialize_with = "checked_count")]
    max_members: Option<usize>,
    force_new_cluster: Option<bool>,
}

fn count(text: &str) -> Result<usize, String> {
    let count = text
        .parse()
        .ok()
        .filter(|count| (1..=MEMBERS_MAX).contains(count));
    count.ok_or_else(|| format!("1 to {MEMBERS_MAX} members are possible"))
}

fn checked_count<'de, D: serde::Deserializer<'de>>(value: D) -> Result<Option<usize>, D::Error> {
    let given = usize::deserialize(value)?;
    count(&given.to_string())
        .map(Some)
        .map_err(serde::de::Error::custom)
}

/// The names of the membership keys.
pub(crate) const KEYS: [&str; 9] = [
    "peer-urls",
    "advertise-peer-urls",
    "initial-cluster",
    "initial-cluster-state",
    "initial-cluster-token",
    "wait-for-init",
    "join",
    "max-members",
    "force-new-cluster",
];

/// The effective membership settings.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Members {
    /// The URLs on which to listen for other members.
    pub(crate) listen: Vec<String>,
    /// The peer URLs to advertise, if they differ from `listen`.
    pub(crate) advertised: Vec<String>,
    /// The client URLs of the cluster to join.
    pub(crate) join: Vec<String>,
    /// The peer URLs of the members that form a new cluster.
    pub(crate) initial: Vec<String>,
    /// `None` leaves it to the addresses.
    pub(crate) wait_for_init: Option<bool>,
    pub(crate) force_new_cluster: bool,
    /// The maximum number of members.
    pub(crate) max: usize,
}

/// Returns the effective settings and a warning about those without effect. Flags override the
/// file.
pub(crate) fn members(
    flags: MemberFlags,
    file: MemberKeys,
    name: &str,
    scheme: &str,
) -> anyhow::Result<(Members, Vec<String>)> {
    let initial = first_given(Vec::new(), flags.initial_cluster.or(file.initial_cluster));
    let mut listed = Vec::new();
    for entry in &initial {
        let named = entry.split_once('=').filter(|(_, url)| url.contains("://"));
        listed.push(named.with_context(|| format!("initial-cluster: {entry:?} is not NAME=URL"))?);
    }
    let names = BTreeSet::from_iter(listed.iter().map(|(name, _)| *name));
    let mut join = first_given(flags.join, file.join);
    if names.len() > 1 && !names.contains(name) && join.is_empty() {
        let all = Vec::from_iter(names).join(", ");
        bail!(
            "initial-cluster ({all}) does not list this member, {name}: set --name, or add the member with --join"
        );
    }

    match file.initial_cluster_state.as_deref() {
        // A cluster of one has no other member to wait for.
        None | Some("new") if names.len() == 1 => listed.clear(),
        None | Some("new") => {}
        Some("existing") => join.extend(
            listed
                .drain(..)
                .filter(|it| it.0 != name)
                .map(|it| it.1.to_owned()),
        ),
        Some(other) => {
            bail!("initial-cluster-state is {other:?}; it must be \"new\" or \"existing\"")
        }
    }
    let remark = file
        .initial_cluster_token
        .map(|_| "no effect of initial-cluster-token: a new cluster gets a random id".to_owned());
    let mut members = Members {
        listen: first_given(flags.peer_urls, file.peer_urls),
        advertised: first_given(flags.advertise_peer_urls, file.advertise_peer_urls),
        join,
        initial: listed.into_iter().map(|(_, url)| url.to_owned()).collect(),
        wait_for_init: flags.wait_for_init.then_some(true).or(file.wait_for_init),
        force_new_cluster: flags.force_new_cluster.or(file.force_new_cluster) == Some(true),
        max: flags.max_members.or(file.max_members).unwrap_or(usize::MAX),
    };
    if members.listen.is_empty() {
        members.listen.push(format!("{scheme}://127.0.0.1:2380"));
    }
    Ok((members, remark.into_iter().collect()))
}
