//! Writes a data directory for later versions to open. The current server must open it too.
//! `KEEP_DATA_IN=<directory>` keeps the archives, which is how a format is added to `testdata`.

use std::fs::{self, File};
use std::path::Path;

use flate2::Compression;
use flate2::write::GzEncoder;
use kvproto::kvrpcpb::{
    BatchRollbackRequest, CommitRequest, GetRequest, Mutation, Op, PessimisticLockRequest,
    PrewriteRequest, RawDeleteRequest, RawGetRequest, RawPutRequest, RawScanRequest,
    ScanLockRequest, ScanRequest,
};
use protobuf::Message as _;
use tempfile::TempDir;
use test_cluster::TikvServer;
use tikv_client::TransactionClient;

use super::{
    FORMATS, Format, Manifest, NOTHING_IS_COLLECTED, Recorded, RecordedRead, assert_opens, now,
    stores,
};
use crate::clients;
use crate::merges::{has_format, split_and_merge};
use crate::wire::{self, Wire};

/// A TTL in seconds that will not expire while this test exists.
const FAR: u64 = 20 * 365 * 24 * 3600;
/// Long enough for a lock to be alive at every read.
const LOCK_TTL_MS: u64 = 3_600_000;
/// Lengths around those at which a value moves to a record of its own, or to several blocks.
const LENGTHS: [usize; 6] = [1, 60, 255, 256, 900, 4000];

fn join(prefix: &[u8], name: &str) -> Vec<u8> {
    [prefix, name.as_bytes()].concat()
}

fn value(number: usize) -> Vec<u8> {
    let text = format!("{number} ").repeat(4000);
    text.as_bytes()[..LENGTHS[number % LENGTHS.len()]].to_vec()
}

struct Writer {
    wire: Wire,
    clock: TransactionClient,
    reads: Vec<RecordedRead>,
}

impl Writer {
    async fn connect(server: &TikvServer, format: &Format) -> Writer {
        let mut wire = Wire::connect(server).await;
        wire.speak(format.version);
        Writer {
            wire,
            clock: clients::transactional(server).await,
            reads: Vec::new(),
        }
    }

    async fn ts(&self) -> u64 {
        clients::timestamp(&self.clock).await
    }

    /// Sends a read and records its response.
    async fn read<R: Recorded>(&mut self, request: R) {
        let encoded_request = request.write_to_bytes().unwrap();
        let mut response = self.wire.call(request).await;
        R::strip(&mut response);
        let rpc = R::PATH.rsplit('/').next().unwrap().to_owned();
        self.reads.push(RecordedRead {
            rpc,
            key: Vec::new(),
            request: encoded_request,
            response: response.write_to_bytes().unwrap(),
        });
    }

    async fn prewrite(&self, mutations: Vec<Mutation>, change: impl FnOnce(&mut PrewriteRequest)) {
        let mut request = PrewriteRequest::default();
        request.set_primary_lock(mutations[0].get_key().to_vec());
        request.set_txn_size(mutations.len() as u64);
        request.set_mutations(mutations.into());
        request.set_lock_ttl(LOCK_TTL_MS);
        request.set_start_version(self.ts().await);
        change(&mut request);
        let response = self.wire.call(request).await;
        assert!(response.get_errors().is_empty(), "{response:?}");
    }

    /// Four versions of most keys, some of them deletions. Returns a moment after each.
    async fn versions(&self, keys: &[Vec<u8>]) -> Vec<u64> {
        let mut moments = Vec::new();
        for version in 0..4 {
            let mut mutations = Vec::new();
            for (number, key) in keys.iter().enumerate() {
                match (number + version) % 7 {
                    0 => {}
                    1 => {
                        let mut deletion = Mutation::default();
                        deletion.set_op(Op::Del);
                        deletion.set_key(key.clone());
                        mutations.push(deletion);
                    }
                    _ => mutations.push(wire::put(key, &value(number * 5 + version))),
                }
            }
            let mut commit = CommitRequest::default();
            let keys = mutations.iter().map(|mutation| mutation.get_key().to_vec());
            commit.set_keys(keys.collect());
            self.prewrite(mutations, |request| {
                commit.set_start_version(request.get_start_version());
            })
            .await;
            commit.set_commit_version(self.ts().await);
            let response = self.wire.call(commit).await;
            assert!(!response.has_error(), "{response:?}");
            moments.push(self.ts().await);
        }
        moments
    }

    /// A rollback, and locks whose transactions never end: a plain one, one of async commit, a
    /// pessimistic one.
    async fn unfinished(&self, prefix: &[u8]) {
        let key = |name: &str| join(prefix, name);
        let mut rollback = BatchRollbackRequest::default();
        rollback.set_keys(vec![key("rolled back")].into());
        let mutations = vec![wire::put(&key("rolled back"), b"never")];
        self.prewrite(mutations, |request| {
            rollback.set_start_version(request.get_start_version());
        })
        .await;
        let response = self.wire.call(rollback).await;
        assert!(!response.has_error(), "{response:?}");

        let both = |name: &str| {
            let names = [format!("{name} a"), format!("{name} b")];
            names
                .map(|name| wire::put(&key(&name), b"pending"))
                .to_vec()
        };
        self.prewrite(both("locked"), |_| {}).await;
        self.prewrite(both("async"), |request| {
            request.set_use_async_commit(true);
            request.set_secondaries(vec![key("async b")].into());
        })
        .await;

        let mut lock = Mutation::default();
        lock.set_op(Op::PessimisticLock);
        lock.set_key(key("pessimistic"));
        let mut request = PessimisticLockRequest::default();
        request.set_primary_lock(lock.get_key().to_vec());
        request.set_mutations(vec![lock].into());
        request.set_start_version(self.ts().await);
        request.set_for_update_ts(request.get_start_version());
        request.set_lock_ttl(LOCK_TTL_MS);
        request.set_is_first_lock(true);
        let response = self.wire.call(request).await;
        assert!(response.get_errors().is_empty(), "{response:?}");
    }

