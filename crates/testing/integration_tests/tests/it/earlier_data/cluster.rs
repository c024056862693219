//! Opens the data directories of a three-server cluster in which the replicas of server 2 lag.

use std::fs;

use futures::future::try_join_all;
use kvproto::kvrpcpb::APIVersion;
use tempfile::TempDir;
use test_case::test_case;
use test_cluster::{FixedPorts, TikvServer};

use super::{
    FORMAT_2_CLUSTER, FORMAT_3_CLUSTER, NOTHING_IS_COLLECTED, assert_reads, assert_same_cluster,
    unpack,
};
use crate::replicas::{until, voters};
use crate::router::Router;

const SERVERS: u16 = 3;
/// Elections within 1 to 2 s.
const FAST_ELECTIONS: &str = "[raftstore]\nraft-base-tick-interval = \"100ms\"";
/// One key in each region that has data, outside the ranges of the recorded reads.
const UNREAD_KEYS: [&[u8]; 5] = [b"a~", b"b~", b"c~", b"d~", b"e~"];

#[test_case(FORMAT_2_CLUSTER)]
#[test_case(FORMAT_3_CLUSTER)]
#[tokio::test]
async fn cluster_data_opens_and_the_lagging_replicas_catch_up(archive: &str) {
    let (unpacked, manifest) = unpack(archive);
    // Declared before the servers, so that it is released after they have exited.
    let ports = FixedPorts::acquire_from(manifest.first_port.unwrap())
        .await
        .unwrap();

    // The servers start concurrently, because none is ready before PD has a quorum.
    let starts = (0..SERVERS).map(|index| {
        let home = TempDir::with_prefix("tikv-test-").unwrap();
        let data = unpacked.path().join(format!("data/{index}"));
        fs::rename(data, home.path().join("data")).unwrap();
        TikvServer::builder()
            .fixed_ports(&ports, index)
            .config(NOTHING_IS_COLLECTED)
            .config(FAST_ELECTIONS)
            .start_in(home)
    });
    let mut servers = try_join_all(starts).await.unwrap();

    let endpoint = servers[1].pd_endpoints().remove(0);
    let mut router = Router::new(&endpoint, APIVersion::V1);
    assert_reads(&mut router, &manifest, "the cluster after its start").await;
    assert_same_cluster(&router, &servers[1], &manifest).await;
    let replicated = ("three replicas", UNREAD_KEYS.len());
    until(&endpoint, replicated, |region, _| voters(region) == 3).await;

    // Every quorum now needs server 2, so a write commits only after its replica has caught up.
    servers[0].kill().unwrap();
    for key in UNREAD_KEYS {
        router.put(key, b"written without server 0").await;
    }
    assert_reads(&mut router, &manifest, "the cluster without server 0").await;
    assert_same_cluster(&router, &servers[1], &manifest).await;
    for server in &mut servers[1..] {
        server.check_healthy().unwrap();
    }
}
