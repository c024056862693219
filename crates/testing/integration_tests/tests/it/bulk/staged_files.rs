//! What a store makes of the bytes of a staged SST: their checksums, and their uncompressed size.

use std::fs;
use std::path::Path;

use kvproto::import_sstpb::Pair;
use test_case::test_case;
use test_cluster::until;

use super::store::{Store, ingest_request, pair};
use crate::clients;
use crate::corrupt_sst::flip_bit;

fn rows(count: usize, value_bytes: usize) -> Vec<Pair> {
    let value = "v".repeat(value_bytes);
    (0..count)
        .map(|row| pair(&format!("k{row:05}"), &value))
        .collect()
}

fn truncate(path: &Path) {
    let bytes = fs::read(path).unwrap();
    fs::write(path, &bytes[..bytes.len() - 10]).unwrap();
}

#[test_case(truncate; "truncated")]
#[test_case(flip_bit; "with a flipped bit")]
#[tokio::test]
async fn corrupt_staged_file_is_rejected_before_the_proposal(corrupt: fn(&Path)) {
    let store = Store::start("").await;
    clients::write(&store.client, &[("older", "kept")]).await;
    let ssts = store.stage_now(rows(2000, 100)).await;
    corrupt(&store.import_files()[0]);

    let request = ingest_request(store.wire.ctx(), &ssts);
    let response = store.importer.multi_ingest_async(&request).unwrap().await;
    let error = response.unwrap_err().to_string();
    assert!(error.contains("a staged SST is corrupt"), "{error}");

    assert_eq!(store.read("older").await.unwrap(), "kept");
    store.import(rows(2000, 100)).await;
    assert!(store.read("k01000").await.is_some());
}

#[tokio::test]
async fn compressed_region_splits_and_is_reported_by_its_uncompressed_size() {
    const ROWS: u64 = 1024;
    const TOTAL_MIB: u64 = 16;
    let config = "[coprocessor]\nregion-max-size = '12MiB'\nregion-split-size = '9MiB'\n\
        [raftstore]\nsplit-region-check-tick-interval = '100ms'\npd-heartbeat-tick-interval = '1s'";
    let store = Store::start(config).await;

    let row_bytes = (TOTAL_MIB << 20) / ROWS;
    let mut ssts = Vec::new();
    for part in rows(ROWS as usize, row_bytes as usize).chunks(200) {
        ssts.extend(store.stage_now(part.to_vec()).await);
    }
    store.ingest(&ssts).await;

    until("PD has the sizes of two regions", async || {
        let response = store.pd("regions").await;
        let regions = response["regions"].as_array().unwrap();
        let sum = |field: &str| -> u64 {
            regions
                .iter()
                .filter_map(|region| region[field].as_u64())
                .sum()
        };

        regions.len() == 2
            && sum("approximate_size").abs_diff(TOTAL_MIB) <= 2
            && sum("approximate_keys").abs_diff(ROWS) <= ROWS / 4
    })
    .await;
}
