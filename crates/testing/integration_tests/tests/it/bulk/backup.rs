//! The responses of `Backup.backup`: their ranges, files and errors.

use test_cluster::{SmallDisk, until};
use test_tools::requests;

use super::store::{Store, advance_safe_point, files_below, pair};
use crate::change_feed::protocol::split_region;
use crate::clients;

#[tokio::test]
async fn b02_b03_responses_tile_the_request_and_list_whole_files() {
    let store = Store::start("[backup]\nsst-max-size = '1KiB'").await;
    let pairs = (0..100).map(|it| pair(&format!("k{it:02}"), &"v".repeat(it * 5)));
    store.import(pairs.collect()).await;
    let regions = split_region(&store.wire, &["a", "b", "k50", "x"]).await;
    assert_eq!(regions.len(), 5);
    for key in ["0", "a", "b", "l", "x"] {
        assert_eq!(store.read(key).await, None);
    }
    for (start, end, count) in [
        ("", "", 100),
        ("aa", "k60", 60),
        ("k495", "", 50),
        ("y", "z", 0),
    ] {
        let mut request = store.backup_request().await;
        request.mut_sub_ranges().push(requests::range(start, end));
        let (mut next, mut pairs) = (Vec::from(start), 0);
        let responses = store.back_up(&request).await;
        for part in &responses {
            assert!(!part.has_error() && part.start_key == next, "{part:?}");
            next.clone_from(&part.end_key);
            for file in part.get_files() {
                assert_eq!((&file.start_key, &file.end_key), (&part.start_key, &next));
                let stored = store.storage.path().join(&file.name).metadata().unwrap();
                assert_eq!(stored.len(), file.size);
                pairs += file.total_kvs;
            }
        }
        assert_eq!((next, pairs), (end.into(), count));
        assert!(responses.len() as u64 > count / 10, "not cut by size");
    }
}

#[tokio::test]
async fn checksum_is_the_xor_of_the_crc64_of_each_pair() {
    let store = Store::start("").await;
    clients::write(&store.client, &[("k1", "v1")]).await;
    clients::write(&store.client, &[("k2", "v2")]).await;
    let file = &store.back_up(&store.backup_request().await).await[0].files[0];
    let totals = (file.crc64xor, file.total_kvs, file.total_bytes);
    assert_eq!(totals, (0x06b6_5936_1859_4969, 2, 8));
}

#[tokio::test]
async fn b05_backup_below_the_safe_point_fails() {
    let store = Store::start("[gc]\npoll-interval = '100ms'").await;
    store.import(vec![pair("k", "old")]).await;
    let full = store.backup_request().await;
    store.import(vec![pair("k", "new")]).await;
    advance_safe_point(&store.client).await;
    until("the store has the safe point", async || {
        let request = requests::get("k", full.end_version);
        store.wire.call(request).await.has_error()
    })
    .await;
    let mut incremental = store.backup_request().await;
    incremental.set_start_version(full.end_version);
    for request in [full, incremental] {
        let responses = store.back_up(&request).await;
        // BR would repeat the request for ever after fewer errors.
        assert_eq!(responses.len(), 11);
        let mut errors = responses.iter().map(|it| it.get_error().get_msg());
        assert!(errors.all(|it| it.contains("safe point")), "{responses:?}");
    }
    assert_eq!(files_below(store.storage.path()).len(), 0);
}

#[tokio::test]
async fn backup_to_a_full_disk_fails_and_leaves_no_file() {
    let Some((disk, dir)) = SmallDisk::mount(1).unwrap() else {
        return;
    };
    let store = Store::start("").await;
    let mounted = dir.path().join("data");
    store.import(vec![pair("k", "v")]).await;
    disk.fill().unwrap();
    let before = files_below(&mounted);
    let mut request = store.backup_request().await;
    request.mut_storage_backend().mut_local().path = mounted.display().to_string();
    let response = store.back_up(&request).await.remove(0);
    assert!(
        response.get_error().msg.contains("No space"),
        "{response:?}"
    );
    assert_eq!(files_below(&mounted), before);
}
