//! `tikv-ctl encryption`: master key files, and the encryption at rest of running servers.
//!
//! Each store has its own keys, so each gets its own requests. A failure on one does not stop the
//! others, and fails the command.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use cluster_control::encryption::{Protection, is_cluster_encrypted, rejection_of_log_task};
use cluster_control::extension::{Extension as _, MemberHost};
use cluster_control::store_warnings::EncryptionStatus;
use kvproto::metapb::Store;
use kvproto::pdpb::Member;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::commands::data::operations;
use crate::commands::storage::maintenance;
use crate::connect::cluster::Cluster;
use crate::connect::pd_http::addr_of;
use crate::connect::status::{Request, Status};
use crate::connect::survey::PdSelf;
use crate::flags::Target;
use crate::flags::encryption::EncryptionOp;
use crate::print_notice;
use crate::text::output::Output;

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;

const MASTER_KEY_BYTES: usize = 32;
const OWNER_ONLY: u32 = 0o600;
const NOT_FOUND: u16 = 404;

/// In a request for a compaction, these stand for all column families of user data, and no bound.
const ALL_DATA_CFS: &str = "";
const UNBOUNDED: &[u8] = b"";
/// The column family with the states of regions, whose bounds are user keys.
const RAFT_CF: &str = "raft";

/// An SST stays on disk after its compaction until the last scan that reads it has ended.
const DELETION_POLL: Duration = Duration::from_millis(500);
const DELETION_POLLS: usize = 120;

/// What a command has to say about one server.
struct Line {
    text: String,
    json: Value,
}

/// The response to `GET /encryption`. Stores of earlier releases report no fingerprints.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Measurement {
    #[serde(flatten)]
    status: EncryptionStatus,
    /// The fingerprint of the store's master key.
    master_key: Option<String>,
}

/// The response to `POST /encryption/rotate`.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Rotation {
    is_master_key_replaced: bool,
    /// The fingerprint of the master key that the store has now.
    master_key: Option<String>,
    /// The fingerprint of the key that this rotation or an earlier one has replaced.
    retired_master_key: Option<String>,
}

pub(crate) async fn run(op: EncryptionOp, target: &Target) -> anyhow::Result<Output> {
    match op {
        EncryptionOp::CreateKey { file } => {
            create_key(&file).with_context(|| format!("failed to create {}", file.display()))?;
            Ok(Output::done(&format!("created {}", file.display())))
        }
        EncryptionOp::Status => {
            let status =
                async |_: &Cluster, _: &Store, server: &Status| Ok(describe(measure(server)?));
            let stores = on_each_store(target, status).await?;

            summarize(stores, describe_pd_servers(target).await?)
        }
        EncryptionOp::Rotate => rotate(target).await,
        EncryptionOp::Rewrite => {
            let output = summarize(on_each_store(target, rewrite).await?, Vec::new())?;

            let cluster = Cluster::connect(target).await?;
            check_pd_is_encrypted(target, &cluster)
                .await
                .context("the stores are rewritten, but PD may still have plain data")?;
            Ok(output)
        }
    }
}

pub(crate) fn create_key(path: &Path) -> anyhow::Result<()> {
    let mut key = [0; MASTER_KEY_BYTES];
    openssl::rand::rand_priv_bytes(&mut key)?;

    let mut options = fs::OpenOptions::new();
    let mut file = options
        .write(true)
        .create_new(true)
        .mode(OWNER_ONLY)
        .open(path)?;
    writeln!(file, "{}", hex::encode(key))?;

    // Data that outlives its key in a power loss is lost.
    file.sync_all()?;
    let mut directory = std::path::absolute(path)?;
    directory.pop();
    Ok(File::open(directory)?.sync_all()?)
}

/// The outcome of a step on each store, by its id.
type Outcomes<T> = BTreeMap<u64, anyhow::Result<T>>;

