//! Write, Upload and Download: what they reject, and which files they leave.

use std::path::PathBuf;

use futures::SinkExt as _;
use futures::future::{join_all, select_all};
use grpcio::WriteFlags;
use kvproto::brpb::CipherInfo;
use kvproto::encryptionpb::EncryptionMethod;
use kvproto::import_sstpb::{
    AddPartitionRangeRequest, DownloadRequest, RemovePartitionRangeRequest, UploadRequest,
};
use test_cluster::{SmallDisk, anonymous_bytes, until};

use super::store::{Store, pair, send_all, write_messages};
use crate::change_feed::protocol::split_region;
use crate::servers::get_json;

const NO_FILES: [PathBuf; 0] = [];

#[tokio::test]
async fn i08_concurrent_downloads_of_one_identity_stage_one_file() {
    let store = Store::start("").await;
    let (_, request) = store.backup_file().await;
    let calls = (0..8).map(|_| store.importer.download_async(&request).unwrap());
    let responses = Vec::from_iter(join_all(calls).await.into_iter().map(Result::unwrap));
    let first = &responses[0];
    assert!(first.get_range().start.starts_with(b"new/k"), "{first:?}");
    assert!(responses.iter().all(|it| it == first), "{responses:?}");
    assert_eq!(store.import_files().len(), 1);
    store.ingest(&[request.get_sst().clone()]).await;
    assert_eq!(store.read("new/k").await.unwrap(), "backed up");
}

/// BR looks a region up again after a failed Ingest, but not after a failed Download.
#[tokio::test]
async fn download_accepts_an_old_epoch_and_ingest_rejects_it() {
    let store = Store::start("").await;
    let (_, request) = store.backup_file().await;

    assert_eq!(split_region(&store.wire, &["o"]).await.len(), 2);

    let response = store.importer.download(&request).unwrap();
    assert!(!response.has_error() && !response.is_empty, "{response:?}");

    let error = store.try_ingest(&[request.get_sst().clone()]).await;
    assert!(error.unwrap().has_epoch_not_match());
}

#[tokio::test]
async fn i08_cancelled_write_leaves_no_file() {
    let store = Store::start("").await;
    let (mut sink, mut response) = store.importer.write().unwrap();
    for message in write_messages(store.meta(), store.now().await, vec![pair("k", "v")]) {
        sink.send((message, WriteFlags::default())).await.unwrap();
    }
    until("a file is begun", async || store.import_files() != NO_FILES).await;
    response.cancel();
    until("it is deleted", async || store.import_files() == NO_FILES).await;
}

#[tokio::test]
async fn b07_download_of_a_bad_file_fails_and_leaves_no_file() {
    let store = Store::start("").await;
    let (file, request) = store.backup_file().await;
    let fails = |cause: &str, change: &dyn Fn(&mut DownloadRequest)| {
        let mut request = request.clone();
        change(&mut request);
        let response = store.importer.download(&request).unwrap();
        assert!(response.get_error().message.contains(cause), "{response:?}");
        assert_eq!(store.import_files(), NO_FILES);
    };
    fails("NotFound", &|it| it.name += "x");
    fails("relative path", &|it| it.name.insert_str(0, "1/../"));
    fails("bytes, not", &|it| it.mut_sst().length = file.size + 1);
    fails("column family", &|it| it.mut_sst().cf_name = "lock".into());
    fails("lacks the prefix", &|it| {
        it.mut_rewrite_rule().old_key_prefix = "odd/".into();
    });
    // With these words, BR tries again without the key.
    fails("Corruption: Bad table magic number", &|it| {
        let mut cipher = CipherInfo::default();
        (cipher.cipher_type, cipher.cipher_key) = (EncryptionMethod::AES128_CTR, vec![1; 16]);
        it.set_cipher_info(cipher);
        it.mut_sst().set_cipher_iv(file.cipher_iv.clone());
    });
    let path = store.storage.path().join(&file.name);
    let mut bytes = std::fs::read(&path).unwrap();
    bytes[10] ^= 1;
    for damaged in [&bytes[..], &bytes[..bytes.len() / 2], &[]] {
        std::fs::write(&path, damaged).unwrap();
        fails("Corruption", &|_| {});
    }
    assert_eq!(store.read("old/k").await.unwrap(), "backed up");
}

#[tokio::test]
async fn upload_takes_only_an_sst_with_the_right_crc() {
    let (source, store) = (Store::start("").await, Store::start("").await);
    let (file, _) = source.backup_file().await;
    let sst = std::fs::read(source.storage.path().join(&file.name)).unwrap();
    let mut meta = store.meta();
    meta.set_cf_name(file.cf);
    let upload = async |bytes: &[u8], summed: &[u8]| {
        let ([mut first, mut second], mut crc) =
            (<[UploadRequest; 2]>::default(), flate2::Crc::new());
        crc.update(summed);
        first.set_meta(meta.clone());
        first.mut_meta().set_crc32(crc.sum());
        second.set_data(bytes.to_vec());
        let response = send_all(store.importer.upload().unwrap(), [first, second]);
        response.await.err().unwrap_or_default()
    };
    assert!(upload(&sst, b"other").await.contains("CRC32"));
    assert!(upload(&[7; 999], &[7; 999]).await.contains("Corruption"));
    assert_eq!(store.import_files(), NO_FILES);
    assert_eq!(upload(&sst, &sst).await, "");
    assert!(upload(&sst, &sst).await.contains("staged already"));
    store.ingest(&[meta]).await;
    assert_eq!(store.read("old/k").await.unwrap(), "backed up");
}

