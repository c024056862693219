//! Data directories written by earlier versions: the current server opens copies of them and
//! returns the same response to every read. They are in `testdata`, one directory per on-disk
//! format. The submodules also open backups, log backups, the records of the HTTP API and a fenced
//! PD.

mod backup;
mod cluster;
mod encrypted;
mod fence;
mod records;
mod writer;

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use flate2::read::GzDecoder;
use kvproto::kvrpcpb::{
    APIVersion, GetRequest, RawGetRequest, RawScanRequest, ScanLockRequest, ScanRequest,
};
use kvproto::pdpb::GetMembersRequest;
use protobuf::Message as _;
use serde_json::Value;
use tempfile::TempDir;
use test_cluster::{PdServer, TikvServer, pd_api, poll_until};
use test_tools::tier;

use crate::clients;
use crate::router::Router;
use crate::wire::{Rpc, pd_client_at};

/// A store's format with its configuration.
struct Format {
    name: &'static str,
    config: &'static str,
    version: APIVersion,
}

const FORMATS: [Format; 3] = [
    Format {
        name: "v1",
        config: "[storage]\napi-version = 1",
        version: APIVersion::V1,
    },
    Format {
        name: "v1ttl",
        config: "[storage]\napi-version = 1\nenable-ttl = true",
        version: APIVersion::V1,
    },
    Format {
        name: "v2",
        config: "[storage]\napi-version = 2\nenable-ttl = true",
        version: APIVersion::V2,
    },
];

/// The archives of standalone servers in `testdata`. Each is named after one of [`FORMATS`].
const STANDALONE_ARCHIVES: [&str; 7] = [
    "data-format-1/v1.tar.gz",
    "data-format-1/v1ttl.tar.gz",
    "data-format-1/v2.tar.gz",
    "data-format-2/v1.tar.gz",
    "data-format-2/v2.tar.gz",
    "data-format-3/v1.tar.gz",
    "data-format-3/v2.tar.gz",
];
const FORMAT_2_CLUSTER: &str = "data-format-2/cluster.tar.gz";
const FORMAT_3_CLUSTER: &str = "data-format-3/cluster.tar.gz";
const FORMAT_4_ENCRYPTED: &str = "data-format-4/encrypted.tar.gz";
const FORMAT_4_OF_0_1_4: &str = "data-format-4/encrypted-0.1.4.tar.gz";
const BACKUP_FORMAT_1: &str = "backups/encrypted-chain.tar.gz";
const BACKUP_FORMAT_2: &str = "backups/format-2-chain.tar.gz";
const LOG_FORMAT_2: &str = "backups/log-format-2.tar.gz";
const HTTP_RECORDS: &str = "http-api/records.tar.gz";
const FENCED_PD: &str = "pd/fenced.tar.gz";

/// Keeps old versions and abandoned locks whatever the current date is, and persists pessimistic
/// locks.
const NOTHING_IS_COLLECTED: &str =
    "[pd.embedded]\ngc-life-time = \"0s\"\n[pessimistic-txn]\nin-memory = false";

/// A read request and its response.
#[derive(Clone)]
struct RecordedRead {
    rpc: String,
    /// The key that selects the region. It may be empty if there is only one region.
    key: Vec<u8>,
    request: Vec<u8>,
    response: Vec<u8>,
}

/// The final state that the writer of a directory recorded.
struct Manifest {
    cluster_id: u64,
    last_ts: u64,
    /// The store ids. The manifest of a cluster has none.
    stores: BTreeSet<u64>,
    /// The first port of a cluster.
    first_port: Option<u16>,
    reads: Vec<RecordedRead>,
}

impl Manifest {
    fn read(path: &Path) -> Manifest {
        let manifest: Value = serde_json::from_slice(&fs::read(path).unwrap()).unwrap();
        let bytes = |value: &Value| BASE64_STANDARD.decode(value.as_str().unwrap()).unwrap();
        let recorded = |read: &Value| RecordedRead {
            rpc: read["rpc"].as_str().unwrap().to_owned(),
            key: read.get("key").map(bytes).unwrap_or_default(),
            request: bytes(&read["request"]),
            response: bytes(&read["answer"]),
        };
        let stores = manifest["stores"].as_array().into_iter().flatten();
        let first_port = manifest["first_port"].as_u64();
        Manifest {
            cluster_id: manifest["cluster_id"].as_u64().unwrap(),
            last_ts: manifest["last_ts"].as_u64().unwrap(),
            stores: stores.map(|id| id.as_u64().unwrap()).collect(),
            first_port: first_port.map(|port| port.try_into().unwrap()),
            reads: manifest["reads"]
                .as_array()
                .unwrap()
                .iter()
                .map(recorded)
                .collect(),
        }
    }

