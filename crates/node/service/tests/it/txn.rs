//! The transactional RPCs: reads, both commit phases, and the resolution of abandoned locks.

use kvproto::kvrpcpb::*;
use test_tools::requests::{self, prewrite, put};

use crate::fixture::Fixture;

fn get(fixture: &Fixture, key: &[u8], version: u64) -> GetResponse {
    let mut request = requests::get(key, version);
    request.set_need_commit_ts(true);
    let response = fixture.call(request);
    assert!(!response.has_region_error(), "{response:?}");
    response
}

#[test]
fn a_commit_is_seen_from_its_timestamp_on() {
    let fixture = Fixture::new();
    fixture.put(b"k", b"v", 10, 20);
    let response = get(&fixture, b"k", 20);
    assert_eq!(
        (response.get_value(), response.get_commit_ts()),
        (&b"v"[..], 20)
    );
    assert!(get(&fixture, b"k", 19).get_not_found());
    assert_eq!(get(&fixture, b"k", u64::MAX).get_value(), b"v");

    let details = response.get_exec_details_v2();
    assert_eq!(details.get_scan_detail_v2().get_processed_versions(), 1);
    assert!(details.get_scan_detail_v2().get_total_versions() >= 1);
    assert!(details.get_time_detail_v2().get_total_rpc_wall_time_ns() > 0);
    assert!(details.get_time_detail().get_total_rpc_wall_time_ns() > 0);
}

#[test]
fn a_lock_stops_reads_at_and_above_it() {
    let fixture = Fixture::new();
    fixture.put(b"k", b"old", 5, 6);
    fixture.prewrite(b"k", b"new", 10);
    assert_eq!(get(&fixture, b"k", 9).get_value(), b"old");
    let response = get(&fixture, b"k", 10);
    let locked = response.get_error().get_locked();
    assert_eq!(
        (locked.get_key(), locked.get_lock_version()),
        (&b"k"[..], 10)
    );
    assert_eq!(locked.get_lock_ttl(), 3000);

    let mut request = BatchGetRequest::default();
    request.set_context(fixture.context());
    request.set_keys(vec![b"k".to_vec(), b"x".to_vec()].into());
    request.set_version(10);
    let response = fixture.client.kv_batch_get(&request).unwrap();
    assert_eq!(response.get_pairs().len(), 1, "{response:?}");
    let pair = &response.get_pairs()[0];
    assert!(pair.get_key().is_empty() && pair.get_error().get_locked().get_key() == b"k");

    request.mut_context().set_resolved_locks(vec![10]);
    let response = fixture.client.kv_batch_get(&request).unwrap();
    assert_eq!(response.get_pairs()[0].get_value(), b"old");
    request.mut_context().clear_resolved_locks();
    request.mut_context().set_committed_locks(vec![10]);
    let response = fixture.client.kv_batch_get(&request).unwrap();
    assert_eq!(response.get_pairs()[0].get_value(), b"new");
}

#[test]
fn scans_in_both_directions() {
    let fixture = Fixture::new();
    for key in ["a", "b", "c", "d"] {
        fixture.put(key.as_bytes(), key.as_bytes(), 10, 20);
    }
    let scan = |change: fn(&mut ScanRequest)| {
        let mut request = requests::scan("", 10, 30);
        change(&mut request);
        let response = fixture.call(request);
        assert!(
            !response.has_error() && !response.has_region_error(),
            "{response:?}"
        );
        let show = |pair: &KvPair| {
            let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
            format!("{}={}", text(pair.get_key()), text(pair.get_value()))
        };
        response
            .get_pairs()
            .iter()
            .map(show)
            .collect::<Vec<_>>()
            .join(" ")
    };
    assert_eq!(scan(|_| {}), "a=a b=b c=c d=d");
    assert_eq!(scan(|request| request.set_limit(2)), "a=a b=b");
    assert_eq!(scan(|request| request.set_version(19)), "");
    assert_eq!(
        scan(|request| {
            request.set_reverse(true);
            request.set_start_key(b"d".to_vec());
            request.set_end_key(b"b".to_vec());
            request.set_key_only(true);
        }),
        "c= b="
    );
    assert_eq!(scan(|request| request.set_sample_step(2)), "a=a c=c");
}

