//! Rejected requests: their errors, and that a rejected write leaves nothing behind.

use std::num::NonZeroU64;
use std::time::Duration;

use engine_mem::MemEngine;
use engine_traits::Cf;
use futures::{FutureExt, StreamExt};
use kv::{Config, Engine, Error, Snapshot, SnapshotContext, Subscribed, WriteEvent};
use runtime::Stepper;
use txn_types::TimeStamp;

use crate::fixture::{put, region, region_error, start};

#[test]
fn context_of_another_region_is_rejected_for_reads_and_writes() {
    let stepper = Stepper::new(1);
    let fixture = start(MemEngine::new(), &stepper.runtime(), Config::default());
    stepper.block_on(async {
        let mut ctx = region().context();
        ctx.mut_region_epoch().set_version(9);
        let snapshot = fixture
            .local
            .async_snapshot(SnapshotContext::new(ctx.clone()))
            .await;
        let Err(Error::Region(error)) = snapshot else {
            panic!("a snapshot was given")
        };
        assert_eq!(
            error.get_epoch_not_match().get_current_regions(),
            [region().region]
        );
        let error = region_error(kv::write(&fixture.local, ctx, put("k", "v")).await);
        assert_eq!(
            error.get_epoch_not_match().get_current_regions(),
            [region().region]
        );
        assert_eq!(fixture.get(Cf::Default, "k").await, None);
    });
}

#[test]
fn write_of_another_term_is_stale() {
    let stepper = Stepper::new(2);
    let fixture = start(MemEngine::new(), &stepper.runtime(), Config::default());
    stepper.block_on(async {
        let ctx = SnapshotContext::new(region().context());
        let term = fixture.local.async_snapshot(ctx).await.unwrap().term();
        let mut data = put("k", "v");
        data.term = term;
        fixture.write(data.clone()).await.unwrap();
        data.term = NonZeroU64::new(term.unwrap().get() - 1);
        assert!(region_error(fixture.write(data).await).has_stale_command());
    });
}

#[test]
fn a_write_past_its_deadline_is_not_begun() {
    let stepper = Stepper::new(3);
    let runtime = stepper.runtime();
    let fixture = start(MemEngine::new(), &runtime, Config::default());
    let mut data = put("k", "v");
    data.deadline = Some(runtime.clock.now() + Duration::from_millis(10));
    // Admitted in time, but the writer comes late: time moves before it may take a step.
    let events = fixture.start_write(data.clone(), Subscribed::default());
    stepper.virtual_clock().advance(Duration::from_millis(10));
    let received: Vec<_> = stepper.block_on(events.collect());
    assert!(
        matches!(
            received[..],
            [WriteEvent::Finished(Err(Error::DeadlineExceeded))]
        ),
        "{received:?}"
    );
    assert_eq!(fixture.local.stats().expired, 1);
    // The deadline has already passed when the write arrives.
    let late = stepper.block_on(fixture.write(data));
    assert!(matches!(late, Err(Error::DeadlineExceeded)), "{late:?}");
    assert_eq!(stepper.block_on(fixture.get(Cf::Default, "k")), None);
}

#[test]
fn a_full_queue_is_busy_and_empties() {
    let stepper = Stepper::new(4);
    let config = Config {
        max_pending_bytes: 100,
        max_group_bytes: 50,
        max_write_bytes: 100,
    };
    let fixture = start(MemEngine::new(), &stepper.runtime(), config);
    // Ten bytes each with the encoded key.
    let writes: Vec<_> = (0..12)
        .map(|n| fixture.start_write(put(&n.to_string(), "v"), Subscribed::default()))
        .collect();
    assert!(fixture.local.stats().pending_bytes <= 100);
    let results: Vec<_> = writes
        .into_iter()
        .map(|mut events| stepper.block_on(events.next()).unwrap())
        .collect();
    let mut busy = 0;
    for event in results {
        match event {
            WriteEvent::Finished(Ok(())) => {}
            WriteEvent::Finished(Err(Error::Region(error))) => {
                assert!(!error.get_server_is_busy().get_reason().is_empty());
                assert!(error.get_server_is_busy().get_backoff_ms() > 0);
                busy += 1;
            }
            other => panic!("{other:?}"),
        }
    }
    assert_eq!(busy, 2);
    stepper.run_until_stalled();
    assert_eq!(fixture.local.stats().pending_bytes, 0);
    assert_eq!(fixture.local.stats().groups, 2);
    stepper.block_on(fixture.write(put("after", "v"))).unwrap();
}

#[test]
fn write_above_the_entry_size_limit_is_rejected() {
    let stepper = Stepper::new(5);
    let config = Config {
        max_write_bytes: 1000,
        ..Config::default()
    };
    let fixture = start(MemEngine::new(), &stepper.runtime(), config);
    let large = put("k", &"v".repeat(1000));
    let error = region_error(stepper.block_on(fixture.write(large)));
    assert_eq!(error.get_raft_entry_too_large().get_region_id(), 2);
    assert_eq!(error.get_raft_entry_too_large().get_entry_size(), 1009);
}