    fn with_every_nth_read(&self, step: usize) -> Manifest {
        Manifest {
            stores: self.stores.clone(),
            reads: self.reads.iter().step_by(step).cloned().collect(),
            ..*self
        }
    }

    fn write(&self, path: &Path) {
        let text = |bytes: &[u8]| BASE64_STANDARD.encode(bytes);
        let reads = self.reads.iter().map(|recorded| {
            let (request, response) = (text(&recorded.request), text(&recorded.response));
            serde_json::json!({ "rpc": recorded.rpc, "request": request, "answer": response })
        });
        let manifest = serde_json::json!({
            "cluster_id": self.cluster_id,
            "last_ts": self.last_ts,
            "stores": self.stores,
            "reads": reads.collect::<Vec<_>>(),
        });
        fs::write(path, format!("{manifest:#}\n")).unwrap();
    }
}

/// A read that manifests hold.
trait Recorded: Rpc<Response: PartialEq> + Clone {
    /// Takes out what differs from run to run.
    fn strip(response: &mut Self::Response);
}

macro_rules! recorded {
    ($($request:ident |$response:ident| $strip:block)*) => {
        $(impl Recorded for $request {
            fn strip($response: &mut Self::Response) $strip
        })*

        /// Returns how the current response differs from the recorded one, if it does.
        async fn difference(router: &mut Router, recorded: &RecordedRead) -> Option<String> {
            match format!("/tikvpb.Tikv/{}", recorded.rpc).as_str() {
                $($request::PATH => compare::<$request>(router, recorded).await,)*
                other => panic!("{other} is not among the reads that are compared"),
            }
        }
    };
}

recorded! {
    GetRequest |response| { response.clear_exec_details_v2(); }
    ScanRequest |_response| {}
    ScanLockRequest |response| { response.clear_exec_details_v2(); }
    RawGetRequest |_response| {}
    RawScanRequest |_response| {}
}

async fn compare<R: Recorded>(router: &mut Router, recorded: &RecordedRead) -> Option<String> {
    let request = R::parse_from_bytes(&recorded.request).unwrap();
    let expected = R::Response::parse_from_bytes(&recorded.response).unwrap();
    let mut response = router.call(&recorded.key, request.clone()).await;
    R::strip(&mut response);
    let describe_mismatch = || {
        format!(
            "{} {request:?}\nthen: {expected:?}\nnow: {response:?}",
            R::PATH
        )
    };
    (response != expected).then(describe_mismatch)
}

async fn stores(server: &TikvServer) -> BTreeSet<u64> {
    let response = pd_api::get(server.pd_address(), "stores").await.unwrap();
    let stores = response["stores"].as_array().unwrap();
    stores
        .iter()
        .map(|store| store["store"]["id"].as_u64().unwrap())
        .collect()
}

async fn now(server: &TikvServer) -> u64 {
    clients::timestamp(&clients::transactional(server).await).await
}

/// Checks that the cluster id is unchanged and that timestamps continue after the recorded one.
async fn assert_same_cluster(router: &Router, server: &TikvServer, manifest: &Manifest) {
    assert_eq!(router.cluster_id().await.unwrap(), manifest.cluster_id);
    assert!(now(server).await > manifest.last_ts, "timestamps went back");
}

/// Repeats every recorded read and compares the responses.
async fn assert_reads(router: &mut Router, manifest: &Manifest, stage: &str) {
    let mut differences = Vec::new();
    for recorded in &manifest.reads {
        differences.extend(difference(router, recorded).await);
    }
    assert!(
        differences.is_empty(),
        "{stage}: {} of {} responses differ, the first is {}",
        differences.len(),
        manifest.reads.len(),
        differences[0]
    );
}