async fn on_each_store<T>(
    target: &Target,
    step: impl AsyncFn(&Cluster, &Store, &Status) -> anyhow::Result<T>,
) -> anyhow::Result<Outcomes<T>> {
    let cluster = Cluster::connect(target).await?;

    let mut outcomes = Outcomes::new();
    for store in cluster.stores().await? {
        let outcome = async {
            let server = cluster.status_server(target, &store)?;

            step(&cluster, &store, &server).await
        };

        outcomes.insert(store.get_id(), outcome.await);
    }
    Ok(outcomes)
}

/// Returns a line for each store and then `pd_lines`, or fails with all lines if one
/// store has failed.
fn summarize(outcomes: Outcomes<Line>, pd_lines: Vec<Line>) -> anyhow::Result<Output> {
    let mut lines = Vec::new();
    let mut documents = Vec::new();
    let mut has_failed = false;

    for (store_id, outcome) in outcomes {
        match outcome {
            Ok(Line { text, mut json }) => {
                json["store"] = store_id.into();
                documents.push(json);
                lines.push(format!("store {store_id}: {text}"));
            }
            Err(error) => {
                has_failed = true;
                lines.push(format!(
                    "store {store_id}: FAILED: {}",
                    operations::describe(&error)
                ));
            }
        }
    }

    for Line { text, json } in pd_lines {
        documents.push(json);
        lines.push(text);
    }

    ensure!(
        !has_failed,
        "not every store has succeeded\n{}",
        lines.join("\n")
    );
    Ok(Output::lines(lines, documents.into()))
}

fn call<T: for<'de> Deserialize<'de>>(
    server: &Status,
    request: &Request<'_>,
    path: &str,
) -> anyhow::Result<T> {
    match server.send(request, path)? {
        Ok(body) => serde_json::from_str(&body).context("failed to parse the response"),
        Err(rejection) if rejection.code == NOT_FOUND => bail!("its version has no {path}"),
        Err(rejection) => Err(anyhow!("{}", rejection.message.trim_end())),
    }
}

/// Returns `None` if the store has no data keys.
fn measure(server: &Status) -> anyhow::Result<Option<Measurement>> {
    call(server, &Request::Get, "/encryption")
}

fn describe(measurement: Option<Measurement>) -> Line {
    let Some(measurement) = measurement else {
        return Line {
            text: "encryption is off, and no file is encrypted".to_owned(),
            json: json!({ "is-enabled": false }),
        };
    };

    let status = measurement.status;
    let plain = size(status.plain_bytes);
    let current = size(status.current_key_bytes);
    let old = size(status.old_key_bytes);
    let mut text = match status.is_enabled {
        true => format!(
            "encryption is on: {plain} plain, {current} under the current key, {old} under old keys"
        ),
        false => format!("encryption is off: {plain} plain, {old} encrypted"),
    };

    if let Some(fingerprint) = &measurement.master_key {
        text += &format!("; master key {fingerprint}");
    }

    Line {
        text,
        json: json!(measurement),
    }
}

/// Rounds up, so that only nothing is shown as 0.
fn size(bytes: u64) -> String {
    match bytes < MIB {
        true => format!("{} KiB", bytes.div_ceil(KIB)),
        false => format!("{} MiB", bytes.div_ceil(MIB)),
    }
}

async fn rotate(target: &Target) -> anyhow::Result<Output> {
    let request = async |_: &Cluster, _: &Store, server: &Status| {
        call::<Rotation>(server, &Request::Post(None), "/encryption/rotate")
    };
    let outcomes = on_each_store(target, request).await?;

    let rotations = Vec::from_iter(outcomes.values().flatten().cloned());
    let lines = outcomes.into_iter().map(|(store_id, outcome)| {
        let line = outcome.and_then(|rotation| describe_rotation(&rotation, &rotations));
        (store_id, line)
    });
    let output = summarize(lines.collect(), Vec::new())?;

    check_pd_servers(target, &rotations).await?;
    Ok(output)
}

