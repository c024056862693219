//! `tikv-ctl` shows users' text as text, finds its cluster without flags, and tells a fence from a
//! lost quorum.

use std::fs;
use std::process::Command;
use std::slice;

use serde_json::json;
use tempfile::TempDir;
use test_cluster::{PdServer, TikvServer, binaries, pd_api, request};

use crate::ctl::Ctl;
use crate::pd_fence::change_fence;

/// Begins a line of its own, clears the screen in two ways, and reverses the rest.
const FORGERY: &str = "x\nnext: forged\x1b[2J\u{9b}2J\u{202e}";

fn assert_is_inert(text: &str) {
    assert!(text.contains("forged"), "{text:?}");
    assert!(!text.contains("\nnext: forged"), "{text:?}");
    assert!(!text.contains(['\x1b', '\u{9b}', '\u{202e}']), "{text:?}");
}

#[tokio::test]
async fn name_of_a_rule_forges_no_line() {
    let server = TikvServer::builder().one_region().start().await.unwrap();
    let pd = server.pd_address();
    let ctl = Ctl { pd: pd.to_string() };

    let rule = json!({ "group_id": "pd", "id": FORGERY, "role": "learner", "count": 1 });
    pd_api::post(pd, "config/rule", &rule).await.unwrap();

    let region_id = pd_api::until(pd, "regions", |list| list["regions"][0]["id"].as_u64());
    let region_id = region_id.await.unwrap().to_string();

    assert_is_inert(&ctl.says(&["explain-region", &region_id]));
    assert_is_inert(&ctl.says(&["--json", "explain-region", &region_id]));
}

#[test]
fn error_that_quotes_an_argument_forges_no_line() {
    let mut command = Command::new(binaries::tikv_ctl().unwrap());
    let output = command.args(["--hex", "key", FORGERY]).output().unwrap();

    assert_is_inert(&String::from_utf8(output.stderr).unwrap());
}

#[tokio::test]
async fn profile_names_the_cluster_and_a_variable_overrides_it() {
    let pd = PdServer::start().await.unwrap();
    let directory = TempDir::new().unwrap();
    let profile = directory.path().join("profile.toml");
    fs::write(&profile, format!("pd = ['{}']", pd.address())).unwrap();

    let mut command = Command::new(binaries::tikv_ctl().unwrap());
    command.arg("members").arg("--profile").arg(&profile);
    let members = String::from_utf8(command.output().unwrap().stdout).unwrap();
    assert!(members.contains(&pd.address().to_string()), "{members}");

    let output = command.env("TIKV_CTL_PD", "no-port").output().unwrap();
    let error = String::from_utf8(output.stderr).unwrap();
    assert!(error.starts_with("tikv-ctl: TIKV_CTL_PD: "), "{error}");
}

#[tokio::test]
async fn recover_does_not_take_a_fence_for_a_lost_quorum() {
    let pd = PdServer::start().await.unwrap();
    assert_eq!(change_fence(slice::from_ref(&pd), "POST", 7).await, 200);
    let ctl = Ctl {
        pd: pd.address().to_string(),
    };

    let output = ctl.run(&["recover", "--yes"]);

    let error = String::from_utf8(output.stderr).unwrap();
    assert!(
        error.contains("nothing was changed: PD has a quorum"),
        "{error}"
    );
    assert!(error.contains("DELETE /pd/api/v1/admin/fence/7"), "{error}");
}

#[tokio::test]
async fn embedded_pd_rejects_a_fence() {
    let server = TikvServer::builder().one_region().start().await.unwrap();
    let pd = server.pd_address();

    let response = request(pd, "POST", "/pd/api/v1/admin/fence/7", &[], b"");

    assert_eq!(response.await.unwrap().status, 400);
    Ctl { pd: pd.to_string() }.says(&["timestamp"]);
}
