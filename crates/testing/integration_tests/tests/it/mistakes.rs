//! Servers started with the wrong data or address: each logs what to do, and the cluster is not
//! affected.

use kvproto::pdpb::{GetAllStoresRequest, PutStoreRequest};
use tempfile::TempDir;
use test_cluster::{Cluster, TikvServer};

use crate::clients;
use crate::failures::{commands, ctl, text};
use crate::wire::{Wire, pd_client};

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
    let foreign = joining.start_in(theirs.copy_home().unwrap());
    assert_start_fails(
        foreign.await,
        &["belongs to cluster", "start with an empty one"],
    );

    assert_serves(&ours, "ours").await;
    ours.stop().await.unwrap();
}

/// Registers the running store anew, as release 0.1.1 did: without a revision and a Git hash.
async fn register_as_old_release(server: &TikvServer) {
    let pd = pd_client(server);
    let cluster_id = Wire::connect(server).await.ctx().cluster_id;

    let mut list = GetAllStoresRequest::default();
    list.mut_header().set_cluster_id(cluster_id);
    let mut store = pd.get_all_stores(&list).unwrap().take_stores().remove(0);
    store.set_version("8.5.5".to_owned());
    store.clear_git_hash();

    let mut put = PutStoreRequest::default();
    put.mut_header().set_cluster_id(cluster_id);
    put.set_store(store);
    let response = pd.put_store(&put).unwrap();
    assert!(!response.get_header().has_error(), "{response:?}");
}

#[tokio::test]
async fn server_names_a_running_store_that_is_too_old_and_starts_after_its_upgrade() {
    let mut old = TikvServer::start().await.unwrap();
    let pd = old.pd_address().to_string();
    let start_new = || TikvServer::builder().pd_endpoints(&pd).start();

    register_as_old_release(&old).await;
    let name = format!("store 1 at {}", old.client_address());
    assert_start_fails(start_new().await, &[&name, "upgrade all of them to 0.1.4"]);
    assert_serves(&old, "beside").await;

    // A store registers its version at each start.
    old.stop().await.unwrap();
    old.restart().await.unwrap();
    start_new().await.unwrap();
}