#[test]
fn conflicts_and_retries() {
    let fixture = Fixture::new();
    fixture.put(b"k", b"v", 10, 20);
    let response = fixture.call(prewrite([put("k", "w")], 15));
    let error = &response.get_errors()[0];
    let conflict = error.get_conflict();
    assert_eq!(conflict.get_start_ts(), 15);
    assert_eq!(
        (
            conflict.get_conflict_ts(),
            conflict.get_conflict_commit_ts()
        ),
        (10, 20)
    );
    assert_eq!(conflict.get_reason(), WriteConflict_Reason::Optimistic);
    assert!(error.get_retryable().contains("WriteConflict"), "{error:?}");

    // A repeated commit returns the same response.
    let repeated = fixture.call(requests::commit(["k"], 10, 20));
    assert_eq!(repeated.get_commit_version(), 20);
    let response = fixture.call(requests::commit(["k"], 11, 20));
    assert_eq!(
        response.get_error().get_txn_lock_not_found().get_key(),
        b"k"
    );
    assert!(
        response
            .get_error()
            .get_retryable()
            .contains("TxnLockNotFound"),
        "{response:?}"
    );
}

#[test]
fn rollback_cleanup_and_heart_beat() {
    let fixture = Fixture::new();
    fixture.prewrite(b"a", b"1", 10);
    let response = fixture.call(requests::heartbeat("a", 10, 9000));
    assert_eq!(response.get_lock_ttl(), 9000);

    let response = fixture.call(requests::rollback(["a"], 10));
    assert!(
        !response.has_error() && !response.has_region_error(),
        "{response:?}"
    );
    let response = fixture.call(prewrite([put("a", "1")], 10));
    let reason = response.get_errors()[0].get_conflict().get_reason();
    assert_eq!(reason, WriteConflict_Reason::SelfRolledBack);

    fixture.prewrite(b"b", b"1", 30);
    let mut request = CleanupRequest::default();
    request.set_context(fixture.context());
    request.set_key(b"b".to_vec());
    request.set_start_version(30);
    let response = fixture.client.kv_cleanup(&request).unwrap();
    assert!(
        !response.has_error() && response.get_commit_version() == 0,
        "{response:?}"
    );
    fixture.put(b"b", b"2", 40, 50);
    request.set_start_version(40);
    assert_eq!(
        fixture
            .client
            .kv_cleanup(&request)
            .unwrap()
            .get_commit_version(),
        50
    );
}

/// Returns a TSO timestamp that is `millis` after the oracle's start.
fn ts(millis: u64) -> u64 {
    millis << 18
}

#[test]
fn status_of_a_transaction() {
    let fixture = Fixture::new();
    let start = ts(1000);
    let status = |lock_ts, caller, current, rollback| {
        let mut request = requests::check_txn_status("p", lock_ts, current);
        request.set_caller_start_ts(caller);
        request.set_rollback_if_not_exist(rollback);
        let response = fixture.call(request);
        assert!(!response.has_region_error(), "{response:?}");
        response
    };
    let none = status(start, start, start, false);
    assert_eq!(none.get_error().get_txn_not_found().get_start_ts(), start);

    fixture.prewrite(b"p", b"v", start);
    let alive = status(start, 0, ts(1001), false);
    assert_eq!(
        (alive.get_lock_ttl(), alive.get_commit_version()),
        (3000, 0)
    );
    assert_eq!(alive.get_lock_info().get_primary_lock(), b"p");
    assert_eq!(alive.get_lock_info().get_key(), b"p");

    let expired = status(start, 0, ts(4001), false);
    assert_eq!(expired.get_action(), Action::TTLExpireRollback);
    assert_eq!(
        (expired.get_lock_ttl(), expired.has_lock_info()),
        (0, false)
    );
    let rolled_back = status(start, 0, ts(4001), false);
    assert_eq!(rolled_back.get_action(), Action::NoAction);

    let absent = status(ts(5000), 0, ts(5000), true);
    assert_eq!(absent.get_action(), Action::LockNotExistRollback);

    fixture.put(b"p", b"v", ts(6000), ts(6001));
    let committed = status(ts(6000), 0, ts(9000), false);
    assert_eq!(committed.get_commit_version(), ts(6001));
    assert_eq!(committed.get_lock_ttl(), 0);
}

