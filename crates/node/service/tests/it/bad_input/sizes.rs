//! Keys and values that are too long, empty, or the wrong way round.

use kvproto::kvrpcpb::*;
use kvproto::tikvpb::{
    BatchCommandsRequest_Request_oneof_cmd as Cmd,
    BatchCommandsResponse_Response_oneof_cmd as Reply,
};
use test_tools::requests::{
    check_txn_status, commit, get, heartbeat, pair, pessimistic_rollback, prewrite, put, raw_get,
    raw_put, resolve_lock, rollback,
};

use super::{Bad, KEY, TOO_LARGE, bad, locking, stays_up};
use crate::fixture::Fixture;
use crate::stream::Stream;

const TOO_LONG: usize = 9 << 10;

fn bad_keys(bad: &Bad<'_>, key: &[u8]) {
    bad!(bad, kv_prewrite, PrewriteRequest, |req| {
        req.mut_mutations().push(put(key, ""));
        req.set_primary_lock(KEY.to_vec());
        req.set_start_version(9);
    });
    bad!(bad, kv_prewrite, PrewriteRequest, |req| {
        req.mut_mutations().push(put(KEY, ""));
        req.set_primary_lock(key.to_vec());
        req.set_start_version(9);
    });
    for (flushed, primary) in [(key, KEY), (KEY, key)] {
        bad!(bad, kv_flush, FlushRequest, |req| {
            req.mut_mutations().push(put(flushed, ""));
            req.set_primary_key(primary.to_vec());
            req.set_start_ts(9);
            req.set_generation(1);
        });
    }
    for (locked, primary) in [(key, KEY), (KEY, key)] {
        bad!(bad, kv_pessimistic_lock, PessimisticLockRequest, |req| {
            req.mut_mutations().push(locking(locked));
            req.set_primary_lock(primary.to_vec());
            req.set_start_version(9);
            req.set_for_update_ts(9);
        });
    }
    bad!(bad, raw_put, raw_put(key, ""));
    bad!(bad, raw_batch_put, RawBatchPutRequest, |req| {
        req.set_pairs(vec![pair(KEY, ""), pair(key, "")].into());
    });
    bad!(bad, raw_delete, RawDeleteRequest, |req| req
        .set_key(key.to_vec()));
    bad!(bad, raw_batch_delete, RawBatchDeleteRequest, |req| {
        req.set_keys(vec![KEY.to_vec(), key.to_vec()].into());
    });
    bad!(bad, raw_compare_and_swap, RawCASRequest, |req| req
        .set_key(key.to_vec()));
}

#[test]
fn the_empty_key_is_a_key() {
    let fixture = Fixture::new();
    let reply = fixture.call(raw_put("", "raw"));
    assert!(reply.get_error().is_empty(), "{reply:?}");
    assert_eq!(fixture.call(raw_get("")).get_value(), b"raw");

    let mut request = prewrite([put("", "v")], 9);
    request.set_lock_ttl(0);
    let reply = fixture.call(request);
    assert!(reply.get_errors().is_empty(), "{reply:?}");
    let reply = fixture.call(commit([""], 9, 10));
    assert!(!reply.has_error(), "{reply:?}");
    assert_eq!(fixture.call(get("", 11)).get_value(), b"v");
    stays_up(&fixture);
}

#[test]
fn requests_that_finish_transactions_accept_the_empty_key() {
    let fixture = Fixture::new();
    let bad = |expected| Bad {
        fixture: &fixture,
        expected,
    };
    let not_found = bad("txn_lock_not_found");
    bad!(not_found, kv_commit, commit([""], 9, 10));
    bad!(bad("txn_not_found"), kv_txn_heart_beat, heartbeat("", 9, 0));
    let unknown = bad("txn_not_found");
    bad!(unknown, kv_check_txn_status, check_txn_status("", 9, 0));
    let response = fixture.call(rollback([""], 9));
    assert!(!response.has_error() && !response.has_region_error());
    let mut resolve = resolve_lock(9, 0);
    resolve.mut_keys().push(Vec::new());
    let response = fixture.call(resolve);
    assert!(!response.has_error() && !response.has_region_error());
    stays_up(&fixture);
}

#[test]
fn over_long_keys() {
    let fixture = Fixture::new();
    let long = vec![b'k'; TOO_LONG];
    let too_large = Bad {
        fixture: &fixture,
        expected: "limit: 8192",
    };
    bad_keys(&too_large, &long);
    for (start, end) in [(&long[..], &b""[..]), (b"", &long)] {
        bad!(too_large, raw_delete_range, RawDeleteRangeRequest, |req| {
            req.set_start_key(start.to_vec());
            req.set_end_key(end.to_vec());
        });
    }
    stays_up(&fixture);
}

