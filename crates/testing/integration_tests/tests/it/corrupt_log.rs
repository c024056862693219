//! A Raft log entry that is damaged on disk.
//!
//! A leader that reads it for a follower quarantines its replica. A peer that reads it to apply it
//! makes raft-rs panic, and that must abort the process, so that the failure is noticed. A start
//! reads the entries that it must apply beforehand, and quarantines the replica.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::os::unix::process::ExitStatusExt as _;
use std::path::PathBuf;
use std::time::Duration;

use kvproto::kvrpcpb::APIVersion;
use test_cluster::{PdServer, TikvServer, get};
use test_tools::tier::time_limit;

use crate::clients;
use crate::failures::eventually;
use crate::replicas::{until, voters};
use crate::router::Router;
use crate::servers::{
    FAST_ELECTIONS, data_files, start_pd_of_one_region, start_stores, until_logged,
};

const SIGABRT: i32 = 6;
/// Timeout for the panic, and for the exit that follows it.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Far below the size at which the Raft log compresses a batch, so the files hold it verbatim.
const VALUE: &[u8] = b"an entry that is damaged on disk";

/// Returns the file and offset of each copy of [`VALUE`] in the Raft log of a server.
fn copies(server: &TikvServer) -> Vec<(PathBuf, u64)> {
    let mut found = Vec::new();
    for path in data_files(server, "raft", "raftlog") {
        let bytes = fs::read(&path).unwrap();
        for (offset, window) in (0..).zip(bytes.windows(VALUE.len())) {
            if window == VALUE {
                found.push((path.clone(), offset));
            }
        }
    }
    found
}

/// Flips one bit of each copy of [`VALUE`].
fn corrupt_entry(server: &TikvServer) {
    let copies = copies(server);
    assert!(!copies.is_empty(), "the value is not in the Raft log");
    for (path, offset) in copies {
        let file = File::options().write(true).open(path).unwrap();
        file.write_all_at(&[VALUE[0] ^ 1], offset).unwrap();
    }
}

async fn one_region() -> (PdServer, Vec<TikvServer>) {
    // A standalone PD stays available while the stores fail.
    let pd = start_pd_of_one_region().await;
    let servers = start_stores(&pd, 3, FAST_ELECTIONS).await;

    let endpoint = pd.address().to_string();
    let replicated = ("three replicas", 1);
    until(&endpoint, replicated, |region, _| voters(region) == 3).await;
    (pd, servers)
}

#[tokio::test]
async fn start_quarantines_only_the_replica_with_a_corrupt_unapplied_entry() {
    let mut server = TikvServer::start().await.unwrap();
    server.stop().await.unwrap();
    let before = server.copy_home().unwrap();
    server.restart().await.unwrap();

    // The log itself checks its last record, so another one follows.
    let raw = clients::raw(&server).await;
    raw.put("damaged".to_owned(), VALUE).await.unwrap();
    raw.put("later".to_owned(), "value").await.unwrap();
    server.kill().unwrap();

    let data = server.data_dir().join("db");
    fs::remove_dir_all(&data).unwrap();
    fs::rename(before.path().join("data/db"), data).unwrap();
    corrupt_entry(&server);

    server.restart().await.unwrap();
    until_logged(&server, "region is corrupt").await;

    // A new cluster has this key in its last region.
    let mut router = Router::new(&server.pd_endpoints()[0], APIVersion::V1);
    router.put(b"zebra", b"value").await;
}

#[tokio::test]
async fn panic_on_the_raft_thread_aborts_the_process() {
    let (pd, mut servers) = one_region().await;
    servers[2].kill().unwrap();
    let before = servers[2].copy_home().unwrap();
    servers[2].restart().await.unwrap();
    let mut router = Router::new(&pd.address().to_string(), APIVersion::V1);
    router.put(b"last", VALUE).await;
    let is_everywhere = || servers.iter().all(|it| !copies(it).is_empty());
    eventually("the entry on all stores", is_everywhere).await;

    // The follower dies first. In an election it would store the commit index with its vote.
    for server in servers.iter_mut().rev() {
        server.kill().unwrap();
    }

    // As after a power loss, the follower has the entry and does not know that it is committed.
    let data = servers[2].data_dir().join("db");
    fs::remove_dir_all(&data).unwrap();
    fs::rename(before.path().join("data/db"), data).unwrap();
    servers[2].restart().await.unwrap();
    corrupt_entry(&servers[2]);
    servers[0].restart().await.unwrap();

    let status = servers[2].wait(time_limit(TIMEOUT)).await.unwrap();
    assert_eq!(status.signal(), Some(SIGABRT), "{status}");
    let is_panic = |line: &str| line.contains("thread panicked") && line.contains("=raftstore");
    assert!(servers[2].log().lines().any(is_panic));
}

#[tokio::test]
async fn leader_that_cannot_read_an_entry_for_a_follower_is_quarantined() {
    let (pd, mut servers) = one_region().await;
    let endpoint = pd.address().to_string();
    let mut follower = servers.pop().unwrap();
    follower.kill().unwrap();
    let mut router = Router::new(&endpoint, APIVersion::V1);
    router.put(b"missed", VALUE).await;
    // After a restart the entry is only on disk, and in no cache or send queue.
    for server in &mut servers {
        server.kill().unwrap();
        server.restart().await.unwrap();
    }
    // This write needs both stores, so both have recovered before their logs are corrupted.
    router.put(b"later", b"value").await;
    // Either store may be the leader that has to send the entry.
    servers.iter().for_each(corrupt_entry);
    follower.restart().await.unwrap();

    let reports = |server: &TikvServer| server.log().contains("region is corrupt");
    eventually("a quarantine", || servers.iter().any(reports)).await;

    // Both keep running. Without `local`, a store whose only replica is corrupt is not ready.
    for server in &servers {
        let ready = get(server.status_address(), "/ready?local").await.unwrap();
        assert_eq!(ready.status, 200);
    }
}
