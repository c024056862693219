//! A follower that waits for a snapshot while it collects garbage, or while it lacks a staged file.

use std::fs;

use kvproto::import_sstpb::{ImportSstClient, MultiIngestRequest};
use kvproto::kvrpcpb::APIVersion;
use test_cluster::{PdServer, TikvServer, until};
use test_tools::requests;

use super::store::{advance_safe_point, pair, send_all, sst_meta, write_messages};
use crate::catch_up::{CONFIG, kill, three_stores};
use crate::clients;
use crate::failures::{ctl, eventually};
use crate::healing::until_consistent;
use crate::pd_ctl::Admin;
use crate::router::Router;
use crate::servers::until_logged;
use crate::wire::{Wire, channel};

/// Key prefixes. The keys of the tests are in the first region.
const FIRST_REGION: &str = "f";
const LAST_REGION: &str = "z";

const FILLER_VALUE_BYTES: usize = 16 << 10;
const FILLER_VALUES_PER_MIB: usize = (1 << 20) / FILLER_VALUE_BYTES;

fn router(pd: &PdServer) -> Router {
    Router::new(&pd.address().to_string(), APIVersion::V1)
}

/// Writes raw values that do not compress, each in a log entry of its own.
async fn fill(pd: &PdServer, prefix: &str, mib: usize) {
    let mut router = router(pd);
    let mut value = vec![0; FILLER_VALUE_BYTES];

    for number in 0..mib * FILLER_VALUES_PER_MIB {
        rand::fill(&mut value[..]);
        router
            .put(format!("{prefix}{number}").as_bytes(), &value)
            .await;
    }
}

/// Makes `server` the leader of the region of `key`.
pub(crate) async fn move_leader(pd: &PdServer, server: &TikvServer, key: &str) {
    let admin = Admin::http_only(pd.address());
    let region = admin.send(&format!("GET v1/region/key/{key}")).await;
    let store_id = admin.store_id(server).await;

    let transfer = format!("transfer-leader {} {store_id} --wait 5s", region["id"]);
    let has_moved = || ctl(&server.pd_endpoints(), &transfer).status.success();
    eventually("the leader has moved", has_moved).await;
}

/// Makes `server` the leader of the first region, and reads a transactional key from it.
async fn read_as_leader(pd: &PdServer, server: &TikvServer, key: &str) -> Option<Vec<u8>> {
    move_leader(pd, server, key).await;

    let now = clients::timestamp(&clients::transactional(server).await).await;
    let request = requests::get(key, now);
    let response = router(pd).call(key.as_bytes(), request).await;

    assert!(!response.has_error(), "{response:?}");
    (!response.not_found).then_some(response.value)
}

#[tokio::test]
async fn snapshot_during_the_pause_of_a_gc_pass_revives_no_row() {
    // The snapshot takes about three seconds, and has the versions that its leader never collects.
    let common = format!("{CONFIG}\n[server]\nsnap-io-max-bytes-per-sec = '256KiB'");
    let (pd, mut servers) = three_stores(&format!("{common}\n[gc]\npoll-interval = '1h'")).await;
    let endpoint = pd.address().to_string();

    let client = clients::transactional(&servers[0]).await;
    clients::write(&client, &[("a", "deleted"), ("b", "kept")]).await;
    clients::delete(&client, "a").await;
    until_consistent(&endpoint).await;

    kill(&mut servers[2], &endpoint).await;
    fill(&pd, FIRST_REGION, 1).await;
    advance_safe_point(&client).await;

    // The follower's pass deletes the put at once, and then pauses for about seven seconds.
    let slow_gc = "[gc]\npoll-interval = '100ms'\nbatch-keys = 1\nmax-write-bytes-per-sec = '3B'";
    let follower = &mut servers[2];
    fs::write(follower.config_file(), format!("{common}\n{slow_gc}")).unwrap();
    follower.restart().await.unwrap();
    until_logged(follower, "garbage collected").await;

    assert_eq!(read_as_leader(&pd, follower, "a").await, None);
}

#[tokio::test]
async fn follower_that_lacks_a_staged_file_catches_up_after_its_log_was_purged() {
    let config = "[raftstore]\nraft-base-tick-interval = '100ms'\napply-pool-size = 2\n\
        max-inline-round-time = '0s'\n\
        store-io-pool-size = 1\n[raft-engine]\npurge-threshold = '1MiB'\ntarget-file-size = '256KiB'\n\
        [server]\nsnap-io-max-bytes-per-sec = '512KiB'";
    let (pd, servers) = three_stores(config).await;
    fill(&pd, FIRST_REGION, 3).await;
    until_consistent(&pd.address().to_string()).await;

    let context = Wire::connect(&servers[0]).await.ctx();
    let meta = sst_meta(u128::from_be_bytes([1; 16]), &context);

    let importer =
        |server: &TikvServer| ImportSstClient::new(channel(&server.client_address().to_string()));
    let commit_ts = clients::timestamp(&clients::transactional(&servers[0]).await).await;
    let mut request = MultiIngestRequest::default();
    for server in &servers[..2] {
        let messages = write_messages(meta.clone(), commit_ts, vec![pair("k", "ingested")]);
        let response = send_all(importer(server).write().unwrap(), messages).await;
        request.set_ssts(response.unwrap().metas);
    }

    request.set_context(context);
    until("the ingest", async || {
        let response = importer(&servers[0]).multi_ingest(&request).unwrap();
        !response.has_error()
    })
    .await;

    // The follower's log passes the purge threshold while its snapshot is on the way.
    fill(&pd, LAST_REGION, 3).await;

    let found = read_as_leader(&pd, &servers[2], "k").await;
    assert_eq!(found.as_deref(), Some(&b"ingested"[..]));
}
