//! The disk space of replication: rewrites of the Raft log, its size while a store is down, deleted
//! ranges on followers, and followers that run out of space.

use std::cell::Cell;
use std::fs;

use futures::future::{join, join_all};
use kvproto::kvrpcpb::{APIVersion, RawDeleteRangeRequest};
use serde_json::{Value, json};
use tempfile::TempDir;
use test_cluster::{PdServer, SmallDisk, TikvServer, allocated_bytes};
use test_tools::requests;

use crate::catch_up::{CONFIG, kill, three_stores, three_stores_with_last_in};
use crate::clients::incompressible;
use crate::corrupt_sst::compact;
use crate::failures::{commands, ctl, eventually, text};
use crate::healing::until_consistent;
use crate::pd_ctl::Admin;
use crate::router::Router;
use crate::servers::until_logged;
use crate::wire::{Wire, destroy_range};

/// A disk of this size has a reserve of 80 MiB, and counts as full with 40 MiB left.
const DISK_MIB: u64 = 240;

fn small_disk() -> Option<(SmallDisk, TempDir)> {
    SmallDisk::mount(DISK_MIB).unwrap()
}

fn router(pd: &PdServer) -> Router {
    Router::new(&pd.address().to_string(), APIVersion::V1)
}

async fn delete_big_keys(pd: &PdServer) {
    let mut deletion = RawDeleteRangeRequest::default();
    deletion.set_start_key(b"big-".to_vec());
    deletion.set_end_key(b"big.".to_vec());

    assert_eq!(router(pd).call(b"big-", deletion).await.get_error(), "");
}

#[tokio::test]
async fn destroying_ranges_under_write_load_keeps_the_raft_log() {
    let Some((_disk, home)) = small_disk() else {
        return;
    };
    let pools = "[raftstore]\nstore-pool-size = 4\napply-pool-size = 4\nstore-io-pool-size = 1\n\
        max-inline-round-time = '0s'";
    let builder = TikvServer::builder().one_region().config(pools);
    let mut server = builder.start_in(home).await.unwrap();
    let endpoint = server.pd_endpoints().remove(0);
    let wire = Wire::connect(&server).await;

    let is_done = Cell::new(false);
    let destroy = async {
        let mut router = Router::new(&endpoint, APIVersion::V1);
        for call in 0..60 {
            // Only the destruction of a large range rewrites the log.
            if call % 3 == 0 {
                router.put(b"m1", &incompressible(2 << 20)).await;
            }

            let request = destroy_range(b"m", b"n");
            assert_eq!(wire.call(request).await.get_error(), "");
        }
        is_done.set(true);
    };
    let overwrite = async |key: [u8; 1]| {
        let mut router = Router::new(&endpoint, APIVersion::V1);
        loop {
            let value = incompressible(4 << 10);
            router.put(&key, &value).await;
            if is_done.get() {
                return (key, value);
            }
        }
    };
    let writers = (b'a'..=b'f').map(|letter| overwrite([letter]));
    let (acknowledged, ()) = join(join_all(writers), destroy).await;

    server.kill().unwrap();
    server.restart().await.unwrap();
    let mut router = Router::new(&server.pd_endpoints()[0], APIVersion::V1);
    for (key, value) in acknowledged {
        let request = requests::raw_get(key);
        assert_eq!(router.call(&key, request).await.get_value(), value);
    }
}

#[tokio::test]
async fn few_large_entries_in_many_regions_do_not_escape_the_purge_threshold() {
    let config =
        "[raftstore]\nraft-base-tick-interval = '100ms'\n[raft-engine]\npurge-threshold = '4MiB'";
    let (pd, mut servers) = three_stores(config).await;
    let keys = b'a'..=b'l';
    let split_keys: Vec<_> = keys.clone().map(|key| format!("{key:02x}")).collect();
    let split = json!({ "split_keys": split_keys });
    Admin::http_only(pd.address())
        .send(&format!("POST v1/regions/split {split}"))
        .await;
    kill(&mut servers[2], &pd.address().to_string()).await;

    let mut router = router(&pd);
    for _ in 0..20 {
        for key in keys.clone() {
            router.put(&[key, b'1'], &incompressible(128 << 10)).await;
        }
    }

    for server in &servers[..2] {
        let log_bytes = || allocated_bytes(&server.data_dir().join("raft"));
        let is_short = || log_bytes().is_ok_and(|bytes| bytes < 12 << 20);
        eventually("a short Raft log", is_short).await;
    }
}

#[tokio::test]
async fn store_that_is_short_of_space_compacts_its_log_below_the_purge_threshold() {
    let Some((_disk, home)) = small_disk() else {
        return;
    };
    let config =
        "[raftstore]\nraft-base-tick-interval = '100ms'\n[raft-engine]\npurge-threshold = '1GiB'";
    let (pd, mut servers) = three_stores_with_last_in(home, config).await;
    kill(&mut servers[1], &pd.address().to_string()).await;

    // The log alone would reach the reserve, and the quorum needs the store with the small disk.
    let mut router = router(&pd);
    let value = incompressible(1 << 20);
    for _ in 0..180 {
        router.put(b"k", &value).await;
    }
}

