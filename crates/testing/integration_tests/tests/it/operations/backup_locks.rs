//! A backup of keys that a crashed client has left locked.

use kvproto::kvrpcpb::{CommitRequest, PrewriteRequest};
use kvproto::tikvpb::TikvClient;
use test_case::test_case;

use super::backup::{Pairs, cluster, directory, pairs, read};
use super::backup_chains::route;
use super::site::Site;
use crate::wire::{channel, put};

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

    let mut prewrite = PrewriteRequest::default();
    prewrite.set_context(context.clone());
    prewrite.set_start_version(site.timestamp());
    prewrite.set_primary_lock(primary.clone().into_bytes());
    prewrite.set_lock_ttl(1);
    for (key, value) in pairs {
        let mutation = put(key.as_bytes(), value.as_bytes());
        prewrite.mut_mutations().push(mutation);
    }

    let response = store.kv_prewrite(&prewrite).unwrap();
    assert!(
        response.get_errors().is_empty() && !response.has_region_error(),
        "{response:?}"
    );

    if crash == Crash::AfterPrewrite {
        return;
    }

    let mut commit = CommitRequest::default();
    commit.set_context(context);
    commit.set_start_version(prewrite.get_start_version());
    commit.set_commit_version(site.timestamp());
    commit.mut_keys().push(primary.clone().into_bytes());

    let response = store.kv_commit(&commit).unwrap();
    assert!(
        !response.has_error() && !response.has_region_error(),
        "{response:?}"
    );
}

/// Returns how many requests of an RPC the first server has served.
fn request_count(site: &Site, rpc: &str) -> u64 {
    let (_, metrics) = site.http(&site.machines[0].status, "GET /metrics", "");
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
