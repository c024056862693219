//! Requests that contradict themselves or refer to something that does not exist.

use kvproto::kvrpcpb::*;
use test_tools::requests::{
    check_secondary_locks, check_txn_status, commit, get, heartbeat, mutation, pair,
    pessimistic_rollback, put, raw_get, rollback, scan, scan_lock,
};

use super::{Bad, KEY, TOO_LARGE, bad, locking, stays_up};
use crate::fixture::Fixture;

#[test]
fn invalid_flushes_are_rejected() {
    let fixture = Fixture::new();
    let bad = |expected| Bad {
        fixture: &fixture,
        expected,
    };
    bad!(bad("generation: 0"), kv_flush, FlushRequest, |req| {
        req.mut_mutations().push(put(KEY, ""));
        req.set_primary_key(KEY.to_vec());
        req.set_start_ts(9);
    });
    bad!(bad("SharedLock"), kv_flush, FlushRequest, |req| {
        req.mut_mutations().push(mutation(Op::SharedLock, KEY));
        req.set_primary_key(KEY.to_vec());
        req.set_start_ts(9);
        req.set_generation(1);
    });
    bad!(bad("raft_entry_too_large"), kv_flush, FlushRequest, |req| {
        for key in [b"a", b"b"] {
            let half = vec![0; TOO_LARGE / 2];
            req.mut_mutations().push(put(key, half));
        }
        req.set_primary_key(KEY.to_vec());
        req.set_start_ts(9);
        req.set_generation(1);
    });
    stays_up(&fixture);
}

#[test]
fn broadcast_txn_status_never_fails() {
    let fixture = Fixture::new();
    let bad = Bad {
        fixture: &fixture,
        expected: "",
    };
    bad!(
        bad,
        broadcast_txn_status,
        BroadcastTxnStatusRequest,
        |req| {
            for number in 0..100_000 {
                let mut status = TxnStatus::default();
                status.set_start_ts([0, u64::MAX, number][number as usize % 3]);
                status.set_min_commit_ts(number / 2);
                status.set_commit_ts(u64::MAX - number);
                status.set_rolled_back(number % 2 == 0);
                status.set_is_completed(number % 5 == 0);
                req.mut_txn_status().push(status);
            }
        }
    );
    stays_up(&fixture);
}

#[test]
fn invalid_timestamps_are_rejected() {
    let fixture = Fixture::new();
    let bad = Bad {
        fixture: &fixture,
        expected: "invalid timestamp",
    };
    for ts in [0, u64::MAX] {
        for (version, start_ts) in [(ts, 9), (8, ts)] {
            bad!(
                bad,
                kv_prepare_flashback_to_version,
                PrepareFlashbackToVersionRequest,
                |req| {
                    req.set_version(version);
                    req.set_start_ts(start_ts);
                }
            );
            bad!(
                bad,
                kv_flashback_to_version,
                FlashbackToVersionRequest,
                |req| {
                    req.set_version(version);
                    req.set_start_ts(start_ts);
                    req.set_commit_ts(10);
                }
            );
        }
        bad!(bad, kv_prewrite, PrewriteRequest, |req| {
            req.mut_mutations().push(put(KEY, ""));
            req.set_primary_lock(KEY.to_vec());
            req.set_start_version(ts);
        });
        bad!(bad, kv_flush, FlushRequest, |req| {
            req.mut_mutations().push(put(KEY, ""));
            req.set_primary_key(KEY.to_vec());
            req.set_start_ts(ts);
            req.set_generation(1);
        });
        bad!(bad, kv_commit, commit([KEY], ts, 10));
        for (start_ts, for_update_ts) in [(ts, 9), (9, ts)] {
            bad!(bad, kv_pessimistic_lock, PessimisticLockRequest, |req| {
                req.mut_mutations().push(locking(KEY));
                req.set_primary_lock(KEY.to_vec());
                req.set_start_version(start_ts);
                req.set_for_update_ts(for_update_ts);
            });
        }
        bad!(
            bad,
            kv_pessimistic_rollback,
            pessimistic_rollback([KEY], ts, 0)
        );
        bad!(bad, kv_cleanup, CleanupRequest, |req| {
            req.set_key(KEY.to_vec());
            req.set_start_version(ts);
        });
        bad!(bad, kv_batch_rollback, rollback([KEY], ts));
        bad!(bad, kv_check_txn_status, check_txn_status(KEY, ts, 0));
        bad!(
            bad,
            kv_check_secondary_locks,
            check_secondary_locks([KEY], ts)
        );
        bad!(bad, kv_txn_heart_beat, heartbeat(KEY, ts, 0));
        bad!(bad, kv_resolve_lock, ResolveLockRequest, |req| {
            req.mut_keys().push(KEY.to_vec());
            req.set_start_version(ts);
        });
        bad!(bad, kv_resolve_lock, ResolveLockRequest, |req| {
            let mut info = TxnInfo::default();
            info.set_txn(ts);
            req.mut_txn_infos().push(info);
        });
    }
    bad!(bad, kv_commit, commit([KEY], 9, u64::MAX));
    stays_up(&fixture);
}

