//! The routes with which `tikv-ctl` moves a cluster between TiKV's PD and this one. Every server
//! serves them itself, because a fenced PD has no leader. See `docs/adr/0034-pd-takeover.md`.

use std::sync::Arc;

use axum::Router;
use axum::body::Bytes;
use axum::extract::{DefaultBodyLimit, Path, Query, State};
use axum::routing::{get, post};
use engine_traits::KvEngine;
use futures::channel::oneshot;
use pd::{Error, Result};
use pd_core::change::Change;
use pd_etcd::meta_store::{MetaBatch, MetaStore};
use pd_etcd::{EtcdChange, KeyWrite};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::directory;
use crate::fence::{self, FenceChange};
use crate::local_api::{metadata, respond};
use crate::roster::Roster;
use crate::running::{Import, Interruption};

/// The metadata key of the id that an import gives its copy.
const COPY_ID: &[u8] = b"copy_id";

/// Hexadecimal text doubles the 64 MiB of the etcd store.
const IMPORT_BYTES_MAX: usize = 256 << 20;
const PAGE_ENTRIES_MAX: usize = 4096;
const PAGE_BYTES_MAX: usize = 8 << 20;

/// The etcd keys of TiDB, BR and TiCDC. Their values include the key and the credentials of a log
/// backup, and the passwords of TiCDC's sinks.
const SECRET_PREFIXES: [&[u8]; 3] = [b"/tidb/", b"/ticdc/", b"/keyspaces/tidb/"];

type Shared<E> = State<Arc<Roster<E>>>;

pub(crate) fn routes<E: KvEngine>() -> Router<Arc<Roster<E>>> {
    let read = |State(roster): Shared<E>, Query(page): Query<PageQuery>| async move {
        respond(read_page(&roster, &page))
    };
    let write = |State(roster): Shared<E>, body: Bytes| async move {
        respond(import(&roster, &body).await)
    };
    let set = |State(roster): Shared<E>,
               Path(token): Path<u64>,
               Query(query): Query<FenceQuery>| async move {
        respond(set_fence(&roster, token, &query).await)
    };
    let lift = |State(roster): Shared<E>, Path(token): Path<u64>| async move {
        respond(change_fence(&roster, FenceChange::Lift(token)).await)
    };

    Router::new()
        .route("/pd/api/v1/admin/metadata", get(read).post(write))
        .route("/pd/api/v1/admin/fence/{token}", post(set).delete(lift))
        .layer(DefaultBodyLimit::max(IMPORT_BYTES_MAX))
}

/// Returns the id of the import from which the metadata descends, if there was one.
pub(crate) fn copy_id(store: &dyn MetaStore) -> Result<Option<u64>> {
    fence::read_number(store, COPY_ID)
}

/// Returns whether the server is an empty `pd-server` that founds no cluster by itself.
pub(crate) fn awaits_import<E: KvEngine>(roster: &Roster<E>) -> bool {
    let local = &roster.local;

    roster.identity.cluster_id == 0
        && local.awaits_init()
        && !local.is_embedded()
        && local.vote.lock().is_none()
}

fn decode_hex(text: &str) -> Result<Vec<u8>> {
    hex::decode(text).map_err(|error| Error::InvalidArgument(format!("invalid hex: {error}")))
}

#[derive(Deserialize)]
struct PageQuery {
    /// The first key, in hexadecimal.
    #[serde(default)]
    from: String,
    /// Whether the request must fail instead of getting entries without their secrets.
    #[serde(default)]
    whole: bool,
}

/// Returns some entries of this server's copy. They are final if that copy has a fence.
///
/// Only a fenced copy comes with its secrets. A hand-back copies that one, and reads a serving PD
/// only for its checks, which need no secret.
fn read_page<E: KvEngine>(roster: &Roster<E>, query: &PageQuery) -> Result<Value> {
    let store = metadata(roster.engine())?;
    let is_fenced = fence::token(&store)?.is_some();

    if query.whole && !is_fenced {
        let reason = "only a fenced PD returns its whole metadata, which has secrets";
        return Err(Error::Refused(reason.to_owned()));
    }

    let entries = store.scan_page(&decode_hex(&query.from)?, PAGE_ENTRIES_MAX)?;

    let mut page = Vec::new();
    let mut page_bytes = 0;
    for (key, value) in entries {
        if page_bytes >= PAGE_BYTES_MAX {
            break;
        }

        let value = if is_fenced {
            value
        } else {
            without_secret(&key, value)?
        };

        page_bytes += key.len() + value.len();
        page.push([hex::encode(key), hex::encode(value)]);
    }
    Ok(json!(page))
}

