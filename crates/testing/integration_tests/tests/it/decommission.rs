//! Decommissioning and draining stores and removing PD members with `tikv-ctl`, without affecting
//! the clients of a running cluster.

use std::net::SocketAddr;
use std::process::Output;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde_json::Value;
use test_cluster::{PdServer, TikvServer, free_address, poll_until};
use test_tools::tier::time_limit;
use tikv_client::RawClient;
use tokio::time::Instant;

use crate::replicas::until_replicated;
use crate::servers::{FAST_ELECTIONS, start_stores};
use crate::{clients, ctl, pd_members};

const TIMEOUT: Duration = Duration::from_secs(50);
/// Keys that are there at the end at least.
const KEYS_MIN: usize = 500;

/// `tikv-ctl` for a test whose clients run on the same thread.
struct Ctl {
    blocking: ctl::Ctl,
}

impl Ctl {
    fn of(addresses: &[SocketAddr]) -> Ctl {
        let addresses: Vec<_> = addresses.iter().map(SocketAddr::to_string).collect();
        let pd = addresses.join(",");
        Ctl {
            blocking: ctl::Ctl { pd },
        }
    }

    /// Runs a command without blocking the test's other tasks.
    async fn run(&self, arguments: &[&str]) -> Output {
        let mut command = self.blocking.command(arguments);
        let running = tokio::task::spawn_blocking(move || command.output().unwrap());
        running.await.unwrap()
    }

    async fn says(&self, arguments: &[&str]) -> String {
        let output = self.run(arguments).await;
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{arguments:?}: {errors}");
        String::from_utf8(output.stdout).unwrap()
    }

    async fn complains(&self, arguments: &[&str]) -> String {
        let output = self.run(arguments).await;
        assert_eq!(output.status.code(), Some(1), "{arguments:?}");
        String::from_utf8(output.stderr).unwrap()
    }

    /// Returns all JSON documents that a command prints.
    async fn documents(&self, arguments: &[&str]) -> Vec<Value> {
        let text = self.says(&[&["--json"], arguments].concat()).await;
        let documents = serde_json::Deserializer::from_str(&text).into_iter();
        documents.collect::<Result<_, _>>().unwrap()
    }

    /// The regions that each store leads: by id, and by the id of the region.
    async fn leaders(&self) -> Vec<(u64, u64)> {
        let regions = self.documents(&["regions"]).await.remove(0);
        let regions = regions.as_array().unwrap().iter();
        let leader =
            |region: &Value| Some((region["leader-store"].as_u64()?, region["id"].as_u64()?));
        regions.filter_map(leader).collect()
    }

    /// Polls the leaders until a condition holds.
    async fn until_leaders(&self, is_so: impl Fn(&[(u64, u64)]) -> bool) {
        poll_until(TIMEOUT, || self.leaders(), |leaders| is_so(leaders)).await;
    }
}

/// So many stores, and three replicas of everything.
async fn cluster(count: usize) -> (PdServer, Vec<TikvServer>, Ctl) {
    let pd = PdServer::start().await.unwrap();
    let servers = start_stores(&pd, count, FAST_ELECTIONS).await;
    until_replicated(&pd.address().to_string()).await;
    let ctl = Ctl::of(&[pd.address()]);
    (pd, servers, ctl)
}

fn key(number: usize) -> String {
    format!("out-{number:06}")
}

/// Writes one key after another until `stop` is set. Returns the number of acknowledged writes.
async fn write(client: RawClient, stop: Arc<AtomicBool>) -> usize {
    let mut count = 0;
    while !stop.load(Ordering::Relaxed) || count < KEYS_MIN {
        let deadline = Instant::now() + time_limit(TIMEOUT);
        while let Err(error) = client.put(key(count), "v".repeat(1000)).await {
            assert!(Instant::now() < deadline, "write {count}: {error}");
        }
        count += 1;
    }
    count
}

#[tokio::test]
async fn a_store_is_decommissioned_while_clients_write() {
    let (_pd, mut servers, ctl) = cluster(4).await;
    let stop = Arc::new(AtomicBool::new(false));
    let writing = tokio::spawn(write(clients::raw(&servers[0]).await, stop.clone()));
    // One that is written to.
    let region = ctl
        .documents(&["regions", "--raw", "--key", &key(0)])
        .await
        .remove(0);
    let address = region[0]["leader-address"].as_str().unwrap().to_owned();

    let reported = ctl.documents(&["decommission", &address]).await;
    let (first, last) = (&reported[0], &reported[reported.len() - 1]);
    assert!(first["regions-left"].as_u64() > Some(0), "{reported:?}");
    assert_eq!(first["state"], "Offline", "{reported:?}");
    assert_eq!(
        (&last["state"], &last["regions-left"]),
        (&"Tombstone".into(), &0.into())
    );
    assert!(
        last["result"]
            .as_str()
            .unwrap()
            .ends_with("its server can be stopped")
    );

    let gone = servers
        .iter()
        .position(|it| it.client_address().to_string() == address);
    let mut gone = servers.remove(gone.unwrap());
    gone.stop().await.unwrap();
    stop.store(true, Ordering::Relaxed);
    let count = writing.await.unwrap();
    let client = clients::raw(&servers[0]).await;
    for from in (0..count).step_by(1000) {
        let keys = (from..count.min(from + 1000)).map(key);
        let wanted = keys.len();
        let found = client.batch_get(keys).await.unwrap();
        assert_eq!(found.len(), wanted, "of {count}, from {from} on");
    }

    let id = last["store"].to_string();
    for arguments in [
        &["decommission", &id][..],
        &["decommission", "--cancel", &id],
    ] {
        let reported = ctl.complains(arguments).await;
        assert!(reported.contains("is already a tombstone"), "{reported}");
    }
    let rest = servers[0].client_address().to_string();
    let reported = ctl.complains(&["decommission", &rest]).await;
    assert!(
        reported.contains("add a server first (1 missing)"),
        "{reported}"
    );
    let reported = ctl.complains(&["decommission", "999"]).await;
    assert!(reported.contains("store 999 not found"), "{reported}");
}

