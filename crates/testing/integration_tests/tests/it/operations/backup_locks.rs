//! A backup of keys that a crashed client has left locked.

use kvproto::kvrpcpb::{CommitRequest, PrewriteRequest};
use kvproto::tikvpb::TikvClient;
use test_case::test_case;
use test_tools::requests::{self, put};

use super::backup::{Pairs, cluster, directory, pairs, read};
use super::backup_chains::route;
use super::site::Site;
use crate::change_feed::protocol::assert_done;
use crate::wire::channel;

/// How far a client has got before it crashed.
#[derive(Clone, Copy, PartialEq)]
enum Crash {
    AfterPrewrite,
    AfterCommitOfPrimary,
}

fn write_and_crash(site: &Site, pairs: &Pairs, crash: Crash) {
    let primary = pairs.keys().next().unwrap();
    let (address, context) = route(site, primary);
    let store = TikvClient::new(channel(&address));

    let start_ts = site.timestamp();
    let puts = pairs.iter().map(|(key, value)| put(key, value));
    let mut prewrite = requests::prewrite(puts, start_ts);
    prewrite.set_context(context.clone());
    prewrite.set_lock_ttl(1);

    assert_done::<PrewriteRequest>(store.kv_prewrite(&prewrite).unwrap());

    if crash == Crash::AfterPrewrite {
        return;
    }

    let mut commit = requests::commit([primary], start_ts, site.timestamp());
    commit.set_context(context);

    assert_done::<CommitRequest>(store.kv_commit(&commit).unwrap());
}

/// Returns how many requests of an RPC the first server has served.
fn request_count(site: &Site, rpc: &str) -> u64 {
    let metrics = site.metrics(0);
    let label = format!("type=\"{rpc}\"");

    metrics
        .lines()
        .filter(|line| line.starts_with("tikv_grpc_msg_duration_seconds_count"))
        .filter(|line| line.contains(&label))
        .map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap())
        .sum()
}

#[test_case(Crash::AfterPrewrite)]
#[test_case(Crash::AfterCommitOfPrimary)]
fn backup_resolves_many_locks_in_few_requests(crash: Crash) {
    let (_dir, dir) = directory();
    let source = cluster(1, "");

    // More than one page of locks.
    let locked = pairs(1500, 1);
    write_and_crash(&source, &locked, crash);
    source.run(&format!("backup {dir}/full --allow-empty"));

    for rpc in ["kv_check_txn_status", "kv_resolve_lock"] {
        let count = request_count(&source, rpc);
        assert!((1..=10).contains(&count), "{count} requests of {rpc}");
    }

    let target = cluster(1, "");
    target.run(&format!("restore {dir}/full"));

    let expected = match crash {
        Crash::AfterPrewrite => Pairs::new(),
        Crash::AfterCommitOfPrimary => locked,
    };
    assert_eq!(read(&target), expected);
}
