//! A server that starts with one region, and hand-built import and backup requests for it.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use futures::{SinkExt as _, TryStreamExt as _};
use grpcio::{ClientCStreamReceiver, ClientCStreamSender, WriteFlags};
use kvproto::brpb::{BackupClient, BackupRequest, BackupResponse, File};
use kvproto::errorpb;
use kvproto::import_sstpb::{
    DownloadRequest, ImportSstClient, MultiIngestRequest, Pair, SSTMeta, WriteRequest,
};
use kvproto::kvrpcpb::Context;
use serde_json::Value;
use tempfile::TempDir;
use test_cluster::{TikvServer, pd_api, until};
use tikv_client::TransactionClient;

use crate::clients;
use crate::wire::{Wire, channel};

pub(super) struct Store {
    pub(super) server: TikvServer,
    pub(super) wire: Wire,
    pub(super) client: TransactionClient,
    pub(super) importer: ImportSstClient,
    /// The destination of backups.
    pub(super) storage: TempDir,
    last_uuid: AtomicU64,
}

/// Sends the messages of a client stream, and returns its response or the text of its error.
pub(crate) async fn send_all<Q, R: Unpin>(
    (mut sink, response): (ClientCStreamSender<Q>, ClientCStreamReceiver<R>),
    messages: impl IntoIterator<Item = Q>,
) -> Result<R, String> {
    let send = async {
        for message in messages {
            sink.send((message, WriteFlags::default())).await?;
        }
        sink.close().await
    };
    // If the server ends the call early, its response says why.
    let _ = send.await;
    response.await.map_err(|error| error.to_string())
}

pub(crate) fn pair(key: &str, value: &str) -> Pair {
    let mut pair = Pair::default();
    (pair.key, pair.value) = (key.into(), value.into());
    pair
}

/// Returns the identity of an SST for the region of `context`.
pub(crate) fn sst_meta(uuid: u128, context: &Context) -> SSTMeta {
    let mut meta = SSTMeta::default();
    meta.set_uuid(uuid.to_be_bytes().to_vec());
    meta.set_region_id(context.get_region_id());
    meta.set_region_epoch(context.get_region_epoch().clone());
    meta
}

pub(crate) fn ingest_request(context: Context, ssts: &[SSTMeta]) -> MultiIngestRequest {
    let mut request = MultiIngestRequest::default();
    request.set_context(context);
    request.set_ssts(ssts.into());
    request
}

/// Returns the two messages of a Write.
pub(crate) fn write_messages(meta: SSTMeta, commit_ts: u64, pairs: Vec<Pair>) -> [WriteRequest; 2] {
    let [mut first, mut second] = <[WriteRequest; 2]>::default();
    first.set_meta(meta);
    second.mut_batch().set_commit_ts(commit_ts);
    second.mut_batch().set_pairs(pairs.into());
    [first, second]
}

/// Returns the files in a directory and its subdirectories.
pub(crate) fn files_below(dir: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let below = |path: PathBuf| match path.is_dir() {
        true => files_below(&path),
        false => vec![path],
    };
    entries.flat_map(|entry| below(entry.path())).collect()
}

/// Returns the files of [`files_below`] that have an extension.
pub(crate) fn files_with_extension(dir: &Path, extension: &str) -> Vec<PathBuf> {
    let mut files = files_below(dir);
    files.retain(|path| path.extension().is_some_and(|own| own == extension));
    files
}

/// Moves the GC safe point to the present.
pub(super) async fn advance_safe_point(client: &TransactionClient) {
    let now = client.current_timestamp().await.unwrap();
    assert!(client.gc(now).await.unwrap());
}

impl Store {
    pub(super) async fn start(config: &str) -> Store {
        Store::start_in(config, TempDir::new().unwrap()).await
    }