#[tokio::test]
async fn a_drained_store_has_no_leaders_until_the_drain_ends() {
    let (_pd, _servers, ctl) = cluster(3).await;
    // Every store gets leaders.
    ctl.until_leaders(|leaders| {
        let stores = leaders.iter().map(|(store, _)| store);
        stores.collect::<std::collections::BTreeSet<_>>().len() == 3
    })
    .await;
    let drained = ctl.leaders().await[0].0;
    let id = drained.to_string();
    let reported = ctl.documents(&["drain", &id]).await;
    assert_eq!(
        reported[reported.len() - 1]["leaders-left"],
        0,
        "{reported:?}"
    );
    // The leader balancer would have given it leaders while the others exchange theirs.
    for _ in 0..3 {
        let leaders = ctl.leaders().await;
        let (from, region) = leaders[0];
        let (to, _) = *leaders.iter().find(|(store, _)| *store != from).unwrap();
        ctl.says(&["transfer-leader", &region.to_string(), &to.to_string()])
            .await;
        let leaders = ctl.leaders().await;
        assert!(
            leaders.iter().all(|(store, _)| *store != drained),
            "{leaders:?}"
        );
    }
    let region = ctl.leaders().await[0].1.to_string();
    let reported = ctl.complains(&["transfer-leader", &region, &id]).await;
    assert!(reported.contains("cannot hold leaders"), "{reported}");

    ctl.says(&["drain", "--end", &id]).await;
    ctl.until_leaders(|leaders| leaders.iter().any(|(store, _)| *store == drained))
        .await;
}

#[tokio::test]
async fn a_pd_member_is_removed_by_name() {
    let mut pd_addrs: Vec<PdServer> = Vec::new();
    for name in ["a", "b", "c"] {
        let member = pd_members::start(name, &Vec::from_iter(pd_addrs.first())).await;
        pd_addrs.push(member);
    }
    // The first endpoint is unreachable.
    let mut addresses = vec![free_address()];
    addresses.extend(pd_addrs.iter().map(PdServer::address));
    let ctl = Ctl::of(&addresses);
    let names = |members: &Value, field: &str| -> String {
        let members = members.as_array().unwrap().iter();
        let members = members.filter(|member| member[field] == true);
        members
            .map(|member| member["name"].as_str().unwrap())
            .collect()
    };
    // A member that has just joined may not be listed yet, or may not vote yet.
    let deadline = Instant::now() + time_limit(TIMEOUT);
    loop {
        let members = ctl.run(&["--json", "members"]).await.stdout;
        let members = serde_json::from_slice(&members).unwrap_or_else(|_| Value::Array(vec![]));
        if names(&members, "answers") == "abc" && names(&members, "is-learner").is_empty() {
            break;
        }
        assert!(Instant::now() < deadline, "{members}");
    }
    assert_eq!(
        ctl.says(&["members", "lead", "b"]).await,
        "b is the PD leader\n"
    );
    // The next endpoint is a follower, which redirects to the leader.
    let status = ctl.run(&["status"]).await;
    let status = String::from_utf8(status.stdout).unwrap();
    assert!(status.contains("no server has joined yet"), "{status}");

    pd_addrs[2].kill().unwrap();
    let members = ctl.documents(&["members"]).await.remove(0);
    assert_eq!(
        (&*names(&members, "answers"), &*names(&members, "leads")),
        ("ab", "b")
    );
    let reported = ctl.complains(&["members", "remove", "a"]).await;
    assert!(reported.contains("start or remove c first"), "{reported}");
    // The PD leader can be removed too.
    for (name, rest) in [("c", "ab"), ("b", "a")] {
        ctl.says(&["members", "remove", name]).await;
        let members = ctl.documents(&["members"]).await.remove(0);
        assert_eq!(names(&members, "answers"), rest);
    }
    let reported = ctl.complains(&["members", "remove", "a"]).await;
    assert!(reported.contains("is the only PD member"), "{reported}");
}
