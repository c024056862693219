//! A power loss can tear the unsynced part of the KV engine's WAL. The server must start, and apply
//! the lost writes again from its Raft log.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;

use kvproto::kvrpcpb::{APIVersion, RawGetRequest};
use test_case::test_case;
use test_cluster::{PdServer, TikvServer};

use crate::router::Router;

const PAGE_BYTES: usize = 4096;
const WRITES: usize = 120;

fn key(number: usize) -> Vec<u8> {
    format!("written-{number:03}").into_bytes()
}

fn value(number: usize) -> Vec<u8> {
    key(number).repeat(90)
}

fn newest_wal(server: &TikvServer) -> PathBuf {
    let files = fs::read_dir(server.data_dir().join("db")).unwrap();
    let files = files.map(|entry| entry.unwrap().path());
    let wals = files.filter(|path| path.extension() == Some("log".as_ref()));
    wals.max().unwrap()
}

#[test_case(0x00; "a page of zeros")]
#[test_case(0xa5; "a page of old data")]
#[tokio::test]
async fn no_acknowledged_write_is_lost_with(byte: u8) {
    // A split would sync the WAL.
    let one_region = vec!["--separate-keyspaces=false".to_owned()];
    let pd = PdServer::start_with(one_region).await.unwrap();
    let endpoint = pd.address().to_string();
    let builder = TikvServer::builder().pd_endpoints(endpoint.clone());
    let mut server = builder.start().await.unwrap();
    let mut router = Router::new(&endpoint, APIVersion::V1);
    // The first tick and Raft log GC sync the WAL. Repeat the writes if either came between them.
    let synced = server.data_dir().join("db/LIVE-LOG");
    loop {
        let before = fs::read(&synced).ok();
        for number in 0..WRITES {
            router.put(&key(number), &value(number)).await;
        }
        server.kill().unwrap();
        if fs::read(&synced).ok() == before {
            break;
        }
        server.restart().await.unwrap();
    }

    let (wal, middle) = (newest_wal(&server), key(WRITES / 2));
    let bytes = fs::read(&wal).unwrap();
    let offset = bytes.windows(middle.len()).rposition(|it| it == middle);
    let page = offset.expect("the write is not in the WAL") / PAGE_BYTES * PAGE_BYTES;
    let file = File::options().write(true).open(wal).unwrap();
    file.write_all_at(&[byte; PAGE_BYTES], page as u64).unwrap();

    server.restart().await.unwrap();
    for number in 0..WRITES {
        let mut request = RawGetRequest::default();
        request.set_key(key(number));
        let response = router.call(&key(number), request).await;
        assert!(
            response.get_value() == value(number),
            "write {number} is lost"
        );
    }
}