/// Fails if a `pd-server` may still need a master key that the stores have retired. The operator
/// would otherwise destroy that key.
async fn check_pd_servers(target: &Target, rotations: &[Rotation]) -> anyhow::Result<()> {
    let retired_keys = rotations
        .iter()
        .filter_map(|rotation| rotation.retired_master_key.as_ref());
    let retired_keys = Vec::from_iter(retired_keys);
    if retired_keys.is_empty() {
        return Ok(());
    }

    for member in pd_servers(target).await? {
        let name = member.get_name();
        let state = state_of(target, &member).with_context(|| {
            format!("keep the old master key: PD member {name:?} may still need it")
        })?;

        if let Some(key) = state.master_key.filter(|key| retired_keys.contains(&key)) {
            bail!(
                "the stores have new keys, but PD member {name:?} keeps the old master key {key}: \
                 name the new one in its configuration file, restart it, and repeat the command"
            );
        }
    }
    Ok(())
}

/// Fails if the cluster is encrypted, and a PD member is plain without its operator's choice. Each
/// member stores the boundaries of regions, and the key and the credentials of a log backup.
///
/// PD rejects the task of a log by the same rule, but only after the destination is reserved.
pub(crate) async fn check_pd_is_encrypted(
    target: &Target,
    cluster: &Cluster,
) -> anyhow::Result<()> {
    let stores = cluster.stores().await?;
    if !is_cluster_encrypted(&stores) {
        return Ok(());
    }

    let members = cluster.pd_members();
    let mut reported = BTreeMap::new();

    for member in &members {
        // An embedded member has the keys of its store.
        if MemberHost::of(member).is_none()
            && let Ok(state) = state_of(target, member)
        {
            reported.insert(member.get_member_id(), state.protection);
        }
    }

    match rejection_of_log_task(&members, &reported, &stores) {
        Some(reason) => Err(anyhow!(reason)),
        None => Ok(()),
    }
}

/// Returns a line for each `pd-server`. It converts all its data at its start, so it has no bytes
/// to count.
async fn describe_pd_servers(target: &Target) -> anyhow::Result<Vec<Line>> {
    let mut lines = Vec::new();

    for member in pd_servers(target).await? {
        let name = member.get_name();
        let response = state_of(target, &member);

        let summary = match response.as_ref().map(|state| state.protection) {
            Ok(Some(Protection::Encrypted)) => "encryption is on".to_owned(),
            Ok(Some(Protection::Plain)) => "encryption is off".to_owned(),
            Ok(Some(Protection::PlainByChoice)) => "encryption is off by choice".to_owned(),
            Ok(None) => "its version does not report encryption".to_owned(),
            Err(error) => format!("unknown: {}", operations::describe(error)),
        };
        let mut text = format!("pd-server {name}: {summary}");

        let state = response.unwrap_or_default();
        if let Some(fingerprint) = &state.master_key {
            text += &format!("; master key {fingerprint}");
        }

        let json = json!({
            "pd-server": name,
            "protection": state.protection,
            "master-key": state.master_key,
        });
        lines.push(Line { text, json });
    }
    Ok(lines)
}

/// Returns the PD members that no store embeds. An embedded member has the keys of its store.
async fn pd_servers(target: &Target) -> anyhow::Result<Vec<Member>> {
    let mut members = Cluster::connect(target).await?.pd_members();

    members.retain(|member| MemberHost::of(member).is_none());
    Ok(members)
}

/// Returns what `member` reports of itself. TiKV's PD reports nothing, and gets the default value.
fn state_of(target: &Target, member: &Member) -> anyhow::Result<PdSelf> {
    let url = member
        .get_client_urls()
        .first()
        .context("it has no client URL")?;
    let server = Status::new(target, addr_of(url))?;

    match server.send(&Request::Get, "/pd/api/v1/member/self")? {
        Ok(body) => Ok(serde_json::from_str(&body)?),
        Err(rejection) if rejection.code == NOT_FOUND => Ok(PdSelf::default()),
        Err(rejection) => Err(anyhow!("{}", rejection.message.trim_end())),
    }
}