/// Starts a server on the directory in `home` and checks all of `manifest`, also after PD has grown
/// to three members and after a restart.
async fn assert_opens(format: &Format, home: TempDir, manifest: &Manifest) {
    let builder = TikvServer::builder()
        .one_region()
        .config(format.config)
        .config(NOTHING_IS_COLLECTED);
    let mut server = builder.start_in(home).await.unwrap();
    assert_serves(&server, format, manifest, "the first start").await;

    let repeated = manifest.with_every_nth_read(tier::sample(11, 1));
    let others = [join(&server, 2).await, join(&server, 3).await];
    assert_serves(&server, format, &repeated, "other PD members joined").await;

    server.stop().await.unwrap();
    server.restart().await.unwrap();
    assert_serves(&server, format, &repeated, "a restart").await;

    server.stop().await.unwrap();

    // A channel to another PD member must not keep the gRPC threads from stopping.
    assert!(!server.log().contains("timed out waiting for gRPC threads"));
    drop(others);
}

async fn assert_serves(server: &TikvServer, format: &Format, manifest: &Manifest, event: &str) {
    let mut router = Router::new(&server.pd_endpoints()[0], format.version);
    let stage = format!("{} after {event}", format.name);

    assert_reads(&mut router, manifest, &stage).await;
    assert_same_cluster(&router, server, manifest).await;
    assert_eq!(stores(server).await, manifest.stores);
}

/// Starts a standalone PD member that joins the embedded one, which makes `count` members.
async fn join(server: &TikvServer, count: usize) -> PdServer {
    let join = format!("--join=http://{}", server.pd_endpoints()[0]);
    let arguments = [
        join.as_str(),
        &format!("--name=member-{count}"),
        "--peer-urls=http://127.0.0.1:0",
        // The PD leader uses its own settings, so they must match the server's.
        "--separate-keyspaces=false",
        "--gc-life-time=0s",
    ];
    let other = PdServer::start_with(arguments.map(str::to_owned).to_vec()).await;
    let other = other.unwrap();
    let client = pd_client_at(&other.address().to_string());
    // A member resets its connections until it has joined, and may then still lag behind.
    let members = async || {
        let call = client.get_members_async(&GetMembersRequest::default());
        call.unwrap().await.map(|response| response.members.len())
    };
    let has_joined = |found: &grpcio::Result<usize>| found.as_ref().ok() == Some(&count);

    let joined = poll_until(Duration::from_mins(1), members, has_joined);
    joined.await.unwrap();
    other
}

fn testdata() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata")
}

/// Unpacks an archive of `testdata` into a new directory.
fn extract(archive: &str) -> TempDir {
    println!("opening {archive}");
    let home = TempDir::with_prefix("tikv-test-").unwrap();
    let archive = GzDecoder::new(File::open(testdata().join(archive)).unwrap());
    tar::Archive::new(archive).unpack(home.path()).unwrap();
    home
}

/// Returns the `manifest.json` of an unpacked archive.
fn manifest_of(home: &Path) -> Value {
    serde_json::from_slice(&fs::read(home.join("manifest.json")).unwrap()).unwrap()
}

/// Unpacks the archive of a data directory and reads its manifest.
fn unpack(archive: &str) -> (TempDir, Manifest) {
    let home = extract(archive);
    let manifest = Manifest::read(&home.path().join("manifest.json"));
    assert!(manifest.reads.len() > 100);
    (home, manifest)
}

#[test]
fn testdata_has_exactly_the_listed_archives() {
    let children = |dir: PathBuf| fs::read_dir(dir).unwrap().map(|it| it.unwrap().path());
    let found: BTreeSet<PathBuf> = children(testdata())
        .filter(|path| path.is_dir())
        .flat_map(children)
        .filter(|path| path.extension() == Some("gz".as_ref()))
        .collect();
    let listed = STANDALONE_ARCHIVES.into_iter().chain([
        FORMAT_2_CLUSTER,
        FORMAT_3_CLUSTER,
        FORMAT_4_ENCRYPTED,
        FORMAT_4_OF_0_1_4,
        BACKUP_FORMAT_1,
        BACKUP_FORMAT_2,
        LOG_FORMAT_2,
        HTTP_RECORDS,
        FENCED_PD,
    ]);
    let listed: BTreeSet<PathBuf> = listed.map(|archive| testdata().join(archive)).collect();
    assert_eq!(found, listed);
}

#[tokio::test]
async fn data_of_every_format_opens() {
    for archive in STANDALONE_ARCHIVES {
        let is_named = |format: &&Format| archive.ends_with(&format!("/{}.tar.gz", format.name));
        let format = FORMATS.iter().find(is_named).unwrap();
        let (home, manifest) = unpack(archive);
        assert_opens(format, home, &manifest).await;
    }
}
