//! The Go client, which most applications use: runs the tests in `go` against these servers. They
//! are skipped with a notice if Go or its modules are unavailable.

use integration_tests::go;
use test_cluster::{Cluster, TikvServer};

use crate::replicas::until_others_lead;

#[tokio::test]
async fn the_go_client_is_served() {
    if go::skips("the tests of the Go client").await {
        return;
    }
    let unformatted = go::run(&["gofmt", "-l", "."], &[]).await.unwrap();
    assert_eq!(unformatted, "", "run gofmt -w");
    go::run(&["go", "vet", "./..."], &[]).await.unwrap();

    let mut server = TikvServer::start().await.unwrap();
    let printed = go::test(".", &[("PD_ADDR", &server.pd_endpoints().join(","))]).await;
    println!("{}", printed.unwrap());
    server.stop().await.unwrap();
}

#[tokio::test]
async fn the_go_client_reads_from_followers_and_through_other_stores() {
    if go::skips("the replica reads of the Go client").await {
        return;
    }
    let cluster = Cluster::start().await.unwrap();
    let status = cluster
        .servers
        .iter()
        .map(|it| it.status_address().to_string());
    let status = status.collect::<Vec<_>>().join(",");
    let variables = [
        ("PD_ADDR", &*cluster.pd_endpoints()[0]),
        ("STATUS_ADDRS", &status),
    ];
    println!("{}", go::test("./replicas", &variables).await.unwrap());
}

#[tokio::test]
async fn the_go_client_works_through_failures() {
    if go::skips("the Go client in a cluster").await {
        return;
    }
    let mut cluster = Cluster::start().await.unwrap();
    let pd = cluster.pd_endpoints().remove(1);
    let orders = [
        ["stop 0", "start it"],
        ["stop 1", "start it"],
        ["stop 2", "start it"],
        ["kill leader", "start it"],
        ["pause leader", "resume it"],
    ];
    let mut chosen = 0;
    let operate = async |order: &str| {
        let (what, target) = order.split_once(' ').unwrap();
        chosen = match target {
            "it" => chosen,
            "leader" => cluster.pd_leader().await.unwrap(),
            number => number.parse().unwrap(),
        };
        let other = cluster.pd_endpoints().remove((chosen + 1) % 3);
        let server = &mut cluster.servers[chosen];
        match what {
            "stop" => server.stop().await.unwrap(),
            "kill" => server.kill().unwrap(),
            "start" => server.restart().await.unwrap(),
            "pause" => {
                server.pause().unwrap();
                until_others_lead(server, &other).await;
            }
            "resume" => server.resume().unwrap(),
            other => panic!("unknown action {other}"),
        }
    };
    let printed = go::work_through(&pd, orders.as_flattened(), operate).await;
    println!("{}", printed.unwrap());
}