#[tokio::test]
async fn follower_keeps_free_space_under_writes_at_full_speed_and_recovers() {
    let Some((_disk, home)) = small_disk() else {
        return;
    };
    let (pd, servers) = three_stores_with_last_in(home, CONFIG).await;

    let value = incompressible(1 << 20);
    let fill = async |writer: u64| {
        let mut router = router(&pd);
        for number in 0..DISK_MIB / 8 {
            router
                .put(format!("big-{number}-{writer}").as_bytes(), &value)
                .await;
        }
    };
    join_all((0..8).map(fill)).await;

    delete_big_keys(&pd).await;

    // The follower may stop taking entries before its disk is half full, so only the size of the
    // engine shows that it has freed anything.
    let data_dir = servers[2].data_dir();
    let has_free_space = || {
        let log = servers[2].log();
        assert!(!log.contains("Raft writes stalled"), "{log}");

        allocated_bytes(&data_dir).is_ok_and(|bytes| bytes < (DISK_MIB << 20) / 2)
            && allocated_bytes(&data_dir.join("db")).is_ok_and(|bytes| bytes < 8 << 20)
    };
    eventually("free space", has_free_space).await;
    until_consistent(&pd.address().to_string()).await;

    let log = servers[2].log();
    assert!(!log.contains("Raft writes stalled"), "{log}");
}

#[tokio::test]
async fn every_replica_frees_the_space_of_a_deleted_range() {
    const RANGE_BYTES: usize = 8 << 20;
    const SST_VALUE_BYTES: usize = 16 << 10;
    const BLOB_VALUE_BYTES: usize = 1 << 20;

    // With its default limits the log keeps every entry that a follower lacks. A follower that got
    // a snapshot instead would free the space for that reason.
    let (pd, servers) = three_stores("").await;
    let endpoints = [pd.address().to_string()];

    let all_stores_have = |is_expected: fn(u64) -> bool| {
        servers.iter().all(|server| {
            let engine_bytes = allocated_bytes(&server.data_dir().join("db"));
            engine_bytes.is_ok_and(is_expected)
        })
    };

    for value_bytes in [SST_VALUE_BYTES, BLOB_VALUE_BYTES] {
        let mut router = router(&pd);
        for number in 0..RANGE_BYTES / value_bytes {
            let key = format!("big-{number}");
            router
                .put(key.as_bytes(), &incompressible(value_bytes))
                .await;
        }

        // A flush would drop the values that share a memtable with their deletion.
        until_consistent(&endpoints[0]).await;
        compact(&endpoints);
        eventually("the data on all stores", || {
            all_stores_have(|bytes| bytes >= RANGE_BYTES as u64)
        })
        .await;

        delete_big_keys(&pd).await;

        eventually("free space on all stores", || {
            all_stores_have(|bytes| bytes < RANGE_BYTES as u64 / 2)
        })
        .await;
    }
}

#[tokio::test]
async fn stuck_replica_is_named_and_replaced_with_only_three_stores() {
    let Some((_disk, home)) = small_disk() else {
        return;
    };
    let (pd, servers) = three_stores_with_last_in(home, CONFIG).await;
    let endpoints = [pd.address().to_string()];
    let admin = Admin::http_only(pd.address());
    admin
        .send(r#"POST v1/config {"replica-schedule-limit":0}"#)
        .await;

    // The store keeps running on the rest of its reserve, but gets no entries.
    let data_dir = servers[2].data_dir();
    let filler_bytes = ((DISK_MIB - 30) << 20) - allocated_bytes(&data_dir).unwrap();
    let filler = data_dir.join("filler");
    fs::write(&filler, vec![0; filler_bytes as usize]).unwrap();
    until_logged(&servers[2], "disk almost full").await;

    let command = commands("A replica or a merge is stuck")[0];
    let problem = format!(
        "{} makes no progress in region",
        servers[2].client_address()
    );
    let mut router = router(&pd);
    for _ in 0..3 {
        // The leader may not know of the full disk yet, but the follower has no space for these.
        router.put(b"k", &incompressible(7 << 20)).await;
    }
    eventually("a report", || {
        text(&ctl(&endpoints, command)).contains(&problem)
    })
    .await;

    admin
        .send(r#"POST v1/config {"replica-schedule-limit":64}"#)
        .await;
    let is_removed = |region: &Value| {
        region["peers"]
            .as_array()
            .is_some_and(|peers| peers.len() == 2)
    };
    admin
        .until("the removal", "v1/region/key/k", is_removed)
        .await;

    fs::remove_file(filler).unwrap();
    until_consistent(&endpoints[0]).await;
}