#[test]
fn keys_that_no_store_can_hold() {
    let fixture = Fixture::new();
    let bad = Bad {
        fixture: &fixture,
        expected: "KeyTooLarge { size: 1048576, limit: 65536 }",
    };
    let long = || vec![b'k'; 1 << 20];
    bad!(bad, kv_commit, commit([long()], 9, 10));
    bad!(bad, kv_cleanup, CleanupRequest, |req| req.set_key(long()));
    bad!(bad, kv_batch_rollback, rollback([long()], 0));
    bad!(
        bad,
        kv_pessimistic_rollback,
        pessimistic_rollback([long()], 0, 0)
    );
    bad!(bad, kv_check_txn_status, check_txn_status(long(), 0, 0));
    bad!(bad, kv_txn_heart_beat, heartbeat(long(), 0, 0));
    bad!(bad, kv_resolve_lock, ResolveLockRequest, |req| {
        req.mut_keys().push(long())
    });
    bad!(bad, kv_scan_lock, ScanLockRequest, |req| {
        req.set_start_key(long())
    });
    stays_up(&fixture);
}

#[test]
fn values_past_the_limit() {
    let fixture = Fixture::new();
    let bad = Bad {
        fixture: &fixture,
        expected: "raft_entry_too_large",
    };
    bad!(bad, raw_put, RawPutRequest, |req| {
        req.set_key(KEY.to_vec());
        req.set_value(vec![0; TOO_LARGE]);
    });
    bad!(bad, raw_batch_put, RawBatchPutRequest, |req| {
        req.set_pairs(
            vec![
                pair(b"a", vec![0; TOO_LARGE / 2]),
                pair(b"b", vec![0; TOO_LARGE / 2]),
            ]
            .into(),
        );
    });
    bad!(bad, raw_compare_and_swap, RawCASRequest, |req| {
        req.set_key(KEY.to_vec());
        req.set_value(vec![0; TOO_LARGE]);
        req.set_previous_not_exist(true);
    });
    bad!(bad, kv_prewrite, PrewriteRequest, |req| {
        req.mut_mutations().push(put(KEY, vec![0; TOO_LARGE]));
        req.set_primary_lock(KEY.to_vec());
        req.set_start_version(9);
    });
    stays_up(&fixture);

    // Regardless of its size, only this request is rejected and the rest of its batch is served.
    let put = |key: &[u8], len| {
        let mut request = raw_put(key, vec![0; len]);
        request.set_context(fixture.context());
        request
    };
    let long = put(b"long", 40 << 20);
    let response = fixture.client.raw_put(&long).unwrap();
    assert!(response.get_region_error().has_raft_entry_too_large());
    let mut stream = Stream::open(&fixture);
    let requests = [put(b"a", 1), long, put(b"b", 5 << 20)];
    stream.send((0..).zip(requests.map(|put| Some(Cmd::RawPut(put)))));
    for (id, replies) in stream.replies(3) {
        let Some(Reply::RawPut(reply)) = &replies[0] else {
            panic!("another type");
        };
        let error = reply.get_region_error();
        assert_eq!(error.has_raft_entry_too_large(), id == 1, "{id}: {error:?}");
        assert_eq!(reply.has_region_error(), id == 1, "{id}: {error:?}");
    }
    stays_up(&fixture);
}

#[test]
fn start_after_end() {
    let fixture = Fixture::new();
    let bad = Bad {
        fixture: &fixture,
        expected: "invalid range",
    };
    let (z, a) = (b"z".to_vec(), b"a".to_vec());
    bad!(bad, kv_scan_lock, ScanLockRequest, |req| {
        req.set_start_key(z.clone());
        req.set_end_key(a.clone());
        req.set_max_version(9);
    });
    bad!(bad, kv_delete_range, DeleteRangeRequest, |req| {
        req.set_start_key(z.clone());
        req.set_end_key(a.clone());
    });
    let flashbacks = [(&z, &a), (&z, &z)];
    for (start, end) in flashbacks {
        bad!(
            bad,
            kv_prepare_flashback_to_version,
            PrepareFlashbackToVersionRequest,
            |req| {
                req.set_start_key(start.clone());
                req.set_end_key(end.clone());
                req.set_version(8);
                req.set_start_ts(9);
            }
        );
        bad!(
            bad,
            kv_flashback_to_version,
            FlashbackToVersionRequest,
            |req| {
                req.set_start_key(start.clone());
                req.set_end_key(end.clone());
                req.set_version(8);
                req.set_start_ts(9);
                req.set_commit_ts(10);
            }
        );
    }
    bad!(bad, raw_delete_range, RawDeleteRangeRequest, |req| {
        req.set_start_key(z);
        req.set_end_key(a);
    });
    // An empty end key must not implicitly delete everything after the start.
    bad!(bad, kv_delete_range, DeleteRangeRequest, |req| req
        .set_start_key(b"a".to_vec()));
    stays_up(&fixture);
}