#[test]
fn status_check_on_a_secondary_names_the_primary() {
    let fixture = Fixture::new();
    let mut request = prewrite([put("s", "v")], ts(1000));
    request.set_primary_lock(b"p".to_vec());
    let prewritten = fixture.call(request);
    assert!(prewritten.get_errors().is_empty(), "{prewritten:?}");

    let response = fixture.call(requests::check_txn_status("s", ts(1000), ts(1001)));
    assert_eq!(response.get_lock_info().get_key(), b"p", "{response:?}");
    assert_eq!(response.get_lock_info().get_primary_lock(), b"p");
}

#[test]
fn locks_are_found_and_resolved() {
    let fixture = Fixture::new();
    for (key, start_ts) in [("a", 10), ("b", 11), ("c", 12)] {
        fixture.prewrite(key.as_bytes(), b"v", start_ts);
    }
    let locks = || {
        let response = fixture.call(requests::scan_lock(11));
        assert!(
            !response.has_error() && !response.has_region_error(),
            "{response:?}"
        );
        response
            .get_locks()
            .iter()
            .map(|lock| lock.get_lock_version())
            .collect::<Vec<_>>()
    };
    assert_eq!(locks(), [10, 11]);

    let mut lite = requests::resolve_lock(10, 20);
    lite.mut_keys().push(b"a".to_vec());
    let response = fixture.call(lite);
    assert!(
        !response.has_error() && !response.has_region_error(),
        "{response:?}"
    );
    assert_eq!(locks(), [11]);
    assert_eq!(get(&fixture, b"a", 20).get_value(), b"v");

    let mut batch = ResolveLockRequest::default();
    let mut info = TxnInfo::default();
    info.set_txn(11);
    batch.mut_txn_infos().push(info);
    let response = fixture.call(batch);
    assert!(
        !response.has_error() && !response.has_region_error(),
        "{response:?}"
    );
    assert_eq!(locks(), Vec::<u64>::new());
    assert!(get(&fixture, b"b", 20).get_not_found());

    let response = fixture.call(requests::resolve_lock(12, 21));
    assert!(
        !response.has_error() && !response.has_region_error(),
        "{response:?}"
    );
    assert_eq!(get(&fixture, b"c", 21).get_value(), b"v");
}

#[test]
fn mvcc_history_is_read_and_deleted() {
    let fixture = Fixture::new();
    fixture.put(b"k", b"v", 10, 20);
    fixture.prewrite(b"k", b"w", 30);

    let mut request = MvccGetByKeyRequest::default();
    request.set_context(fixture.context());
    request.set_key(b"k".to_vec());
    let response = fixture.client.mvcc_get_by_key(&request).unwrap();
    assert_eq!(response.get_info().get_lock().get_start_ts(), 30);
    assert_eq!(response.get_info().get_writes()[0].get_commit_ts(), 20);

    let mut request = MvccGetByStartTsRequest::default();
    request.set_context(fixture.context());
    request.set_start_ts(10);
    let response = fixture.client.mvcc_get_by_start_ts(&request).unwrap();
    assert_eq!(response.get_key(), b"k");
    assert_eq!(response.get_info().get_writes()[0].get_start_ts(), 10);
    request.set_start_ts(99);
    let response = fixture.client.mvcc_get_by_start_ts(&request).unwrap();
    assert!(
        response.get_key().is_empty() && !response.has_info(),
        "{response:?}"
    );

    let mut request = DeleteRangeRequest::default();
    request.set_context(fixture.context());
    request.set_start_key(b"a".to_vec());
    request.set_end_key(b"z".to_vec());
    let response = fixture.client.kv_delete_range(&request).unwrap();
    assert_eq!(response, DeleteRangeResponse::default());
    assert!(get(&fixture, b"k", 40).get_not_found());
}

