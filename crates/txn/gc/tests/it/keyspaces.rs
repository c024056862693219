//! Keyspaces with their own safe point: passes and compactions never collect beyond it, and it does
//! not hold back other keyspaces.

use concurrency_manager::{SafePoint, SafePoints};
use engine_mem::MemEngine;
use engine_traits::{Cf, KvEngine};
use gc::{Collector, Config, Data, Pass, Settings, write_filter};
use runtime::{Stepper, shutdown_pair};
use txn_types::TimeStamp;

use crate::store::{Record, filter, put, records, version};

/// A key of this keyspace.
fn key(keyspace: u8) -> Vec<u8> {
    vec![b'x', 0, 0, keyspace, b'k']
}

/// Versions at 10, 20, 30 and 40 in the keyspaces 4 to 7.
fn store(long: bool) -> MemEngine {
    let engine = MemEngine::new();
    for keyspace in 4..8 {
        for commit in [10, 20, 30, 40] {
            let record = Record {
                long,
                ..version(&key(keyspace), commit)
            };
            put(&engine, &record);
        }
    }
    engine
}

/// 5 is held back by a barrier, 6 is ahead of all the others.
fn points() -> SafePoints {
    let ts = TimeStamp::new;
    SafePoints::new(ts(30), [(5, ts(15)), (6, ts(40))])
}

fn commits(engine: &MemEngine, keyspace: u8) -> Vec<u64> {
    let records = records(engine).into_iter();
    let of_keyspace = records.filter(|record| record.key == key(keyspace));
    of_keyspace.map(|record| record.commit).collect()
}

fn check(engine: &MemEngine) {
    assert_eq!(commits(engine, 4), [40, 30]);
    assert_eq!(
        commits(engine, 5),
        [40, 30, 20, 10],
        "a barrier protects them"
    );
    assert_eq!(commits(engine, 6), [40]);
    assert_eq!(commits(engine, 7), [40, 30]);
}

#[test]
fn pass_uses_the_safe_point_of_each_keyspace() {
    let engine = store(true);
    let mut pass = Pass::by_keyspace(engine.clone(), Data::Transactions, points(), 0);
    while !pass.step(1).unwrap().is_done {}
    check(&engine);
    // The version at 10 goes when the keyspace's own safe point has reached that at 20.
    assert_eq!(pass.next_due(), TimeStamp::new(20));
}

#[test]
fn compaction_uses_the_safe_point_of_each_keyspace() {
    let engine = store(false);
    let safe_point = SafePoint::default();
    filter(&engine, Cf::Write, write_filter(safe_point.clone()));
    safe_point.advance_to(&points());
    engine.compact_range(Cf::Write, None, None).unwrap();
    check(&engine);
}

#[test]
fn the_collector_follows_the_safe_point_of_each() {
    let stepper = Stepper::new(1);
    let runtime = stepper.runtime();
    let engine = store(true);
    let safe_point = SafePoint::default();
    let given = std::sync::Arc::new(parking_lot::Mutex::new(points()));
    let (stop, stopped) = shutdown_pair();
    let collector = Collector::new(
        engine.clone(),
        safe_point.clone(),
        Settings::new(&Config::default()),
        (1, &[Data::Transactions]),
        &runtime,
    );
    let current = given.clone();
    let source = move || futures::future::ready(Ok::<_, String>(current.lock().clone()));
    drop(
        runtime
            .spawner
            .spawn(collector.run_by_keyspace(source, stopped)),
    );
    let pass_time = || {
        stepper.advance(std::time::Duration::from_secs(11));
        stepper.run_until_stalled();
    };
    pass_time();
    check(&engine);
    assert_eq!(safe_point.points(), points(), "readers know");
    // The other safe points do not advance, and there is no write.
    let ts = TimeStamp::new;
    *given.lock() = SafePoints::new(ts(30), [(5, ts(25)), (6, ts(40))]);
    pass_time();
    assert_eq!(commits(&engine, 5), [40, 30, 20]);
    stop.trigger();
}