#[test]
fn closed_engine_finishes_admitted_writes_and_rejects_new_ones() {
    let stepper = Stepper::new(6);
    let engine = MemEngine::new();
    let fixture = start(engine.clone(), &stepper.runtime(), Config::default());
    let admitted = fixture.start_write(put("a", "1"), Subscribed::default());
    let closed = fixture.local.close();
    let rejected = stepper.block_on(fixture.write(put("b", "1")));
    assert!(matches!(rejected, Err(Error::Closed)), "{rejected:?}");
    stepper.block_on(closed);
    assert!(fixture.local.close().now_or_never().is_some());
    let received: Vec<_> = stepper.block_on(admitted.collect());
    assert!(
        matches!(received[..], [WriteEvent::Finished(Ok(()))]),
        "{received:?}"
    );
    let ctx = SnapshotContext::new(region().context());
    let snapshot = stepper.block_on(fixture.local.async_snapshot(ctx));
    assert!(matches!(snapshot, Err(Error::Closed)));
    assert_eq!(engine.unsynced_batches(), 0);
}

#[test]
fn writes_complete_after_the_runtime_stopped() {
    let stepper = Stepper::new(7);
    let runtime = stepper.runtime();
    let fixture = start(MemEngine::new(), &runtime, Config::default());
    let mut admitted = fixture.start_write(put("a", "1"), Subscribed::default());
    runtime.shutdown();
    // The write completes whether or not the writer got to it.
    assert!(matches!(
        admitted.next().now_or_never(),
        Some(Some(WriteEvent::Finished(_)))
    ));
    let rejected = fixture.write(put("b", "1")).now_or_never().unwrap();
    assert!(matches!(rejected, Err(Error::Closed)), "{rejected:?}");
}

#[test]
fn settings_are_validated_as_a_whole() {
    assert!(Config::default().validate().is_empty());
    let wrong = Config {
        max_pending_bytes: 0,
        max_group_bytes: 0,
        max_write_bytes: 5,
    };
    let problems = wrong.validate();
    assert_eq!(problems.len(), 3, "{problems:?}");
    assert!(
        problems
            .iter()
            .any(|problem| problem.contains("max-group-bytes"))
    );
}

#[test]
fn filling_disk_rejects_new_data_and_serves_reads() {
    let stepper = Stepper::new(8);
    let fixture = start(MemEngine::new(), &stepper.runtime(), Config::default());
    stepper.block_on(fixture.write(put("k", "1"))).unwrap();
    fixture.local.set_disk_status(kv::DiskStatus::AlmostFull);
    let error = region_error(stepper.block_on(fixture.write(put("k", "2"))));
    assert_eq!(error.get_disk_full().get_store_id(), [1]);
    let mut ctx = region().context();
    ctx.set_disk_full_opt(kvproto_core::kvrpcpb::DiskFullOpt::AllowedOnAlmostFull);
    stepper
        .block_on(kv::write(&fixture.local, ctx.clone(), put("k", "3")))
        .unwrap();
    fixture.local.set_disk_status(kv::DiskStatus::Full);
    let rejected = stepper.block_on(kv::write(&fixture.local, ctx, put("k", "4")));
    assert!(region_error(rejected).has_disk_full());
    assert_eq!(
        stepper.block_on(fixture.get(Cf::Default, "k")).unwrap(),
        b"3"
    );
    fixture.local.set_disk_status(kv::DiskStatus::Normal);
    stepper.block_on(fixture.write(put("k", "5"))).unwrap();
}

#[test]
fn the_limits_of_writes_change_while_it_runs() {
    let stepper = Stepper::new(5);
    let config = Config {
        max_pending_bytes: 100,
        max_group_bytes: 50,
        max_write_bytes: 20,
    };
    let fixture = start(MemEngine::new(), &stepper.runtime(), config);
    let large = || put("k", &"v".repeat(50));
    let rejected = |result: Result<(), Error>| match result {
        Err(Error::Region(error)) => error,
        other => panic!("{other:?}"),
    };
    let error = rejected(stepper.block_on(fixture.write(large())));
    assert!(error.has_raft_entry_too_large(), "{error:?}");
    fixture.local.set_write_limits(200, 10);
    stepper.block_on(fixture.write(large())).unwrap();
    // A single write of the maximum size never exceeds the pending limit.
    let largest = put("k", &"v".repeat(150));
    stepper.block_on(fixture.write(largest)).unwrap();
    fixture.local.set_write_limits(20, 100);
    let error = rejected(stepper.block_on(fixture.write(large())));
    assert!(error.has_raft_entry_too_large(), "{error:?}");
}

/// The single-store case, which has no ReadIndex. A replica read that was routed with the region's
/// range from before a split or merge is rejected by both snapshot methods, instead of being served
/// from local data.
#[test]
fn trap_30_read_index_during_split_or_merge() {
    let stepper = Stepper::new(1);
    let fixture = start(MemEngine::new(), &stepper.runtime(), Config::default());
    stepper.block_on(async {
        for (version, served) in [(0, false), (1, true), (2, false)] {
            let mut ctx = region().context();
            ctx.set_replica_read(true);
            ctx.mut_region_epoch().set_version(version);
            let at_once = fixture
                .local
                .memory_snapshot(&ctx, TimeStamp::new(10), None)
                .unwrap();
            let taken = fixture
                .local
                .async_snapshot(SnapshotContext::new(ctx))
                .await;
            for result in [at_once.map(drop), taken.map(drop)] {
                match result {
                    Ok(()) => assert!(served, "version {version}"),
                    Err(Error::Region(error)) => {
                        assert!(!served && error.has_epoch_not_match(), "{error:?}");
                    }
                    Err(error) => panic!("{error}"),
                }
            }
        }
    });
}
