//! A power loss can tear the unsynced part of the KV engine's WAL. The server must start, and apply
//! the lost writes again from its Raft log.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;

use kvproto::kvrpcpb::APIVersion;
use test_case::test_case;
use test_tools::requests;

use crate::router::Router;
use crate::servers::{data_files, start_pd_of_one_region, start_store};

const PAGE_BYTES: usize = 4096;
const WRITES: usize = 120;

fn key(number: usize) -> Vec<u8> {
    format!("written-{number:03}").into_bytes()
}

fn value(number: usize) -> Vec<u8> {
    key(number).repeat(90)
}

#[test_case(0x00; "a page of zeros")]
#[test_case(0xa5; "a page of old data")]
#[tokio::test]
async fn no_acknowledged_write_is_lost_with(byte: u8) {
    // A split would sync the WAL.
    let pd = start_pd_of_one_region().await;
    let mut server = start_store(&pd, "").await;
    let mut router = Router::new(&pd.address().to_string(), APIVersion::V1);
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

    let wal = data_files(&server, "db", "log").into_iter().max().unwrap();
    let middle = key(WRITES / 2);
    let bytes = fs::read(&wal).unwrap();
    let offset = bytes.windows(middle.len()).rposition(|it| it == middle);
    let page = offset.expect("the write is not in the WAL") / PAGE_BYTES * PAGE_BYTES;
    let file = File::options().write(true).open(wal).unwrap();
    file.write_all_at(&[byte; PAGE_BYTES], page as u64).unwrap();

    server.restart().await.unwrap();
    for number in 0..WRITES {
        let request = requests::raw_get(key(number));
        let response = router.call(&key(number), request).await;
        assert!(
            response.get_value() == value(number),
            "write {number} is lost"
        );
    }
}
