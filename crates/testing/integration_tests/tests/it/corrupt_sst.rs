//! A flipped bit in an SST: the store reports it, and heals if other stores have the data.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use test_case::test_case;
use test_cluster::{PdServer, TikvServer};

use crate::catch_up::{CONFIG, kill, three_stores};
use crate::clients;
use crate::failures::{ctl, ctl_succeeds, eventually, text};
use crate::healing::until_consistent;
use crate::servers::{data_files, until_logged};

const ROWS: u32 = 100;

pub(crate) fn ssts(server: &TikvServer) -> Vec<PathBuf> {
    data_files(server, "db", "sst")
}

/// Flips a bit in a data block in the middle of an SST.
pub(crate) fn flip_bit(path: &Path) {
    let file = File::options().read(true).write(true).open(path).unwrap();
    let offset = file.metadata().unwrap().len() / 3;

    let mut byte = [0];
    file.read_exact_at(&mut byte, offset).unwrap();
    file.write_all_at(&[byte[0] ^ 1], offset).unwrap();
}

pub(crate) fn compact(pd: &[String]) {
    ctl_succeeds(pd, "compact");
}

fn sst_of_rows(server: &TikvServer) -> PathBuf {
    // The inputs of a compaction are deleted in the background. They are older than its output.
    let is_large = |path: &PathBuf| path.metadata().is_ok_and(|file| file.len() > 100 << 10);
    ssts(server).into_iter().filter(is_large).max().unwrap()
}

fn corrupt_sst_of_rows(server: &TikvServer) -> PathBuf {
    let sst = sst_of_rows(server);
    flip_bit(&sst);
    sst
}

async fn write_rows(server: &TikvServer) {
    let rows = (0..ROWS).map(|row| (format!("k{row:03}"), vec![7; 4000]));
    clients::raw(server).await.batch_put(rows).await.unwrap();
}

/// Starts three stores, and waits until each has the rows. Also returns the endpoint of PD.
async fn stores_with_rows(config: &str) -> (PdServer, Vec<TikvServer>, String) {
    let (pd, servers) = three_stores(config).await;
    let endpoint = pd.address().to_string();

    write_rows(&servers[0]).await;
    until_consistent(&endpoint).await;
    (pd, servers, endpoint)
}

async fn count_rows(server: &TikvServer) -> tikv_client::Result<u32> {
    let client = clients::raw(server).await;
    let rows = client
        .scan("k".to_owned().."l".to_owned(), 2 * ROWS)
        .await?;
    Ok(rows.len() as u32)
}

async fn until_status_reports_corruption(pd: &[String]) {
    eventually("a report in the status", || {
        let output = ctl(pd, "status");
        !output.status.success() && text(&output).contains("has a corrupt replica")
    })
    .await;
}

#[tokio::test]
async fn corrupt_sst_of_a_leader_is_deleted_and_its_replicas_are_replaced() {
    let (_pd, mut servers, endpoint) = stores_with_rows(CONFIG).await;
    let pd = [endpoint.clone()];
    compact(&pd);

    // The first store leads all regions, and its SST also holds the store's identity.
    let sst = corrupt_sst_of_rows(&servers[0]);
    assert!(!ctl(&pd, "compact").status.success());
    eventually("the deletion of the file", || !sst.exists()).await;
    until_consistent(&endpoint).await;
    compact(&pd);

    kill(&mut servers[0], &endpoint).await;
    servers[0].restart().await.unwrap();
    until_consistent(&endpoint).await;
    let status = text(&ctl(&pd, "status"));
    assert!(!status.contains("corrupt"), "{status}");
    assert_eq!(count_rows(&servers[0]).await.unwrap(), ROWS);
}

#[tokio::test]
async fn scrub_heals_a_file_of_a_follower_that_nothing_else_reads() {
    let config = format!("rocksdb.scrub-interval = '500ms'\n{CONFIG}");
    let (_pd, servers, endpoint) = stores_with_rows(&config).await;
    compact(std::slice::from_ref(&endpoint));

    let sst = corrupt_sst_of_rows(&servers[1]);
    eventually("the deletion of the file", || !sst.exists()).await;

    assert!(servers[1].log().contains("scrub cannot read a region"));
    until_consistent(&endpoint).await;
    assert_eq!(count_rows(&servers[0]).await.unwrap(), ROWS);
}

fn damage_footer(path: &Path) {
    let file = File::options().write(true).open(path).unwrap();
    let last_offset = file.metadata().unwrap().len() - 1;

    file.write_all_at(&[0], last_offset).unwrap();
}

