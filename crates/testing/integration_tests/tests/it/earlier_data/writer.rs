//! Writes a data directory for later versions to open. The current server must open it too.
//! `KEEP_DATA_IN=<directory>` keeps the archives, which is how a format is added to `testdata`.

use std::fs::{self, File};
use std::path::Path;

use flate2::Compression;
use flate2::write::GzEncoder;
use kvproto::kvrpcpb::{Mutation, Op, PrewriteRequest, RawDeleteRequest, RawScanRequest};
use protobuf::Message as _;
use tempfile::TempDir;
use test_cluster::TikvServer;
use test_tools::requests::{self, put};
use tikv_client::TransactionClient;

use super::{
    FORMATS, Format, Manifest, NOTHING_IS_COLLECTED, Recorded, RecordedRead, assert_opens, now,
    stores,
};
use crate::clients;
use crate::merges::{has_format, split_and_merge};
use crate::wire::Wire;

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

    /// Prewrites a new transaction, and returns its start timestamp.
    async fn prewrite(
        &self,
        mutations: Vec<Mutation>,
        change: impl FnOnce(&mut PrewriteRequest),
    ) -> u64 {
        let start_ts = self.ts().await;
        let mut request = requests::prewrite(mutations, start_ts);
        request.set_txn_size(request.mutations.len() as u64);
        request.set_lock_ttl(LOCK_TTL_MS);
        change(&mut request);

        self.wire.serve(request).await;
        start_ts
    }

    /// Four versions of most keys, some of them deletions. Returns a moment after each.
    async fn versions(&self, keys: &[Vec<u8>]) -> Vec<u64> {
        let mut moments = Vec::new();
        for version in 0..4 {
            let mut mutations = Vec::new();
            for (number, key) in keys.iter().enumerate() {
                match (number + version) % 7 {
                    0 => {}
                    1 => mutations.push(requests::mutation(Op::Del, key)),
                    _ => mutations.push(put(key, value(number * 5 + version))),
                }
            }
            let keys = Vec::from_iter(mutations.iter().map(|mutation| mutation.key.clone()));

            let start_ts = self.prewrite(mutations, |_| {}).await;
            let commit = requests::commit(keys, start_ts, self.ts().await);
            self.wire.serve(commit).await;
            moments.push(self.ts().await);
        }
        moments
    }

    /// A rollback, and locks whose transactions never end: a plain one, one of async commit, a
    /// pessimistic one.
    async fn unfinished(&self, prefix: &[u8]) {
        let key = |name: &str| join(prefix, name);
        let mutations = vec![put(key("rolled back"), "never")];
        let start_ts = self.prewrite(mutations, |_| {}).await;
        let rollback = requests::rollback([key("rolled back")], start_ts);
        self.wire.serve(rollback).await;

        let both = |name: &str| {
            let names = [format!("{name} a"), format!("{name} b")];
            names.map(|name| put(key(&name), "pending")).to_vec()
        };
        self.prewrite(both("locked"), |_| {}).await;
        self.prewrite(both("async"), |request| {
            request.set_use_async_commit(true);
            request.set_secondaries(vec![key("async b")].into());
        })
        .await;

        let start_ts = self.ts().await;
        let mut request = requests::pessimistic_lock([key("pessimistic")], start_ts, start_ts);
        request.set_lock_ttl(LOCK_TTL_MS);
        request.set_is_first_lock(true);
        self.wire.serve(request).await;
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
                self.read(requests::get(&key, *moment)).await;
            }
        }
        let mut scan = requests::scan(prefix, 1000, moments[1]);
        scan.set_end_key(join(prefix, "l"));
        self.read(scan).await;

        let mut locks = requests::scan_lock(moments[4]);
        locks.set_start_key(prefix.to_vec());
        locks.set_end_key(join(prefix, "~"));
        locks.set_limit(1000);
        self.read(locks).await;
    }

    async fn raw(&mut self, prefix: &[u8], expires: bool) {
        let keys: Vec<Vec<u8>> = (0..50)
            .map(|n| join(prefix, &format!("raw{n:02}")))
            .collect();
        for (number, key) in keys.iter().enumerate() {
            let mut put = requests::raw_put(key, value(number));
            put.set_ttl(if expires && number % 3 == 0 { FAR } else { 0 });
            self.wire.serve(put).await;
            if number % 7 == 0 {
                let mut delete = RawDeleteRequest::default();
                delete.set_key(key.clone());
                assert_eq!(self.wire.call(delete).await.get_error(), "");
            }
        }
        for key in keys {
            self.read(requests::raw_get(key)).await;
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
