//! The work of reads and watches, counted in visited keys, and the memory of tiny keys.

use kvproto_messages::etcdserverpb::{
    Compare, Compare_CompareResult, Compare_CompareTarget, RequestOp, TxnRequest,
};
use runtime::Stepper;

use crate::range::ScannedKeys;
use crate::{EtcdError, EtcdLimits, EtcdState, KeyRange, WatchFilter, requests};

const KEYS: usize = 3000;

fn key(number: usize) -> String {
    format!("k/{number:05}")
}

fn put(state: &mut EtcdState, key: String) {
    let (changes, _) = state.plan_put(&requests::put(key, "v")).unwrap();

    for change in changes {
        state.apply(change);
    }
}

fn filled() -> EtcdState {
    let mut state = EtcdState::default();

    for number in 0..KEYS {
        put(&mut state, key(number));
    }
    state
}

/// Returns a transaction that makes `compare` 128 times, over all keys.
fn comparing_all_keys(mut compare: Compare) -> TxnRequest {
    compare.set_key(b"k/".to_vec());
    compare.set_range_end(b"k0".to_vec());

    let mut txn = TxnRequest::default();
    txn.set_compare(vec![compare; 128].into());
    txn
}

#[test]
fn page_visits_its_own_keys_and_still_counts_the_range() {
    let mut state = filled();
    let snapshot = state.revision();
    put(&mut state, key(KEYS));

    for (revision, count) in [(0, KEYS + 1), (snapshot, KEYS)] {
        let mut request = requests::range("k/", "k0");
        request.set_limit(10);
        request.set_revision(revision);

        let scanned = ScannedKeys::default();
        let page = state.read_range(&request, usize::MAX, &scanned).unwrap();

        assert_eq!(page.get_kvs().len(), 10);
        assert!(page.get_more());
        assert_eq!(page.get_count(), i64::try_from(count).unwrap());
        assert!(scanned.total() < 20, "{} keys", scanned.total());
    }
}

#[test]
fn counts_and_revision_comparisons_of_a_large_range_fit_a_transaction() {
    let state = filled();

    let mut unchanged = Compare::default();
    unchanged.set_target(Compare_CompareTarget::MOD);
    unchanged.set_result(Compare_CompareResult::LESS);
    unchanged.set_mod_revision(state.revision() + 1);

    let mut count = requests::range("k/", "k0");
    count.set_count_only(true);
    let mut count_op = RequestOp::default();
    count_op.set_request_range(count);

    let mut txn = comparing_all_keys(unchanged);
    txn.set_success(vec![count_op; 128].into());

    let (_, response) = state.plan_txn(&txn).unwrap();
    assert!(response.get_succeeded());

    let last_count = response.get_responses()[127].get_response_range();
    assert_eq!(last_count.get_count(), i64::try_from(KEYS).unwrap());
}

#[test]
fn transaction_that_scans_a_large_range_again_and_again_is_rejected() {
    let mut same_value = Compare::default();
    same_value.set_target(Compare_CompareTarget::VALUE);
    same_value.set_result(Compare_CompareResult::EQUAL);
    same_value.set_value(b"v".to_vec());

    let planned = filled().plan_txn(&comparing_all_keys(same_value));

    assert!(matches!(planned, Err(EtcdError::TooManyKeysScanned { .. })));
}

#[test]
fn watcher_gets_the_events_of_a_revision_in_the_order_of_its_operations() {
    let mut state = EtcdState::default();
    let puts = ["c", "x", "a", "b", "0"].map(|key| requests::put_op(requests::put(key, "v")));

    let (changes, _) = state.plan_txn(&requests::txn(puts.to_vec())).unwrap();
    for change in changes {
        state.apply(change);
    }

    let filter = WatchFilter {
        keys: KeyRange::new(b"a", b"d"),
        puts: true,
        deletes: true,
        previous: false,
    };
    let events = state.events(&filter, 1, usize::MAX).unwrap().events;

    let keys: Vec<&[u8]> = events
        .iter()
        .map(|event| event.get_kv().get_key())
        .collect();
    assert_eq!(keys, [b"c", b"a", b"b"]);
}

#[test]
fn tiny_keys_count_with_their_overhead_towards_the_limits_of_memory() {
    let mut state = filled();
    let new_key = requests::put(key(KEYS), "v");

    // The keys and values alone fit into this twice.
    let memory_max = 2 * state.live_bytes();
    state.set_limits(EtcdLimits {
        live_memory_max: memory_max,
        history_memory_max: memory_max,
        ..EtcdLimits::default()
    });

    assert_eq!(state.plan_put(&new_key).unwrap_err(), EtcdError::NoSpace);
    assert_eq!(state.compaction_due(), None);

    // A full store still lets a client overwrite its keys.
    for number in 0..KEYS {
        put(&mut state, key(number));
    }
    assert!(state.compaction_due().is_some());
}

#[test]
fn leases_count_towards_the_limit_of_memory() {
    let now = Stepper::new(1).clock().now();
    let mut state = EtcdState::new(EtcdLimits {
        live_memory_max: 10_000,
        ..EtcdLimits::default()
    });

    let request = requests::put("k", "v");
    assert!(state.plan_put(&request).is_ok());

    for id in 1..=100 {
        let (changes, _) = state.plan_lease_grant(id, 60, now).unwrap();
        for change in changes {
            state.apply(change);
        }
    }
    assert_eq!(state.plan_put(&request).unwrap_err(), EtcdError::NoSpace);
}
