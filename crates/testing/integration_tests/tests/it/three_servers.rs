//! Runs the commands for a three-server cluster from `docs/start/running.md`.

use std::time::Duration;

use kvproto::pdpb::GetMembersRequest;
use tempfile::TempDir;
use test_cluster::{Process, Wait, binaries, free_address};
use tikv_client::RawClient;

use crate::clients;
use crate::ctl::Ctl;
use crate::pages::block_with;
use crate::replicas::until_replicated;
use crate::wire::pd_client_at;

const PAGE: &str = include_str!("../../../../../docs/start/running.md");

const TIMEOUT: Duration = Duration::from_secs(60);

/// Every address that the commands use. The defaults come first, in the order of [`FLAGS`].
const ADDRESSES: [&str; 12] = [
    "127.0.0.1:2379",
    "127.0.0.1:2380",
    "127.0.0.1:20160",
    "127.0.0.1:20180",
    "127.0.0.1:2389",
    "127.0.0.1:2390",
    "127.0.0.1:20161",
    "127.0.0.1:20181",
    "127.0.0.1:2399",
    "127.0.0.1:2400",
    "127.0.0.1:20162",
    "127.0.0.1:20182",
];
const FLAGS: [&str; 4] = ["--pd-addr", "--pd-peer-addr", "--addr", "--status-addr"];

/// Returns the commands that start the servers. The block ends with `init`.
fn commands() -> Vec<&'static str> {
    let mut lines = Vec::from_iter(block_with(PAGE, "sh", "--initial-cluster").lines());

    assert_eq!(lines.pop(), Some("target/release/tikv-ctl init"));
    lines
}

#[tokio::test]
async fn documented_commands_start_a_three_server_cluster() {
    let home = TempDir::with_prefix("tikv-three-").unwrap();
    let addresses = ADDRESSES.map(|_| free_address().to_string());
    let mut processes = Vec::new();
    for command in commands() {
        let words = command.split_whitespace().skip(1);
        let mut arguments: Vec<String> = words
            .filter(|word| *word != "&")
            .map(|word| word.replace("~/", &format!("{}/", home.path().display())))
            .collect();
        // Pass the default addresses explicitly, so that they are replaced by free ones too.
        for (flag, default) in FLAGS.iter().zip(ADDRESSES) {
            if !arguments.iter().any(|word| word == flag) {
                arguments.extend([(*flag).to_owned(), default.to_owned()]);
            }
        }
        let localize = |item: &str| match ADDRESSES.iter().position(|address| *address == item) {
            Some(index) => addresses[index].clone(),
            None => item.to_owned(),
        };
        for word in &mut arguments {
            *word = Vec::from_iter(word.split(',').map(localize)).join(",");
        }
        let binary = binaries::tikv_server();
        let log = home.path().join(format!("{}.log", processes.len()));
        let process = Process::spawn("a server", &binary.unwrap(), &arguments, &log);
        processes.push(process.unwrap());
    }
    assert_eq!(processes.len(), 3);

    let endpoint = &addresses[0];
    let ctl = Ctl {
        pd: endpoint.clone(),
    };
    ctl.says(&["init"]);

    let mut wait = Wait::up_to(TIMEOUT);
    let client = loop {
        let client = RawClient::new_with_config(vec![endpoint.clone()], clients::config()).await;
        if let Ok(client) = client
            && client.put("k".to_owned(), "v".to_owned()).await.is_ok()
        {
            break client;
        }
        wait.pause("the cluster is not available").await;
    };
    until_replicated(endpoint).await;
    let value = client.get("k".to_owned()).await.unwrap();
    assert_eq!(value.as_deref(), Some(&b"v"[..]));
    // Every PD member lists the same members. A server may hold replicas before it has joined PD.
    let mut wait = Wait::up_to(TIMEOUT);
    for at in [0, 4, 8] {
        let pd = pd_client_at(&addresses[at]);
        loop {
            let members = pd.get_members_async(&GetMembersRequest::default()).unwrap();
            let members = members.await.map(|it| it.get_members().len());
            if matches!(members, Ok(3)) {
                break;
            }
            wait.pause(format!("PD members: {members:?}")).await;
        }
    }
}