#[test_case(damage_footer; "a damaged footer")]
#[test_case(|path| fs::remove_file(path).unwrap(); "a removed file")]
#[tokio::test]
async fn scrub_heals_an_open_file_that_would_fail_a_start(damage: fn(&Path)) {
    let config = format!("rocksdb.scrub-interval = '500ms'\n{CONFIG}");
    let (_pd, mut servers, endpoint) = stores_with_rows(&config).await;
    compact(std::slice::from_ref(&endpoint));

    // The check makes each store open its new file.
    until_consistent(&endpoint).await;
    damage(&sst_of_rows(&servers[1]));
    until_logged(&servers[1], "corrupt SST is deleted").await;
    until_consistent(&endpoint).await;

    kill(&mut servers[1], &endpoint).await;
    servers[1].restart().await.unwrap();
    until_consistent(&endpoint).await;

    assert!(!servers[2].log().contains("scrub cannot"));
    assert_eq!(count_rows(&servers[0]).await.unwrap(), ROWS);
}

#[tokio::test]
async fn corrupt_replica_stays_for_as_long_as_the_quorum_needs_it() {
    let (_pd, mut servers, endpoint) = stores_with_rows(CONFIG).await;
    let pd = [endpoint.clone()];

    // The restart flushes the rows into an SST of level 0.
    kill(&mut servers[1], &endpoint).await;
    servers[1].restart().await.unwrap();

    // The leader may get the first report before it has noticed the loss of this store.
    kill(&mut servers[2], &endpoint).await;
    let sst = corrupt_sst_of_rows(&servers[1]);
    eventually("a checksum error", || {
        ctl(&pd, "consistency-check");
        servers[1].log().contains("SST is corrupt")
    })
    .await;
    until_status_reports_corruption(&pd).await;
    write_rows(&servers[0]).await;
    assert!(!servers[1].log().contains("region is corrupt"));

    servers[2].restart().await.unwrap();
    eventually("the deletion of the file", || !sst.exists()).await;
    until_consistent(&endpoint).await;
    assert_eq!(count_rows(&servers[1]).await.unwrap(), ROWS);
}

#[tokio::test]
async fn compaction_goes_on_after_a_store_that_fails() {
    let (_pd, mut servers, endpoint) = stores_with_rows(CONFIG).await;

    servers[0].kill().unwrap();
    let output = ctl(&[endpoint], "compact");

    assert!(!output.status.success(), "{}", text(&output));
    for server in &servers[1..] {
        assert!(server.log().contains("starting manual compaction"));
    }
}

#[tokio::test]
async fn only_copy_is_reported_and_keeps_serving_its_other_keys() {
    let mut server = TikvServer::builder().one_region().start().await.unwrap();
    write_rows(&server).await;
    compact(&server.pd_endpoints());

    let sst = corrupt_sst_of_rows(&server);
    assert!(count_rows(&server).await.is_err());
    server.kill().unwrap();
    server.restart().await.unwrap();
    until_status_reports_corruption(&server.pd_endpoints()).await;

    let status = text(&ctl(&server.pd_endpoints(), "status"));
    assert!(status.starts_with("down"), "{status}");
    assert!(status.contains("restore a backup"), "{status}");

    let output = ctl(&server.pd_endpoints(), "compact");
    assert!(text(&output).contains("is corrupt"), "{}", text(&output));
    let client = clients::raw(&server).await;
    client.put("new".to_owned(), "value").await.unwrap();
    assert!(client.get("k099".to_owned()).await.unwrap().is_some());
    assert!(sst.exists());
}

#[tokio::test]
async fn two_corrupt_replicas_are_replaced_one_after_the_other() {
    let config =
        format!("{CONFIG}\nstore-pool-size = 3\napply-pool-size = 2\nmax-inline-round-time = '0s'");
    let (_pd, servers, endpoint) = stores_with_rows(&config).await;
    let pd = [endpoint.clone()];
    compact(&pd);

    let ssts = [&servers[0], &servers[1]].map(corrupt_sst_of_rows);
    assert!(!ctl(&pd, "consistency-check").status.success());
    for sst in ssts {
        eventually("the deletion of a file", || {
            // A check ends with its leader, possibly before every replica has read its data.
            ctl(&pd, "consistency-check");
            !sst.exists()
        })
        .await;
    }

    until_consistent(&endpoint).await;
    assert!(!servers[2].log().contains("is corrupt"));
    assert_eq!(count_rows(&servers[2]).await.unwrap(), ROWS);
}