/// Returns the value of a metadata entry. If it is the put of an etcd key that may have a secret,
/// it becomes the put of an empty value.
fn without_secret(key: &[u8], value: Vec<u8>) -> Result<Vec<u8>> {
    let Some(EtcdChange::Write(_, KeyWrite::Put(mut pair))) = EtcdChange::decode(key, &value)?
    else {
        return Ok(value);
    };

    if !SECRET_PREFIXES
        .iter()
        .any(|prefix| pair.key.starts_with(prefix))
    {
        return Ok(value);
    }

    pair.clear_value();
    KeyWrite::Put(pair).encode()
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
struct ImportBody {
    cluster_id: u64,
    /// It is also the token of the fence that the copy gets.
    copy_id: u64,
    /// Keys and values, in hexadecimal.
    entries: Vec<[String; 2]>,
}

impl ImportBody {
    /// Returns the writes of a fenced, standalone PD. Fails on metadata that PD could not load.
    fn into_batch(self, unix_ms: u64) -> Result<MetaBatch> {
        let mut batch = MetaBatch::default();
        let mut cluster_id = None;

        for [key, value] in self.entries {
            let key = decode_hex(&key)?;
            let value = decode_hex(&value)?;

            if let Some(Change::ClusterPut(cluster)) = Change::decode(&key, &value)? {
                cluster_id = Some(cluster.get_id());
            }
            batch.put(key, value);
        }

        if self.cluster_id == 0 || cluster_id != Some(self.cluster_id) {
            let reason = format!("the entries are not those of cluster {}", self.cluster_id);
            return Err(Error::InvalidArgument(reason));
        }

        let cluster_id = self.cluster_id.to_be_bytes();
        batch.put(directory::CLUSTER_ID.to_vec(), cluster_id.to_vec());
        batch.put(COPY_ID.to_vec(), self.copy_id.to_be_bytes().to_vec());
        fence::put(&mut batch, self.copy_id, unix_ms);
        Ok(batch)
    }
}

async fn import<E: KvEngine>(roster: &Roster<E>, body: &[u8]) -> Result<Value> {
    if !awaits_import(roster) {
        let reason = "only an empty pd-server with --wait-for-init imports metadata";
        return Err(Error::Refused(reason.to_owned()));
    }

    let body: ImportBody = serde_json::from_slice(body)
        .map_err(|error| Error::InvalidArgument(format!("invalid JSON: {error}")))?;

    let (done, result) = oneshot::channel();
    let batch = body.into_batch(roster.local.runtime.clock.unix_millis())?;
    let import = Import { batch, done };
    roster.local.interrupt(Interruption::Import(import));

    result.await.unwrap_or(Err(Error::Stopped))?;
    Ok(json!("This server has the metadata, and is fenced."))
}

#[derive(Deserialize)]
struct FenceQuery {
    /// Whether to fence a PD that is embedded in the stores' servers.
    #[serde(default)]
    force: bool,
}

async fn set_fence<E: KvEngine>(
    roster: &Roster<E>,
    token: u64,
    query: &FenceQuery,
) -> Result<Value> {
    // `hand-back` moves only a PD of pd-servers, so nothing would complete or undo this fence.
    if roster.local.is_embedded() && !query.force {
        return Err(Error::InvalidArgument(
            "nothing was changed: a fence stops the whole cluster, and tikv-ctl cannot move an \
             embedded PD; replace its members with pd-servers first, or add ?force=true to move \
             its metadata by hand"
                .to_owned(),
        ));
    }

    change_fence(roster, FenceChange::Set(token)).await
}

async fn change_fence<E: KvEngine>(roster: &Roster<E>, change: FenceChange) -> Result<Value> {
    // The writer stops PD before it looks at a request. Neither a repeat nor a wrong token may
    // cause that.
    if let FenceChange::Lift(token) = change
        && roster.is_serving()
    {
        let metadata = metadata(roster.engine())?;
        if fence::is_lifted(&metadata, token)? {
            return Ok(json!("The fence is already lifted."));
        }

        fence::check_token(&metadata, token)?;
    }

    roster.local.fence_requests.submit(change).await?;
    Ok(json!("The fence is changed."))
}
