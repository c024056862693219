//! The fields of a coprocessor response on which TiDB's cache relies.

use test_case::test_case;
use test_cluster::TikvServer;
use test_tools::requests;
use tipb::{DAGRequest, ExecType, ExprType, ScalarFuncSig};

use crate::wire::{Wire, coprocessor};

fn key(handle: u8) -> Vec<u8> {
    [&b"t\x80\0\0\0\0\0\0\x01_r\x80\0\0\0\0\0\0"[..], &[handle]].concat()
}

async fn lock(wire: &Wire, ts: u64) {
    let mut request = requests::prewrite([requests::put(key(1), [0])], ts);
    request.set_lock_ttl(1);
    wire.serve(request).await;
}

async fn commit(wire: &Wire, ts: u64) {
    wire.serve(requests::commit([key(1)], ts, ts + 1)).await;
}

#[test_case(9, false; "forward")]
#[test_case(9, true; "backward")]
#[test_case(2, false; "point")]
#[tokio::test]
async fn result_is_cached_only_while_it_holds_at_later_timestamps(end: u8, is_reversed: bool) {
    let server = TikvServer::builder().one_region().start().await.unwrap();
    let (wire, mut plan) = (Wire::connect(&server).await, DAGRequest::default());
    plan.executors
        .push_default()
        .mut_tbl_scan()
        .set_desc(is_reversed);
    let send = |plan: &DAGRequest, ts, version| {
        let mut request = coprocessor(103, plan, key(1)..key(end), ts);
        request.set_is_cache_enabled(true);
        request.set_cache_if_match_version(version);
        wire.call(request)
    };
    lock(&wire, 10).await;
    commit(&wire, 10).await;
    // A log compaction between the two reads changes the version too.
    let mut cached = None;
    for _ in 0..3 {
        let first = send(&plan, 20, 0).await;
        assert!(first.can_be_cached && !first.is_cache_hit, "{first:?}");
        let second = send(&plan, 25, first.cache_last_version).await;
        cached = (second.is_cache_hit && second.data.is_empty())
            .then_some(first)
            .or(cached);
    }
    let cached = cached.expect("no cache hit");

    lock(&wire, 30).await;
    let below_lock = send(&plan, 25, cached.cache_last_version).await;
    commit(&wire, 30).await;
    for it in [below_lock, send(&plan, 25, cached.cache_last_version).await] {
        assert_eq!(
            (it.can_be_cached, it.is_cache_hit, &it.data),
            (false, false, &cached.data)
        );
    }
    assert!(
        send(&plan, 40, cached.cache_last_version)
            .await
            .can_be_cached
    );

    plan.executors
        .push_default()
        .set_tp(ExecType::TypeSelection);
    let now = plan.executors[1].mut_selection().conditions.push_default();
    now.set_tp(ExprType::ScalarFunc);
    now.set_sig(ScalarFuncSig::SysDateWithoutFsp);
    // DATETIME
    now.mut_field_type().set_tp(12);
    let volatile = send(&plan, 40, 0).await;
    assert_eq!(
        (volatile.can_be_cached, volatile.data),
        (false, cached.data)
    );
}