#[test]
fn the_server_chooses_the_timestamp_of_async_and_one_phase_commits() {
    let fixture = Fixture::new();
    get(&fixture, b"p", 50);
    let mut request = prewrite([put("p", "v")], 10);
    request.set_use_async_commit(true);
    request.set_secondaries(vec![b"s".to_vec()].into());
    let response = fixture.call(request);
    assert!(response.get_errors().is_empty(), "{response:?}");
    assert_eq!(response.get_min_commit_ts(), 51);
    assert_eq!(response.get_one_pc_commit_ts(), 0);

    let check = |key, start_ts| fixture.call(requests::check_secondary_locks([key], start_ts));
    let response = check("p", 10);
    assert_eq!(response.get_locks().len(), 1);
    let lock = &response.get_locks()[0];
    assert!(lock.get_use_async_commit());
    assert_eq!(lock.get_min_commit_ts(), 51);
    assert_eq!(lock.get_secondaries(), [b"s".to_vec()]);
    assert!(response.has_exec_details_v2());

    let response = check("s", 10);
    assert!(!response.has_error() && !response.has_region_error());
    assert!(response.get_locks().is_empty());
    assert_eq!(response.get_commit_ts(), 0);

    let mut request = prewrite([put("k", "v")], 60);
    request.set_try_one_pc(true);
    let response = fixture.call(request);
    assert_eq!(response.get_one_pc_commit_ts(), 61);
    assert_eq!(response.get_min_commit_ts(), 0);
    assert_eq!(get(&fixture, b"k", 61).get_commit_ts(), 61);
    assert_eq!(check("k", 60).get_commit_ts(), 61);
}

#[test]
fn read_index_is_served_with_a_single_replica() {
    let fixture = Fixture::new();
    let mut request = ReadIndexRequest::default();
    request.set_context(fixture.context());
    request.set_start_ts(50);
    request.mut_ranges().push(requests::range("a", "m"));
    let ask = || fixture.client.read_index(&request).unwrap();
    assert_eq!(ask(), ReadIndexResponse::default());

    request.mut_context().set_region_id(99);
    assert!(
        fixture
            .client
            .read_index(&request)
            .unwrap()
            .has_region_error()
    );
}

#[test]
fn check_leader_confirms_no_region_without_replication() {
    let fixture = Fixture::new();
    let mut request = CheckLeaderRequest::default();
    request.set_ts(70);
    request.mut_regions().push(LeaderInfo::default());
    let response = fixture.client.check_leader(&request).unwrap();
    // Without replication there are no followers.
    assert_eq!((response.get_ts(), response.get_regions().len()), (70, 0));
}

#[test]
fn split_key_beyond_max_key_size_is_rejected_for_good() {
    let fixture = Fixture::new();

    for is_raw_kv in [false, true] {
        let mut request = SplitRegionRequest::default();
        request.set_context(fixture.context());
        request.mut_split_keys().push(vec![b'k'; (64 << 10) + 1]);
        request.set_is_raw_kv(is_raw_kv);

        let response = fixture.client.split_region(&request).unwrap();

        let error = response.get_region_error();
        assert!(error.has_raft_entry_too_large(), "{response:?}");
    }
}

#[test]
fn split_without_replication_returns_the_same_region() {
    let fixture = Fixture::new();
    for is_raw_kv in [false, true] {
        let mut request = SplitRegionRequest::default();
        request.set_context(fixture.context());
        request.set_split_keys(vec![b"k".to_vec(), b"l".to_vec()].into());
        request.set_is_raw_kv(is_raw_kv);
        let response = fixture.client.split_region(&request).unwrap();
        assert!(!response.has_region_error(), "{response:?}");
        let only = std::slice::from_ref(&fixture.region.region);
        assert_eq!(response.get_regions(), only);
    }
}
