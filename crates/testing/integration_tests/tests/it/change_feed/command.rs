//! `tikv-ctl watch`, as a script uses it.

use tempfile::TempDir;

use super::commit;
use super::protocol::{Store, delete_range};
use crate::failures::{ctl, text};

/// Returns the exit code, and the lines with changes without their timestamps.
fn watch(store: &Store, words: &str) -> (i32, Vec<String>) {
    let output = ctl(&store.server.pd_endpoints(), &format!("watch {words}"));
    println!("{}", text(&output));

    let stdout = String::from_utf8(output.stdout).unwrap();
    let lines = stdout
        .lines()
        .map(|line| line.split_once('\t').unwrap().1.replace('\t', " "));
    (
        output.status.code().unwrap(),
        lines.filter(|line| line != "resolved").collect(),
    )
}

#[tokio::test]
async fn each_run_continues_at_the_position_in_its_state_file() {
    let store = Store::start("").await;
    let home = TempDir::new().unwrap();
    let state = home.path().join("position");
    let words = format!(
        "--prefix user/ --snapshot --previous --state {}",
        state.display()
    );

    let first = commit(&store.client, &[("user/1", "ada"), ("other", "v")]).await;
    assert_eq!(
        watch(&store, &format!("{words} --until {first}")),
        (0, vec!["snapshot user/1 ada".to_owned()])
    );

    let second = commit(&store.client, &[("user/1", ""), ("user/2", "bob")]).await;
    let third = commit(&store.client, &[("user/3", "eve")]).await;

    let (code, lines) = watch(&store, &format!("{words} --until {second}"));
    assert_eq!(code, 0);
    assert_eq!(lines, ["delete user/1 was ada", "put user/2 bob"]);
    assert_eq!(
        watch(&store, &format!("{words} --until {third}")).1,
        ["put user/3 eve"]
    );

    delete_range(&store.wire, ["user/", "user0"]).await;
    assert_eq!(watch(&store, &words), (4, Vec::new()));
}

#[tokio::test]
async fn end_before_the_start_is_rejected() {
    let store = Store::start("").await;
    let past = commit(&store.client, &[("k", "v")]).await;

    assert_eq!(watch(&store, &format!("k --until {past}")), (1, Vec::new()));
}
