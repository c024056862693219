//! A leader after a suspend: its wall clock has jumped, and its monotonic clock has not.

use std::time::Duration;

use kv::{Engine as _, SnapshotContext};
use test_case::test_case;

use crate::splits::{context, lead, three_on};
use crate::stores::Network;

const SUSPEND_NANOS: i64 = 60_000_000_000;
/// Far shorter than any lease.
const READ_TIMEOUT: Duration = Duration::from_millis(10);

#[test_case(&[]; "time-based lease")]
#[test_case(&[1, 2, 3]; "support-based lease")]
fn leader_needs_a_quorum_for_its_reads_after_a_suspend(stores_with_liveness: &[u64]) {
    let (stepper, network) = three_on(Network {
        stores_with_liveness: stores_with_liveness.to_vec(),
        ..Network::default()
    });
    let region = lead(&stepper, &network, 1, "a");
    stepper.advance(Duration::from_secs(2));

    let engine = network.engine(1);
    let term = engine.leading(region.get_id()).unwrap().term;
    let timer = stepper.runtime().timer;
    let serves_read = || {
        let snapshot = engine.async_snapshot(SnapshotContext::new(context(&region, 1)));
        let outcome = stepper.block_on(timer.timeout(READ_TIMEOUT, snapshot));

        outcome.is_ok_and(|snapshot| snapshot.is_ok())
    };
    assert!(serves_read());

    let partitioned = std::mem::take(&mut *network.stores.lock());
    assert!(serves_read(), "the lease needs no other store");

    stepper.virtual_clock().jump_unix(SUSPEND_NANOS);
    assert!(!engine.has_lease(region.get_id(), term));
    assert!(!serves_read());

    *network.stores.lock() = partitioned;
    stepper.advance(Duration::from_secs(3));
    assert!(serves_read());
    assert!(engine.has_lease(region.get_id(), term));
}
