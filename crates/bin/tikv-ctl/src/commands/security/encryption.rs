//! `tikv-ctl encryption`: master key files, and the encryption at rest of running stores.
//!
//! Each store has its own keys, so each gets its own requests. A failure on one does not stop the
//! others, and fails the command.

use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use cluster_control::store_warnings::EncryptionStatus;
use kvproto::metapb::Store;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::commands::data::operations;
use crate::commands::storage::maintenance;
use crate::connect::cluster::Cluster;
use crate::connect::status::{Request, Status};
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

/// What a command has to say about one store.
struct Line {
    text: String,
    json: Value,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Rotation {
    is_master_key_replaced: bool,
}

pub(crate) async fn run(op: EncryptionOp, target: &Target) -> anyhow::Result<Output> {
    match op {
        EncryptionOp::CreateKey { file } => {
            create_key(&file).with_context(|| format!("failed to create {}", file.display()))?;
            Ok(Output::done(&format!("created {}", file.display())))
        }
        EncryptionOp::Status => {
            on_each_store(target, async |_, _, server| Ok(describe(measure(server)?))).await
        }
        EncryptionOp::Rotate => on_each_store(target, async |_, _, server| rotate(server)).await,
        EncryptionOp::Rewrite => on_each_store(target, rewrite).await,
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

async fn on_each_store(
    target: &Target,
    step: impl AsyncFn(&Cluster, &Store, &Status) -> anyhow::Result<Line>,
) -> anyhow::Result<Output> {
    let cluster = Cluster::connect(target).await?;

    let mut lines = Vec::new();
    let mut documents = Vec::new();
    let mut has_failed = false;

    for store in cluster.stores().await? {
        let store_id = store.get_id();
        let outcome = async {
            let server = cluster.status_server(target, &store)?;

            step(&cluster, &store, &server).await
        };

        match outcome.await {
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

    ensure!(
        !has_failed,
        "not every store has succeeded\n{}",
        lines.join("\n")
    );
    Ok(Output::both(lines.join("\n"), documents.into()))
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
fn measure(server: &Status) -> anyhow::Result<Option<EncryptionStatus>> {
    call(server, &Request::Get, "/encryption")
}

fn describe(status: Option<EncryptionStatus>) -> Line {
    let Some(status) = status else {
        return Line {
            text: "encryption is off, and no file is encrypted".to_owned(),
            json: json!({ "is-enabled": false }),
        };
    };

    let plain = size(status.plain_bytes);
    let current = size(status.current_key_bytes);
    let old = size(status.old_key_bytes);
    let text = match status.is_enabled {
        true => format!(
            "encryption is on: {plain} plain, {current} under the current key, {old} under old keys"
        ),
        false => format!("encryption is off: {plain} plain, {old} encrypted"),
    };

    Line {
        text,
        json: json!(status),
    }
}

/// Rounds up, so that only nothing is shown as 0.
fn size(bytes: u64) -> String {
    match bytes < MIB {
        true => format!("{} KiB", bytes.div_ceil(KIB)),
        false => format!("{} MiB", bytes.div_ceil(MIB)),
    }
}

fn rotate(server: &Status) -> anyhow::Result<Line> {
    let rotation: Rotation = call(server, &Request::Post(None), "/encryption/rotate")?;

    let text = match rotation.is_master_key_replaced {
        true => "new data key, new master key",
        false => "new data key, same master key",
    };
    Ok(Line {
        text: text.to_owned(),
        json: json!({ "is-master-key-replaced": rotation.is_master_key_replaced }),
    })
}

async fn rewrite(cluster: &Cluster, store: &Store, server: &Status) -> anyhow::Result<Line> {
    let Some(before) = measure(server)? else {
        bail!("encryption is off, and no file is encrypted: set [security.encryption] and restart");
    };

    if before.unconverted_bytes() > 0 || before.old_key_bytes > 0 {
        print_notice(&format!("rewriting store {}", store.get_id()));

        for cf in [ALL_DATA_CFS, RAFT_CF] {
            maintenance::compact_store(cluster, store, cf, UNBOUNDED..UNBOUNDED).await?;
        }
    }

    let mut status = None;
    for _ in 0..DELETION_POLLS {
        status = measure(server)?;
        if status.is_some_and(|status| status.unconverted_bytes() == 0) {
            return Ok(describe(status));
        }

        #[expect(clippy::disallowed_methods, reason = "the HTTP client blocks too")]
        std::thread::sleep(DELETION_POLL);
    }

    bail!(
        "{}. Long scans keep old files: repeat the command, or restart the server",
        describe(status).text
    )
}