#[test]
fn before_the_first_timestamp_there_is_nothing() {
    let fixture = Fixture::new();
    fixture.put(KEY, b"v", 10, 20);
    fixture.prewrite(b"locked", b"v", 30);
    let context = fixture.context();
    let client = &fixture.client;

    let found = fixture.call(get(KEY, 0));
    assert!(found.get_not_found() && !found.has_error(), "{found:?}");

    let mut batch_get = BatchGetRequest::default();
    batch_get.set_context(context.clone());
    batch_get.set_keys(vec![KEY.to_vec(), b"locked".to_vec()].into());
    let found = client.kv_batch_get(&batch_get).unwrap();
    assert!(
        found.get_pairs().is_empty() && !found.has_error(),
        "{found:?}"
    );

    let found = fixture.call(scan("", 10, 0));
    assert!(
        found.get_pairs().is_empty() && !found.has_error(),
        "{found:?}"
    );

    let found = fixture.call(scan_lock(0));
    assert!(
        found.get_locks().is_empty() && !found.has_error(),
        "{found:?}"
    );

    for invalid_ts in [0, u64::MAX] {
        let mut buffer = BufferBatchGetRequest::default();
        buffer.set_context(context.clone());
        buffer.mut_keys().push(b"locked".to_vec());
        buffer.set_version(invalid_ts);
        let found = client.kv_buffer_batch_get(&buffer).unwrap();
        assert!(
            found.get_pairs().is_empty() && !found.has_error(),
            "{found:?}"
        );

        let mut mvcc = MvccGetByStartTsRequest::default();
        mvcc.set_context(context.clone());
        mvcc.set_start_ts(invalid_ts);
        let found = client.mvcc_get_by_start_ts(&mvcc).unwrap();
        assert!(
            found.get_error().is_empty() && found.get_key().is_empty(),
            "{found:?}"
        );
        assert_eq!(found.get_info(), &MvccInfo::default());
    }
    stays_up(&fixture);
}

#[test]
fn lock_requests_that_contradict_themselves() {
    let fixture = Fixture::new();
    let request = |mutations: Vec<Mutation>| {
        let mut req = PessimisticLockRequest::default();
        req.set_context(fixture.context());
        req.set_mutations(mutations.into());
        req.set_primary_lock(KEY.to_vec());
        req.set_start_version(9);
        req.set_for_update_ts(9);
        req
    };
    let shared = |key: &[u8]| mutation(Op::SharedPessimisticLock, key);
    let force = |mut req: PessimisticLockRequest| {
        req.set_wake_up_mode(PessimisticLockWakeUpMode::WakeUpModeForceLock);
        req
    };
    let mut blind = request(vec![locking(KEY)]);
    blind.set_lock_only_if_exists(true);
    for (expected, request) in [
        ("mutation type Put", request(vec![put(KEY, "")])),
        (
            "shared and exclusive",
            request(vec![shared(KEY), locking(b"l")]),
        ),
        (
            "more than one key",
            force(request(vec![locking(KEY), locking(b"l")])),
        ),
        ("with a shared lock", force(request(vec![shared(KEY)]))),
        ("LockIfExistsFailed", blind),
    ] {
        let bad = Bad {
            fixture: &fixture,
            expected,
        };
        let reply = fixture.client.kv_pessimistic_lock(&request);
        bad.check("kv_pessimistic_lock", reply);
        bad.check_batched("kv_pessimistic_lock", &request);
    }
    stays_up(&fixture);
}

#[test]
fn unknown_column_families_are_rejected() {
    let fixture = Fixture::new();
    for cf in ["nowhere", "raft", "Default"] {
        let expected = format!("invalid cf name: {cf}");
        let bad = Bad {
            fixture: &fixture,
            expected: &expected,
        };
        let cf = || cf.to_owned();
        bad!(bad, raw_get, RawGetRequest, |req| {
            req.set_key(KEY.to_vec());
            req.set_cf(cf());
        });
        bad!(bad, raw_batch_get, RawBatchGetRequest, |req| {
            req.mut_keys().push(KEY.to_vec());
            req.set_cf(cf());
        });
        bad!(bad, raw_put, RawPutRequest, |req| {
            req.set_key(KEY.to_vec());
            req.set_cf(cf());
        });
        bad!(bad, raw_batch_put, RawBatchPutRequest, |req| {
            req.mut_pairs().push(pair(KEY, ""));
            req.set_cf(cf());
        });
        bad!(bad, raw_delete, RawDeleteRequest, |req| {
            req.set_key(KEY.to_vec());
            req.set_cf(cf());
        });
        bad!(bad, raw_batch_delete, RawBatchDeleteRequest, |req| {
            req.mut_keys().push(KEY.to_vec());
            req.set_cf(cf());
        });
        bad!(bad, raw_scan, RawScanRequest, |req| {
            req.set_limit(1);
            req.set_cf(cf());
        });
        bad!(bad, raw_batch_scan, RawBatchScanRequest, |req| {
            req.mut_ranges().push(KeyRange::default());
            req.set_each_limit(1);
            req.set_cf(cf());
        });
        bad!(bad, raw_delete_range, RawDeleteRangeRequest, |req| {
            req.set_end_key(KEY.to_vec());
            req.set_cf(cf());
        });
        bad!(bad, raw_compare_and_swap, RawCASRequest, |req| {
            req.set_key(KEY.to_vec());
            req.set_cf(cf());
        });
        bad!(bad, raw_get_key_ttl, RawGetKeyTTLRequest, |req| {
            req.set_key(KEY.to_vec());
            req.set_cf(cf());
        });
    }
    stays_up(&fixture);
}

#[test]
fn a_version_that_the_store_does_not_serve() {
    let fixture = Fixture::new();
    let mut context = fixture.context();
    context.set_api_version(APIVersion::V2);
    let mut request = get(KEY, 9);
    request.set_context(context.clone());
    let response = fixture.client.kv_get(&request).unwrap();
    let text = response.get_error().get_abort();
    assert!(
        text.starts_with("Api version in request does not match with TiKV storage"),
        "{text}"
    );
    let mut request = raw_get(KEY);
    request.set_context(context);
    let response = fixture.client.raw_get(&request).unwrap();
    assert!(
        response.get_error().starts_with("Api version in request"),
        "{response:?}"
    );
    stays_up(&fixture);
}