    async fn transactions(&mut self, prefix: &[u8]) {
        let mut keys: Vec<Vec<u8>> = (0..50).map(|n| join(prefix, &format!("k{n:02}"))).collect();
        let mut moments = self.versions(&keys).await;
        self.unfinished(prefix).await;
        moments.push(self.ts().await);
        keys.extend(
            ["rolled back", "locked a", "locked b", "async a"].map(|name| join(prefix, name)),
        );
        for key in keys {
            for moment in &moments {
                let mut get = GetRequest::default();
                get.set_key(key.clone());
                get.set_version(*moment);
                self.read(get).await;
            }
        }
        let mut scan = ScanRequest::default();
        scan.set_start_key(prefix.to_vec());
        scan.set_end_key(join(prefix, "l"));
        scan.set_limit(1000);
        scan.set_version(moments[1]);
        self.read(scan).await;
        let mut locks = ScanLockRequest::default();
        locks.set_start_key(prefix.to_vec());
        locks.set_end_key(join(prefix, "~"));
        locks.set_limit(1000);
        locks.set_max_version(moments[4]);
        self.read(locks).await;
    }

    async fn raw(&mut self, prefix: &[u8], expires: bool) {
        let keys: Vec<Vec<u8>> = (0..50)
            .map(|n| join(prefix, &format!("raw{n:02}")))
            .collect();
        for (number, key) in keys.iter().enumerate() {
            let mut put = RawPutRequest::default();
            put.set_key(key.clone());
            put.set_value(value(number));
            put.set_ttl(if expires && number % 3 == 0 { FAR } else { 0 });
            let response = self.wire.call(put).await;
            assert_eq!(response.get_error(), "");
            if number % 7 == 0 {
                let mut delete = RawDeleteRequest::default();
                delete.set_key(key.clone());
                assert_eq!(self.wire.call(delete).await.get_error(), "");
            }
        }
        for key in keys {
            let mut get = RawGetRequest::default();
            get.set_key(key);
            self.read(get).await;
        }
        let mut scan = RawScanRequest::default();
        scan.set_start_key(prefix.to_vec());
        scan.set_end_key(join(prefix, "s"));
        scan.set_limit(1000);
        self.read(scan).await;
    }

    /// Writes every kind of data that this format supports.
    async fn all(&mut self, format: &Format, half: &str) {
        match format.name {
            "v1" => {
                self.transactions(&join(b"t", half)).await;
                self.raw(&join(b"z", half), false).await;
            }
            "v1ttl" => self.raw(half.as_bytes(), true).await,
            _ => {
                self.transactions(&join(b"x\0\0\0t", half)).await;
                self.raw(&join(b"r\0\0\0", half), true).await;
            }
        }
    }
}

/// Writes a directory, with a region merge first, a restart half-way and a kill at the end.
async fn written(format: &Format) -> (TempDir, Manifest) {
    let builder = TikvServer::builder()
        .one_region()
        .config(format.config)
        .config(NOTHING_IS_COLLECTED);
    let mut server = builder.start().await.unwrap();
    split_and_merge(&server).await;
    assert!(has_format(&server, 3));
    let mut writer = Writer::connect(&server, format).await;
    writer.all(format, "1").await;
    let mut reads = writer.reads;
    server.stop().await.unwrap();
    server.restart().await.unwrap();
    let mut writer = Writer::connect(&server, format).await;
    writer.all(format, "2").await;
    reads.extend(writer.reads);
    let manifest = Manifest {
        cluster_id: writer.wire.ctx().get_cluster_id(),
        stores: stores(&server).await,
        first_port: None,
        last_ts: now(&server).await,
        reads,
    };
    server.kill().unwrap();
    (server.copy_home().unwrap(), manifest)
}

fn keep(dir: &Path, format: &Format, home: &TempDir, manifest: &Manifest) {
    fs::create_dir_all(dir).unwrap();
    manifest.write(&home.path().join("manifest.json"));
    let archive = File::create(dir.join(format.name).with_extension("tar.gz")).unwrap();
    let mut archive = tar::Builder::new(GzEncoder::new(archive, Compression::best()));
    archive.append_dir_all(".", home.path()).unwrap();
    archive.into_inner().unwrap().finish().unwrap();
}

#[tokio::test]
async fn a_directory_written_now_can_be_reopened() {
    for format in &FORMATS {
        let (home, manifest) = written(format).await;
        if let Some(dir) = std::env::var_os("KEEP_DATA_IN") {
            keep(Path::new(&dir), format, &home, &manifest);
        }
        assert_opens(format, home, &manifest).await;
    }
}
