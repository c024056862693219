//! Servers started with the wrong data or address: each logs what to do, and the cluster is not
//! affected.

use tempfile::TempDir;
use test_cluster::{Cluster, TikvServer};

use crate::clients;
use crate::failures::{commands, ctl, eventually, text};

async fn copy_of(server: &mut TikvServer) -> TempDir {
    server.stop().await.unwrap();
    let copy = server.copy_home().unwrap();
    server.restart().await.unwrap();
    copy
}

#[track_caller]
fn assert_start_fails(started: anyhow::Result<TikvServer>, words: &[&str]) {
    let output = started.unwrap_err().to_string();
    let says_all = |line: &str| words.iter().all(|it| line.contains(it));
    assert!(output.lines().any(says_all), "{words:?} in {output}");
}

async fn assert_serves(server: &TikvServer, value: &str) {
    let client = clients::transactional(server).await;
    clients::write(&client, &[("k", value)]).await;
    assert_eq!(clients::read(&client, "k").await.unwrap(), value);
}

#[tokio::test]
async fn a_copied_data_directory_starts_only_while_its_source_is_down() {
    let mut cluster = Cluster::start().await.unwrap();
    let pd_addrs = cluster.pd_endpoints();
    let address = cluster.servers[2].client_address().to_string();
    let what_to_do = "start it with an empty data directory";

    let copy = copy_of(&mut cluster.servers[2]).await;
    let member = TikvServer::builder().join(&cluster.servers[0]);
    assert_start_fails(
        member.start_in(copy).await,
        &["copy of that of member", &pd_addrs[2], what_to_do],
    );

    let copy = copy_of(&mut cluster.servers[2]).await;
    let store = TikvServer::builder().pd_endpoints(&pd_addrs[0]);
    assert_start_fails(
        store.start_in(copy).await,
        &["copy of the directory of store", &address, what_to_do],
    );
    assert_serves(&cluster.servers[0], "beside").await;
    let commands = commands("A server is started by mistake").into_iter();
    let output: String = commands.map(|it| text(&ctl(&pd_addrs, it))).collect();
    assert!(
        output.contains(&address) && output.contains(&pd_addrs[2]),
        "{output}"
    );

    cluster.servers[2].stop().await.unwrap();
    let copy = cluster.servers[2].copy_home().unwrap();
    let moved = TikvServer::builder().join(&cluster.servers[0]);
    assert_serves(&moved.start_in(copy).await.unwrap(), "moved").await;
}

#[tokio::test]
async fn a_copy_of_a_standalone_server_is_a_separate_cluster() {
    let mut original = TikvServer::start().await.unwrap();
    assert_serves(&original, "original").await;
    let copy = TikvServer::builder().start_in(copy_of(&mut original).await);
    assert_serves(&copy.await.unwrap(), "copy").await;
    let client = clients::transactional(&original).await;
    assert_eq!(clients::read(&client, "k").await.unwrap(), "original");
}

#[tokio::test]
async fn data_of_another_cluster_and_a_duplicate_address_are_rejected() {
    let mut ours = TikvServer::start().await.unwrap();
    let store = || TikvServer::builder().pd_endpoints(ours.pd_endpoints().join(","));
    let address = ours.client_address().to_string();
    let twin = store().argument("--advertise-addr").argument(&address);
    assert_start_fails(twin.start().await, &[&address, "use another address"]);

    let mut theirs = TikvServer::start().await.unwrap();
    assert_serves(&theirs, "theirs").await;
    theirs.stop().await.unwrap();
    let foreign = store().start_in(theirs.copy_home().unwrap());
    assert_start_fails(
        foreign.await,
        &["belongs to cluster", "or another data directory"],
    );

    let joining = TikvServer::builder().join(&ours);
    let foreign = joining.start_in(theirs.copy_home().unwrap()).await.unwrap();
    eventually("a warning", || {
        foreign
            .log()
            .contains("to join, start with an empty data directory")
    })
    .await;
    assert_serves(&ours, "ours").await;
    let client = clients::transactional(&foreign).await;
    assert_eq!(clients::read(&client, "k").await.unwrap(), "theirs");
    ours.stop().await.unwrap();
}
