//! Servers whose monotonic clock has stood still.

use test_cluster::{Cluster, ProcessClocks, TikvServer};

use crate::failures::{ctl, ctl_succeeds};

/// The leader cannot know what the others did during its suspend, so it must ask them.
#[tokio::test]
async fn pd_leader_allocates_no_timestamp_under_its_lease_from_before_a_suspend() {
    let mut clocks = ProcessClocks::new().unwrap();
    let builder = || {
        // With a capacity, the verdict does not depend on how full this machine's disk is.
        let server = TikvServer::builder().argument("--capacity=2GiB");
        server.environment(clocks.environment(None))
    };
    let mut cluster = Cluster::start_from(builder).await.unwrap();

    // A member that is still a learner would leave the leader a quorum of its own.
    let endpoints = cluster.pd_endpoints();
    let is_healthy = async || ctl(&endpoints, "status").status.success();
    test_cluster::until("the cluster is healthy", is_healthy).await;

    let leader_index = cluster.pd_leader().await.unwrap();
    let mut leader = cluster.servers.remove(leader_index);
    let leader_pd = leader.pd_endpoints();
    ctl_succeeds(&leader_pd, "timestamp");
    let gives_timestamp = || ctl(&leader_pd, "--timeout 1s timestamp").status.success();

    leader.pause().unwrap();
    clocks.begin_suspend();

    // Without them, no message tells the leader of a later term.
    for follower in &mut cluster.servers {
        follower.kill().unwrap();
    }
    assert!(!gives_timestamp());

    clocks.end_suspend().unwrap();
    leader.resume().unwrap();
    assert!(!gives_timestamp());
}