fn describe_rotation(rotation: &Rotation, all: &[Rotation]) -> anyhow::Result<Line> {
    let master_key = match &rotation.master_key {
        Some(fingerprint) => format!("master key {fingerprint}"),
        None => "master key".to_owned(),
    };
    ensure!(
        !keeps_old_master_key(rotation, all),
        "it keeps its old {master_key}: name the new one in its configuration file, and repeat \
         the command"
    );

    let text = if rotation.is_master_key_replaced {
        format!("new data key, new {master_key}")
    } else {
        format!("new data key, same {master_key}")
    };
    Ok(Line {
        text,
        json: json!(rotation),
    })
}

/// Returns whether the store of `rotation` has missed the change of the master key.
fn keeps_old_master_key(rotation: &Rotation, all: &[Rotation]) -> bool {
    let key = &rotation.master_key;

    // This also finds the store when the command is repeated, and no store changes its key.
    let is_retired = key.is_some() && all.iter().any(|other| other.retired_master_key == *key);
    if is_retired {
        return true;
    }
    if rotation.is_master_key_replaced {
        return false;
    }

    // Stores may have keys of their own, which no other store retires. While others change theirs,
    // a store is up to date only if it already has one of the new keys.
    let replaced = all.iter().filter(|other| other.is_master_key_replaced);
    let new_keys = Vec::from_iter(replaced.map(|other| &other.master_key));
    let has_new_key = key.is_some() && new_keys.contains(&key);

    !new_keys.is_empty() && !has_new_key
}

async fn rewrite(cluster: &Cluster, store: &Store, server: &Status) -> anyhow::Result<Line> {
    let Some(Measurement { status: before, .. }) = measure(server)? else {
        bail!("encryption is off, and no file is encrypted: set [security.encryption] and restart");
    };

    if before.unconverted_bytes() > 0 || before.old_key_bytes > 0 {
        print_notice(&format!("rewriting store {}", store.get_id()));

        for cf in [ALL_DATA_CFS, RAFT_CF] {
            maintenance::compact_store(cluster, store, cf, UNBOUNDED..UNBOUNDED).await?;
        }
    }

    let mut measurement = None;
    for _ in 0..DELETION_POLLS {
        measurement = measure(server)?;

        let is_converted = |measured: &Measurement| measured.status.unconverted_bytes() == 0;
        if measurement.as_ref().is_some_and(is_converted) {
            return Ok(describe(measurement));
        }

        #[expect(clippy::disallowed_methods, reason = "the HTTP client blocks too")]
        std::thread::sleep(DELETION_POLL);
    }

    bail!(
        "{}. Long scans keep old files: repeat the command, or restart the server",
        describe(measurement).text
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn replaced(old: &str, new: &str) -> Rotation {
        Rotation {
            is_master_key_replaced: true,
            ..kept(new, Some(old))
        }
    }

    fn kept(key: &str, retired: Option<&str>) -> Rotation {
        Rotation {
            is_master_key_replaced: false,
            master_key: Some(key.to_owned()),
            retired_master_key: retired.map(str::to_owned),
        }
    }

    /// Returns whether the first of two stores keeps an old master key.
    fn is_first_behind(all: [Rotation; 2]) -> bool {
        keeps_old_master_key(&all[0], &all)
    }

    #[test]
    fn store_that_misses_a_rotation_fails_it_until_it_has_the_new_key() {
        assert!(is_first_behind([kept("a", None), replaced("a", "b")]));
        assert!(is_first_behind([kept("a", None), kept("b", Some("a"))]));

        assert!(!is_first_behind([replaced("a", "b"), kept("b", Some("a"))]));
        assert!(!is_first_behind([kept("b", Some("a")), replaced("a", "b")]));
    }

    #[test]
    fn stores_with_keys_of_their_own_must_all_replace_them() {
        assert!(is_first_behind([kept("a", None), replaced("c", "d")]));
        assert!(!is_first_behind([replaced("a", "b"), replaced("c", "d")]));
    }

    #[test]
    fn rotation_of_only_the_data_keys_succeeds() {
        assert!(!is_first_behind([kept("a", None), kept("a", None)]));
        assert!(!is_first_behind([kept("a", None), kept("c", None)]));
    }
}