#[tokio::test]
async fn i12_write_with_a_bad_identity_or_chunk_order_leaves_no_file() {
    let store = Store::start("").await;
    let good = write_messages(store.meta(), store.now().await, vec![pair("k", "v")]);
    let [
        mut reversed,
        mut twice,
        mut short_uuid,
        mut ahead,
        mut elsewhere,
    ] = [(); 5].map(|()| good.to_vec());
    reversed.reverse();
    twice.extend(good);
    short_uuid[0].mut_meta().uuid.pop();
    ahead[0].mut_meta().mut_region_epoch().version += 1;
    elsewhere[0].mut_meta().region_id += 1000;
    for (messages, cause) in [
        (reversed, "invalid chunk"),
        (twice, "invalid chunk"),
        (short_uuid, "uuid"),
        (ahead, "RequestTooNew"),
        (elsewhere, "RequestTooOld"),
    ] {
        let response = send_all(store.importer.write().unwrap(), messages);
        let error = response.await.unwrap_err();
        assert!(error.contains(cause), "{error}");
        assert_eq!(store.import_files(), NO_FILES);
    }
}

#[tokio::test]
async fn i13_streams_beyond_the_limit_are_rejected_and_memory_stays_bounded() {
    const STREAMS_MAX: usize = 128;
    let store = Store::start("").await;
    let (ts, before) = (
        store.now().await,
        anonymous_bytes(store.server.pid()).unwrap(),
    );
    let (mut sinks, mut responses) = (Vec::new(), Vec::new());
    for _ in 0..STREAMS_MAX + 20 {
        let (mut sink, response) = store.importer.write().unwrap();
        for message in write_messages(store.meta(), ts, vec![pair("k", "v")]) {
            // A rejected stream has ended.
            let _ = sink.send((message, WriteFlags::default())).await;
        }
        sinks.push(sink);
        responses.push(response);
    }
    while responses.len() > STREAMS_MAX {
        let (rejected, _, open) = select_all(responses).await;
        let error = rejected.unwrap_err().to_string();
        assert!(error.contains("RESOURCE_EXHAUSTED"), "{error}");
        responses = open;
    }
    until("all write", async || {
        store.import_files().len() == STREAMS_MAX
    })
    .await;
    let after = anonymous_bytes(store.server.pid()).unwrap();
    assert!(after < before + (128 << 20), "from {before} to {after}");
    drop((sinks, responses));
    let stages = async || store.stage(ts, vec![pair("k", "v")]).await.is_ok();
    until("a stream is admitted again", stages).await;
}

#[tokio::test]
async fn staging_fails_on_a_full_disk_and_works_when_it_is_freed() {
    let Some((disk, home)) = SmallDisk::mount(200).unwrap() else {
        return;
    };
    let store = Store::start_in("", home).await;
    let ts = store.now().await;
    let stage = async || store.stage(ts, vec![pair("k", "v")]).await;
    disk.fill().unwrap();
    until("the disk is reported", async || {
        stage()
            .await
            .is_err_and(|it| it.contains("DiskSpaceNotEnough"))
    })
    .await;
    disk.empty().unwrap();
    until("staging works", async || stage().await.is_ok()).await;
}

/// BR takes a missing key for 0, and then restores no table.
#[tokio::test]
async fn configuration_has_the_number_of_import_threads() {
    let store = Store::start("").await;
    let config = get_json(store.server.status_address(), "/config").await;
    assert_eq!(config["import"]["num-threads"], 4);
}

/// Later releases of TiDB 8.5 send them before and after it ingests a range.
#[tokio::test]
async fn partition_hints_are_accepted_unless_their_range_is_inverted() {
    let store = Store::start("").await;
    let mut addition = AddPartitionRangeRequest::default();
    addition.mut_range().set_start(b"a".to_vec());
    addition.mut_range().set_end(b"b".to_vec());
    let mut removal = RemovePartitionRangeRequest::default();
    removal.set_range(addition.get_range().clone());

    store.importer.add_force_partition_range(&addition).unwrap();
    store
        .importer
        .remove_force_partition_range(&removal)
        .unwrap();

    addition.mut_range().set_start(b"c".to_vec());
    let error = store
        .importer
        .add_force_partition_range(&addition)
        .unwrap_err();
    assert!(
        error.to_string().contains("must start before its end"),
        "{error}"
    );
}
