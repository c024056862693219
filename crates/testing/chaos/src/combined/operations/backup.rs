//! Backs up a span, deletes it, and restores it with its old timestamps, as `br restore txn` does.

use std::fs;
use std::path::Path;

use cluster_control::transfer::{Frame, PUSH};
use futures::TryStreamExt as _;
use grpcio::Channel;
use kvproto::brpb::{BackupClient, BackupRequest, File, StorageBackend};
use kvproto::import_sstpb::{DownloadRequest, ImportSstClient, SSTMeta, UploadRequest};
use rand::RngExt as _;
use rand::rngs::StdRng;

use super::ingest::{self, Import, send_all};
use super::{Operation, locks, ranges};
use crate::combined::client::Client;
use crate::combined::history::{Content, Order};
use crate::combined::layout::{KeyMode, Span, memcomparable};
use crate::combined::pd::Route;
use crate::combined::rpc::{Failure, write_option};
use crate::combined::world::World;

/// A backup file, and the rows that it was made for.
struct BackupFile {
    file: File,
    rows: Span,
    /// Each attempt has its own, so that a late one cannot overwrite the files of another.
    storage: StorageBackend,
}

impl BackupFile {
    fn read(&self) -> Result<Vec<u8>, Failure> {
        let path = Path::new(self.storage.get_local().get_path()).join(&self.file.name);
        fs::read(path).map_err(|error| Failure::Other(error.to_string()))
    }
}

/// How a backup file reaches a store.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Transport {
    /// The store reads it from the storage, as with BR.
    Download,
    /// The client sends it and the store cuts it, as with `tikv-ctl restore`.
    Push,
    /// The client sends it as it is to be ingested. That needs a file within one region.
    Upload,
}

pub(super) async fn back_up_and_restore(world: &World, rng: &mut StdRng) {
    let client = &world.client;
    let table = client.layout.random_table(KeyMode::Txn, rng);
    let span = world.pick_span(table, rng);
    let snapshot = world.snapshot().await;
    let directory = world.backup_directory.join(snapshot.ts.to_string());

    let mut files = Vec::new();
    let mut attempts = 0;
    let back_up_rows = async |route: &Route, rows: &Span| {
        attempts += 1;
        let destination = directory.join(attempts.to_string());
        let result = back_up(client, route, rows, snapshot.ts, &destination).await;
        files.extend(client.track("backup", result)?);
        Ok(())
    };
    client.for_each_region(&span, back_up_rows).await;
    let content = Content::CopyOf {
        ts: snapshot.ts,
        read: world.since(snapshot.requested),
    };

    ingest::overwrite(world, &span, rng).await;
    ranges::wipe(world, &span).await;

    let import = Import {
        operation: Operation::Restore,
        // The versions keep their commit timestamps, which the client does not know.
        order: Order::CommitTs(1..=snapshot.ts),
        contents: span.keys().map(|key| (key, content)).collect(),
        span,
    };
    let transports = [Transport::Download, Transport::Push, Transport::Upload];
    let transport = transports[rng.random_range(0..transports.len())];
    let stage = async |store: Channel, meta: SSTMeta, rows: &Span| {
        let mut staged = Vec::new();
        for (index, file) in files.iter().enumerate() {
            let mut meta = meta.clone();
            meta.uuid[0] = index as u8;
            meta.set_cf_name(file.file.cf.clone());

            let is_inside = rows.contains(file.rows.first()) && rows.contains(file.rows.last());
            if is_inside && transport == Transport::Upload {
                staged.push(upload(client, &store, meta, file).await?);
            } else {
                staged.extend(download(client, (&store, transport), meta, file, rows).await?);
            }
        }
        Ok(staged)
    };
    ingest::run(world, &import, world.now(), stage, rng).await;

    // A failure leaves files that the end of the run removes.
    let _ = fs::remove_dir_all(directory);
}

/// Backs up rows of one region on its leader.
async fn back_up(
    client: &Client,
    route: &Route,
    rows: &Span,
    ts: u64,
    destination: &Path,
) -> Result<Vec<BackupFile>, Failure> {
    fs::create_dir_all(destination).map_err(|error| Failure::Other(error.to_string()))?;
    let mut storage = StorageBackend::default();
    storage
        .mut_local()
        .set_path(destination.display().to_string());

    let (start, end) = client.layout.bounds(rows);
    let mut request = BackupRequest::default();
    request.set_start_key(start.clone());
    request.set_end_key(end.clone());
    request.set_end_version(ts);
    request.set_dst_api_version(client.api_version());
    request.set_storage_backend(storage.clone());

    let leader = BackupClient::new(client.channel(route.leader.store_id)?);
    let stream = leader.backup_opt(&request, write_option())?;
    let mut responses: Vec<_> = stream.try_collect().await?;
    responses.sort_by(|left, right| left.start_key.cmp(&right.start_key));

    // A store responds only for the regions that it leads.
    let mut covered = start;
    let mut files = Vec::new();
    for response in responses {
        let key_error = response.get_error().get_kv_error();
        if key_error.has_locked() {
            locks::resolve(client, key_error.get_locked()).await;
        }
        if response.has_error() || response.start_key != covered {
            return Err(Failure::Other(format!("{response:?}")));
        }

        covered = response.end_key;
        files.extend(response.files.into_iter().map(|file| BackupFile {
            file,
            rows: rows.clone(),
            storage: storage.clone(),
        }));
    }
    match covered == end {
        true => Ok(files),
        false => Err(Failure::Other(
            "the store does not lead all rows".to_owned(),
        )),
    }
}

/// Has a store stage the part of a file that is in `rows`. Returns `None` if that is empty.
async fn download(
    client: &Client,
    (store, transport): (&Channel, Transport),
    mut meta: SSTMeta,
    file: &BackupFile,
    rows: &Span,
) -> Result<Option<SSTMeta>, Failure> {
    let (start, end) = client.layout.bounds(rows);
    meta.mut_range().set_start(memcomparable(&start));
    meta.mut_range().set_end(memcomparable(&end));
    meta.set_end_key_exclusive(true);

    let mut request = DownloadRequest::default();
    request.set_sst(meta.clone());
    request.set_name(file.file.name.clone());
    request.set_storage_backend(file.storage.clone());

    let mut response = if transport == Transport::Push {
        let frames = [Frame::Message(request), Frame::Chunk(file.read()?)];
        let call = grpcio::Client::new(store.clone()).client_streaming(&PUSH, write_option())?;
        client.track("Push", send_all(call, frames).await)?
    } else {
        let store = ImportSstClient::new(store.clone());
        let response = store.download_async_opt(&request, write_option())?.await;
        client.track("Download", response.map_err(Failure::from))?
    };
    if response.has_error() {
        return Err(Failure::Other(format!("{:?}", response.get_error())));
    }

    meta.set_range(response.take_range());
    Ok((!response.is_empty).then_some(meta))
}

/// Sends a whole file to a store.
async fn upload(
    client: &Client,
    store: &Channel,
    mut meta: SSTMeta,
    file: &BackupFile,
) -> Result<SSTMeta, Failure> {
    let bytes = file.read()?;
    meta.set_crc32(crc32fast::hash(&bytes));
    meta.set_length(bytes.len() as u64);

    let [mut header, mut data] = <[UploadRequest; 2]>::default();
    header.set_meta(meta.clone());
    data.set_data(bytes);

    let call = ImportSstClient::new(store.clone()).upload_opt(write_option())?;
    client.track("Upload", send_all(call, [header, data]).await)?;
    Ok(meta)
}
