//! When a pass is due, and which ranges the collector compacts together.

use std::sync::Mutex;

use engine_mem::MemEngine;
use engine_traits::{Cf, CompactionFilter, Verdict, WriteBatch, WriteOptions};
use futures::FutureExt as _;
use runtime::{Stepper, shutdown_pair};
use test_case::test_case;
use txn_types::{Key, Write, WriteType};

use super::*;

fn put<E: KvEngine>(engine: &E, commit: u64) {
    let ts = TimeStamp::new(commit);
    let write = Write::new(WriteType::Put, ts.prev(), Some(b"v".to_vec()));
    let key = Key::from_raw(b"k").append_ts(ts);
    let mut batch = engine.write_batch();
    let key = keys::data_key(key.as_encoded());
    batch.put(Cf::Write, &key, &write.to_bytes());
    engine.write(batch, &WriteOptions::SYNCED).unwrap();
}

#[test]
fn idle_store_is_not_scanned() {
    let stepper = Stepper::new(1);
    let engine = MemEngine::new();
    let settings = Settings::new(&Config::default());
    let safe_point = SafePoint::default();
    let runtime = stepper.runtime();
    let data = [Data::Transactions];
    let mut collector = Collector::new(engine.clone(), safe_point, settings, (1, &data), &runtime);
    let (_trigger, stop) = shutdown_pair();
    let collect = |collector: &mut Collector<MemEngine>| {
        collector.collect(&stop).now_or_never().unwrap().unwrap();
    };
    for commit in [10, 20, 100] {
        put(&engine, commit);
    }
    assert_eq!(collector.due(), Due::Nothing, "no safe point is known");
    collector.update_safe_point(&TimeStamp::new(50).into());
    assert_eq!(collector.due(), Due::Everything, "the first one");
    collect(&mut collector);
    assert_eq!(collector.due(), Due::Nothing, "it has not grown");
    for idle in [51, 99] {
        collector.update_safe_point(&TimeStamp::new(idle).into());
        assert_eq!(collector.due(), Due::Nothing, "at {idle}");
    }
    collector.update_safe_point(&TimeStamp::new(100).into());
    assert_eq!(collector.due(), Due::Everything, "20 is garbage now");
    collect(&mut collector);
    collector.update_safe_point(&TimeStamp::new(150).into());
    assert_eq!(collector.due(), Due::Nothing);
    put(&engine, 200);
    assert_eq!(collector.due(), Due::Everything, "there was a write");
}

#[test]
fn completed_pass_is_not_repeated_after_a_restart() {
    let stepper = Stepper::new(1);
    let runtime = stepper.runtime();
    let directory = tempfile::tempdir().unwrap();
    let (_trigger, stop) = shutdown_pair();
    // Starts a collector, gives it each safe point, runs the pass that is due, and returns what
    // was due.
    let run = |safe_points: &[u64], write: Option<u64>| {
        let config = engine_rocks::Config::default();
        let engine = engine_rocks::RocksEngine::open(directory.path(), &config).unwrap();
        let settings = Settings::new(&Config::default());
        let data = [Data::Transactions];
        let safe_point = SafePoint::default();
        let mut collector =
            Collector::new(engine.clone(), safe_point, settings, (1, &data), &runtime);
        let update_safe_point = |ts: &u64| {
            collector.update_safe_point(&TimeStamp::new(*ts).into());
            let due = collector.due();
            if due == Due::Everything {
                collector.collect(&stop).now_or_never().unwrap().unwrap();
            }
            due
        };
        let due: Vec<_> = safe_points.iter().map(update_safe_point).collect();
        if let Some(commit) = write {
            put(&engine, commit);
        }
        (due, collector.safe_point.get().into_inner())
    };

    let nothing = Due::Nothing;
    let everything = Due::Everything;
    assert_eq!(run(&[], Some(10)), (vec![], 0));
    assert_eq!(run(&[], Some(100)), (vec![], 0));
    assert_eq!(run(&[50], None), (vec![everything], 50));
    // There was no write, and the version at 10 is needed up to 100.
    assert_eq!(run(&[50, 99], None), (vec![nothing, nothing], 99));
    assert_eq!(run(&[99, 100], None), (vec![nothing, everything], 100));
    assert_eq!(run(&[100, 101], Some(200)), (vec![nothing, nothing], 101));
    // There was a write since, which matters as soon as the safe point advances.
    assert_eq!(run(&[100, 101], None), (vec![nothing, everything], 101));
    // Readers get at least the collected safe point, whatever the source returns.
    assert_eq!(run(&[50], None), (vec![nothing], 101));
}

