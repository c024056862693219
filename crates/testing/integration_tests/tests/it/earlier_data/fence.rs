//! Opens the directory of a `pd-server` that an earlier version has fenced.

use std::fs;
use std::slice;

use test_cluster::{PdServer, pd_api};

use super::{FENCED_PD, extract, manifest_of};
use crate::pd_fence::change_fence;

/// The writer of the archive has set the fence with this token, and `max-replicas` before it.
const TOKEN: u64 = 7;
const MAX_REPLICAS: u64 = 5;

#[tokio::test]
async fn fenced_pd_serves_only_after_its_token_lifts_the_fence() {
    let unpacked = extract(FENCED_PD);
    let manifest = manifest_of(unpacked.path());

    let mut pd = PdServer::start().await.unwrap();
    pd.kill().unwrap();
    fs::remove_dir_all(pd.data_dir()).unwrap();
    fs::rename(unpacked.path().join("data"), pd.data_dir()).unwrap();
    pd.restart().await.unwrap();

    let members = slice::from_ref(&pd);
    assert_eq!(change_fence(members, "DELETE", TOKEN + 1).await, 400);

    let member = pd_api::get(pd.address(), "member/self").await.unwrap();
    assert_eq!(member["fence"], TOKEN);
    assert_eq!(member["cluster-id"], manifest["cluster-id"]);

    let rejected = pd_api::get(pd.address(), "config/replicate").await;
    let error = rejected.unwrap_err().to_string();
    assert!(error.contains("this PD is fenced"), "{error}");

    assert_eq!(change_fence(members, "DELETE", TOKEN).await, 200);

    let max_replicas = pd_api::until(pd.address(), "config/replicate", |settings| {
        settings["max-replicas"].as_u64()
    });
    assert_eq!(max_replicas.await.unwrap(), MAX_REPLICAS);
}
