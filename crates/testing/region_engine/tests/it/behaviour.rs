//! The behaviour of a region under one fault at a time.

use engine_mem::MemEngine;
use engine_traits::Cf;
use futures::FutureExt as _;
use kv::{Engine as _, Error, Snapshot as _, SnapshotContext, WriteOutcome};
use region_engine::{Loss, Writes};

use crate::fixture::{
    FIRST, begin, engine, get, key, put, received, region_error, snapshot, write,
};

#[test]
fn lost_write_has_the_outcome_that_is_reported() {
    for (loss, at_once, in_the_end) in [
        (Loss::Refused, false, false),
        (Loss::NotInEffect, false, false),
        (Loss::Unheard, true, true),
        (Loss::Gone, false, false),
        (Loss::Late, false, true),
    ] {
        let engine = engine(MemEngine::new());
        engine.change(FIRST, |now| now.writes = Writes::Lost(1, loss));
        write(&engine, "first", "v").unwrap();
        let error = write(&engine, "k", "v").unwrap_err();
        assert_eq!(error.write_outcome(), loss.outcome(), "{loss:?}: {error}");
        let is_there = || get(&engine, Cf::Default, "k").is_some();
        assert_eq!(is_there(), at_once, "{loss:?}");
        engine.change(FIRST, |now| now.writes = Writes::Applied);
        assert_eq!(is_there(), in_the_end, "{loss:?}");
        write(&engine, "k", "after").unwrap();
        assert_eq!(get(&engine, Cf::Default, "k").unwrap(), b"after");
    }
}

#[test]
fn committed_is_not_applied() {
    let engine = engine(MemEngine::new());
    engine.change(FIRST, |now| now.writes = Writes::Committed);
    let mut events = begin(&engine, engine.context(FIRST), put("k", "v"));
    assert_eq!(received(&mut events), ["Proposed", "Committed"]);
    assert_eq!(get(&engine, Cf::Default, "k"), None);
    let restarted = engine.crash(runtime::VirtualClock::new().clock(), 1);
    assert!(get(&restarted, Cf::Default, "k").is_some());
    engine.change(FIRST, |now| now.writes = Writes::Applied);
    assert_eq!(received(&mut events), ["Finished(Ok(()))"]);
    assert!(get(&engine, Cf::Default, "k").is_some());
}

#[test]
fn stuck_write_is_checked_against_the_region_when_it_resumes() {
    let engine = engine(MemEngine::new());
    let stuck = |data| {
        engine.change(FIRST, |now| now.writes = Writes::Stuck);
        let mut events = begin(&engine, engine.context(FIRST), data);
        assert!(received(&mut events).is_empty());
        events
    };
    let mut goes_on = stuck(put("k", "v"));
    engine.change(FIRST, |now| now.writes = Writes::Applied);
    assert_eq!(received(&mut goes_on).len(), 3);

    let mut with_term = put("k", "late");
    with_term.term = snapshot(&engine, engine.context(FIRST)).unwrap().term();
    let mut of_an_old_term = stuck(with_term);
    engine.elect(FIRST);
    engine.change(FIRST, |now| now.writes = Writes::Applied);
    assert!(received(&mut of_an_old_term)[0].contains("stale command"));

    let mut of_a_larger_region = stuck(put("k", "late"));
    engine.split(FIRST, vec![key("m")]);
    engine.change(FIRST, |now| now.writes = Writes::Applied);
    assert!(received(&mut of_a_larger_region)[0].contains("epoch not match"));
    assert_eq!(get(&engine, Cf::Default, "k").unwrap(), b"v");
}

#[test]
fn snapshots_wait_only_in_the_affected_region() {
    let engine = engine(MemEngine::new());
    let parts = engine.split(FIRST, vec![key("m")]);
    let [near, far] = [&parts[0], &parts[1]].map(|part| engine.context(part.get_id()));
    engine.change(FIRST, |now| now.snapshots_wait = true);
    let mut waiting = Box::pin(engine.async_snapshot(SnapshotContext::new(near.clone())));
    assert!(waiting.as_mut().now_or_never().is_none());
    assert!(engine.memory_snapshot(&near, 5.into(), None).is_none());
    assert!(snapshot(&engine, far).is_ok());
    write(&engine, "k", "v").unwrap();
    engine.change(FIRST, |now| {
        now.snapshots_wait = false;
        now.max_ts_synced = false;
    });
    let taken = waiting.now_or_never().unwrap().unwrap();
    assert!(taken.get(Cf::Default, &key("k")).unwrap().is_some());
    assert!(!taken.max_ts_synced());
    let requested_regions: Vec<_> = engine
        .take_request_contexts()
        .iter()
        .map(|ctx| ctx.get_region_id())
        .collect();
    assert_eq!(requested_regions, [FIRST, parts[1].get_id()]);
}

#[test]
fn disk_failure_closes_the_engine_but_a_full_disk_does_not() {
    let disk = MemEngine::new();
    let engine = engine(disk.clone());
    disk.fill_disk(true);
    let rejected = write(&engine, "k", "v").unwrap_err();
    assert_eq!(rejected.write_outcome(), WriteOutcome::NotInEffect);
    disk.fill_disk(false);
    write(&engine, "k", "v").unwrap();
    disk.fail_writes(true);
    let ctx = engine.context(FIRST);
    let unknown = write(&engine, "k", "lost").unwrap_err();
    assert_eq!(unknown.write_outcome(), WriteOutcome::Unknown);
    disk.fail_writes(false);
    assert!(matches!(snapshot(&engine, ctx), Err(Error::Closed)));
    assert!(matches!(write(&engine, "k", "v"), Err(Error::Closed)));
}

#[test]
fn closed_engine_gives_no_result_for_a_committed_write() {
    let engine = engine(MemEngine::new());
    engine.split(FIRST, vec![key("m")]);
    let (near, far) = (engine.context(FIRST), engine.context_at(&key("z")).unwrap());
    engine.change(FIRST, |now| now.writes = Writes::Committed);
    engine.change(far.get_region_id(), |now| now.writes = Writes::Stuck);
    let mut committed = begin(&engine, near.clone(), put("k", "v"));
    let mut stuck = begin(&engine, far, put("z", "v"));
    engine.close();
    assert_eq!(received(&mut committed), ["Proposed", "Committed"]);
    assert_eq!(received(&mut stuck), ["Finished(Err(Closed))"]);
    assert!(matches!(snapshot(&engine, near), Err(Error::Closed)));
}

#[test]
fn replicas_serve_reads_that_ask_for_it() {
    let engine = engine(MemEngine::new());
    write(&engine, "k", "v").unwrap();
    engine.depose(FIRST, None);
    let mut ctx = engine.context(FIRST);
    assert!(region_error(snapshot(&engine, ctx.clone()).map(drop)).has_not_leader());
    ctx.set_replica_read(true);
    let replica = snapshot(&engine, ctx.clone()).unwrap();
    assert!(replica.get(Cf::Default, &key("k")).unwrap().is_some());
    let written = kv::write(&engine, ctx, put("k", "v")).now_or_never();
    assert!(region_error(written.unwrap()).has_not_leader());
}