/// What a pass has done with a range.
#[derive(Clone, Copy, PartialEq)]
enum Scan {
    ThinnedOut,
    Unchanged,
    Skipped,
}

/// A collector over ranges of one value each, which are named by the letters from `a` on.
struct LetteredRanges {
    collector: Collector<MemEngine>,
    /// For each compaction, the letters that it has covered.
    compactions: Arc<Mutex<Vec<String>>>,
    next_letter: u8,
}

impl LetteredRanges {
    fn new(runtime: &Runtime) -> Self {
        let engine = MemEngine::new();
        let compactions = Arc::new(Mutex::new(Vec::new()));

        let recorded = Arc::clone(&compactions);
        let recorder = move || -> CompactionFilter {
            recorded.lock().unwrap().push(String::new());

            let recorded = Arc::clone(&recorded);
            Box::new(move |key, _| {
                let letter = char::from(*key.last().unwrap());

                recorded.lock().unwrap().last_mut().unwrap().push(letter);
                Verdict::Keep
            })
        };
        engine
            .filter_compactions(Cf::Default, Arc::new(recorder))
            .unwrap();

        let settings = Settings::new(&Config::default());
        let data = [Data::Transactions];

        LetteredRanges {
            collector: Collector::new(engine, SafePoint::default(), settings, (1, &data), runtime),
            compactions,
            next_letter: b'a',
        }
    }

    fn add(&mut self, scan: Scan, value_bytes: usize) {
        let start = keys::data_key(&[self.next_letter]);
        self.next_letter += 1;
        let end = keys::data_key(&[self.next_letter]);

        let engine = &self.collector.engine;
        let mut batch = engine.write_batch();
        batch.put(Cf::Default, &start, &vec![0; value_bytes]);
        engine.write(batch, &WriteOptions::SYNCED).unwrap();

        if scan == Scan::Skipped {
            return;
        }

        let scanned = ScannedRange {
            range: start..end,
            is_thinned_out: scan == Scan::ThinnedOut,
        };
        self.collector
            .track(Data::Transactions, scanned, None)
            .unwrap();
    }

    fn compactions(&self) -> Vec<String> {
        self.compactions.lock().unwrap().clone()
    }
}

#[test_case(Scan::Unchanged)]
#[test_case(Scan::Skipped)]
fn adjacent_ranges_share_a_compaction_up_to_a_gap(gap: Scan) {
    let stepper = Stepper::new(1);
    let mut ranges = LetteredRanges::new(&stepper.runtime());

    ranges.add(Scan::ThinnedOut, 1);
    ranges.add(Scan::ThinnedOut, 1);
    ranges.add(gap, 1);
    ranges.add(Scan::ThinnedOut, 1);
    assert_eq!(ranges.compactions(), ["ab"]);

    ranges.add(Scan::ThinnedOut, 1);
    ranges.add(Scan::Unchanged, 1);
    assert_eq!(ranges.compactions(), ["ab", "de"]);
}

#[test]
fn full_batch_is_compacted_at_once() {
    const BATCH_BYTES: usize = 1000;

    let stepper = Stepper::new(1);
    let mut ranges = LetteredRanges::new(&stepper.runtime());
    ranges.collector.batch_bytes = BATCH_BYTES as u64;

    for _ in 0..5 {
        ranges.add(Scan::ThinnedOut, BATCH_BYTES / 2);
    }

    assert_eq!(ranges.compactions(), ["ab", "cd"]);
}