    pub(super) async fn start_in(config: &str, home: TempDir) -> Store {
        let builder = TikvServer::builder().one_region().config(config);
        let server = builder.start_in(home).await.unwrap();
        Store {
            wire: Wire::connect(&server).await,
            client: clients::transactional(&server).await,
            importer: ImportSstClient::new(channel(&server.client_address().to_string())),
            server,
            storage: TempDir::new().unwrap(),
            last_uuid: AtomicU64::new(0),
        }
    }

    pub(super) async fn now(&self) -> u64 {
        clients::timestamp(&self.client).await
    }

    pub(super) async fn read(&self, key: &str) -> Option<String> {
        clients::read(&self.client, key).await
    }

    /// Returns a document of PD's API.
    pub(super) async fn pd(&self, path: &str) -> Value {
        pd_api::get(self.server.pd_address(), path).await.unwrap()
    }

    /// Returns the staged and the unfinished files.
    pub(super) fn import_files(&self) -> Vec<PathBuf> {
        files_below(&self.server.data_dir().join("import"))
    }

    /// Returns a new identity in the first epoch of the region.
    pub(super) fn meta(&self) -> SSTMeta {
        let uuid = self.last_uuid.fetch_add(1, Ordering::Relaxed);
        sst_meta(uuid.into(), &self.wire.ctx())
    }

    pub(super) async fn stage(&self, ts: u64, pairs: Vec<Pair>) -> Result<Vec<SSTMeta>, String> {
        let messages = write_messages(self.meta(), ts, pairs);
        let response = send_all(self.importer.write().unwrap(), messages).await?;
        Ok(response.metas.into())
    }

    /// Stages pairs at a new timestamp.
    pub(super) async fn stage_now(&self, pairs: Vec<Pair>) -> Vec<SSTMeta> {
        self.stage(self.now().await, pairs).await.unwrap()
    }

    pub(super) async fn try_ingest(&self, ssts: &[SSTMeta]) -> Option<errorpb::Error> {
        let request = ingest_request(self.wire.ctx(), ssts);
        let response = self.importer.multi_ingest_async(&request).unwrap();
        response.await.unwrap().error.into_option()
    }

    /// Ingests files, and repeats that while the store is busy.
    pub(super) async fn ingest(&self, ssts: &[SSTMeta]) {
        until("the files are ingested", async || {
            let error = self.try_ingest(ssts).await;
            assert!(error.iter().all(|it| it.has_server_is_busy()), "{error:?}");
            error.is_none()
        })
        .await;
    }

    /// Stages and ingests pairs at a new timestamp, and returns it.
    pub(super) async fn import(&self, pairs: Vec<Pair>) -> u64 {
        let ts = self.now().await;
        self.ingest(&self.stage(ts, pairs).await.unwrap()).await;
        ts
    }

    /// Returns the request for a backup of all transactional keys.
    pub(super) async fn backup_request(&self) -> BackupRequest {
        let mut request = BackupRequest::default();
        request.set_end_version(self.now().await);
        let path = self.storage.path().display().to_string();
        request.mut_storage_backend().mut_local().set_path(path);
        request
    }

    pub(super) async fn back_up(&self, request: &BackupRequest) -> Vec<BackupResponse> {
        let client = BackupClient::new(channel(&self.server.client_address().to_string()));
        let responses = client.backup(request).unwrap();
        responses.try_collect().await.unwrap()
    }

    /// Writes the key `old/k` and backs it up. Returns the file, and the request that stages it
    /// with the key `new/k`.
    pub(super) async fn backup_file(&self) -> (File, DownloadRequest) {
        clients::write(&self.client, &[("old/k", "backed up")]).await;
        let mut backup = self.backup_request().await;
        let file = self.back_up(&backup).await.remove(0).files.remove(0);
        let mut request = DownloadRequest::default();
        request.set_name(file.name.clone());
        request.set_storage_backend(backup.take_storage_backend());
        request.set_sst(self.meta());
        request.mut_sst().set_cf_name(file.cf.clone());
        let rule = request.mut_rewrite_rule();
        (rule.old_key_prefix, rule.new_key_prefix) = ("old/".into(), "new/".into());
        (file, request)
    }
}
