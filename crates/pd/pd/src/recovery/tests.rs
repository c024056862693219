//! An unsafe recovery never counts a running store as failed, and loses only what the operator has
//! accepted. PD runs in virtual time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cluster_control::{Call, Error as CallError, Replicas, Request, Response, StoreControl};
use engine_mem::MemEngine;
use futures::future::{join, ready};
use kvproto::metapb::Store;
use kvproto::pdpb::StoreStats;
use pd_core::stores::is_gone;
use runtime::Stepper;

use super::{AcceptedLosses, Assessment};
use crate::Error;
use crate::fixture::{first_region, start_pd, store};
use crate::instance::PdInstance;

const HEALTHY_STORE_ID: u64 = 1;
const FAULTY_STORE_ID: u64 = 2;
const REGION_ID: u64 = 3;
const PEER_ID: u64 = 4;

/// Fails each call to the faulty store with `error`. The healthy store reports no replicas.
struct FakeStores {
    error: CallError,
}

impl StoreControl for FakeStores {
    fn call(&self, store: &Store, _request: Request, _timeout: Duration) -> Call<Response> {
        let response = match store.get_id() {
            FAULTY_STORE_ID => Err(self.error.clone()),
            _ => Ok(Response::Replicas(Replicas::default())),
        };

        Box::pin(ready(response))
    }
}

/// Registers both stores. The faulty one has the only replica of the only region.
async fn bootstrap(pd: &PdInstance) {
    let region = first_region(REGION_ID, PEER_ID, FAULTY_STORE_ID);

    pd.bootstrap(store(FAULTY_STORE_ID), region).await.unwrap();
    pd.register_store(store(HEALTHY_STORE_ID)).await.unwrap();
}

#[test]
fn store_that_responds_with_an_error_does_not_count_as_failed() {
    let stepper = Stepper::new(1);
    let pd = start_pd(&stepper, MemEngine::new());
    stepper.block_on(bootstrap(&pd));

    let error = CallError::Rejected("the disk is full".to_owned());
    pd.set_store_control(Arc::new(FakeStores { error }));

    let result = stepper.block_on(super::assess(&pd.service.shared, None));
    assert!(
        matches!(&result, Err(Error::Refused(reason)) if reason.contains("cannot report")),
        "{result:?}"
    );
}

/// PD persists few heartbeats, so after a restart the last heartbeat of every store looks overdue.
#[test]
fn restarted_pd_waits_for_the_next_heartbeat_of_an_unreachable_store() {
    // PD counts a store as failed after `SILENCE_MIN`, which lies between these two.
    const HEARTBEAT_DELAY: Duration = Duration::from_secs(5);
    const PD_DOWNTIME: Duration = Duration::from_secs(60);

    let mut stats = StoreStats::default();
    stats.set_store_id(FAULTY_STORE_ID);

    let stepper = Stepper::new(1);
    let engine = MemEngine::new();
    let pd = start_pd(&stepper, engine.clone());
    stepper.block_on(bootstrap(&pd));
    stepper.block_on(pd.store_heartbeat(stats.clone())).unwrap();

    stepper.block_on(pd.stopped());
    stepper.advance(PD_DOWNTIME);
    let pd = start_pd(&stepper, engine);

    // The partition is one-way: PD cannot call the store, but gets its heartbeats.
    let error = CallError::Unreachable("timed out".to_owned());
    pd.set_store_control(Arc::new(FakeStores { error }));

    let runtime = stepper.runtime();
    let heartbeat = async {
        runtime.timer.sleep(HEARTBEAT_DELAY).await;
        pd.store_heartbeat(stats).await.unwrap();
    };

    let (result, ()) = stepper.block_on(join(super::assess(&pd.service.shared, None), heartbeat));
    assert!(
        matches!(&result, Err(Error::Refused(reason)) if reason.contains("sends heartbeats")),
        "{result:?}"
    );
}

#[test]
fn key_range_without_a_replica_is_given_up_only_on_request() {
    let stepper = Stepper::new(1);
    let pd = start_pd(&stepper, MemEngine::new());
    stepper.block_on(bootstrap(&pd));

    let error = CallError::Unreachable("timed out".to_owned());
    pd.set_store_control(Arc::new(FakeStores { error }));

    let start = |accepted| {
        let failed = BTreeSet::from([FAULTY_STORE_ID]);
        let timeout = Duration::from_secs(60);

        stepper.block_on(super::start(
            &pd.service.shared,
            Some(failed),
            accepted,
            timeout,
        ))
    };

    let result = start(AcceptedLosses::default());
    assert!(
        matches!(&result, Err(Error::Refused(reason)) if reason.contains("--allow-empty-ranges")),
        "{result:?}"
    );
    assert!(pd.recovery_stages().is_empty());
    assert!(!pd.stores().iter().any(is_gone));

    start(AcceptedLosses::ALL).unwrap();
}

#[test]
fn last_copy_of_lost_writes_is_destroyed_only_on_request() {
    let assessment = Assessment {
        failed_stores: BTreeMap::new(),
        surviving_stores: BTreeSet::from([HEALTHY_STORE_ID]),
        lost_regions: 1,
        corrupt_regions: 0,
        empty_ranges: Vec::new(),
        stores_with_lost_writes: BTreeSet::from([HEALTHY_STORE_ID]),
    };
    let only_empty_ranges = AcceptedLosses {
        empty_ranges: true,
        lost_writes: false,
    };

    let reason = only_empty_ranges
        .check(&assessment)
        .unwrap_err()
        .to_string();
    assert!(reason.contains("--discard-lost-writes"), "{reason}");

    AcceptedLosses::ALL.check(&assessment).unwrap();
}
