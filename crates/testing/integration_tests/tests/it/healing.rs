//! Replicas that were rolled back or have diverged: they are replaced without an operator.

use std::cell::Cell;
use std::fs;

use kvproto::metapb::{Peer, Region};
use kvproto::tikvpb::TikvClient;
use test_case::test_case;
use test_cluster::TikvServer;

use crate::catch_up::{CONFIG, kill, three_stores};
use crate::clients;
use crate::failures::{commands, ctl, eventually, text};
use crate::replicas::{FIRST_REGIONS, until, until_replicated};
use crate::servers::until_logged;
use crate::wire::{channel, destroy_range};

/// Waits until every region has three voters, which report the same hash.
pub(crate) async fn until_consistent(endpoint: &str) {
    let pd = [endpoint.to_owned()];
    for _ in 0..2 {
        until_replicated(endpoint).await;
        let agrees = || ctl(&pd, "consistency-check").status.success();
        eventually("equal replicas", agrees).await;
    }
}

async fn write(server: &TikvServer, value: &str) {
    clients::write(&clients::transactional(server).await, &[("k", value)]).await;
}

/// Checks that the third store takes part in a quorum.
async fn assert_survives_a_failure(servers: &mut [TikvServer], endpoint: &str, value: &str) {
    kill(&mut servers[0], endpoint).await;
    let client = clients::transactional(&servers[2]).await;
    assert_eq!(clients::read(&client, "k").await.unwrap(), value);
    write(&servers[2], "last").await;
}

#[test_case(&["raft"]; "its log")]
#[test_case(&["raft", "db"]; "its log and data")]
#[tokio::test]
async fn store_that_was_restored_from_an_old_copy_gets_new_replicas(directories: &[&str]) {
    let (pd, mut servers) = three_stores(CONFIG).await;
    let endpoint = pd.address().to_string();
    servers[2].stop().await.unwrap();
    let copy = servers[2].copy_home().unwrap();
    servers[2].restart().await.unwrap();
    // The write needs the acknowledgement of the store that is restored afterwards.
    kill(&mut servers[1], &endpoint).await;
    write(&servers[0], "new").await;
    servers[1].restart().await.unwrap();
    let last_peer_id = Cell::new(0);
    let newest_peer = |region: &Region| region.get_peers().iter().map(Peer::get_id).max();
    until(&endpoint, ("peer ids", FIRST_REGIONS), |region, _| {
        last_peer_id.set(newest_peer(region).unwrap().max(last_peer_id.get()));
        true
    })
    .await;
    servers[2].stop().await.unwrap();
    for directory in directories {
        let current = servers[2].data_dir().join(directory);
        fs::remove_dir_all(&current).unwrap();
        fs::rename(copy.path().join("data").join(directory), current).unwrap();
    }
    servers[2].restart().await.unwrap();
    until_logged(&servers[2], "region is corrupt").await;
    // The key is in the first region.
    until(&endpoint, ("a new peer", FIRST_REGIONS), |region, _| {
        !region.get_start_key().is_empty() || newest_peer(region) > Some(last_peer_id.get())
    })
    .await;
    until_consistent(&endpoint).await;
    assert_survives_a_failure(&mut servers, &endpoint, "new").await;
}

/// Deletes the keys with the prefix `k`, such as that of `write`, on one store only.
pub(crate) async fn diverge(server: &TikvServer) {
    let request = destroy_range(b"k", b"l");
    let client = TikvClient::new(channel(&server.client_address().to_string()));
    let response = client.unsafe_destroy_range_async(&request).unwrap().await;
    assert_eq!(response.unwrap().get_error(), "");
}

#[test_case(false; "by tikv-ctl")]
#[test_case(true; "periodically")]
#[tokio::test]
async fn diverged_replica_is_found_and_replaced(is_periodic: bool) {
    let interval = format!("consistency-check-interval = '{}s'", u8::from(is_periodic));
    let (pd, mut servers) = three_stores(&format!("{CONFIG}\n{interval}")).await;
    let endpoint = pd.address().to_string();
    write(&servers[0], "kept").await;
    until_consistent(&endpoint).await;
    diverge(&servers[2]).await;
    if !is_periodic {
        let command = commands("A replica is corrupt")[0];
        let finds = || {
            let output = ctl(std::slice::from_ref(&endpoint), command);
            !output.status.success() && text(&output).contains("has diverged")
        };
        eventually("the command's report", finds).await;
    }
    until_logged(&servers[2], "but a majority has").await;
    until_consistent(&endpoint).await;
    assert!(
        !servers[..2]
            .iter()
            .any(|it| it.log().contains("region is corrupt"))
    );
    assert_survives_a_failure(&mut servers, &endpoint, "kept").await;
}
