//! A follower whose RocksDB stalls while the other two stores commit writes to many regions.

use chaos::SlowDisk;
use futures::future::join_all;
use serde_json::json;
use test_cluster::{PdServer, TikvServer, anonymous_bytes, pd_api, until};
use tikv_client::RawClient;

const MIB: usize = 1 << 20;
const REGIONS: usize = 32;

/// Less than the backlog that one region may have, so that only a bound per store can hold.
const MIB_PER_REGION: usize = 14;

/// The backlog's budget is 64 MiB at this memory limit, and the writes come to 448 MiB.
const CONFIG: &str = "memory-usage-limit = '512MiB'\n\
    [raftstore]\nstore-pool-size = 4\napply-pool-size = 4\nstore-io-pool-size = 1\n\
    max-inline-round-time = '0s'";
/// The stall is in the WAL, which a store bypasses after writing an eighth of a memtable. The
/// memory limit still bounds these memtables, but not their bloom filters.
const KEEP_WAL: &str = "[rocksdb]\n\
    defaultcf = { write-buffer-size = '4GiB', bloom-filter-bits-per-key = 0.0 }\n\
    writecf = { write-buffer-size = '4GiB', bloom-filter-bits-per-key = 0.0 }\n\
    lockcf = { write-buffer-size = '4GiB', bloom-filter-bits-per-key = 0.0 }";
const GROWTH_BYTES_MAX: u64 = 224 << 20;

const WRITERS: usize = 4;

#[tokio::test]
async fn memory_of_a_stalled_follower_does_not_follow_the_bytes_written() {
    let disk = SlowDisk::new().unwrap();
    let pd = PdServer::start().await.unwrap();
    let builder = || {
        let builder = TikvServer::builder().config(CONFIG);
        builder.pd_endpoints(pd.address().to_string())
    };

    let leader = builder().start().await.unwrap();
    let no_balancing = json!({ "leader-schedule-limit": 0 });
    pd_api::post(pd.address(), "config", &no_balancing)
        .await
        .unwrap();
    let _other = builder().start().await.unwrap();
    let follower = builder().config(KEEP_WAL).environment(disk.environment());
    let follower = follower.start().await.unwrap();
    pd_api::until_replicated(pd.address(), 3).await.unwrap();

    // The keys of a region start with its number.
    let split_keys = Vec::from_iter((1..REGIONS).map(|region| format!("{region:02x}")));
    let split = json!({ "split_keys": split_keys });
    pd_api::post(pd.address(), "regions/split", &split)
        .await
        .unwrap();
    pd_api::until_replicated(pd.address(), 3).await.unwrap();

    let bytes_before = anonymous_bytes(follower.pid()).unwrap();
    disk.stall_wal().unwrap();

    let client = RawClient::new(leader.pd_endpoints()).await.unwrap();
    let write = async |writer: usize| {
        let mut bytes_max = 0;
        for number in (writer..REGIONS * MIB_PER_REGION).step_by(WRITERS) {
            let key = vec![(number % REGIONS) as u8, 0];
            until("a write succeeds", async || {
                client.put(key.clone(), vec![0; MIB]).await.is_ok()
            })
            .await;

            bytes_max = bytes_max.max(anonymous_bytes(follower.pid()).unwrap());
        }
        bytes_max
    };
    let samples = join_all((0..WRITERS).map(write)).await;

    let growth = samples.iter().max().unwrap().saturating_sub(bytes_before);
    println!("the follower has grown by {} MiB", growth >> 20);
    assert!(growth < GROWTH_BYTES_MAX);
}
