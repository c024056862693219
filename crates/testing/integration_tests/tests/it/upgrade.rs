//! A rolling upgrade from the last release, whose `tikv-server` is named by `TIKV_RELEASED_SERVER`.

use std::fs;
use std::os::unix::fs::symlink;

use integration_tests::{Cluster, TikvServer, binaries, free_address};

use crate::failover::restart_each_under_load;
use crate::healing::until_consistent;
use crate::replicas::{FIRST_REGIONS, until, voters};

#[tokio::test]
async fn no_request_fails_while_each_server_is_upgraded() {
    let Some(released) = test_tools::skip::program("TIKV_RELEASED_SERVER") else {
        return;
    };
    let dir = tempfile::tempdir().unwrap();
    let program = dir.path().join("tikv-server");
    symlink(released, &program).unwrap();
    let mut servers: Vec<TikvServer> = Vec::new();
    for _ in 0..3 {
        let mut server = TikvServer::builder().installed(program.clone());
        if let Some(first) = servers.first() {
            server = server.join(first);
        }
        let server = server.argument(format!("--pd-peer-addr={}", free_address()));
        servers.push(server.start().await.unwrap());
    }
    let mut cluster = Cluster { servers };
    let endpoint = cluster.pd_endpoints().remove(0);
    let three = ("three replicas", FIRST_REGIONS);
    until(&endpoint, three, |region, _| voters(region) == 3).await;
    fs::remove_file(&program).unwrap();
    symlink(binaries::tikv_server().unwrap(), &program).unwrap();
    restart_each_under_load(&mut cluster).await;
    // The check needs the new cluster version.
    until_consistent(&endpoint).await;
}
